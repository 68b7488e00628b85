//! Checks whether a Pulsar cluster can take a region's topics.

use futures::future::BoxFuture;
use georepl_cursor::{Entry, Offset};
use georepl_replicator::filter::{Verdict, decide};
use georepl_replicator::message::{Frame, FrameError, Splicer};
use georepl_replicator::pulsar::{Aspect, Finding, Grade, Needs, PulsarRemote, partition_of};

use super::Admin;
use crate::error::Error;
use crate::manager::NameMap;
use crate::manager::pulsar::partition_counts;
use crate::source::Mode;

const READ_BYTES: u64 = 1 << 20;

impl Admin {
    /// Finds what would fail if these topics, or all, were replicated to a Pulsar cluster. It sends
    /// and creates nothing. With the cluster's `name` it reads only each backlog, and otherwise each
    /// whole topic.
    ///
    /// # Errors
    /// The topics cannot be listed.
    pub async fn check_pulsar(
        &self,
        cluster: &PulsarRemote,
        name: Option<&str>,
        topics: &[String],
    ) -> Result<Vec<Finding>, Error> {
        self.check_renamed(cluster, name, &NameMap::default(), topics).await
    }

    /// [`check_pulsar`](Self::check_pulsar) for a remote at which the topics have other names.
    #[doc(hidden)]
    pub async fn check_renamed(
        &self,
        cluster: &PulsarRemote,
        name: Option<&str>,
        names: &NameMap,
        topics: &[String],
    ) -> Result<Vec<Finding>, Error> {
        self.check_renamed_boxed(cluster, name, names, topics).await
    }

    fn check_renamed_boxed<'a>(
        &'a self,
        cluster: &'a PulsarRemote,
        name: Option<&'a str>,
        names: &'a NameMap,
        topics: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Finding>, Error>> {
        Box::pin(async move {
            self.refuse_logs()?;
            let all = self.topics().await?;
            names.check_all(if topics.is_empty() { &all } else { topics })?;
            let counts = partition_counts(&all);
            let measure = async |topic: String| {
                let partitions =
                    partition_of(&topic).and_then(|(root, _)| counts.get(root).copied());
                let needs = Needs { topic: topic.clone(), partitions, ..Needs::default() };
                self.measure_backlog(name, needs).await.map_err(|error| Finding {
                    topic: Some(topic),
                    aspect: Aspect::Produce,
                    grade: Grade::Failed,
                    detail: error.to_string(),
                })
            };
            let (mut needs, mut unreadable) = (Vec::new(), Vec::new());
            for result in self.for_topics(topics, measure).await? {
                match result {
                    Ok(it) => needs.push(Needs { topic: names.apply(&it.topic), ..it }),
                    Err(finding) => unreadable.push(finding),
                }
            }
            Ok([cluster.check(&needs).await, unreadable].concat())
        })
    }

    async fn measure_backlog(
        &self,
        remote: Option<&str>,
        mut needs: Needs,
    ) -> Result<Needs, Error> {
        let ledger = self.inspect_topic(&needs.topic).await?;
        let mut at = Offset::ZERO;
        if let Some(remote) = remote
            && let Ok(cursor) = self.cursor_for(&needs.topic, remote, Mode::DryRun).await
        {
            at = cursor.acknowledged();
        }
        let (end, splicer) = (ledger.end(), Splicer::new(self.manager.name()));
        while at.max(ledger.start()) < end {
            let entries = ledger.read(at.max(ledger.start()), end, READ_BYTES).await;
            for entry in entries.map_err(Error::other)? {
                at = entry.offset.plus(1);
                let position = entry.position;
                add(&mut needs, entry, remote, &splicer).map_err(|error| {
                    Error::other(format!("{position} of {} is unreadable: {error}", needs.topic))
                })?;
            }
        }
        Ok(needs)
    }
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
    // A topic's size limit does not apply to chunks.
    if !facts.is_chunk() {
        needs.frame_bytes = needs.frame_bytes.max(sent.head.len() + sent.payload.len());
    }
    if !needs.schema_versions.contains(facts.schema_version()) {
        needs.schema_versions.insert(facts.schema_version().to_vec().into());
    }
    Ok(())
}
