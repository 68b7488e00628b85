//! The health of a region: its bookies, topics and cursors.

#[cfg(feature = "pulsar")]
mod shards;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use georepl_cursor::{ManagedCursor, ManagedLedgerInternalStats, Position};
use georepl_replicator::failback::Sender;
use georepl_storage::{LedgerId, bookie_rules};
use serde::{Deserialize, Serialize};

use super::quarantine::QuarantineSummary;
use super::why::{Assessed, Unopened};
use super::{Admin, text};
use crate::error::Error;
use crate::finding::{Finding, Scope, Standby, counted};
use crate::manager::State;
use crate::region::ReplicaHealth;
use crate::source::region::restores::describe_forgotten;
use crate::source::{Arrival, CursorRecord, Depth, logs};

const HEALTHY_TOPIC_STATES: [&str; 5] =
    ["LedgerOpened", "ClosingLedger", "Terminated", "OwnedElsewhere", logs::OPEN];

/// The health of a region.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The region's name.
    pub region: String,
    /// Whether it is a Pulsar source. It then has no process and no bookies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pulsar: bool,
    /// The ID of the process that has the region open.
    pub process: Option<u32>,
    /// Whether nothing in this report needs attention.
    pub healthy: bool,
    /// The bookies, sorted by ID.
    pub bookies: Vec<BookieStatus>,
    /// Ledgers whose writers have marked them as under-replicated, or that name a lost bookie.
    pub under_replicated_ledgers: Vec<u64>,
    /// The requested topics.
    pub topics: Vec<TopicStatus>,
    /// Conditions that stop appends now or soon, missing replicas and unfinished restores.
    pub warnings: Vec<String>,
    /// The warnings as values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) findings: Vec<Finding>,
    /// For the remotes whose address the command has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) standbys: Vec<Standby>,
}

/// The health of a bookie.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BookieStatus {
    /// The bookie's ID.
    pub bookie: String,
    /// Its state.
    pub state: BookieState,
    /// Why it is missing or has failed.
    pub reason: Option<String>,
}

/// The state of a bookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BookieState {
    /// It accepts writes.
    Writable,
    /// It serves only reads.
    ReadOnly,
    /// Its file did not open, or the region's ledgers name it and it is not registered.
    Missing,
    /// It failed after it had opened. The region retries it.
    Failed,
}

/// The state of a topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicStatus {
    /// The topic's full name.
    pub topic: String,
    /// Pulsar's name for the managed ledger's state, `Unopened`, or `OwnedElsewhere` if another
    /// daemon owns the topic.
    pub state: String,
    /// Why the topic does not open or rejects appends.
    pub reason: Option<String>,
    /// Stored entries.
    pub entries: u64,
    /// Stored bytes.
    pub bytes: u64,
    /// Its cursors, including internal ones.
    pub cursors: Vec<CursorStatus>,
    /// The clusters that replicate to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub received: Vec<Arrival>,
    /// For a Pulsar source with shards, the remotes to which no process replicates it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unowned: Vec<String>,
    /// In a backup of Pulsar, why the last run has not completed the topic. That run may still be in
    /// progress, so the region stays healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete_backup: Option<String>,
}

/// The state of a cursor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CursorStatus {
    /// The cursor's name.
    pub cursor: String,
    /// The mark-delete position.
    #[serde(serialize_with = "text::serialize_option")]
    #[serde(deserialize_with = "text::deserialize_option")]
    pub mark_delete: Option<Position>,
    /// `None` if the cursor does not open.
    pub backlog: Option<u64>,
    /// Why the cursor does not open, or why its replication needs an operator.
    pub reason: Option<String>,
    /// Whether a replication is using the cursor, or is idle and waits for entries.
    pub replicating: bool,
    /// Whether an operator has paused the replication.
    pub paused: bool,
    /// Whether the replication has stalled and retries by itself. [`Admin::why`] has the cause.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retrying: bool,
    /// The process that is connected to a Pulsar source's subscription, or the region's other daemon.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// For a Pulsar source, the shard of the last such process, such as `2/4`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    #[serde(skip)]
    shard_note: Option<String>,
    /// If that process has access to the source's bookies: `bookies`, or `broker: ` and the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_path: Option<String>,
    /// For a Pulsar source, the subscriptions whose positions go to this cursor's remote.
    #[cfg(feature = "pulsar")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<georepl_replicator::pulsar::failover::Failover>,
    /// Quarantined entries of a replication cursor.
    pub quarantine: Option<QuarantineSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<Finding>,
}

/// A topic's internals, with the field names of `pulsar-admin topics stats-internal`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct InternalStats {
    /// The managed ledger and its cursors.
    #[serde(flatten)]
    pub topic: ManagedLedgerInternalStats,
    /// Cursors that do not open, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unopened_cursors: BTreeMap<String, String>,
}

#[derive(Default)]
struct TopicReport {
    status: TopicStatus,
    warnings: Vec<Finding>,
    senders: Vec<Sender>,
}

impl Admin {
    /// The health of the region and of these topics, or of all topics if none is given.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn status(&self, topics: &[String]) -> Result<Status, Error> {
        self.status_boxed(topics).await
    }

    fn status_boxed<'a>(&'a self, topics: &'a [String]) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async move {
            self.manager.watches().refresh().await;
            let is_named = !topics.is_empty();
            let mut topics = self.partitions_of(topics).await?;
            if topics.is_empty() && self.source().logs().is_some() {
                topics = self.topics().await?;
            }
            self.manager.await_contact(&topics).await;
            let replicas = match self.source().region() {
                Some(region) => region.scan_replicas(&topics).await,
                None => Arc::default(),
            };
            let bookies = self.bookies_with(&replicas);
            let reports =
                self.for_topics(&topics, |name| self.topic_status(name, is_named)).await?;
            let (mut topics, mut warnings, mut senders) = (Vec::new(), Vec::new(), Vec::new());
            for report in reports {
                senders.extend(
                    report.senders.into_iter().map(|sender| (report.status.topic.clone(), sender)),
                );
                warnings.extend(report.warnings);
                topics.push(report.status);
            }
            warnings.extend(describe_forgotten(&senders));
            let (mut marked, region) = (replicas.ledgers(), self.source().region());
            let writable = bookies.iter().filter(|it| it.state == BookieState::Writable).count();
            if let Some(region) = region {
                let ensemble = region.quorums().ensemble();
                if writable < ensemble {
                    let detail = format!(
                        "a new ledger needs {ensemble} writable bookies and the region has {writable}; restore bookies, free disk \
                         space, or lower the ensemble size with georepl quorums"
                    );
                    warnings.push(Finding::new("bookies", detail));
                }
                marked.extend(region.client().marked().await.map_err(Error::other)?);
                let missing =
                    replicas.warning.clone().into_iter().chain(region.store().disk_warning());
                warnings.extend(missing.map(|warning| Finding::new("replicas", warning)));
            }
            #[cfg(feature = "pulsar")]
            if let Some(source) = self.source().pulsar() {
                let own = self.manager.assignments();
                let own = own.into_iter().map(|(remote, it)| (source.anchor_name(&remote), it));
                let unowned = shards::mark_unowned(&mut topics, own, &source.anchor_name(""));
                warnings.extend(unowned.iter().map(|it| Finding::new("shards", it)));
            }
            let healthy = writable == bookies.len()
                && marked.is_empty()
                && warnings.is_empty()
                && topics.iter().all(|topic| HEALTHY_TOPIC_STATES.contains(&topic.state.as_str()))
                && topics.iter().flat_map(|topic| &topic.cursors).all(CursorStatus::is_healthy);
            Ok(Status {
                region: self.manager.name().to_string(),
                pulsar: self.source().is_pulsar(),
                process: region.map(|_| std::process::id()),
                healthy,
                bookies,
                under_replicated_ledgers: marked.into_iter().map(LedgerId::get).collect(),
                topics,
                warnings: warnings.iter().map(|it| self.describe_warning(it)).collect(),
                findings: warnings,
                standbys: Vec::new(),
            })
        })
    }

    fn describe_warning(&self, warning: &Finding) -> String {
        let text = warning.line(&Scope::of_source(self.manager.address().as_deref()));
        match (&warning.subject.topic, &warning.subject.remote) {
            (Some(topic), Some(remote)) => format!("topic {topic}, remote {remote}: {text}"),
            (Some(topic), None) => format!("topic {topic}: {text}"),
            (None, _) => text,
        }
    }

    /// A topic's internals.
    ///
    /// # Errors
    /// As for [`inspect_topic`](Self::inspect_topic).
    pub async fn internal_stats(&self, topic: &str) -> Result<InternalStats, Error> {
        let topic = self.try_region()?.observe(topic).await?;
        let (mut stats, mut unopened_cursors) = (topic.internal_stats(), BTreeMap::new());
        for cursor in topic.cursors() {
            match ManagedCursor::inspect(&topic, &cursor).await {
                Ok(found) => drop(stats.cursors.insert(cursor, found.internal_stats())),
                Err(error) => drop(unopened_cursors.insert(cursor, error.to_string())),
            }
        }
        Ok(InternalStats { topic: stats, unopened_cursors })
    }

    /// The internals of all topics, by name.
    ///
    /// # Errors
    /// The topics cannot be listed.
    pub async fn all_internal_stats(
        &self,
    ) -> Result<BTreeMap<String, Result<InternalStats, Error>>, Error> {
        let stats = async |name: String| (name.clone(), self.internal_stats(&name).await);
        Ok(self.for_topics(&[], stats).await?.into_iter().collect())
    }

    /// The health of the bookies, sorted by ID. It reads no metadata, so on BookKeeper the missing ones
    /// are those that the last [`status`](Self::status) of all topics has found.
    pub fn bookies(&self) -> Vec<BookieStatus> {
        self.bookies_with(
            &self.source().region().map(|region| region.replica_health()).unwrap_or_default(),
        )
    }

    fn bookies_with(&self, replicas: &ReplicaHealth) -> Vec<BookieStatus> {
        let Some(region) = self.source().region() else { return Vec::new() };
        let mut bookies = Vec::new();
        let mut add = |bookie, state, reason| bookies.push(BookieStatus { bookie, state, reason });
        // This call detects failures and unregisters the bookies, so it comes first.
        for failed in region.failed() {
            let reason = format!("{}; the region retries it", failed.reason);
            add(failed.bookie.to_string(), BookieState::Failed, Some(reason));
        }
        for bookie in region.registered().iter() {
            let state = match bookie.mode {
                bookie_rules::Mode::Writable => BookieState::Writable,
                bookie_rules::Mode::ReadOnly => BookieState::ReadOnly,
            };
            add(bookie.id.to_string(), state, None);
        }
        for missing in region.missing() {
            add(missing.bookie.to_string(), BookieState::Missing, Some(missing.error.to_string()));
        }
        // A directory has reported its own above.
        for (bookie, ledgers) in replicas.lost.iter().filter(|_| region.is_shared()) {
            if region.registered().iter().all(|registered| registered.id != *bookie) {
                let reason = format!(
                    "it is not registered, and is named by {}",
                    counted(ledgers.len(), "ledger")
                );
                add(bookie.to_string(), BookieState::Missing, Some(reason));
            }
        }
        bookies.sort_by(|a, b| a.bookie.cmp(&b.bookie));
        bookies
    }

    async fn topic_status(&self, topic: String, is_named: bool) -> TopicReport {
        let Assessed { record, replications, .. } =
            match self.assess(&topic, Depth::Everything, is_named).await {
                Ok(assessed) => assessed,
                Err(Unopened { error, is_owned_elsewhere }) => {
                    let state = if is_owned_elsewhere { "OwnedElsewhere" } else { "Unopened" };
                    let (state, reason) = (state.to_owned(), Some(error.to_string()));
                    let status = TopicStatus { topic, state, reason, ..Default::default() };
                    return TopicReport { status, ..TopicReport::default() };
                }
            };
        let mut warnings =
            Vec::from_iter(record.warning.map(|it| Finding::new("topic", it).topic(&*topic)));
        let unpaused = replications.iter().filter(|(_, stored, _)| stored.paused_for.is_none());
        let unpaused = Vec::from_iter(unpaused.map(|(remote, ..)| remote.as_str()));
        warnings.extend(self.manager.unconfirmed(&topic, &unpaused));
        let mut cursors = Vec::from_iter(record.cursors.into_iter().map(CursorStatus::of));
        for (remote, stored, found) in replications {
            warnings.extend(stored.warnings.iter().cloned());
            let reason = (found.state == State::Blocked).then_some(found.detail);
            // It has no cursor to show.
            if stored.lacks_position && stored.cursor.mark_delete.is_none() {
                warnings.extend(reason.map(|_| found.finding));
                continue;
            }
            cursors.push(CursorStatus {
                reason,
                finding: matches!(found.state, State::Blocked | State::Retrying)
                    .then_some(found.finding),
                replicating: found.is_replicating,
                paused: stored.paused_for.is_some(),
                retrying: found.state == State::Retrying,
                shard: stored.shard().map(Into::into),
                owner: stored.owner,
                shard_note: stored.shard,
                read_path: stored.read_path,
                #[cfg(feature = "pulsar")]
                subscriptions: stored.subscriptions,
                quarantine: QuarantineSummary::new(
                    self.manager.address().as_deref(),
                    &topic,
                    &remote,
                    &stored.quarantine,
                ),
                ..CursorStatus::of(stored.cursor)
            });
        }
        cursors.sort_by(|a, b| a.cursor.cmp(&b.cursor));
        let (state, reason, received) = (record.state, record.refusal, record.arrivals);
        let (entries, bytes) = (record.entries, record.bytes);
        let unowned = Vec::new();
        #[cfg(feature = "pulsar")]
        let incomplete_backup = self.incomplete_backup(&topic).await;
        #[cfg(not(feature = "pulsar"))]
        let incomplete_backup = None;
        let status = TopicStatus {
            topic,
            state,
            reason,
            entries,
            bytes,
            cursors,
            received,
            unowned,
            incomplete_backup,
        };
        TopicReport { status, warnings, senders: record.senders }
    }

    #[cfg(feature = "pulsar")]
    async fn incomplete_backup(&self, topic: &str) -> Option<String> {
        match crate::manager::pulsar::Records::load(self.source().region()?, topic).await {
            Ok(records) => records.last_runs().iter().find_map(|run| run.describe_incomplete()),
            Err(error) => Some(error.to_string()),
        }
    }
}

impl CursorStatus {
    fn of(CursorRecord { name, mark_delete, backlog, error }: CursorRecord) -> Self {
        let reason = error.map(|error| error.to_string());
        Self { cursor: name, mark_delete, backlog, reason, ..Self::default() }
    }

    fn is_healthy(&self) -> bool {
        #[cfg(feature = "pulsar")]
        if self.subscriptions.iter().any(|it| it.problem.is_some()) {
            return false;
        }
        self.reason.is_none()
    }
}
