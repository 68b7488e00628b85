//! The topics that have started to replicate into a backup, and have no record of this run there yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::Error;

/// Per request to the backup's owner.
const BATCH: usize = 500;

/// Shared by the replications to one remote.
#[derive(Default)]
pub(crate) struct Selection {
    topics: Mutex<Topics>,
    announcing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Topics {
    /// With their names at the remote.
    waiting: BTreeMap<Arc<str>, String>,
    announced: BTreeSet<Arc<str>>,
}

impl Selection {
    pub(crate) fn add(&self, topic: &Arc<str>, there: String) {
        self.topics.lock().waiting.insert(topic.clone(), there);
    }

    /// Passes all waiting topics to `record`, in batches. Cancel-safe.
    pub(crate) async fn announce<F: Future<Output = Result<(), Error>>>(
        &self,
        record: impl Fn(Vec<(Arc<str>, String)>) -> F,
    ) -> Result<(), Error> {
        let _turn = self.announcing.lock().await;
        loop {
            let batch = {
                let topics = self.topics.lock();
                let batch = topics.waiting.iter().take(BATCH);
                Vec::from_iter(batch.map(|(topic, there)| (topic.clone(), there.clone())))
            };
            if batch.is_empty() {
                return Ok(());
            }
            record(batch.clone()).await?;
            let mut topics = self.topics.lock();
            for (topic, _) in batch {
                if topics.waiting.remove(&topic).is_some() {
                    topics.announced.insert(topic);
                }
            }
        }
    }

    /// As [`forget`](Self::forget), after an announcement that is in progress.
    pub(crate) async fn remove(&self, topic: &str) -> bool {
        let _turn = self.announcing.lock().await;
        self.forget(topic)
    }

    /// Returns whether the topic was announced.
    pub(crate) fn forget(&self, topic: &str) -> bool {
        let mut topics = self.topics.lock();
        topics.waiting.remove(topic);
        topics.announced.remove(topic)
    }
}
