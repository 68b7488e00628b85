//! A cluster of Apache Pulsar as the remote of a region's topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl::cursor::{Entry, Offset};
use georepl::replicator::filter::{Verdict, decide};
use georepl::replicator::message::{Frame, FrameError, Splicer};
use georepl::replicator::pulsar::{
    EmbeddedSchemas, Finding, Needs, PulsarConfig, PulsarRemote, partition_of,
};

use super::conversation::HowFar;
use super::host::Host;
use super::links::{chosen, existing_cursor, of_each};
use super::words::{Replication, Run, Until};
use crate::exit::Failure;
use crate::location::Pulsar;

/// The cluster and its name, with the topics created there if that was asked for.
pub(super) async fn reach(
    host: &Host,
    to: &Pulsar,
    asked: &Replication,
) -> Result<(String, PulsarRemote), Failure> {
    let remote = match asked.until {
        Until::End => PulsarRemote::connect(config(host, to)?).await?,
        // Who follows waits for a cluster that is down.
        Until::Told => PulsarRemote::new(config(host, to)?)?,
    };
    let here = host.region.topics().await.map_err(Failure::failed)?;
    // What is not here is not made there, neither on purpose nor by asking for the name.
    let topics: Vec<_> = asked.topics.iter().filter(|topic| here.contains(topic)).collect();
    if asked.create_topics {
        let counts = partition_counts(&here);
        for topic in &topics {
            match partition_of(topic) {
                Some((root, _)) => remote.create_topic(root, counts[root]).await?,
                None => remote.create_topic(topic, 0).await?,
            }
        }
    }
    let name = remote.name(topics.first().copied().unwrap_or(&asked.topics[0])).await;
    let name = name.map_err(|error| {
        let Failure { exit, message } = error.into();
        let url = to.url();
        Failure::new(
            exit,
            format!("{message}; with the cluster's name, as in {url}#east, --follow waits"),
        )
    })?;
    Ok((name.to_string(), remote))
}

/// What would fail if the topics were replicated as they are now; all topics, if none is named.
pub(super) async fn check(
    host: &Host,
    to: &Pulsar,
    topics: Vec<String>,
    how_far: &HowFar,
) -> Result<Vec<Finding>, Failure> {
    let remote = PulsarRemote::new(config(host, to)?)?;
    let here = host.region.topics().await.map_err(Failure::failed)?;
    let counts = partition_counts(&here);
    let of_topic = async |topic: String| {
        let partitions = partition_of(&topic).and_then(|(root, _)| counts.get(root).copied());
        backlog(host, to.name(), Needs { topic, partitions, ..Needs::default() }).await
    };
    let needs = of_each(chosen(host, topics).await?, how_far, of_topic).await;
    Ok(remote.check(&needs.into_iter().collect::<Result<Vec<_>, _>>()?).await)
}

fn config(host: &Host, to: &Pulsar) -> Result<PulsarConfig, Failure> {
    let schemas = Arc::new(EmbeddedSchemas::new(host.region.store()));
    Ok(PulsarConfig { schemas: Some(schemas), ..to.config()? })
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
