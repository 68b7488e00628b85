//! Inspects and repairs a region: status, stall reasons, cursor moves, quarantine, topics, ledgers.
//!
//! An operation that can lose or repeat data takes a [`Mode`]. Reports serialize to the JSON that
//! the `georepl` command prints. Topics are given by their full names.

mod asking;
mod cursors;
#[cfg(feature = "pulsar")]
pub(crate) mod cutover;
#[cfg(feature = "pulsar")]
#[allow(missing_docs, reason = "only `__private` exports it")]
pub(crate) mod failover;
mod ledgers;
#[cfg(feature = "pulsar")]
mod namespaces;
#[cfg(feature = "pulsar")]
pub(crate) mod policies;
#[cfg(feature = "pulsar")]
mod pulsar;
mod quarantine;
#[allow(missing_docs, reason = "only `__private` exports it")]
pub(crate) mod recall;
#[cfg(feature = "pulsar")]
mod recopy;
mod rejoin;
mod remotes;
mod requests;
mod resend;
#[cfg(feature = "pulsar")]
#[allow(missing_docs, reason = "only `__private` exports it")]
pub(crate) mod standby;
mod status;
mod topics;
#[cfg(feature = "pulsar")]
#[allow(missing_docs, reason = "only `__private` exports it")]
pub(crate) mod unstarted;
mod verify;
mod why;

use std::fmt;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use georepl_cursor::ManagedLedger;
use georepl_replicator::source::LogSource;
use georepl_replicator::{EmbeddedTopic, position_text as text};

#[cfg(feature = "pulsar")]
pub use self::cutover::{
    Blocker, BlockerReason, Cutover, CutoverOptions, CutoverProgress, DowntimeEstimate,
    PartitionEvidence, SubscriptionEvidence,
};
pub use self::ledgers::{
    Ensemble, FragmentCheck, LedgerCheck, LedgerInfo, Ledgers, Quorums, Replicas,
};
#[cfg(feature = "pulsar")]
pub use self::policies::{PolicyFinding, PolicyOutcome};
pub use self::quarantine::{QuarantineState, QuarantineSummary, QuarantinedEntry};
pub use self::rejoin::{Rejoin, RejoinedTopic};
pub use self::remotes::{RemoteChange, RemoteSummary, Remotes};
pub use self::status::{
    BookieState, BookieStatus, CursorStatus, InternalStats, Status, TopicStatus,
};
pub use self::topics::RetentionChange;
pub use self::why::ReplicationStatus;
use crate::error::Error;
use crate::manager::slots::Access;
use crate::manager::{Manager, Remote};
use crate::pattern::Pattern;
use crate::region::Region;
use crate::source::TopicSource;
use crate::source::region::lookup;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use crate::source::region::search::resolve_position;
pub use crate::source::{Arrival, CursorMove, Mode};

/// The number of topics that an operation inspects concurrently.
const CONCURRENT_TOPICS: usize = 32;

/// The administration of one region, Pulsar source or broker's logs. Clones are cheap.
///
/// It is built from the region's [`Manager`], because a change to a cursor has to go through the
/// replicator that is using it. Operations work the same whether or not a replication runs.
#[derive(Clone)]
pub struct Admin {
    manager: Manager,

    /// What stands for all topics, unless it is empty.
    patterns: Arc<[Pattern]>,
    on_progress: Option<Arc<dyn Fn(usize, usize) + Send + Sync>>,
    /// A remote that can be asked for its watermarks, beside those of the manager.
    remote: Option<Arc<Remote>>,
}

impl Admin {
    /// The administration of the manager's region.
    pub fn new(manager: Manager) -> Self {
        Self { manager, patterns: Arc::default(), on_progress: None, remote: None }
    }

    /// Sets the region's address for the `georepl` commands that reports suggest. The manager's
    /// later replications use it too.
    #[must_use]
    pub fn address(self, address: impl ToString) -> Self {
        self.manager.set_address(address.to_string());
        self
    }

    /// Restricts [`topics`](Self::topics), and each operation on all topics, to those that match. They
    /// then fail if a pattern matches none. A Pulsar source lists only the patterns' namespaces.
    #[must_use]
    pub fn matching(self, patterns: impl IntoIterator<Item = Pattern>) -> Self {
        Self { patterns: patterns.into_iter().collect(), ..self }
    }

    /// Calls `report(done, total)` whenever an operation on several topics completes one.
    #[must_use]
    pub fn on_progress(self, report: impl Fn(usize, usize) + Send + Sync + 'static) -> Self {
        Self { on_progress: Some(Arc::new(report)), ..self }
    }

    /// The region's manager.
    pub fn manager(&self) -> &Manager {
        &self.manager
    }

    /// Refuses an operation that works only on a region.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the source is no region.
    #[doc(hidden)]
    pub fn require_region(&self) -> Result<(), Error> {
        self.try_region().map(drop)
    }

    /// The source region.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the source is no region.
    pub fn try_region(&self) -> Result<&Arc<Region>, Error> {
        self.source().region().ok_or_else(|| {
            Error::invalid(match self.source().logs() {
                Some(_) => {
                    "this operation needs a region's ledgers, and the source is a broker's own logs; the broker \
                     reads, trims and deletes those itself, with Manager::retain_from and Manager::release_topic"
                }
                None => {
                    "a Pulsar cluster is not a region; it supports replicate, cutover, verify, check, status, why, \
                     seek, skip, clear, pause, resume, remote and topic list, and has no quarantine"
                }
            })
        })
    }

    /// Opens an existing topic for writing, which takes ownership of it.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound), or the topic does not open.
    pub async fn open_topic(&self, topic: &str) -> Result<EmbeddedTopic, Error> {
        lookup::open_topic(self.try_region()?, topic).await
    }

    /// Checks that a topic can be replicated. In a region this takes ownership of it.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound), or the topic does not open.
    pub async fn require_topic(&self, topic: &str) -> Result<(), Error> {
        self.source().require(topic).await
    }

    /// Opens an existing topic for reading, without taking ownership.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound), or the topic does not open.
    pub async fn inspect_topic(&self, topic: &str) -> Result<ManagedLedger, Error> {
        self.topic_for(topic, Mode::DryRun).await
    }

    /// The topics, with each partitioned topic of a Pulsar source replaced by its partitions.
    ///
    /// # Errors
    /// The source is unreachable.
    pub async fn partitions_of(&self, topics: &[String]) -> Result<Vec<String>, Error> {
        if !topics.is_empty() {
            self.source().log_in().await?;
        }
        let partitions = stream::iter(topics.to_vec()).map(|it| self.source().partitions_of(it));
        Ok(partitions.buffered(CONCURRENT_TOPICS).concat().await)
    }

    /// For an operation that a region and a Pulsar source support.
    fn refuse_logs(&self) -> Result<(), Error> {
        self.source().logs().map_or(Ok(()), |_| self.require_region())
    }

    fn source(&self) -> &dyn TopicSource {
        self.manager.source()
    }

    /// Makes a parked replication read its cursor again. A Pulsar source disconnects it instead.
    fn announce_change(&self, access: &Access) {
        if !self.source().is_pulsar() {
            access.announce_change();
        }
    }

    async fn topic_for(&self, topic: &str, mode: Mode) -> Result<ManagedLedger, Error> {
        lookup::topic_for(self.try_region()?, topic, mode).await
    }

    /// The remote's existing cursor.
    async fn cursor_for(
        &self,
        topic: &str,
        remote: &str,
        mode: Mode,
    ) -> Result<Arc<dyn LogSource>, Error> {
        if let Some(logs) = self.source().logs() {
            return Ok(logs.cursor((topic, remote), mode).await?);
        }
        Ok(lookup::cursor_for(&self.topic_for(topic, mode).await?, remote, mode).await?)
    }

    /// Runs `inspect` for each of the topics, or for all if none is given, and keeps their order. A
    /// slow topic delays no other, and topics that must be opened share disk syncs.
    async fn for_topics<F: Future>(
        &self,
        topics: &[String],
        inspect: impl Fn(String) -> F,
    ) -> Result<Vec<F::Output>, Error> {
        let topics = if topics.is_empty() { self.topics().await? } else { topics.to_vec() };
        let total = topics.len();
        let pending = topics.into_iter().enumerate();
        let pending = pending.map(|(index, topic)| inspect(topic).map(move |done| (index, done)));
        let mut pending = stream::iter(pending).buffer_unordered(CONCURRENT_TOPICS);
        let mut results = Vec::with_capacity(total);
        while let Some(result) = pending.next().await {
            results.push(result);
            self.on_progress.iter().for_each(|report| report(results.len(), total));
        }
        results.sort_unstable_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }
}

impl Admin {
    /// Limits a read of local storage. A Pulsar source limits each request, and queues them.
    async fn unless_stalled<T>(
        &self,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        const SECONDS: u64 = 60;
        let timeout = if self.source().is_pulsar() { u64::MAX } else { SECONDS };
        let read = tokio::time::timeout(std::time::Duration::from_secs(timeout), read);
        read.await.unwrap_or_else(|_| {
            let cause =
                format!("the region's storage has not responded in {SECONDS} s; check its disks");
            Err(Error::new(crate::ErrorKind::Unreachable, cause))
        })
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("region", self.manager.name()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn slow_topic_delays_no_other_and_keeps_its_place() {
        let admin = Admin::new(Manager::new(Arc::new(Region::builder().in_memory())));
        let names: Vec<_> = (0..5 * CONCURRENT_TOPICS).map(|n| n.to_string()).collect();
        let (last, reached_last) = (names.last().unwrap().clone(), Notify::new());
        let results = admin.for_topics(&names, async |name| {
            match &name {
                first if *first == names[0] => reached_last.notified().await,
                name if *name == last => reached_last.notify_one(),
                _ => {}
            }
            name
        });
        assert_eq!(results.now_or_never(), Some(Ok(names.clone())));
    }
}
