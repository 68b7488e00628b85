//! The subscription positions in a backup.

use std::collections::{BTreeMap, BTreeSet};

use georepl_cursor::{ManagedLedger, Offset, Place, Position, key_name};
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::failover::{Synced, TopicStart};
use georepl_replicator::pulsar::partition_of;
use georepl_storage::LedgerId;
use serde::{Deserialize, Serialize};

use super::completeness::LastRun;
use super::overlap::Upcoming;
use super::policy_record::PolicyRecord;
use super::runs::{self, Run};
use crate::error::Error;
use crate::region::Region;
use crate::source::pulsar::place_of;

const FORMAT: u64 = 1;
const POSITIONS: &str = "subscriptions";
/// A restore repeats the messages of the topics before so many deletions.
const EARLIER_MAX: usize = 64;

/// The mark-delete positions of one topic's subscriptions in one source cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionPositions {
    pub(crate) format: u64,
    pub(crate) cluster: String,
    /// The topic's name in that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source_topic: Option<String>,
    pub(crate) topic: TopicStart,
    pub(crate) subscriptions: BTreeMap<String, Synced>,
    /// By subscription, the ranges that it has acknowledged after its mark-delete position. A name is
    /// absent if they were not stored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) acked: BTreeMap<String, Vec<[(u64, u64); 2]>>,
    /// The ledger, and the entries in it, up to which the topic is backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replicated: Option<(u64, u64)>,
    /// The topic's end when the last run started, until `replicated` has reached it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) awaited: Option<(u64, u64)>,
    /// The partition count of the source's topic, if this is a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partitions: Option<u32>,
    /// The last positions in the deleted topics of this name, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier: Vec<Self>,
    /// The source's subscriptions that this run does not select. Their stored positions stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unselected: Vec<String>,
    /// What the backup lacks of the topic, unless an operator has accepted that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lacks: Option<String>,
    /// The topic that has replaced the backed-up one, if `lacks` is only about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_in: Option<TopicStart>,
    /// That topic has no entries, so the backup lacks none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_empty: bool,
    /// The end of the entries that a late start or a skip has left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unsent: Option<(u64, u64)>,
    /// That of the anchor. A seek raises it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) incarnation: Option<u64>,
    /// In a copy of a backup, the entries that the backup had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) entries: Option<u64>,
    /// In a copy of a backup whose retention has deleted entries, the entries that it has ever had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) total: Option<u64>,
    /// The source's topic keeps each key's latest value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_compacted: bool,
    /// They were not read from the source, and replace no positions that were.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) indirect: bool,
    /// Set in the first positions of a run from the source, and never stored. A run that has sent
    /// nothing yet lists its first messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) upcoming: Option<Vec<Upcoming>>,
}

impl SubscriptionPositions {
    pub(crate) fn new(
        cluster: &str,
        topic: TopicStart,
        subscriptions: BTreeMap<String, Synced>,
    ) -> Self {
        let (replicated, partitions, earlier, unselected) = Default::default();
        Self {
            format: FORMAT,
            cluster: cluster.into(),
            source_topic: None,
            topic,
            subscriptions,
            acked: BTreeMap::new(),
            replicated,
            awaited: None,
            partitions,
            earlier,
            unselected,
            lacks: None,
            failed_in: None,
            is_empty: false,
            unsent: None,
            incarnation: None,
            entries: None,
            total: None,
            is_compacted: false,
            indirect: false,
            upcoming: None,
        }
    }

    /// For a topic that the backup could not open.
    pub(crate) fn unread(cluster: &str, cause: &dyn std::fmt::Display) -> Self {
        let lacks = Some(format!("it could not read the topic: {cause}"));
        Self { lacks, indirect: true, ..Self::new(cluster, TopicStart::default(), BTreeMap::new()) }
    }

    /// Whether no run has read the topic under this cluster name.
    pub(crate) fn is_unread(&self) -> bool {
        self.lacks.is_some() && self.replicated.is_none()
    }

    /// For a copy of the backup, which gets the entries before `end`.
    pub(crate) async fn relayed(self, backup: &ManagedLedger, end: Offset) -> Self {
        let (entries, trimmed) = (end.since(backup.start()), backup.trimmed_entries().await);
        let total = self.total.max((trimmed > 0).then_some(entries + trimmed));
        Self { indirect: true, entries: self.entries.max(Some(entries)), total, ..self }
    }

    fn last_run(&self) -> LastRun<'_> {
        LastRun {
            cluster: &self.cluster,
            topic: self.topic,
            is_unread: false,
            awaited: self.awaited.map(place_of),
            failure: self.lacks.as_deref(),
            failed_in: self.failed_in,
        }
    }

    /// `None` if the topic had no such subscription.
    pub(crate) fn has_consumed(&self, subscription: &str, entry: Position) -> Option<bool> {
        let place = Place::before(entry);
        let ranges = self.acked.get(subscription).map_or(&[][..], Vec::as_slice);
        let next = ranges.get(ranges.partition_point(|[_, end]| place_of(*end) <= place));
        let is_in_range = next.is_some_and(|[start, _]| place_of(*start) <= place);
        Some(self.subscriptions.get(subscription)?.through > Some(place) || is_in_range)
    }

    pub(crate) fn is_of_copy(&self) -> bool {
        self.entries.is_some()
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) fn has_subscriptions(&self) -> bool {
        self.names().next().is_some()
    }

    /// The subscriptions, and those that were deleted with an earlier topic and had a backlog.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        let with_backlog = self.earlier.iter().flat_map(|topic| {
            let end = topic.replicated.map(|(id, entries)| Place { ledger: LedgerId(id), entries });
            topic.subscriptions.iter().filter(move |(_, it)| it.through < end)
        });
        BTreeSet::from_iter(self.subscriptions.iter().chain(with_backlog).map(|it| it.0))
            .into_iter()
    }

    /// Takes over what still holds of the stored positions.
    pub(crate) fn succeed(&mut self, stored: Option<Self>) {
        let unselected = std::mem::take(&mut self.unselected);
        let Some(mut stored) = stored else { return };
        let kept = unselected.iter().filter_map(|name| stored.subscriptions.get_key_value(name));
        self.subscriptions.extend(kept.map(|(name, it)| (name.clone(), it.clone())));
        self.acked
            .extend(stored.acked.clone().into_iter().filter(|(name, _)| unselected.contains(name)));
        self.earlier = std::mem::take(&mut stored.earlier);
        if self.topic.is_later_than(&stored.topic) {
            self.earlier.truncate(EARLIER_MAX - 1);
            self.earlier.insert(0, stored);
        } else if let Some((ledger, entries)) = stored.unsent
            && self.unsent.is_none()
            && self.incarnation <= stored.incarnation
        {
            // A new anchor knows nothing of them, and the backup takes them for duplicates.
            (self.unsent, self.incarnation) = (stored.unsent, stored.incarnation);
            let end = Some(Place { ledger: LedgerId(ledger), entries });
            for (name, it) in self.subscriptions.iter_mut().filter(|(_, it)| it.through < end) {
                it.missing = stored.subscriptions.get(name).map_or(1, |it| it.missing);
            }
        }
    }

    /// The positions of each cluster that was backed up into the topic.
    pub(crate) async fn load(region: &Region, topic: &str) -> Result<Vec<Self>, Error> {
        let (folder, store, mut all) = (folder(topic)?, region.store(), Vec::new());
        for cluster in store.children(&folder).await.map_err(Error::other)? {
            let stored = store.get(&format!("{folder}/{cluster}")).await.map_err(Error::other)?;
            let positions = stored.map(|stored| Self::decode(&stored.value)).transpose();
            all.extend(positions.map_err(|why| unreadable(topic, &why))?);
        }
        Ok(all)
    }

    pub(crate) fn decode(stored: &[u8]) -> Result<Self, String> {
        runs::decode(stored, FORMAT)
    }
}

/// What a backup of Pulsar has of a topic beside its messages and schemas.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Records {
    pub(crate) positions: Vec<SubscriptionPositions>,
    pub(crate) runs: Vec<Run>,
    pub(crate) policies: Vec<PolicyRecord>,
}

impl Records {
    pub(crate) async fn load(region: &Region, topic: &str) -> Result<Self, Error> {
        // A run stores its positions before it removes its record.
        let runs = Run::load(region, topic).await?;
        let positions = SubscriptionPositions::load(region, topic).await?;
        Ok(Self { runs, positions, policies: PolicyRecord::load_all(region, topic).await? })
    }

    /// Removes those of a topic that an operator has deleted, and its schemas with its last partition.
    pub(crate) async fn forget(region: &Region, topic: &str) -> Result<(), Error> {
        // A damaged record must not keep its topic from being deleted.
        if Self::load(region, topic).await.is_ok_and(|it| !it.is_empty()) {
            let others = region.topics().await.map_err(Error::other)?;
            let root = |name| partition_of(name).map_or(name, |(root, _)| root);
            if others.iter().all(|it| root(it) != root(topic)) {
                region.schema_store().forget(topic).await.map_err(Error::other)?;
            }
        }
        let (folder, store) = (folder(topic)?, region.store());
        for cluster in store.children(&folder).await.map_err(Error::other)? {
            let key = format!("{folder}/{cluster}");
            if let Some(stored) = store.get(&key).await.map_err(Error::other)? {
                store.delete(&key, stored.version).await.map_err(Error::other)?;
            }
        }
        PolicyRecord::forget(region, topic).await?;
        Run::forget(region, topic).await
    }

    pub(crate) fn last_runs(&self) -> Vec<LastRun<'_>> {
        let with_subscriptions = self.positions.iter().map(SubscriptionPositions::last_run);
        with_subscriptions.chain(self.runs.iter().map(Run::last_run)).collect()
    }

    /// The Pulsar clusters that were backed up.
    pub(crate) fn origins(&self) -> BTreeSet<String> {
        let runs = self.runs.iter().filter(|it| it.source_topic().is_some()).map(|it| &it.cluster);
        self.positions.iter().map(|it| &it.cluster).chain(runs).cloned().collect()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.positions.is_empty() && self.runs.is_empty() && self.policies.is_empty()
    }
}

/// The positions of the cluster that sent an entry, and the entry's position there.
pub(crate) fn origin(
    stored: &[SubscriptionPositions],
    entry: bytes::Bytes,
) -> Option<(&SubscriptionPositions, Position)> {
    let frame = Frame::parse(entry).ok()?;
    let facts = frame.facts().ok()?;
    let mut topics = stored.iter().flat_map(|it| [it].into_iter().chain(&it.earlier));
    topics.find_map(|it| Some((it, it.topic.origin(&facts, &it.cluster)?)))
}

pub(super) fn unreadable(topic: &str, why: &str) -> Error {
    Error::other(format!("cannot read the subscription positions of {topic}: {why}"))
}

pub(super) fn folder(topic: &str) -> Result<String, Error> {
    Ok(format!("{POSITIONS}/{}", key_name(topic).map_err(Error::invalid)?))
}

/// The partition count that the source had, or 0.
pub(crate) fn partition_count(stored: &[SubscriptionPositions]) -> u32 {
    stored.iter().filter_map(|it| it.partitions).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use georepl_storage::Expected;

    use super::super::SubscriptionStore;
    use super::*;

    /// Format 1. Every later release must read it.
    const KEY: &str = "subscriptions/acme%2Feu%2Fpersistent%2Forders/west";
    const STORED: &str = r#"{"format":1,"cluster":"west","topic":{"created_ms":1798247443604,"retained_from":"3:-1"},"subscriptions":{"audit":{"through":"3:-1"},"billing":{"through":"7:41"}}}"#;
    const TOPIC: &str = "persistent://acme/eu/orders";

    #[test]
    fn optional_fields_are_stable() {
        let stored = r#"{"format":1,"cluster":"west","source_topic":"t","topic":{"created_ms":1},"subscriptions":{"a":{"through":"3:1","missing":2,"problem":"p"}},"acked":{"a":[[[3,3],[3,5]]]},"replicated":[3,4],"awaited":[3,9],"partitions":2,"lacks":"l","failed_in":{"created_ms":2},"is_empty":true,"unsent":[3,2],"incarnation":1,"entries":4,"total":6,"is_compacted":true,"indirect":true}"#;
        let read = SubscriptionPositions::decode(stored.as_bytes()).unwrap();
        assert_eq!(
            (read.replicated, read.awaited, read.partitions),
            (Some((3, 4)), Some((3, 9)), Some(2))
        );
        let consumed = ["3:1", "3:2", "3:3", "3:4", "3:5"]
            .map(|it| read.has_consumed("a", it.parse().unwrap()));
        assert_eq!(consumed, [true, false, true, true, false].map(Some));
        assert_eq!(serde_json::to_string(&read).unwrap(), stored);
    }

    #[test]
    fn skipped_entries_stay_missing_with_a_new_anchor_until_a_seek() {
        let record = |subscription: &str, more: &str| {
            let text = format!(
                r#"{{"format":1,"cluster":"w","topic":{{"created_ms":1}},"subscriptions":{{"a":{{"through":"3:1"{subscription}}}}},{more}}}"#
            );
            SubscriptionPositions::decode(text.as_bytes()).unwrap()
        };
        let mut stored = record(r#","missing":2"#, r#""unsent":[3,4],"incarnation":1"#);
        for (incarnation, missing) in [(0, 2), (1, 2), (2, 0)] {
            let mut next = record("", &format!(r#""incarnation":{incarnation}"#));
            next.succeed(Some(stored));
            assert_eq!(next.subscriptions["a"].missing, missing);
            stored = next;
        }
    }

    #[test]
    fn subscription_of_a_deleted_topic_is_restored_if_it_had_a_backlog() {
        let stored = r#"{"format":1,"cluster":"w","topic":{"created_ms":2},"subscriptions":{"a":{"through":"9:0"}},"earlier":[{"format":1,"cluster":"w","topic":{"created_ms":1},"replicated":[3,4],"subscriptions":{"a":{"through":"3:0"},"behind":{"through":"3:2"},"done":{"through":"3:3"}}}]}"#;
        let positions = SubscriptionPositions::decode(stored.as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(positions.names()), ["a", "behind"]);
    }

    #[tokio::test]
    async fn stored_positions_are_read_and_written_unchanged_and_newer_ones_are_refused() {
        let [old, new, newer] = [(); 3].map(|()| Region::builder().in_memory());
        old.store().put(KEY, STORED.into(), Expected::Absent).await.unwrap();
        let positions = SubscriptionPositions::load(&old, TOPIC).await.unwrap().remove(0);
        assert_eq!(positions.subscriptions["billing"].through.unwrap().entries, 42);
        for positions in
            [SubscriptionPositions::new("west", TopicStart::default(), BTreeMap::new()), positions]
        {
            new.store_subscriptions(TOPIC, positions).await.unwrap();
        }
        assert_eq!(new.store().get(KEY).await.unwrap().unwrap().value, STORED);
        let recreated = r#"{"format":1,"cluster":"west","topic":{"created_ms":1798247443605},"subscriptions":{},"unselected":["billing"]}"#;
        new.store_subscriptions(TOPIC, serde_json::from_str(recreated).unwrap()).await.unwrap();
        assert_eq!(
            new.store().get(KEY).await.unwrap().unwrap().value,
            format!(
                r#"{{"format":1,"cluster":"west","topic":{{"created_ms":1798247443605}},"subscriptions":{{"billing":{{"through":"7:41"}}}},"earlier":[{STORED}]}}"#
            )
        );
        newer.store().put(KEY, r#"{"format":2}"#.into(), Expected::Absent).await.unwrap();
        let refused = SubscriptionPositions::load(&newer, TOPIC).await.unwrap_err();
        assert!(refused.to_string().contains("use a newer georepl"), "{refused}");
    }
}
