//! Who has which topic, where several processes may open a region at once.
//!
//! A claim is an ephemeral key that names its owner. It says who should act: a session may end without its owner
//! knowing, and then it is the topic's record and its fenced ledger that refuse what the owner still does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use georepl_cursor::{ChangeError, CloseError, InvalidName, key_name};
use georepl_storage::{MetadataError, MetadataStore, Version};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::topics::Topics;

/// The claims of one opening of a region.
pub(super) struct Owners {
    store: Arc<dyn MetadataStore>,
    /// What its claims say.
    own: Bytes,
    /// By their keys, the claims that it has made and knows of.
    made: Mutex<BTreeMap<String, Claim>>,
    /// The last listing of all processes' claims, and when it was made.
    listed: tokio::sync::Mutex<Option<(Instant, BTreeSet<String>)>>,
}

#[derive(Clone)]
struct Claim {
    topic: String,
    version: Version,
}

/// Since when a topic is claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claimed {
    /// All the time since it was claimed last.
    Before,
    /// Since now, or since a claim that was not answered. Somebody else may have had it before.
    Anew,
}

/// Another process has the topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "topic {topic} is owned by process {process} on {host}; run the command for it on that host as that \
     process's user, or, if it was killed, wait a few seconds for its ZooKeeper session to expire"
)]
pub struct TopicHeld {
    /// The topic.
    pub topic: String,
    /// The process that has it.
    pub process: u32,
    /// The machine on which that process runs, as it calls itself.
    pub host: String,
}

/// Why a topic cannot be claimed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ClaimError {
    #[error(transparent)]
    Held(#[from] TopicHeld),
    #[error(transparent)]
    Name(#[from] InvalidName),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(
        "the ownership key {key} of topic {topic} is invalid: {reason}; delete it if no process owns the topic"
    )]
    Unreadable { key: String, topic: String, reason: String },
}

/// What a claim says.
#[derive(Serialize, Deserialize)]
struct Owner {
    process: u32,
    host: String,
    /// Of this opening alone, so that two in one process are told apart.
    opening: u64,
}

impl Owners {
    pub(super) fn new(store: Arc<dyn MetadataStore>) -> Self {
        let owner = Owner { process: std::process::id(), host: host(), opening: fastrand::u64(..) };
        let own = serde_json::to_vec(&owner).expect("an owner is made of text and numbers");
        Self { store, own: own.into(), made: Mutex::default(), listed: None.into() }
    }

    /// Claims a topic, unless it is claimed here already. If the future is dropped, it may be claimed or not.
    pub(super) async fn claim(&self, topic: &str) -> Result<Claimed, ClaimError> {
        let key = key(topic)?;
        for _ in 0..ATTEMPTS_MAX {
            match self.store.get(&key).await? {
                Some(found) if found.value == self.own => {
                    return Ok(self.note(key, topic, found.version));
                }
                Some(found) => return Err(held(topic, &key, &found.value)),
                None => {}
            }
            match self.store.create_ephemeral(&key, self.own.clone()).await {
                Ok(version) => return Ok(self.note(key, topic, version)),
                // Who was first may be gone by the time that is looked at.
                Err(MetadataError::VersionConflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(MetadataError::VersionConflict { key }.into())
    }

    /// Checks that no other process owns the topic. Writes nothing.
    pub(super) async fn check_free(&self, topic: &str) -> Result<(), ClaimError> {
        let key = key(topic)?;
        match self.store.get_latest(&key).await? {
            Some(found) if found.value != self.own => Err(held(topic, &key, &found.value)),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether another process owns the topic, by a listing that is younger than `age_max`. False if the listing fails.
    pub(super) async fn is_listed_as_foreign(&self, topic: &str, age_max: Duration) -> bool {
        let Ok(key) = key(topic) else { return false };
        let mut listed = self.listed.lock().await;
        if listed.as_ref().is_none_or(|(at, _)| at.elapsed() >= age_max) {
            let names = self.store.children(FOLDER).await.unwrap_or_default();
            let keys = names.iter().map(|name| format!("{FOLDER}/{name}"));
            *listed = Some((Instant::now(), keys.collect()));
        }
        listed.as_ref().is_some_and(|(_, keys)| keys.contains(&key))
            && !self.made.lock().contains_key(&key)
    }

    /// The topics that this process has claimed.
    pub(super) fn topics(&self) -> Vec<String> {
        self.made.lock().values().map(|claim| claim.topic.clone()).collect()
    }

    fn note(&self, key: String, topic: &str, version: Version) -> Claimed {
        let known = self.made.lock().insert(key, Claim { topic: topic.to_owned(), version });
        if known.is_some_and(|known| known.version == version) {
            Claimed::Before
        } else {
            Claimed::Anew
        }
    }

    /// Makes claims again that have ended with their session, and closes the topics that others have had meanwhile: whoever
    /// only waits for entries there would never learn of it.
    pub(super) async fn keep(self: Arc<Self>, topics: Weak<Topics>) {
        loop {
            tokio::time::sleep(LOOKED_AT_EVERY).await;
            let Some(topics) = topics.upgrade() else { return };
            if self.has_oldest_ended().await != Ok(true) {
                continue;
            }
            let claims = Vec::from_iter(self.made.lock().values().cloned());
            let renew = async |Claim { topic, .. }| {
                if let Err(error) = self.renew(&topics, &topic).await {
                    tracing::debug!(
                        topic,
                        "cannot check the topic's ownership; will retry: {error}"
                    );
                }
            };
            futures::stream::iter(claims).for_each_concurrent(RENEWED_AT_ONCE, &renew).await;
        }
    }

    /// Sessions follow each other, and ZooKeeper's versions grow over all keys: while the lowest claim lasts all do.
    async fn has_oldest_ended(&self) -> Result<bool, ClaimError> {
        let oldest = self.made.lock().values().min_by_key(|claim| claim.version).cloned();
        let Some(Claim { topic, version }) = oldest else { return Ok(false) };
        Ok(self.store.get(&key(&topic)?).await?.is_none_or(|found| found.version != version))
    }

    async fn renew(&self, topics: &Arc<Topics>, name: &str) -> Result<(), ClaimError> {
        let mut place = topics.hold(name).await?;
        if let Some(topic) = &*place {
            let why = match self.claim(name).await {
                Ok(Claimed::Before) => return Ok(()),
                Ok(Claimed::Anew) => match topic.ledger().still_owned().await {
                    Ok(()) => return Ok(()),
                    Err(ChangeError::Metadata(error)) if error.leaves_doubt() => {
                        self.note(key(name)?, name, UNCHECKED);
                        return Err(error.into());
                    }
                    Err(error) => error.to_string(),
                },
                Err(error @ ClaimError::Metadata(_)) => return Err(error),
                Err(error) => error.to_string(),
            };
            tracing::warn!(topic = name, "closing the topic because its ownership was lost: {why}");
            // One that has lost entries stays, and refuses whoever asks for it.
            if !matches!(topic.ledger().close().await, Err(CloseError::Lost { .. })) {
                *place = None;
            }
        }
        self.release(name).await;
        Ok(())
    }

    /// Gives a topic back. A claim that stays ends with the session.
    pub(super) async fn release(&self, topic: &str) {
        if let Err(error) = self.try_release(topic).await {
            tracing::debug!(
                topic,
                "cannot release the topic's ownership before the session expires: {error}"
            );
        }
    }

    async fn try_release(&self, topic: &str) -> Result<(), ClaimError> {
        let key = key(topic)?;
        self.made.lock().remove(&key);
        match self.store.get(&key).await? {
            Some(found) if found.value == self.own => {
                Ok(self.store.delete(&key, found.version).await?)
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn held(topic: &str, key: &str, claim: &[u8]) -> ClaimError {
    let topic = topic.to_owned();
    match serde_json::from_slice(claim) {
        Ok(Owner { process, host, .. }) => TopicHeld { topic, process, host }.into(),
        Err(error) => {
            ClaimError::Unreadable { key: key.to_owned(), topic, reason: error.to_string() }
        }
    }
}

fn key(topic: &str) -> Result<String, InvalidName> {
    Ok(format!("{FOLDER}/{}", key_name(topic)?))
}

/// What this machine calls itself.
fn host() -> String {
    let told = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let told = told.or_else(|| std::env::var("HOSTNAME").ok());
    told.map_or_else(|| "an unknown host".to_owned(), |name| name.trim().to_owned())
}

const FOLDER: &str = "owners";
/// Half a session with ZooKeeper. It costs one read, however many topics are open.
const LOOKED_AT_EVERY: Duration = Duration::from_secs(5);
/// A topic whose bookies are away takes long to close, and must not hold up the others.
const RENEWED_AT_ONCE: usize = 64;
/// No claim has this version, so that one which is noted with it counts as ended.
const UNCHECKED: Version = Version(0);
/// How often a claim is made anew that somebody else made first and had let go when it was looked at.
const ATTEMPTS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use georepl_storage::{Expected, MemoryMetadataStore};

    use super::*;

    #[tokio::test]
    async fn topic_is_refused_by_the_name_of_its_holder_until_that_lets_it_go() {
        let store: Arc<dyn MetadataStore> = Arc::new(MemoryMetadataStore::new());
        let (first, second) = (Owners::new(store.clone()), Owners::new(store.clone()));
        let topic = "persistent://acme/eu/orders";
        assert_eq!(first.claim(topic).await, Ok(Claimed::Anew));
        assert_eq!(first.claim(topic).await, Ok(Claimed::Before), "it has it already");
        let refused = second.claim("acme/eu/persistent/orders").await.unwrap_err().to_string();
        let holder = format!("owned by process {} on {}", std::process::id(), host());
        assert!(refused.contains(&holder), "{refused}");
        second.claim("persistent://acme/eu/payments").await.expect("another topic is free");
        // What is another's is not given back.
        second.release(topic).await;
        assert!(second.claim(topic).await.is_err());
        first.release(topic).await;
        second.claim(topic).await.unwrap();
        assert!(first.claim(topic).await.is_err());
    }

    #[tokio::test]
    async fn claim_of_a_session_that_ended_is_made_again_unless_somebody_else_was_faster() {
        let store: Arc<dyn MetadataStore> = Arc::new(MemoryMetadataStore::new());
        let (first, second) = (Owners::new(store.clone()), Owners::new(store.clone()));
        let end_session = async |topic: &str| {
            let key = key(topic).unwrap();
            let found = store.get(&key).await.unwrap().unwrap();
            store.delete(&key, found.version).await.unwrap();
        };
        for topic in ["a/a", "a/b"] {
            first.claim(topic).await.unwrap();
            end_session(topic).await;
        }
        second.claim("a/b").await.unwrap();
        assert_eq!(first.claim("a/a").await, Ok(Claimed::Anew));
        assert!(second.claim("a/a").await.is_err(), "it is the first one's again");
        assert!(first.claim("a/b").await.is_err(), "it is the second one's by now");
    }

    #[tokio::test]
    async fn claim_whose_answer_was_lost_is_taken_for_a_new_one() {
        let store: Arc<dyn MetadataStore> = Arc::new(MemoryMetadataStore::new());
        let owners = Owners::new(store.clone());
        owners.claim("a/a").await.unwrap();
        // Its session ends, another process has the topic meanwhile, and the claim that follows lands without an answer.
        let key = key("a/a").unwrap();
        let found = store.get(&key).await.unwrap().unwrap();
        store.delete(&key, found.version).await.unwrap();
        store.create_ephemeral(&key, owners.own.clone()).await.unwrap();
        assert_eq!(owners.claim("a/a").await, Ok(Claimed::Anew));
        assert_eq!(owners.claim("a/a").await, Ok(Claimed::Before));
    }

    #[tokio::test]
    async fn claim_that_cannot_be_understood_is_refused_by_its_key() {
        let store: Arc<dyn MetadataStore> = Arc::new(MemoryMetadataStore::new());
        let key = key("a/a").unwrap();
        store.put(&key, "?".into(), Expected::Absent).await.unwrap();
        let refused = Owners::new(store).claim("a/a").await.unwrap_err().to_string();
        assert!(refused.contains("owners/a%2Fa of topic a/a is invalid"), "{refused}");
    }
}
