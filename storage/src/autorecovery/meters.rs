//! The metrics of AutoRecovery. `docs/reference/metrics.md` describes them.

use metrics::{Counter, Gauge, counter, gauge};

use super::report::Blocker;

pub(super) struct Meters {
    pub(super) is_auditor: Gauge,
    pub(super) audits: Counter,
    pub(super) ledgers_checked: Counter,
    pub(super) markers_published: Counter,
    pub(super) unaudited: Gauge,
    pub(super) unverified: Gauge,
    pub(super) single_replica_skipped: Counter,
    pub(super) single_replica_at_risk: Gauge,
    pub(super) misplaced: Gauge,
    pub(super) marked: Gauge,
    pub(super) repaired: Counter,
    pub(super) fenced: Counter,
    pub(super) entries_copied: Counter,
    pub(super) bytes_copied: Counter,
    pub(super) single_replica_removed: Counter,
    pub(super) single_replica_cleanup_failures: Counter,
}

impl Meters {
    pub(super) fn new() -> Self {
        Blocker::CODES.into_iter().for_each(|code| blocked(code).increment(0));
        Self {
            is_auditor: gauge!("georepl_auditor_elected"),
            audits: counter!("georepl_auditor_audits_total"),
            ledgers_checked: counter!("georepl_auditor_ledgers_checked_total"),
            markers_published: counter!("georepl_auditor_markers_published_total"),
            unaudited: gauge!("georepl_auditor_failed_ledgers"),
            unverified: gauge!("georepl_auditor_unverified_ledgers"),
            single_replica_skipped: counter!("georepl_auditor_single_replica_skipped_total"),
            single_replica_at_risk: gauge!("georepl_auditor_single_replica_ledgers_at_risk"),
            misplaced: gauge!("georepl_auditor_misplaced_ledgers"),
            marked: gauge!("georepl_repair_marked_ledgers"),
            repaired: counter!("georepl_repair_ledgers_repaired_total"),
            fenced: counter!("georepl_repair_ledgers_fenced_total"),
            entries_copied: counter!("georepl_repair_entries_copied_total"),
            bytes_copied: counter!("georepl_repair_bytes_copied_total"),
            single_replica_removed: counter!("georepl_repair_single_replica_removed_total"),
            single_replica_cleanup_failures: counter!(
                "georepl_repair_single_replica_cleanup_failures_total"
            ),
        }
    }

    pub(super) fn count_blocked(blocker: &Blocker) {
        debug_assert!(Blocker::CODES.contains(&blocker.code()));
        blocked(blocker.code()).increment(1);
    }
}

fn blocked(reason: &'static str) -> Counter {
    counter!("georepl_repair_blocked_total", "reason" => reason)
}
