//! A cluster of Apache Pulsar as the remote of a region's topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use georepl::Region;
use georepl::cursor::{Entry, Offset};
use georepl::replicator::filter::{Verdict, decide};
use georepl::replicator::message::{Frame, FrameError, Splicer};
use georepl::replicator::pulsar::{
    Aspect, EmbeddedSchemas, Finding, Grade, Needs, PulsarError, PulsarRemote, Remedy, partition_of,
};
use georepl::replicator::{OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents};

use super::links::{chosen, existing_cursor, of_each};
use super::owner::Host;
use super::protocol::{Replication, Run, Until};
use super::request::HowFar;
use super::startup::{NotReady, first_success};
use crate::config::Pulsar;
use crate::control::failure::Failure;

/// A Pulsar cluster at which each topic is prepared on its own.
pub(super) struct PulsarTarget {
    pub(super) remote: PulsarRemote,
    source: Arc<Region>,
    /// The command's topics, if it is to create those that are missing.
    to_create: Option<Vec<String>>,
}

impl PulsarTarget {
    /// The cluster and its name. Any one topic is enough to learn the name.
    pub(super) async fn reach(
        host: &Host,
        to: &Pulsar,
        asked: &Replication,
    ) -> Result<(String, Self), NotReady> {
        let remote = remote(host, to).map_err(NotReady::Fatal)?;
        let hinted = |error: PulsarError| {
            let mut failure = Failure::from(georepl::Error::from(error));
            if to.name().is_none() {
                failure.message +=
                    &format!("; with the cluster's name, as in {}#east, --follow waits", to.url());
            }
            NotReady::Fatal(failure)
        };
        if asked.until == Until::End || to.name().is_none() {
            remote.log_in().await.map_err(hinted)?;
        }
        let to_create = asked.create_topics.then(|| asked.topics.clone());
        let target = Self { remote, source: host.region.clone(), to_create };
        if let Some(name) = to.name() {
            return Ok((name.to_owned(), target));
        }
        let name_through = async |topic: String| {
            // Asking may create the topic, so it has to exist at the source.
            host.topic(&topic).await?;
            target.create(&topic).await.map_err(georepl::Error::from)?;
            Ok(target.remote.name(&topic).await.map_err(georepl::Error::from)?)
        };
        let name = first_success(&asked.topics, name_through).await?;
        Ok((name.to_string(), target))
    }

    /// Fails if the topic cannot be replicated until the cluster is changed. The replicator retries transient errors.
    pub(super) async fn preflight(&self, topic: &str) -> Result<(), Failure> {
        let ready = async {
            self.create(topic).await?;
            self.remote.look_up(topic).await
        };
        match ready.await {
            Err(error) if error.remedy() != Remedy::Reconnect => {
                Err(georepl::Error::from(error).into())
            }
            _ => Ok(()),
        }
    }

    async fn create(&self, topic: &str) -> Result<(), PulsarError> {
        let Some(named) = &self.to_create else { return Ok(()) };
        let Some((root, _)) = partition_of(topic) else {
            return self.remote.create_topic(topic, 0).await;
        };
        if self.remote.look_up(topic).await == Ok(true) {
            return Ok(());
        }
        let unlisted =
            |error| PulsarError::Unfit(format!("cannot count the source's partitions: {error}"));
        let mut topics = self.source.topics().await.map_err(unlisted)?;
        topics.extend_from_slice(named);
        self.remote.create_topic(root, partition_counts(&topics)[root]).await
    }
}

#[async_trait]
impl RemoteProducer for PulsarTarget {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        self.create(&opening.source.topic).await?;
        self.remote.open(opening, events).await
    }

    fn keeps_watermark(&self) -> bool {
        self.remote.keeps_watermark()
    }
}

/// What would fail if the topics were replicated as they are now; all topics, if none is named.
pub(super) async fn check(
    host: &Host,
    to: &Pulsar,
    topics: Vec<String>,
    how_far: &HowFar,
) -> Result<Vec<Finding>, Failure> {
    let remote = remote(host, to)?;
    let here = host.region.topics().await.map_err(Failure::failed)?;
    let counts = partition_counts(&here);
    let of_topic = async |topic: String| {
        let partitions = partition_of(&topic).and_then(|(root, _)| counts.get(root).copied());
        let needs = Needs { topic: topic.clone(), partitions, ..Needs::default() };
        backlog(host, to.name(), needs).await.map_err(|failure| Finding {
            topic: Some(topic),
            aspect: Aspect::Produce,
            grade: Grade::Failed,
            detail: failure.message,
        })
    };
    let (mut needs, mut unreadable) = (Vec::new(), Vec::new());
    for result in of_each(chosen(host, topics).await?, how_far, of_topic).await {
        match result {
            Ok(topic) => needs.push(topic),
            Err(finding) => unreadable.push(finding),
        }
    }
    Ok([remote.check(&needs).await, unreadable].concat())
}

fn remote(host: &Host, to: &Pulsar) -> Result<PulsarRemote, Failure> {
    Ok(to.remote(Some(Arc::new(EmbeddedSchemas::new(host.region.store()))))?)
}

/// A region knows partitions by their names alone: a topic has as many as the highest of them says.
fn partition_counts(topics: &[String]) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for (root, index) in topics.iter().filter_map(|topic| partition_of(topic)) {
        let count = counts.entry(root).or_insert(0);
        *count = index.saturating_add(1).max(*count);
    }
    counts
}

/// Adds what the backlog needs; without the remote's name, what the whole topic does.
async fn backlog(host: &Host, remote: Option<&str>, mut needs: Needs) -> Result<Needs, Failure> {
    let ledger = host.inspect(&needs.topic).await?;
    let mut at = Offset::ZERO;
    if let Some(remote) = remote
        && let Ok(cursor) = existing_cursor(host, &needs.topic, remote, Run::Dry).await
    {
        at = cursor.mark_delete_offset();
    }
    let (end, splicer) = (ledger.end(), Splicer::new(host.region.name()));
    while at.max(ledger.start()) < end {
        let entries = ledger.read(at.max(ledger.start()), end, READ_BYTES).await;
        for entry in entries.map_err(Failure::failed)? {
            at = entry.offset.plus(1);
            let position = entry.position;
            add(&mut needs, entry, remote, &splicer).map_err(|error| {
                Failure::failed(format!("{position} of {} is not readable: {error}", needs.topic))
            })?;
        }
    }
    Ok(needs)
}

fn add(
    needs: &mut Needs,
    entry: Entry,
    remote: Option<&str>,
    splicer: &Splicer,
) -> Result<(), FrameError> {
    let frame = Frame::parse(entry.payload)?;
    let facts = frame.facts()?;
    let is_for_remote = remote.is_none_or(|remote| decide(&facts, remote) == Verdict::Send);
    if !is_for_remote || facts.replicated_from().is_some() || facts.marker().is_some() {
        return Ok(());
    }
    let sent = splicer.splice(&facts, entry.position);
    needs.payload_bytes = needs.payload_bytes.max(sent.payload.len());
    // A topic's limit does not hold for chunks.
    if !facts.is_chunk() {
        needs.frame_bytes = needs.frame_bytes.max(sent.head.len() + sent.payload.len());
    }
    if !needs.schema_versions.contains(facts.schema_version()) {
        needs.schema_versions.insert(facts.schema_version().to_vec().into());
    }
    Ok(())
}

const READ_BYTES: u64 = 1 << 20;
