//! Chooses the size of ledgers, and keeps a topic's ledger list within the metadata store's size limit.
//!
//! | share of the limit | effect |
//! |---|---|
//! | 75 % | [`ManagedLedger::metadata_warning`] reports it |
//! | 90 % | the topic creates no ledger, so appends are refused |
//! | 99 % | properties cannot grow; the rest is reserved for opening, retention and trimming |

use std::time::Duration;

use super::config::{LEDGER_BYTES_MIN, LEDGER_ENTRIES_DEFAULT};
use super::trimming::Noted;
use super::{Current, Inner, ManagedLedger, Recorded, Refusal, State};

/// Pulsar's `managedLedgerMinLedgerRolloverTimeMinutes`.
const ROLLOVER_TIME_MIN: Duration = Duration::from_secs(600);
/// A recovery on BookKeeper reads the whole last fragment. So while the list is short, a ledger of this size rolls over
/// before the minimum time.
const QUICK_RECOVERY_BYTES: u64 = 128 << 20;
const SHORT_LIST_LEDGERS: usize = 1_000;
/// A topic with a retention size has this many times the bytes of a ledger. Ledgers therefore grow with the topic, and a
/// backlog far beyond the retention adds few ledgers to the list.
const LEDGERS_PER_LIMITED_TOPIC: u64 = 32;
/// Other topics roll over less often, because their ledgers' size matters only if they get a retention size later.
const LEDGERS_PER_UNLIMITED_TOPIC: u64 = 8;
/// ZooKeeper is shared, and a bookie returns space only by whole entry logs, so small ledgers gain nothing there.
const SHARED_LEDGER_BYTES_MIN: u64 = 64 << 20;

impl ManagedLedger {
    /// A warning with its remedy, if the topic's metadata is close to the store's size limit.
    pub async fn metadata_warning(&self) -> Option<String> {
        let record = self.0.record.lock().await;
        self.0.usage_above(75, &record, &record.noted)
    }
}

impl Inner {
    /// The bytes at which the current ledger is full.
    pub(super) fn ledger_bytes_max(&self, state: &State) -> u64 {
        let is_shared = self.metadata_bytes_max.is_some();
        let default_min = if is_shared { SHARED_LEDGER_BYTES_MIN } else { LEDGER_BYTES_MIN };
        let min =
            self.config.ledger_bytes_min.or_else(|| state.retention.bytes.map(|_| default_min));
        let share = match state.retention.bytes {
            Some(_) => state.chain.bytes() / LEDGERS_PER_LIMITED_TOPIC,
            None => state.chain.bytes() / LEDGERS_PER_UNLIMITED_TOPIC,
        };
        min.map_or(u64::MAX, |min| share.max(min)).min(self.config.ledger_bytes_max).max(1)
    }

    /// The entries at which the current ledger is full.
    pub(super) fn ledger_entries_max(&self, current: &Current, ledgers: usize) -> u64 {
        let entries = self.config.ledger_entries_max;
        let too_early = self.metadata_bytes_max.is_some()
            && entries == LEDGER_ENTRIES_DEFAULT
            && (current.bytes_sent < QUICK_RECOVERY_BYTES || ledgers > SHORT_LIST_LEDGERS)
            && current.created.elapsed() < ROLLOVER_TIME_MIN;
        if too_early { u64::MAX } else { entries.max(1) }
    }

    /// Checks that the metadata has room for another ledger.
    pub(super) fn check_capacity(&self, record: &Recorded) -> Result<(), Refusal> {
        let full = self.usage_above(90, record, &record.noted);
        full.map_or(Ok(()), |reason| Err(self.write_failed(reason)))
    }

    /// Checks that the metadata has room for these properties.
    pub(super) fn check_properties(&self, record: &Recorded, noted: &Noted) -> Result<(), Refusal> {
        self.usage_above(99, record, noted).map_or(Ok(()), |reason| Err(self.write_failed(reason)))
    }

    fn usage_above(&self, percent: usize, record: &Recorded, noted: &Noted) -> Option<String> {
        let limit = self.metadata_bytes_max?;
        let listed = self.state.lock().listed();
        let (ledgers, bytes) = (listed.len(), record.encode(listed, noted).len());
        (bytes > limit / 100 * percent).then(|| {
            format!(
                "its metadata ({ledgers} ledgers) needs {bytes} of the {limit} bytes that the metadata store allows, \
                 and appends stop at 90 %; set a retention and trim the topic"
            )
        })
    }
}
