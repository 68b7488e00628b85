//! [`georepl_fuzz::ledger_metadata`] for libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| georepl_fuzz::ledger_metadata(bytes));
