//! [`georepl_fuzz::v2_frames`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::v2_frames(bytes));
