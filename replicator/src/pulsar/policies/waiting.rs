//! What a remote's resource has stored of the policies that wait for a switch.

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::apply::{PROPAGATION, PROPAGATION_POLLS};
use super::plan::Claim;
use super::read::State;
use super::table::{AUTO_UPDATE, HISTORY, digest, waits};
use super::{Origin, Policies, Resource, Settings};
use crate::pulsar::PulsarError;

/// One resource and one source.
pub struct Waiting {
    policies: Policies,
    resource: Resource,
    key: String,
    state: State,
}

impl Waiting {
    /// A resource that does not exist has stored nothing.
    pub async fn read(
        policies: &Policies,
        resource: &Resource,
        origin: Origin<'_>,
        since: Instant,
    ) -> Result<Self, PulsarError> {
        let state = policies.state(resource, false, Some(since)).await?.unwrap_or_default();
        Ok(Self {
            policies: policies.clone(),
            resource: resource.clone(),
            key: origin.key(resource),
            state,
        })
    }

    /// Whether a replication has copied that source's policies.
    pub fn knows_source(&self) -> bool {
        self.state.own.contains_key(&self.key)
    }

    /// The values that wait, or that a switch has released. `None` for a namespace means that they are unknown.
    pub fn values(&self) -> Option<Settings> {
        self.state.provenance(&self.key).waiting
    }

    /// The settings that a switch has released, and that no operator has changed. Unless the namespace
    /// `has_list` of them, these are all that can wait.
    pub fn released(&self, has_list: bool) -> Vec<String> {
        let record = self.state.provenance(&self.key);
        let settings = self.state.with_defaults(|_, _| false);
        let is_released = |(name, claim): &(String, Claim)| {
            let is_listed = record
                .waiting
                .as_ref()
                .and_then(|it| it.get(name))
                .is_some_and(|it| waits(name, it));
            match (claim, settings.get(name)) {
                (Claim::Copied(it), Some(value)) => {
                    *it == digest(value) && waits(name, value) && (is_listed || !has_list)
                }
                // A replication has seen the release before its record.
                (Claim::Found(it), Some(value)) => *it == digest(value) && is_listed,
                (Claim::Orphaned(_), _) | (_, None) => false,
            }
        };
        self.state.claims(&record).into_iter().filter(is_released).map(|it| it.0).collect()
    }

    /// Removes [`released`](Self::released) settings, so that they wait again.
    pub async fn take_back(&self, names: &[String]) -> Result<(), PulsarError> {
        let Self { policies, resource, key, state } = self;
        let mut removed = state.with_defaults(|_, _| false);
        removed.retain(|name, _| names.contains(name));
        // This one cannot be removed.
        let harmless = |name: &str| (name == AUTO_UPDATE).then_some(&Value::Bool(true));
        // The claims then end with the values, whenever a sync reads them or this is interrupted.
        let mut record = state.provenance(key);
        for (name, value) in &removed {
            record.claims.remove(name);
            record.writing.insert(
                name.clone(),
                harmless(name).into_iter().chain([value]).map(digest).collect(),
            );
        }
        policies.store(resource, key, &record).await?;
        for (name, value) in &removed {
            policies.write(resource, name, (Some(value), harmless(name))).await?;
        }
        // A sync that still saw a value would claim it, and then take its absence for an operator's wish.
        for delay in PROPAGATION.delays().take(PROPAGATION_POLLS) {
            let now = policies.state(resource, false, None).await?.unwrap_or_default();
            if removed.iter().all(|(name, value)| now.settings.get(name) != Some(value)) {
                return Ok(());
            }
            sleep(delay).await;
        }
        Err(PulsarError::Unfit(
            "the remote has accepted their removal, but still shows them".into(),
        ))
    }

    /// The source's settings, as far as the remote knows them.
    pub fn source_settings(&self) -> Settings {
        let claims = self.state.claims(&self.state.provenance(&self.key));
        let mut settings = self.state.settings.clone();
        settings.retain(|name, value| match claims.get(name) {
            Some(Claim::Copied(it) | Claim::Found(it)) => *it == digest(value),
            _ => name == HISTORY,
        });
        settings.extend(self.values().unwrap_or_default());
        settings
    }
}
