//! What a region knows of the last run that has copied a Pulsar topic into it.
//!
//! A run records all its topics before it writes to the first, so that a restore notices an
//! interruption at any time.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::key_name;
use georepl_replicator::pulsar::failover::TopicStart;
use georepl_storage::{Expected, MetadataError};
use serde::{Deserialize, Serialize};

use super::completeness::LastRun;
use crate::error::Error;
use crate::error::StoreFailure::SecondBackup;
use crate::region::Region;
use crate::source::pulsar::place_of;

const FORMAT: u64 = 1;
const RUNS: &str = "runs";
/// The region's metadata store commits concurrent writes together.
const CONCURRENT_WRITES: usize = 64;

/// The record of one topic and one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    format: u64,
    topic: String,
    pub(crate) cluster: String,
    #[serde(flatten)]
    state: State,
    /// It came with a copy of the backup, and the next copy replaces it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_relayed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// The runs that have selected the topic since one has last read it.
    selected: u32,
    /// The name under which a run without subscriptions has read the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source_topic: Option<String>,
    /// Set if the source is a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    backup: Option<BackupId>,
    /// The ledger, and the entries in it, that this run has yet to send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    awaited: Option<(u64, u64)>,
    /// Why this run has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    /// The topic in which it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_in: Option<TopicStart>,
}

/// A topic of a backup, as its copies know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupId {
    /// The Pulsar clusters that it has backed up.
    pub(crate) origins: BTreeSet<String>,
    /// That of its region.
    pub(crate) instance: u64,
    /// The ledger of its first entry, unless it has none or has trimmed that.
    pub(crate) first_ledger: Option<u64>,
}

impl BackupId {
    /// Whether the two may have the same messages under different positions.
    fn overlaps(&self, other: &Self) -> bool {
        let is_recreated = self.first_ledger.zip(other.first_ledger).is_some_and(|(a, b)| a != b);
        (self.instance != other.instance || is_recreated)
            && !self.origins.is_disjoint(&other.origins)
    }
}

/// A change of the records of one source's runs.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunUpdate {
    pub(crate) cluster: String,
    pub(crate) topics: Vec<String>,
    pub(crate) step: Step,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    /// A run is about to copy the topic.
    Selected,
    /// It will not, and the backup lacks nothing because of that.
    Deselected,
    /// It is refused if the topic has another name than this one in the source.
    Checked(String),
    /// A run without subscriptions has yet to send the entries before `awaited`.
    Reading { source_topic: String, awaited: Option<(u64, u64)>, lacks: Option<String> },
    /// Such a run has failed, in this topic if that is known.
    Failed(String, Option<TopicStart>),
    /// The subscription positions have taken over.
    Replaced,
    /// The source is this backup. It is refused if another one has sent the topic.
    Relaying(BackupId),
    /// The source is a backup with these records, and the region has caught up with it.
    Relayed(Vec<Run>),
    /// This step, for the topics that the region does not have.
    IfMissing(Box<Self>),
}

impl State {
    fn after(self, step: &Step) -> Self {
        match step {
            Step::Selected => Self { selected: self.selected.saturating_add(1), ..self },
            Step::Deselected => Self { selected: self.selected.saturating_sub(1), ..self },
            Step::Reading { source_topic, awaited, lacks } => Self {
                source_topic: Some(source_topic.clone()),
                awaited: *awaited,
                failure: lacks.clone(),
                ..Self::default()
            },
            Step::IfMissing(step) => self.after(step),
            Step::Failed(cause, failed_in) => {
                // An earlier failure in another topic still counts.
                let failed_in =
                    failed_in.filter(|it| self.failure.is_none() || self.failed_in == Some(*it));
                Self { failure: Some(cause.clone()), failed_in, ..self }
            }
            Step::Checked(_) => self,
            Step::Relaying(backup) => Self { backup: Some(backup.clone()), ..self },
            Step::Relayed(_) => Self { backup: self.backup, ..Self::default() },
            Step::Replaced => Self::default(),
        }
    }
}

impl RunUpdate {
    pub(super) async fn apply(self, region: &Region) -> Result<(), Error> {
        let Self { cluster, topics, step } = &self;
        let apply = |topic: String| async move {
            if matches!(step, Step::IfMissing(_)) && region.inspect(&topic).await?.is_some() {
                return Ok(());
            }
            if let Step::Relaying(backup) = step {
                let mut own =
                    Run::load(region, &topic).await?.into_iter().filter(|it| !it.is_relayed);
                let overlaps =
                    |it: &Run| it.state.backup.as_ref().is_some_and(|it| it.overlaps(backup));
                if let Some(Run { cluster, .. }) = own.find(overlaps) {
                    let cause = format!(
                        "{topic} is a copy of an earlier backup named {cluster}, {SecondBackup}"
                    );
                    return Err(SecondBackup.error(cause));
                }
            }
            if let Step::Relayed(runs) = step {
                let earlier = Run::load(region, &topic).await?.into_iter();
                let (relayed, own): (Vec<_>, Vec<_>) = earlier.partition(|it| it.is_relayed);
                let mut states =
                    BTreeMap::from_iter(relayed.iter().map(|it| (&it.cluster, State::default())));
                states.extend(runs.iter().map(|it| (&it.cluster, it.state.clone())));
                states.retain(|name, _| own.iter().all(|it| it.cluster != **name));
                for (cluster, state) in states {
                    Run::change(region, (&topic, cluster), true, |_| state.clone()).await?;
                }
            }
            Run::change(region, (&topic, cluster), false, |it| it.after(step)).await
        };
        stream::iter(topics.clone()).map(Ok).try_for_each_concurrent(CONCURRENT_WRITES, apply).await
    }
}

impl Run {
    pub(super) fn last_run(&self) -> LastRun<'_> {
        LastRun {
            cluster: &self.cluster,
            topic: TopicStart::default(),
            is_unread: self.state.selected > 0,
            awaited: self.state.awaited.map(place_of),
            failure: self.state.failure.as_deref(),
            failed_in: self.state.failed_in,
        }
    }

    pub(super) fn source_topic(&self) -> Option<&str> {
        self.state.source_topic.as_deref()
    }

    pub(crate) async fn load(region: &Region, topic: &str) -> Result<Vec<Self>, Error> {
        Self::load_folder(region, &folder(topic)?).await
    }

    /// The topics that a run has selected or has failed to read, and that the region lacks.
    pub(crate) async fn missing_topics(region: &Region) -> Result<BTreeSet<String>, Error> {
        let mut folders =
            BTreeSet::from_iter(region.store().children(RUNS).await.map_err(Error::other)?);
        if !folders.is_empty() {
            for topic in region.topics().await.map_err(Error::other)? {
                folders.remove(&key_name(&topic).map_err(Error::invalid)?);
            }
        }
        let mut missing = BTreeSet::new();
        for name in folders {
            let runs = Self::load_folder(region, &format!("{RUNS}/{name}")).await?.into_iter();
            let runs =
                runs.filter(|it| it.last_run().is_unfinished() || it.state.failure.is_some());
            missing.extend(runs.map(|it| it.topic));
        }
        Ok(missing)
    }

    pub(super) async fn forget(region: &Region, topic: &str) -> Result<(), Error> {
        for run in Self::load(region, topic).await? {
            Self::change(region, (topic, &run.cluster), false, |_| State::default()).await?;
        }
        Ok(())
    }

    async fn load_folder(region: &Region, folder: &str) -> Result<Vec<Self>, Error> {
        let (store, mut all) = (region.store(), Vec::new());
        for cluster in store.children(folder).await.map_err(Error::other)? {
            let key = format!("{folder}/{cluster}");
            let stored = store.get(&key).await.map_err(Error::other)?;
            all.extend(stored.map(|it| Self::decode(&key, &it.value)).transpose()?);
        }
        Ok(all)
    }

    /// A record with the default state is deleted.
    async fn change(
        region: &Region,
        (topic, cluster): (&str, &str),
        is_relayed: bool,
        change: impl Fn(State) -> State,
    ) -> Result<(), Error> {
        let key = format!("{}/{}", folder(topic)?, key_name(cluster).map_err(Error::invalid)?);
        let store = region.store();
        loop {
            let stored = store.get(&key).await.map_err(Error::other)?;
            let before = stored.as_ref().map(|it| Self::decode(&key, &it.value)).transpose()?;
            let before = before.map(|it| it.state).unwrap_or_default();
            let (state, version) = (change(before.clone()), stored.map(|it| it.version));
            let written = match version {
                _ if state == before => Ok(()),
                Some(version) if state == State::default() => store.delete(&key, version).await,
                _ => {
                    let (topic, cluster) = (topic.into(), cluster.into());
                    let run = Self { format: FORMAT, topic, cluster, state, is_relayed };
                    let value = serde_json::to_vec(&run).map_err(Error::other)?;
                    let expected = version.map_or(Expected::Absent, Expected::Version);
                    store.put(&key, value.into(), expected).await.map(drop)
                }
            };
            // Another topic's replication may be announcing this one.
            if written.as_ref().err().is_none_or(MetadataError::leaves_doubt) {
                return written.map_err(Error::other);
            }
        }
    }

    fn decode(key: &str, stored: &[u8]) -> Result<Self, Error> {
        decode(stored, FORMAT).map_err(|why| Error::other(format!("cannot read {key}: {why}")))
    }
}

/// Parses a JSON record that has this `format`.
pub(super) fn decode<T: serde::de::DeserializeOwned>(
    stored: &[u8],
    format: u64,
) -> Result<T, String> {
    let value: serde_json::Value = serde_json::from_slice(stored).map_err(|it| it.to_string())?;
    if value["format"] != format {
        return Err(format!("the record has format {}; use a newer georepl", value["format"]));
    }
    T::deserialize(value).map_err(|error| error.to_string())
}

fn folder(topic: &str) -> Result<String, Error> {
    Ok(format!("{RUNS}/{}", key_name(topic).map_err(Error::invalid)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: &str = "persistent://acme/eu/orders";

    async fn after(region: &Region, cluster: &str, steps: &[Step]) -> Vec<Run> {
        for step in steps.iter().cloned() {
            let update = RunUpdate { cluster: cluster.into(), topics: vec![TOPIC.into()], step };
            update.apply(region).await.unwrap();
        }
        Run::load(region, TOPIC).await.unwrap()
    }

    #[tokio::test]
    async fn refused_run_does_not_hide_an_interrupted_one() {
        let region = Region::builder().in_memory();
        assert_eq!(after(&region, "west", &[Step::Selected, Step::Deselected]).await, []);
        let steps = [Step::Selected, Step::Selected, Step::Deselected];
        assert!(after(&region, "west", &steps).await[0].last_run().is_unfinished());
        assert_eq!(Run::missing_topics(&region).await.unwrap(), [TOPIC.to_owned()].into());
        let read = Step::Reading { source_topic: TOPIC.into(), awaited: None, lacks: None };
        assert!(!after(&region, "west", &[read]).await[0].last_run().is_unfinished());
        assert_eq!(Run::missing_topics(&region).await.unwrap(), [].into());
    }

    #[tokio::test]
    async fn copy_mirrors_the_backups_records_and_keeps_its_own() {
        let [backup, copy] = [(); 2].map(|()| Region::builder().in_memory());
        let runs = after(&backup, "west", &[Step::Selected]).await;
        let mirrored = after(&copy, "backup", &[Step::Selected, Step::Relayed(runs)]).await;
        assert_eq!(Vec::from_iter(mirrored.iter().map(|it| &it.cluster)), ["west"]);
        assert!(mirrored[0].last_run().is_unfinished());
        assert_eq!(after(&copy, "backup", &[Step::Relayed(Vec::new())]).await, []);
        assert!(
            after(&backup, "copy", &[Step::Relayed(Vec::new())]).await[0]
                .last_run()
                .is_unfinished()
        );
    }

    /// Format 1. Every later release must read it.
    #[test]
    fn stored_record_is_stable() {
        let stored = r#"{"format":1,"topic":"persistent://acme/eu/orders","cluster":"west","selected":2,"source_topic":"t","backup":{"origins":["east"],"instance":5,"first_ledger":2},"awaited":[3,9],"failure":"f","failed_in":{"created_ms":7},"is_relayed":true}"#;
        let run = Run::decode("key", stored.as_bytes()).unwrap();
        assert_eq!((run.last_run().failure(6), run.last_run().failure(7)), (Some("f"), None));
        assert_eq!(serde_json::to_string(&run).unwrap(), stored);
    }
}
