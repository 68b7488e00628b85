//! [`georepl_fuzz::topic_records`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::topic_records(bytes));
