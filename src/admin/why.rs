//! Explains why replications are stalled.

use futures::future::BoxFuture;
use georepl_cursor::Retention;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::quarantine::QuarantineSummary;
use crate::TopicHeld;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::manager::Replication;
use crate::manager::assess::{Assessment, Reason, Subject, assess};
use crate::region::Region;
use crate::source::{Depth, ReplicationRecord, TopicRecord, region};

/// The state of one topic's replication to one remote.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicationStatus {
    /// The topic's full name.
    pub topic: String,
    /// `None` if the topic does not open, so that its remotes are unknown.
    pub remote: Option<String>,
    /// `None` if the topic or the cursor does not open.
    pub backlog: Option<u64>,
    /// A stable name: a [`Snapshot::reason`](crate::manager::Snapshot::reason).
    pub reason: String,
    /// How long the reason has applied.
    pub since_seconds: f64,
    /// The explanation, with the remedy.
    pub why: String,
    /// Whether an operator has to act, at the source or at the remote.
    pub stuck: bool,
    /// If no replicator runs: why the last one stopped before it had drained the backlog.
    pub stopped: Option<String>,
    /// The stable name of that reason, such as `unreadable`, if it was recorded.
    pub stopped_reason: Option<String>,
    /// Quarantined entries. They block nothing.
    pub quarantine: Option<QuarantineSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<Finding>,
}

/// A topic's stored state, with each of its replications assessed.
pub(super) struct Assessed {
    pub(super) record: TopicRecord,
    pub(super) replications: Vec<(String, ReplicationRecord, Assessment)>,
    pub(super) is_owned_elsewhere: bool,
}

/// Why a topic cannot be assessed.
pub(super) struct Unopened {
    pub(super) error: Error,
    /// It belongs to another process that shares the rules' work.
    pub(super) is_owned_elsewhere: bool,
}

impl Admin {
    /// The state of every replication of these topics, or of all topics if none is given. A topic
    /// that does not open is reported with the reason `not-opened`.
    ///
    /// # Errors
    /// The topics cannot be listed.
    pub async fn why(&self, topics: &[String]) -> Result<Vec<ReplicationStatus>, Error> {
        self.why_boxed(topics).await
    }

    fn why_boxed<'a>(
        &'a self,
        topics: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<ReplicationStatus>, Error>> {
        Box::pin(async move {
            self.manager.watches().refresh().await;
            let (topics, is_named) = (self.partitions_of(topics).await?, !topics.is_empty());
            Ok(self.for_topics(&topics, |topic| self.explain(topic, is_named)).await?.concat())
        })
    }

    async fn explain(&self, topic: String, is_named: bool) -> Vec<ReplicationStatus> {
        let explain = |(remote, record, found): (String, ReplicationRecord, Assessment)| {
            let stop = record.stop.filter(|_| found.reason == Reason::NotRunning);
            ReplicationStatus {
                topic: topic.clone(),
                backlog: found.backlog,
                reason: found.reason.name().to_owned(),
                since_seconds: found.since.as_secs_f64(),
                why: found.explanation(),
                stuck: found.needs_operator,
                stopped_reason: stop.as_ref().and_then(|stop| stop.reason.clone()),
                stopped: stop.map(|stop| stop.why),
                quarantine: QuarantineSummary::new(
                    self.manager.address().as_deref(),
                    &topic,
                    &remote,
                    &record.quarantine,
                ),
                remote: Some(remote),
                finding: Some(found.finding),
            }
        };
        match self.assess(&topic, Depth::Replications, is_named).await {
            Ok(assessed) => assessed.replications.into_iter().map(explain).collect(),
            Err(it) if let Some(waiting) = self.waiting_for_source(&topic, &it.error) => {
                waiting.into_iter().map(explain).collect()
            }
            Err(Unopened { error, is_owned_elsewhere }) => {
                let reason =
                    if is_owned_elsewhere { Reason::OwnedElsewhere } else { Reason::NotOpened };
                let (reason, why, stuck) =
                    (reason.name().to_owned(), error.to_string(), !is_owned_elsewhere);
                vec![ReplicationStatus {
                    topic,
                    reason,
                    why,
                    stuck,
                    ..ReplicationStatus::default()
                }]
            }
        }
    }

    /// The topic's replications in this process, if a Pulsar source has not responded. As on the page,
    /// an outage needs no operator.
    fn waiting_for_source(
        &self,
        topic: &str,
        error: &Error,
    ) -> Option<Vec<(String, ReplicationRecord, Assessment)>> {
        let running = self.manager.slots().replications_of(topic);
        let assess = |it: &Replication| {
            let mut found = it.assessment();
            if found.reason != Reason::SourceUnavailable {
                let unknown = error.finding().context("the topic's stored state is unknown");
                found.finding = found.finding.and(unknown);
                found.detail = found.finding.text(self.manager.address().as_deref());
            }
            (it.remote().to_owned(), ReplicationRecord::default(), found)
        };
        let is_outage = error.kind() == ErrorKind::Unreachable && self.source().is_pulsar();
        (is_outage && !running.is_empty()).then(|| running.iter().map(assess).collect())
    }

    /// A topic that `is_named` is expected to be replicated, so the cause is sought if it is not.
    pub(super) async fn assess(
        &self,
        topic: &str,
        depth: Depth,
        is_named: bool,
    ) -> Result<Assessed, Unopened> {
        let has_rules = self.manager.has_rules();
        if let Some(region) = self.source().region()
            && let Some(owner) = region.other_daemon(topic).await
        {
            let assessed =
                self.unless_stalled(Box::pin(self.assess_foreign(region, &owner, depth))).await;
            return assessed.map_err(|error| Unopened { error, is_owned_elsewhere: false });
        }
        // Before the cursors are read, because the question that ends it changes them.
        let suspects = self.manager.watches().suspects();
        let inspect = async {
            let record = self.inspect(topic, depth).await?;
            if is_named && record.replications.is_empty() {
                self.source().require_access(topic).await?;
            }
            Ok::<_, Error>(record)
        };
        let mut record = match self.unless_stalled(Box::pin(inspect)).await {
            Ok(record) => record,
            Err(error) => {
                let owner = match self.source().region() {
                    Some(region) if has_rules => region.replicating_owner(topic).await,
                    Some(region) => region.other_owner(topic).await,
                    None => None,
                };
                let is_owned_elsewhere = has_rules && owner.is_some();
                let describe = |TopicHeld { process, host, .. }| {
                    let rest = match has_rules {
                        true => "owns and reports the topic",
                        false => "owns the topic; run this command on that host, as that user",
                    };
                    Error::new(error.kind(), format!("process {process} on {host} {rest}"))
                };
                let error = owner.map_or_else(|| error.clone(), describe);
                return Err(Unopened { error, is_owned_elsewhere });
            }
        };
        let assess = |(remote, mut stored): (String, ReplicationRecord)| {
            stored.is_unchecked = suspects.contains(&remote);
            let activity = self.manager.replication(topic, &remote).and_then(|it| it.activity());
            let has_rules = has_rules && self.manager.is_in_shard(topic);
            let address = self.manager.address();
            let subject =
                Subject { topic, remote: &remote, address: address.as_deref(), has_rules };
            let found = assess(subject, &stored, activity.as_ref());
            (remote, stored, found)
        };
        let replications =
            std::mem::take(&mut record.replications).into_iter().map(assess).collect();
        Ok(Assessed { record, replications, is_owned_elsewhere: false })
    }

    /// Reports what another daemon has stored.
    async fn assess_foreign(
        &self,
        region: &Region,
        owner: &TopicHeld,
        depth: Depth,
    ) -> Result<Assessed, Error> {
        let TopicHeld { topic, process, host } = owner;
        let ledger = region.observe(topic).await?;
        let mut record = region::describe(region, ledger.clone(), depth).await?;
        record.state = "OwnedElsewhere".into();
        record.refusal = Some(format!("process {process} on {host} owns the topic"));
        for remote in region.holding_remotes(topic).await.map_err(Error::other)? {
            let mut stored = match record.replications.remove(&remote) {
                Some(stored) => stored,
                None => region::replication(region, &ledger, &remote).await,
            };
            stored.owner = Some(format!("{host} (ID {process})"));
            record.replications.insert(remote, stored);
        }
        let mut replications = Vec::new();
        for (remote, stored) in std::mem::take(&mut record.replications) {
            let address = self.manager.address();
            let subject =
                Subject { topic, remote: &remote, address: address.as_deref(), has_rules: true };
            let found = assess(subject, &stored, None);
            replications.push((remote, stored, found));
        }
        Ok(Assessed { record, replications, is_owned_elsewhere: true })
    }

    /// The topic's record, with the replications that have stored nothing yet.
    pub(super) async fn inspect(&self, topic: &str, depth: Depth) -> Result<TopicRecord, Error> {
        let mut record = self.source().inspect(topic, depth).await?;
        let running = self.manager.slots().replications_of(topic);
        let mut remotes: Vec<_> = running.iter().map(|it| it.remote().to_owned()).collect();
        // The topic may have been created since the daemon stopped.
        let is_applied = self.manager.has_rules() && !self.manager.has_other_rules();
        if let Some(region) = self.source().region().filter(|_| !is_applied) {
            remotes.extend(region.holding_remotes(topic).await.map_err(Error::other)?);
        }
        if let Some((region, ledger)) = self.source().region().zip(record.ledger.as_ref())
            && ledger.retention() != Retention::FOREVER
        {
            remotes.extend(region.holds().awaited_remotes(topic));
        }
        remotes.retain(|remote| !record.replications.contains_key(remote));
        for remote in remotes {
            let stored = match &record.ledger {
                Some(ledger) => {
                    // Only with a retention does the missing cursor do harm: it stops trimming.
                    let lacks_position = ledger.retention() != Retention::FOREVER;
                    ReplicationRecord {
                        lacks_position,
                        ..region::replication(self.try_region()?, ledger, &remote).await
                    }
                }
                None => ReplicationRecord { lacks_position: true, ..ReplicationRecord::default() },
            };
            record.replications.insert(remote, stored);
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use georepl_cursor::{Loss, Progress, StartAt};
    use georepl_replicator::{EmbeddedTopics, FaultyRemote, RemoteFaults};

    use super::*;
    use crate::manager::{Manager, Options, Remote};
    use crate::region::Region;

    #[tokio::test]
    async fn loss_known_to_the_cursor_is_reported_without_a_stop_record_or_a_session() {
        const TOPIC: &str = "persistent://public/default/orders";
        let new = |name| Arc::new(Region::builder().name(name).in_memory());
        let admin = Admin::new(Manager::new(new("west")));
        let topic = admin.try_region().unwrap().topic(TOPIC).await.unwrap();
        let last = topic.ledger().append("one".into()).await.unwrap();
        let cursor =
            region::lookup::open_cursor(topic.ledger(), "east", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(last).await.unwrap();
        let lose = |progress: &mut Progress| {
            progress.note_published(last);
            progress.loss = Some(Loss { left: None });
        };
        cursor.store_progress(lose).await.unwrap();
        let lost = region::replication(admin.try_region().unwrap(), topic.ledger(), "east")
            .await
            .loss
            .unwrap()
            .detail;
        assert!(lost.contains(&last.to_string()), "{lost}");
        let check = async |reason| {
            let statuses = admin.why(&[]).await.unwrap();
            let [ReplicationStatus { backlog: Some(0), stuck: true, stopped: None, why, .. }] =
                &statuses[..]
            else {
                panic!("{statuses:?}")
            };
            assert_eq!(statuses[0].reason, reason);
            assert_eq!(why.matches(&lost).count(), 1, "{why}");
            let status = admin.status(&[]).await.unwrap();
            let shown = status.topics[0].cursors.iter().find_map(|cursor| cursor.reason.as_ref());
            assert!(!status.healthy && shown.is_some_and(|it| it.contains(&lost)), "{status:?}");
        };
        check("not-running").await;
        let faults = RemoteFaults::new();
        faults.fail_opens(u32::MAX);
        let east = FaultyRemote::new(georepl_replicator::EmbeddedRemote::new(new("east")), faults);
        let east = Remote::new("east", Arc::new(east));
        let replication = admin.manager().start(TOPIC, &east, Options::new()).unwrap();
        while replication.why().is_none_or(|why| why.reason.name() != "connecting") {
            tokio::task::yield_now().await;
        }
        check("connecting").await;
    }
}
