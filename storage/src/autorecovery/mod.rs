//! AutoRecovery: restores lost, wiped and corrupt replicas, on embedded bookies and on BookKeeper.
//!
//! The elected *auditor* finds under-replicated ledgers and publishes a *marker* for each. A
//! *worker* locks a marked ledger, copies the missing entries, updates the ledger's metadata and
//! removes the marker. Election, markers and locks are BookKeeper's own, so this can replace the
//! Java daemon or run beside it.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! use georepl_storage::autorecovery::{AutoRecovery, Options};
//! use georepl_storage::{ClientConfig, Storage};
//!
//! let storage = Storage::embedded(directory.path()).await?;
//! let recovery = AutoRecovery::new(storage.client(ClientConfig::default()), Options::default());
//! let report = recovery.run_once(|_progress| {}).await?;
//! assert!(report.blocked.is_empty());
//! # Ok(())
//! # }
//! ```

// Decisions, without I/O.
mod check_queue;
mod copy;
mod losses;
mod plan;
mod queue;
mod report;

// Drivers.
mod auditor;
mod checker;
mod daemon;
mod decommission;
mod election;
mod examine;
mod inspect;
mod lock;
mod meters;
mod records;
mod repair;
mod scan;
mod store;
mod transfer;
mod worker;

use std::collections::BTreeSet;
use std::fmt;
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use self::decommission::Decommission;
pub use self::inspect::Status;
pub use self::report::{Blocker, Error, Phase, Progress, Report};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::inspect::{BookieStatus, UnderReplicated};
#[doc(hidden)]
pub use self::report::Repaired;
use crate::client::LedgerClient;
use crate::id::LedgerId;
use crate::read::Core;
use crate::registry::RegisteredBookie;
use crate::time::Time;

/// Settings of [`AutoRecovery`]. Start from the default and assign fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Names this process in its locks and its vote, for example by its host name.
    pub name: String,
    /// Limits the bytes that repairs and checks read per second. Default: no limit.
    pub bytes_per_second: Option<NonZeroU64>,
    /// How many ledgers are repaired at once. Each has about 2 MiB in flight. Default: 16.
    pub concurrency: NonZeroUsize,
    /// How long a writer gets to replace a lost bookie before it is fenced. Default: 30 s.
    pub open_ledger_grace: Duration,
    /// The longest delay between two attempts to repair a ledger. Default: 5 min.
    pub retry_delay_max: Duration,
    /// How often markers, settings and the election are read. Default: 1 s.
    pub poll_interval: Duration,
    /// How often the auditor reads all ledger metadata although no bookie was lost. Default: 1 day.
    pub audit_interval: Duration,
    /// How often the auditor reads replicas to find missing and corrupt ones. Default: 7 days.
    pub check_interval: Option<Duration>,
    /// How often the auditor looks for ledgers of other clients that have closed or changed their
    /// ensemble, to check them. It has no effect without `check_interval`. Default: 15 s.
    pub close_poll_interval: Option<Duration>,
    /// How long a new auditor waits before an overdue check. Default: 0.
    pub check_delay: Duration,
    /// Whether a check reads every entry, and not only each replica's first and last. Default: no.
    pub check_every_entry: bool,
    /// Whether an audit marks closed ledgers that violate the rack-aware placement policy. Workers
    /// follow such markers in any case. Default: no.
    pub repair_placement: bool,
    /// How long a single run or a decommission waits for other workers' locks without any
    /// progress. Default: 2 min.
    pub lock_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        Self {
            name: "georepl".to_owned(),
            bytes_per_second: None,
            concurrency: const { NonZeroUsize::new(16).unwrap() },
            open_ledger_grace: Duration::from_secs(30),
            retry_delay_max: Duration::from_secs(5 * 60),
            poll_interval: Duration::from_secs(1),
            audit_interval: DAY,
            check_interval: Some(7 * DAY),
            close_poll_interval: Some(Duration::from_secs(15)),
            check_delay: Duration::ZERO,
            check_every_entry: false,
            repair_placement: false,
            lock_timeout: Duration::from_secs(2 * 60),
        }
    }
}

/// The auditor, the worker and the administration of one cluster. Clones share their locks and
/// their rate limit.
///
/// If a future of this type is dropped, its locks remain until the metadata session ends or a clone
/// calls [`sweep_locks`](Self::sweep_locks), as [`run`](Self::run) does.
#[derive(Clone)]
pub struct AutoRecovery {
    client: LedgerClient,
    shared: Arc<Shared>,
}

struct Shared {
    options: Options,
    /// The name and a random suffix. It tells this instance's locks and votes from all others.
    identity: String,
    /// The ledgers whose lock a task of this instance holds or is acquiring.
    claimed: Mutex<BTreeSet<LedgerId>>,
    /// Notified when a lock of this instance may have been left behind.
    lock_in_doubt: Notify,
    /// Notified when this instance has changed a marker or a setting.
    changed: Notify,
    /// The absent and wiped bookies, while [`AutoRecovery::run`] follows them.
    losses: watch::Sender<losses::Losses>,
    checks: Mutex<check_queue::CheckQueue>,
    checks_changed: Notify,
    closes: Mutex<check_queue::Closes>,
    /// The rate limit admits no new reads before this time.
    throttled_until: Mutex<Time>,
    meters: meters::Meters,
}

impl AutoRecovery {
    /// Prepares AutoRecovery for the client's cluster. This starts no task and writes nothing.
    #[must_use]
    pub fn new(client: LedgerClient, options: Options) -> Self {
        // BookKeeper's tools parse a vote as a bookie ID.
        let invalid = |c: char| !c.is_ascii_alphanumeric() && !"-.:_".contains(c);
        let identity = format!("{}-{:016x}", options.name.replace(invalid, "-"), fastrand::u64(..));
        let shared = Shared {
            options,
            identity,
            claimed: Mutex::default(),
            lock_in_doubt: Notify::new(),
            changed: Notify::new(),
            losses: watch::Sender::default(),
            checks: Mutex::default(),
            checks_changed: Notify::new(),
            closes: Mutex::default(),
            throttled_until: Mutex::default(),
            meters: meters::Meters::new(),
        };
        Self { client, shared: Arc::new(shared) }
    }

    fn core(&self) -> &Arc<Core> {
        self.client.core()
    }

    fn options(&self) -> &Options {
        &self.shared.options
    }

    fn now(&self) -> Time {
        self.core().clock.now()
    }

    fn registry(&self) -> watch::Receiver<Arc<[RegisteredBookie]>> {
        self.client.registry().bookies()
    }

    fn registered(&self) -> Arc<[RegisteredBookie]> {
        self.registry().borrow().clone()
    }

    fn bookies_now(&self) -> plan::Bookies {
        plan::Bookies {
            registered: self.registered(),
            placement: self.client.registry().placement(),
        }
    }

    /// Waits until `time`, or for ever if there is none.
    async fn sleep_until(&self, time: Option<Time>) {
        match time {
            Some(time) => self.core().clock.sleep_until(time).await,
            None => std::future::pending().await,
        }
    }
}

impl fmt::Debug for AutoRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let identity = &self.shared.identity;
        f.debug_struct("AutoRecovery").field("identity", identity).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
