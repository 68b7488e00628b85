//! Finds the topics that other processes create, own and release.

use std::time::Duration;

use georepl_cursor::topics_assuming;
use georepl_storage::MetadataError;
use tokio::sync::mpsc::UnboundedReceiver;

use super::events::TopicEvent;
use super::handle::Region;
use super::owners::{ClaimError, TopicHeld};
use super::tenure::Tenure;

const RELEASE_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Region {
    /// Whether other processes can have the region open at the same time.
    pub(crate) const fn is_shared(&self) -> bool {
        matches!(self.tenure, Tenure::Claims(_))
    }

    pub(crate) fn topic_events(&self) -> UnboundedReceiver<TopicEvent> {
        self.events.subscribe()
    }

    /// See [`topics_assuming`].
    pub(crate) async fn topics_assuming(
        &self,
        is_topic: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<String>, MetadataError> {
        topics_assuming(&*self.store, is_topic).await
    }

    /// The other process that owns the topic. `None` also if the store does not respond.
    #[doc(hidden)]
    pub async fn other_owner(&self, topic: &str) -> Option<TopicHeld> {
        let Tenure::Claims(owners) = &self.tenure else { return None };
        match owners.check_free(topic).await {
            Err(ClaimError::Held(owner)) => Some(owner),
            _ => None,
        }
    }

    /// Says which other processes replicate the topics that they own. By default all do. Only the first call counts.
    #[doc(hidden)]
    pub fn set_replicating_owners(
        &self,
        accepts: impl Fn(&TopicHeld) -> bool + Send + Sync + 'static,
    ) {
        let _ = self.replicating_owners.set(Box::new(accepts));
    }

    /// The [`other_owner`](Self::other_owner), if this process can leave the replication to it.
    pub(crate) async fn replicating_owner(&self, topic: &str) -> Option<TopicHeld> {
        let owner = self.other_owner(topic).await;
        owner.filter(|owner| self.replicating_owners.get().is_none_or(|accepts| accepts(owner)))
    }

    /// Waits until the topic may no longer be another process's. All callers together cause one
    /// metadata request per poll interval. Cancel-safe.
    pub(crate) async fn wait_for_release(&self, topic: &str) {
        let Tenure::Claims(owners) = &self.tenure else { return };
        loop {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
            if !owners.is_listed_as_foreign(topic, RELEASE_POLL_INTERVAL).await {
                return;
            }
        }
    }
}
