//! [`georepl_fuzz::peer_frames`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::peer_frames(bytes));
