//! Divides the topics of a region on BookKeeper among its daemons.
//!
//! Each daemon has an ephemeral key under `daemons/`. Rendezvous hashing over these keys assigns
//! each topic to one daemon, which opens it if it has no owner. The assignment only says who should
//! try: the topic's ownership lease and fencing decide who can.
//!
//! A daemon also replicates the topics that a client has made it open. It hands a topic over only
//! when a new daemon joins and the hash assigns the topic to that one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl::storage::{Expected, MetadataError};
use georepl::{Manager, Region, TopicHeld};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::retention::{Rules, digest};
use crate::control::autorecovery::host_name;

pub(super) const OTHER_RETENTION: &str = "the region's daemons have different [retention] tables, so none applies its own; give them the same";
const FOLDER: &str = "daemons";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const CONCURRENT_RELEASES: usize = 64;

/// The value of a daemon's key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Member {
    process: u32,
    host: String,
    http: Option<String>,
    /// The digest of its default retention, unless that keeps everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<String>,
}

impl Member {
    fn is(&self, owner: &TopicHeld) -> bool {
        self.process == owner.process && self.host == owner.host
    }
}

pub(super) struct Division {
    manager: Manager,
    region: Arc<Region>,
    id: String,
    own: Member,
    /// The configured default retention.
    retention: watch::Sender<Rules>,
    members: Arc<Mutex<BTreeMap<String, Member>>>,
    share: Mutex<Arc<Share>>,
}

/// The topics that one daemon replicates.
#[derive(Debug, Default, PartialEq, Eq)]
struct Share {
    id: String,
    daemons: BTreeSet<String>,
    /// Topics that this daemon owns although the hash assigns them to another.
    extra: BTreeSet<String>,
}

impl Share {
    fn assignee(&self, topic: &str) -> Option<&String> {
        let weight = |id: &&String| Sha256::new().chain_update(id).chain_update(topic).finalize();
        self.daemons.iter().max_by_key(weight)
    }

    fn contains(&self, topic: &str) -> bool {
        self.extra.contains(topic) || self.assignee(topic) == Some(&self.id)
    }

    /// The share among these daemons, and the owned topics to hand over.
    fn next(&self, daemons: BTreeSet<String>, owned: Vec<String>) -> (Self, Vec<String>) {
        let mut next = Self { id: self.id.clone(), daemons, extra: BTreeSet::new() };
        let mut leaving = Vec::new();
        for topic in owned {
            match next.assignee(&topic) {
                Some(id) if *id == self.id => {}
                Some(id) if !self.daemons.contains(id) => leaving.push(topic),
                _ => drop(next.extra.insert(topic)),
            }
        }
        (next, leaving)
    }
}

impl Division {
    /// The manager replicates nothing until the first [`update`](Self::update).
    pub(super) fn new(manager: Manager, region: Arc<Region>, http: Option<String>) -> Self {
        manager.set_topic_filter(|_| false);
        let id = format!("{:016x}", fastrand::u64(..));
        let own = Member { process: std::process::id(), host: host_name(), http, retention: None };
        let share = Mutex::new(Arc::new(Share { id: id.clone(), ..Share::default() }));
        let members = Arc::<Mutex<BTreeMap<_, Member>>>::default();
        // A command such as `publish` replicates nothing while it owns a topic.
        let daemons = members.clone();
        region.set_replicating_owners(move |owner| daemons.lock().values().any(|it| it.is(owner)));
        Self { manager, region, id, own, retention: watch::Sender::default(), members, share }
    }

    /// Whether the topic is this daemon's.
    pub(super) fn contains(&self, topic: &str) -> bool {
        self.share.lock().contains(topic)
    }

    /// It applies while all daemons have the same, because otherwise the hash would choose.
    pub(super) fn set_retention(&self, rules: Rules) {
        self.retention.send_replace(rules);
    }

    pub(super) fn has_other_retention(&self) -> bool {
        BTreeSet::from_iter(self.members.lock().values().map(|it| &it.retention)).len() > 1
    }

    pub(super) async fn run(self: Arc<Self>) {
        let (mut failed, mut applied, mut polls_differing) = (false, None, 0_u32);
        let mut configured = self.retention.subscribe();
        loop {
            let mut rules = configured.borrow_and_update().clone();
            let updated = self.update(digest(&rules)).await;
            let differs = self.has_other_retention();
            // A daemon joins before it has read its table, and daemons reload one after the other.
            polls_differing = if differs { polls_differing.saturating_add(1) } else { 0 };
            if polls_differing == 3 {
                tracing::warn!("{OTHER_RETENTION}");
            }
            if differs || updated.is_err() {
                rules.clear();
            }
            if digest(&rules) != applied {
                applied = digest(&rules);
                self.region.set_default_retention(rules).await;
            }
            if let (Err(error), false) = (&updated, failed) {
                tracing::warn!("cannot list the region's daemons; will retry: {error}");
            }
            failed = updated.is_err();
            let _ = tokio::time::timeout(POLL_INTERVAL, configured.changed()).await;
        }
    }

    async fn update(&self, retention: Option<String>) -> Result<(), MetadataError> {
        let (region, daemons) =
            (&self.region, self.join(Member { retention, ..self.own.clone() }).await?);
        metrics::gauge!("georepl_daemons").set(daemons.len() as f64);
        let current = self.share.lock().clone();
        let (next, leaving) = current.next(daemons, region.leased_topics());
        if next == *current {
            return Ok(());
        }
        if next.daemons != current.daemons {
            let (daemons, handed_over) = (next.daemons.len(), leaving.len());
            tracing::info!(daemons, handed_over, "dividing the topics among the region's daemons");
        }
        let next = Arc::new(next);
        *self.share.lock() = next.clone();
        self.manager.set_topic_filter(move |topic| next.contains(topic));
        if !leaving.is_empty() {
            self.manager.refresh().await;
        }
        let release = |topic: String| async move {
            if let Err(error) = region.release(&topic).await {
                tracing::warn!(topic, "the topic did not close cleanly for its handover: {error}");
            }
        };
        stream::iter(leaving).for_each_concurrent(CONCURRENT_RELEASES, release).await;
        Ok(())
    }

    /// Lists the daemons. It creates this one's key if that is missing, as after a session expiry.
    async fn join(&self, own: Member) -> Result<BTreeSet<String>, MetadataError> {
        let store = self.region.store();
        let value = serde_json::to_vec(&own).expect("it consists of text and numbers");
        let mut ids = BTreeSet::from_iter(store.children(FOLDER).await?);
        if ids.insert(self.id.clone()) {
            store.create_ephemeral(&key(&self.id), value.clone().into()).await?;
        }
        let mut members = BTreeMap::new();
        for id in &ids {
            let Some(found) = store.get(&key(id)).await? else { continue };
            if *id == self.id && found.value != value {
                store.put(&key(id), value.clone().into(), Expected::Version(found.version)).await?;
            }
            members.insert(id.clone(), serde_json::from_slice(&found.value).unwrap_or_default());
        }
        members.insert(self.id.clone(), own);
        *self.members.lock() = members;
        Ok(ids)
    }

    /// Lets the other daemons take over without waiting for this one's session to expire.
    pub(super) async fn leave(&self) -> Result<(), MetadataError> {
        let (store, key) = (self.region.store(), key(&self.id));
        match store.get(&key).await? {
            Some(found) => store.delete(&key, found.version).await,
            None => Ok(()),
        }
    }

    /// The HTTP address of the daemon that owns a topic.
    pub(super) fn address_of(&self, owner: &TopicHeld) -> Option<String> {
        self.members.lock().values().find(|it| it.is(owner))?.http.clone()
    }
}

fn key(id: &str) -> String {
    format!("{FOLDER}/{id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics() -> Vec<String> {
        (0..900).map(|n| format!("persistent://public/default/t{n}")).collect()
    }

    fn ids(ids: &str) -> BTreeSet<String> {
        ids.split(' ').map(str::to_owned).collect()
    }

    fn share(id: &str, daemons: &str) -> Share {
        Share { id: id.to_owned(), daemons: ids(daemons), extra: BTreeSet::new() }
    }

    fn topics_of(share: &Share) -> Vec<String> {
        topics().into_iter().filter(|topic| share.contains(topic)).collect()
    }

    #[test]
    fn each_topic_has_one_daemon_and_the_shares_are_even() {
        let shares = ["a", "b", "c"].map(|id| topics_of(&share(id, "a b c")));
        assert!(shares.iter().all(|share| (250..350).contains(&share.len())));
        assert_eq!(shares.concat().len(), 900);
        assert_eq!(BTreeSet::from_iter(shares.concat()).len(), 900);
    }

    #[test]
    fn only_a_new_daemon_is_handed_topics() {
        // Clients have made `a` open the topics of `b` too.
        let (next, leaving) = share("a", "a b").next(ids("a b"), topics());
        assert_eq!((topics_of(&next), leaving), (topics(), vec![]));
        let (next, leaving) = next.next(ids("a b c"), topics());
        assert_eq!(leaving, topics_of(&share("c", "a b c")));
        assert_eq!(topics_of(&next).len(), 900 - leaving.len());
        let (next, leaving) = next.next(ids("a"), topics_of(&next));
        assert_eq!((topics_of(&next), leaving), (topics(), vec![]));
    }

    /// Daemons of different versions must agree on both.
    #[test]
    fn stored_value_and_assignment_are_stable() {
        let stored = r#"{"process":7,"host":"h","http":"http://h:7680"}"#;
        let member = Member {
            process: 7,
            host: "h".into(),
            http: Some("http://h:7680".into()),
            retention: None,
        };
        assert_eq!(serde_json::to_string(&member).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Member>(stored).unwrap(), member);
        let share = share("a", "a b c");
        let first = topics().into_iter().take(12).map(|it| share.assignee(&it).unwrap().clone());
        assert_eq!(first.collect::<String>(), "caacccaacbac");
    }
}
