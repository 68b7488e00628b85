//! What a remote's resource has stored of the policies that wait for a switch.

use tokio::time::Instant;

use super::plan::Claim;
use super::read::State;
use super::table::{HISTORY, digest};
use super::{Origin, Policies, Resource, Settings};
use crate::pulsar::PulsarError;

/// One resource and one source.
pub struct Waiting {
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
        Ok(Self { key: origin.key(resource), state })
    }

    /// Whether any release has copied that source's policies.
    pub fn knows_source(&self) -> bool {
        self.state.own.contains_key(&self.key)
    }

    /// The values that wait, or that a switch has released. `None` for a namespace means that they are unknown.
    pub fn values(&self) -> Option<Settings> {
        self.state.provenance(&self.key).waiting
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
