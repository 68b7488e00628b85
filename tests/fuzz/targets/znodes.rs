//! [`georepl_fuzz::znodes`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::znodes(bytes));
