//! Compares the bookies that a region's ledgers name with the registered ones.
//!
//! Only the ledgers show that a bookie was renewed, or on BookKeeper that it is gone.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_cursor::{OpenError, StoredTopic};
use tokio::time::{Instant, timeout};

use super::handle::Region;
use super::replica_health::ReplicaHealth;
use crate::error::Error;

const CONCURRENT_TOPICS: usize = 32;
/// While replicas are missing. Otherwise only a change of the bookies can make a difference.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

impl Region {
    /// The result of the last scan of all topics. It does no I/O.
    #[doc(hidden)]
    pub fn replica_health(&self) -> Arc<ReplicaHealth> {
        self.replica_health.lock().clone()
    }

    /// Keeps [`replica_health`](Self::replica_health) current.
    #[doc(hidden)]
    pub async fn watch_replicas(&self) -> Infallible {
        let mut bookies = self.registry.bookies();
        loop {
            bookies.mark_unchanged();
            let start = Instant::now();
            let delay = match self.scan_replicas(&[]).await.warning {
                // The scans get at most a tenth of the time.
                Some(_) => SCAN_INTERVAL.max(start.elapsed() * 9),
                None => Duration::MAX,
            };
            if let Ok(Err(_)) = timeout(delay, bookies.changed()).await {
                break;
            }
        }
        std::future::pending().await
    }

    /// Scans these topics, or all if none is given.
    pub(crate) async fn scan_replicas(&self, topics: &[String]) -> Arc<ReplicaHealth> {
        if self.memory.is_some() {
            return Arc::default();
        }
        let health = Arc::new(Box::pin(self.find_lost(topics)).await.unwrap_or_else(|error| {
            ReplicaHealth {
                lost: self.replica_health().lost.clone(),
                warning: Some(format!(
                    "cannot check the replicas of the region's ledgers: {error}"
                )),
            }
        }));
        if topics.is_empty() {
            *self.replica_health.lock() = health.clone();
        }
        health
    }

    async fn find_lost(&self, topics: &[String]) -> Result<ReplicaHealth, Error> {
        let topics = match topics {
            [] => self.topics().await.map_err(Error::other)?,
            named => named.to_vec(),
        };
        let read = |topic: String| async move {
            StoredTopic::read(&topic, self.client.clone(), self.store()).await
        };
        let mut stored = stream::iter(topics).map(read).buffer_unordered(CONCURRENT_TOPICS);
        let mut ledgers = BTreeSet::new();
        while let Some(topic) = stored.next().await {
            match topic {
                Ok(Some(topic)) => ledgers.extend(topic.ledgers()),
                Err(OpenError::Metadata(error)) => return Err(Error::other(error)),
                // A topic that does not open is reported as that.
                Ok(None) | Err(_) => {}
            }
        }
        let lost = self.recovery.lost_bookies_of(ledgers).await.map_err(Error::other)?;
        let mut health = ReplicaHealth { lost, warning: None };
        if !health.lost.is_empty() {
            let recovery = self.recovery.status().await.map_err(Error::other)?;
            health.warning = Some(health.describe(&recovery));
        }
        Ok(health)
    }
}
