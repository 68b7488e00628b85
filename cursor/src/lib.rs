//! Topics and durable cursors on top of ledgers, in the format of Apache Pulsar's managed ledger.
//!
//! ```
//! use georepl_cursor::{ManagedCursor, ManagedLedger, ManagedLedgerConfig, ReadLimits, StartAt};
//! use georepl_storage::{ClientConfig, Storage};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let storage = Storage::embedded(directory.path()).await?;
//! let (client, store) = (storage.client(ClientConfig::default()), storage.store().clone());
//! let name = "persistent://shop/eu/orders";
//! let topic = ManagedLedger::open(name, client, store, ManagedLedgerConfig::default()).await?;
//! let cursor = ManagedCursor::open(&topic, "audit", StartAt::Earliest).await?;
//! topic.append("first".into()).await?;
//!
//! let entries = cursor.read_entries_or_wait(ReadLimits { entries: 100, bytes: 1 << 20 }).await?;
//! assert_eq!(entries[0].payload, "first");
//! cursor.mark_delete(entries[0].position).await?;
//! assert_eq!(cursor.backlog(), 0);
//! topic.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | Open a topic, append, and set retention and backlog quota | [`ManagedLedger`], [`ManagedLedgerConfig`] |
//! | Read, acknowledge (mark-delete) and rewind | [`ManagedCursor`], [`StartAt`] |
//! | Address an entry | [`Position`], [`Offset`] |
//! | List topics | [`topics`] |
//! | Build a cursor on other storage | [`Machine`] |
//!
//! # Features
//!
//! - `io` (default): everything that needs tokio. Without it, only the cursor's state [`Machine`] and the metadata
//!   formats are built.

// Each module imports only from the modules listed before it.

mod position;

mod chain;

mod acked;

mod progress;

mod machine;

mod records;

#[cfg(feature = "io")]
mod names;

#[cfg(feature = "io")]
mod store;

#[cfg(feature = "io")]
mod own_record;

#[cfg(feature = "io")]
mod owned_ledgers;

mod stats;

#[cfg(feature = "io")]
mod entry_cache;

#[cfg(feature = "io")]
mod managed_ledger;

#[cfg(feature = "io")]
mod listing;

#[cfg(all(test, feature = "io"))]
mod testing;

#[cfg(feature = "io")]
mod snapshots;

#[cfg(feature = "io")]
mod claim;

#[cfg(feature = "io")]
mod cursor;

#[cfg(feature = "io")]
pub use cursor::{
    ACKED_RANGES_MAX, DeleteError, ManagedCursor, MarkDeleteError, OpenCursorError,
    ReadEntriesError, ReadSink,
};
#[cfg(feature = "io")]
pub use entry_cache::EntryCache;
#[cfg(feature = "io")]
pub use listing::{topic_exists, topics};
#[cfg(feature = "io")]
pub use managed_ledger::{
    AppendError, BacklogFull, BacklogQuota, BeyondQuota, ChangeError, CloseError, Entry, Expired,
    LEDGER_BYTES_MIN, Lost, ManagedLedger, ManagedLedgerConfig, OpenError, ROLLOVER_AGE, ReadError,
    Refusal, Retention,
};
#[cfg(feature = "io")]
pub use names::{InvalidName, NAME_BYTES_MAX, OWN_CURSORS, check_topic_name};
#[cfg(feature = "io")]
pub use snapshots::{LoadError, PersistError};

pub use acked::Acked;

pub use chain::LedgerOutOfOrder;
pub use machine::{
    Generation, Machine, MarkDeleteRefused, Output, READS_IN_FLIGHT_MAX, ReadFailed, ReadId,
    ReadLimits, ReadOutcome, ReadRefused, ReadStart, Rewound,
};
pub use position::{Offset, Position, StartAt};
pub use progress::{KEPT_MAX, Kept, Loss, Progress, Published};
pub use records::RecordError;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use chain::{Chain, LedgerInfo, LedgerState, Located, Segment};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use claim::{Claim, LedgerSample, Owner, claim, sample_ledgers};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use listing::{is_nested, topics_assuming};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use managed_ledger::{AppendBatch, AppendPermit, StoredTopic, WeakManagedLedger};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use names::{full_name, key_name, persistence_path};
#[doc(hidden)]
pub use position::{ParsePositionError, Place};
#[doc(hidden)]
pub use progress::InvalidProperty;
#[doc(hidden)]
pub use records::{CursorRecord, ListedEnd, ListedLedger, Snapshot, TopicRecord};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use snapshots::{RECORD_RANGES_MAX, SNAPSHOTS_PER_LEDGER_MAX};
pub use stats::{CursorInternalStats, LedgerInternalStats, ManagedLedgerInternalStats};
