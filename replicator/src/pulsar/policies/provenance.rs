//! Records which values of a resource came from which source.
//!
//! A source that was deleted and created again has removed nothing, although it lacks the values.
//! The source's resource therefore gets a random ID, and a record counts only for that ID. A topic
//! of Pulsar 2 cannot get one, so its creation time serves instead.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

use super::plan::{Claim, Marker, Presence};
use super::read::{State, tenant_path};
use super::table::{PROPERTY, digest, split};
use super::{OWN, Origin, Policies, Resource, Settings};
use crate::partition::partition_of;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::found;

const ID: &str = "georepl.id";
const DELETION_TIME: Duration = Duration::from_secs(1);

/// The value of the property that [`Origin::key`] names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Provenance {
    /// The ID of the source's resource. A backup has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<String>,
    /// The name of the source's namespace or topic. In a namespace, it also says that the topics are marked.
    /// An existing record of a namespace therefore never gets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<String>,
    /// An operator has let the policies apply to the namespace's other topics too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_shared: bool,
    pub(super) claims: Marker,
    /// The digests of values that are about to be written, so that a crash does not disown them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) writing: BTreeMap<String, Vec<String>>,
    /// The source's values that wait for a switch, or that one has released. A namespace stores an empty list
    /// too, because `None` means that they are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) waiting: Option<Settings>,
}

/// A resource of a running source.
#[derive(Clone, Debug)]
pub struct Live {
    policies: Policies,
    resource: Resource,
    id: Option<String>,
    /// The key and the record of what it has got from the remote.
    back: (String, Provenance),
    /// The settings that still have those values.
    received: Vec<String>,
}

impl Provenance {
    /// The fields that an earlier release lacks are unknown, so its records need no conversion.
    ///
    /// | Releases | Lack |
    /// |---|---|
    /// | Up to 0.1.3 | `waiting` |
    /// | Up to 0.1.4 | `original` and `is_shared` |
    pub(super) fn decode(stored: &str) -> Option<Self> {
        serde_json::from_str(stored).ok()
    }
}

impl State {
    pub(super) fn id(&self) -> Option<&String> {
        self.own.get(ID)
    }

    /// An unreadable record claims nothing.
    pub(super) fn provenance(&self, key: &str) -> Provenance {
        self.own.get(key).and_then(|stored| Provenance::decode(stored)).unwrap_or_default()
    }

    /// The record's claims, with those of the writes that have happened.
    pub(super) fn claims(&self, record: &Provenance) -> Marker {
        let written = record.writing.iter().filter_map(|(name, digests)| {
            let found = digest(self.settings.get(name)?);
            digests.contains(&found).then(|| (name.clone(), Claim::Copied(found)))
        });
        record.claims.clone().into_iter().chain(written).collect()
    }
}

impl Live {
    pub(super) fn new(
        policies: &Policies,
        resource: &Resource,
        state: &State,
        remote: Origin<'_>,
    ) -> Self {
        let key = remote.key(resource);
        let record = state.provenance(&key);
        let claims = state.claims(&record).into_iter();
        let received = claims.filter_map(|(name, claim)| match claim {
            Claim::Copied(it) | Claim::Found(it) => {
                (digest(state.settings.get(&name)?) == it).then_some(name)
            }
            Claim::Orphaned(_) => None,
        });
        Self {
            policies: policies.clone(),
            resource: resource.clone(),
            id: state.id().cloned(),
            received: received.collect(),
            back: (key, record),
        }
    }

    /// The settings whose values came from the remote's resource of this ID.
    pub(super) fn received_from(&self, id: Option<&String>) -> &[String] {
        if id.is_some() && self.back.1.source.as_ref() == id { &self.received } else { &[] }
    }

    /// Waits first, so that a deletion in progress becomes visible.
    pub(super) async fn presence(&self, id: Option<&String>) -> Result<Presence, PulsarError> {
        sleep(DELETION_TIME).await;
        let mut presence = Presence::Whole;
        if let Resource::Topic(topic) = &self.resource {
            let metadata = self
                .policies
                .admin()
                .find(&format!("{}/partitions", self.resource.path()?))
                .await?;
            let count = metadata.and_then(|it| it["partitions"].as_u64()).unwrap_or(0);
            let listed = self.policies.partitions(&self.resource.namespace()?).await?;
            let is_own = |it: &&String| partition_of(it).is_some_and(|it| it.0 == topic);
            if (listed.iter().filter(is_own).count() as u64) < count {
                presence = Presence::Partial;
            }
        }
        Ok(if self.current_id().await?.as_ref() == id { presence } else { Presence::Deleted })
    }

    async fn current_id(&self) -> Result<Option<String>, PulsarError> {
        let state = self.policies.state(&self.resource, false, None).await?;
        match state.and_then(|it| it.id().cloned()) {
            Some(id) => Ok(Some(id)),
            None => self.creation_id().await,
        }
    }

    /// Whether it is the resource that had this ID.
    pub(super) async fn has_id(&self, id: Option<&String>) -> Result<bool, PulsarError> {
        Ok(id.is_some() && (self.id.as_ref() == id || self.creation_id().await?.as_ref() == id))
    }

    /// `None` if the resource can store an ID, or does not exist.
    async fn creation_id(&self) -> Result<Option<String>, PulsarError> {
        let admin = self.policies.admin();
        let first = match &self.resource {
            Resource::Namespace(_) => return Ok(None),
            _ if admin.sets_topic_properties().await? => return Ok(None),
            Resource::Topic(name) if admin.partitions(name).await? > Some(0) => {
                format!("{name}-partition-0")
            }
            resource => resource.name().into(),
        };
        let Some(stats) = found(admin.stats(&first).await)? else { return Ok(None) };
        Ok(Some(format!("created-{}", admin.created_ms(&first, stats.creation).await?)))
    }

    /// Its ID, which it gets now if it has none.
    pub(super) async fn identify(&self) -> Result<Option<String>, PulsarError> {
        if self.id.is_some() {
            return Ok(self.id.clone());
        }
        // A sync to another remote may give it one at the same time.
        let _turn = self.policies.shared.records.lock().await;
        if let Some(id) = self.current_id().await? {
            return Ok(Some(id));
        }
        let is_namespace = matches!(self.resource, Resource::Namespace(_));
        if !is_namespace && !self.policies.admin().sets_topic_properties().await? {
            return Ok(None);
        }
        let id = format!("{:016x}", fastrand::u64(..)).into();
        let name = format!("{PROPERTY}/{ID}");
        self.policies.write(&self.resource, &name, (None, Some(&id))).await?;
        self.current_id().await
    }

    /// Records that these settings no longer have the remote's values, but the other way round.
    pub(super) async fn take_over(&self, names: &[&String]) -> Result<(), PulsarError> {
        let (key, mut record) = self.back.clone();
        record.claims.retain(|name, _| !names.contains(&name));
        match record == self.back.1 {
            true => Ok(()),
            false => self.policies.store(&self.resource, &key, &record).await,
        }
    }
}

impl Policies {
    /// Whether the tenant has lost an administrator that another of its namespaces records.
    pub(super) async fn was_admin(
        &self,
        namespace: &str,
        setting: &str,
    ) -> Result<bool, PulsarError> {
        let all = self.namespaces(split(namespace).0).await?;
        for other in all.into_iter().filter(|it| it != namespace) {
            let state = self.state(&Resource::Namespace(other), false, None).await?;
            let state = state.unwrap_or_default();
            let mut keys = state.own.keys().filter(|it| it.starts_with(&format!("{OWN}policies.")));
            if keys.any(|key| state.provenance(key).claims.contains_key(setting)) {
                // That namespace's sync may have added it just now.
                let tenant = self.admin().get(&tenant_path(namespace)).await?;
                let mut roles = tenant["adminRoles"].as_array().into_iter().flatten();
                return Ok(!roles.any(|it| it == split(setting).1));
            }
        }
        Ok(false)
    }

    pub(super) async fn store(
        &self,
        resource: &Resource,
        key: &str,
        record: &Provenance,
    ) -> Result<(), PulsarError> {
        let is_empty = record.claims.is_empty()
            && record.writing.is_empty()
            && record.waiting.is_none()
            && record.original.is_none();
        let value = (!is_empty).then(|| json!(record).to_string().into());
        let name = format!("{PROPERTY}/{key}");
        self.write(resource, &name, (None, value.as_ref())).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_releases_still_claim_their_values() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released");
        for release in ["0.1.2", "0.1.3", "0.1.4", "0.1.5"] {
            let stored =
                std::fs::read_to_string(format!("{fixtures}/{release}/provenance.json")).unwrap();
            let state = State { own: [("k".into(), stored)].into(), ..State::default() };
            let claims = json!(state.claims(&state.provenance("k")));
            assert_eq!(claims["maxProducersPerTopic"]["copied"], digest(&json!(7)));
        }
    }

    #[test]
    fn records_of_releases_have_their_waiting_values_and_original_or_leave_them_unknown() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released");
        let ttl = json!({"messageTTL": 86_400});
        for (release, waiting, has_original) in
            [("0.1.3", &json!(null), false), ("0.1.4", &ttl, false), ("0.1.5", &ttl, true)]
        {
            let stored =
                std::fs::read_to_string(format!("{fixtures}/{release}/provenance.json")).unwrap();
            let record = Provenance::decode(&stored).unwrap();
            assert_eq!(&json!(record.waiting), waiting, "{release}");
            assert_eq!(record.original.is_some(), has_original, "{release}");
            assert_eq!(json!(record).to_string(), stored);
        }
    }

    #[test]
    fn records_of_release_0_1_5_in_a_shared_namespace_are_read_whole() {
        let file =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released/0.1.5/shared.json");
        let shared: serde_json::Value = std::fs::read_to_string(file).unwrap().parse().unwrap();
        let decode = |resource: &str, key: &str| {
            let stored = shared["east"][resource][key].as_str().unwrap();
            let record = Provenance::decode(stored).unwrap();
            assert_eq!(json!(record).to_string(), stored);
            (record.original, record.is_shared)
        };
        let namespace = decode("namespace", "georepl.policies.west.public.mapped");
        assert_eq!(namespace, (Some("public/mapped".into()), true));
        let topic = decode("topic", "georepl.policies.west");
        assert_eq!(topic, (Some("persistent://public/mapped/orders".into()), false));
        assert_eq!(decode("partition", "georepl.partition.west"), (None, false));
    }

    #[test]
    fn stored_record_claims_only_the_interrupted_writes_that_have_happened() {
        let stored = r#"{"source":"7f","claims":{"a":{"found":"0"},"b":{"copied":"1"}},
            "writing":{"a":["39fa9ec190ee"],"b":["39fa9ec190ee"],"c":["39fa9ec190ee"]}}"#;
        let settings = [("a", 60), ("b", 5)].map(|(name, it)| (name.into(), it.into())).into();
        let state =
            State { settings, own: [("k".into(), stored.into())].into(), ..State::default() };
        let record = state.provenance("k");
        assert_eq!(record.source.as_deref(), Some("7f"));
        let expected = json!({"a": {"copied": "39fa9ec190ee"}, "b": {"copied": "1"}});
        assert_eq!(json!(state.claims(&record)), expected);
    }
}
