//! The settings of the client.

use std::time::Duration;

use crate::entry::DigestType;

/// The settings of a ledger client. The defaults assume bookies within one data centre.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientConfig {
    /// The timeout of one add, read or LAC read at one bookie. With a longer one, a hung bookie
    /// delays reads and holds memory for longer. With a shorter one, a disk stall fails adds. For
    /// adds and reads it restarts whenever the bookie makes progress.
    pub request_timeout: Duration,
    /// How long a read waits for a replica before it also tries the next one. With a longer delay,
    /// a slow bookie delays reads. With a shorter one, ordinary stalls cause needless reads.
    pub speculative_read_delay: Duration,
    /// The number of consecutive entries to read from one bookie before using the next, if every
    /// member of the ensemble has every entry. Longer runs need fewer [batch
    /// reads](crate::wire::Limits::batch_entries_max). Shorter ones spread a small read over more
    /// bookies. A run is at least a twelfth of the read.
    pub read_run_entries: u32,
    /// How often a tailing reader checks whether the ledger has been closed or has a new ensemble.
    /// A longer interval notices the end later. A shorter one loads the metadata store with idle
    /// ledgers.
    pub tail_check_interval: Duration,
    /// How long an entry may wait for its ack quorum before the writer fails. It must exceed
    /// `request_timeout`, or one slow bookie fails a ledger that could have continued.
    pub add_quorum_timeout: Duration,
    /// The limit for bytes of acknowledged entries that a writer keeps for one bookie that has not
    /// responded yet. At the limit, appends wait for a bookie that makes progress, and a silent
    /// bookie counts as failed. With a higher limit, a slow bookie costs more memory. With a lower
    /// one, a disk stall at full speed changes the ensemble.
    pub bookie_backlog_bytes_max: u64,
    /// The number of ensemble changes after which a writer fails. It bounds a ledger's metadata
    /// when bookies flap.
    pub ensemble_changes_max: u64,
    /// The delay after an acknowledgement at which the writer sends an explicit LAC, unless a later
    /// entry has carried it. `None` sends none. Other clients' readers see an idle ledger's last
    /// entry after this delay. A shorter one causes more requests for ledgers with sparse writes.
    /// Once the LAC is sent, an idle ledger has no timer.
    pub explicit_lac_interval: Option<Duration>,
    /// Where a ledger recovery starts to read.
    pub recovery_start: RecoveryStart,
    /// The digest type of ledgers whose metadata has none, as in the format of BookKeeper 4.0. If
    /// it is not the writer's type, every entry counts as corrupt.
    pub unrecorded_digest: DigestType,
    /// The timeout of one metadata operation. After it, the outcome is unknown.
    pub metadata_timeout: Duration,
}

/// Where a ledger recovery starts to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RecoveryStart {
    /// After the last entry that the bookies or the metadata prove to be confirmed. It reads and
    /// writes back few entries. It is correct if every client that recovers the cluster's ledgers
    /// writes entries back unchanged.
    #[default]
    LastAddConfirmed,
    /// At the first entry of the last ensemble, so the whole last fragment is read and written
    /// back. Use it if Java clients also recover the ledgers. They write entries back with a new
    /// header, whose LAC another recovery may truncate, so a bookie's LAC proves nothing.
    LastKey,
}

#[cfg(feature = "io")]
impl ClientConfig {
    /// How long a close or a recovery waits for a silent bookie beyond the ack quorum.
    pub(crate) fn silence_max(&self) -> Duration {
        self.request_timeout / 2
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(5),
            speculative_read_delay: Duration::from_secs(2),
            read_run_entries: 1,
            tail_check_interval: Duration::from_secs(5),
            add_quorum_timeout: Duration::from_secs(20),
            bookie_backlog_bytes_max: 64 << 20,
            ensemble_changes_max: 1_000,
            explicit_lac_interval: Some(Duration::from_secs(1)),
            recovery_start: RecoveryStart::LastAddConfirmed,
            // What a Java client assumes as well.
            unrecorded_digest: DigestType::Crc32,
            metadata_timeout: Duration::from_secs(10),
        }
    }
}
