//! The settings of a topic.

use georepl_storage::{Password, QuorumSizes};

use super::trimming::{BacklogQuota, Retention};

pub(super) const LEDGER_ENTRIES_DEFAULT: u64 = 50_000;

/// The usual [`ManagedLedgerConfig::ledger_bytes_min`].
#[doc(hidden)]
pub const LEDGER_BYTES_MIN: u64 = 1 << 20;

/// The settings of a topic.
#[derive(Clone, Debug)]
pub struct ManagedLedgerConfig {
    /// The ensemble size, write quorum and ack quorum of new ledgers. Default: 3, 3, 2, so an
    /// append is acknowledged by two bookies and survives the loss of one.
    pub sizes: QuorumSizes,
    /// The password of the topic's ledgers. A client needs it to open them. Default: empty.
    pub password: Password,
    /// The number of entries at which a ledger rolls over, at least 1. Larger ledgers need
    /// less metadata, and smaller ones free disk space sooner. Default: 50,000.
    ///
    /// On a store with a size limit, such as ZooKeeper, the default applies only to a ledger that
    /// is 10 minutes old, or that has 128 MiB while the topic lists at most 1,000 ledgers.
    pub ledger_entries_max: u64,
    /// The payload size at which a ledger rolls over. The entry that reaches it is the ledger's
    /// last. Default: 2 GiB.
    pub ledger_bytes_max: u64,
    /// Makes a ledger roll over at 1/32 of the topic's size, or at 1/8 without a retention size, but not below this
    /// many bytes. Trimming deletes whole ledgers, so their size is how far a topic can exceed its retention size.
    ///
    /// `None` does that only for a topic with a retention size: from 1 MiB, or from 64 MiB on a metadata store with a
    /// size limit. A region in a directory replaces `None` by 1 MiB, so that a later retention frees space at once.
    pub ledger_bytes_min: Option<u64>,
    /// The limit for payload bytes that are reserved or unconfirmed. It bounds the memory of
    /// appends, which wait at the limit. A higher limit absorbs longer storage stalls. Default: 32
    /// MiB.
    pub append_bytes_in_flight_max: u32,
    /// The size of the largest entry, in bytes. Default: 5 MiB - 16 KiB, which fits a bookie's 5
    /// MiB frame with its headers.
    pub entry_bytes_max: usize,
    /// The retention of topics that have [none of their own](crate::ManagedLedger::set_retention).
    /// Default: unlimited.
    pub retention: Retention,
    /// The limit for the slowest cursor's backlog. Default: none.
    pub backlog_quota: Option<BacklogQuota>,
}

impl Default for ManagedLedgerConfig {
    fn default() -> Self {
        Self {
            sizes: QuorumSizes::new(3, 3, 2).expect("3, 3, 2 are valid sizes"),
            password: Password::default(),
            ledger_entries_max: LEDGER_ENTRIES_DEFAULT,
            ledger_bytes_max: 2 << 30,
            ledger_bytes_min: None,
            append_bytes_in_flight_max: 32 << 20,
            entry_bytes_max: (5 << 20) - (16 << 10),
            retention: Retention::FOREVER,
            backlog_quota: None,
        }
    }
}
