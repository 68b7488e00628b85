//! The metrics of ledger reads and writes. `docs/reference/metrics.md` describes them.

use metrics::{Counter, Histogram, counter, histogram};

pub(crate) struct Meters {
    pub(crate) ledgers_created: Counter,
    pub(crate) appended_entries: Counter,
    pub(crate) appended_bytes: Counter,
    pub(crate) append_latency: Histogram,
    pub(crate) ensemble_changes: Counter,
    pub(crate) write_failures: Counter,
    pub(crate) read_entries: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) read_latency: Histogram,
    pub(crate) read_errors: Counter,
}

impl Meters {
    pub(crate) fn new() -> Self {
        Self {
            ledgers_created: counter!("georepl_storage_ledgers_created_total"),
            appended_entries: counter!("georepl_storage_appended_entries_total"),
            appended_bytes: counter!("georepl_storage_appended_bytes_total"),
            append_latency: histogram!("georepl_storage_append_latency_seconds"),
            ensemble_changes: counter!("georepl_storage_ensemble_changes_total"),
            write_failures: counter!("georepl_storage_write_failures_total"),
            read_entries: counter!("georepl_storage_read_entries_total"),
            read_bytes: counter!("georepl_storage_read_bytes_total"),
            read_latency: histogram!("georepl_storage_read_latency_seconds"),
            read_errors: counter!("georepl_storage_read_errors_total"),
        }
    }
}
