//! An anchor that a migration in the other direction has left at the remote.
//!
//! It retains every copy. Under a blocking quota it stops the replication, whose own anchor then
//! fills the source's quota.

use crate::pulsar::client::admin::{Quota, found, permitted};
use crate::pulsar::{PulsarError, PulsarRemote};

impl PulsarRemote {
    /// Whether the topic has an anchor for `sender` that no process uses, and a quota that blocks producers.
    /// False also if the address or the role does not show that.
    #[doc(hidden)]
    pub async fn has_blocking_anchor(
        &self,
        topic: &str,
        sender: &str,
    ) -> Result<bool, PulsarError> {
        let admin = self.cluster.limited_admin();
        if !admin.is_configured() {
            return Ok(false);
        }
        let Some(stats) = permitted(found(admin.stats(topic).await))?.flatten() else {
            return Ok(false);
        };
        let anchor = format!("georepl.{sender}");
        if !stats.durable().any(|(name, it)| name.ends_with(&anchor) && it.consumers.is_empty()) {
            return Ok(false);
        }
        let quotas = admin.policies(topic).quotas().await?.if_set().unwrap_or_default();
        Ok(Quota::blocking_limit(quotas.by_size, stats.quota_bytes).is_some()
            || Quota::blocking_limit(quotas.by_age, stats.quota_seconds).is_some())
    }
}
