//! [`georepl_fuzz::v3_frames`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::v3_frames(bytes));
