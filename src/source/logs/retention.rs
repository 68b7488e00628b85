//! What a broker's retention has to keep.

use std::sync::Arc;

use georepl_replicator::__private::TopicLog;

use super::LogsSource;
use crate::error::Error;

impl LogsSource {
    /// Sets the remotes that the rules require for a topic. `None` if they are unknown, or the topic is gone.
    pub(crate) async fn set_routes(&self, topic: &Arc<str>, remotes: Option<Vec<String>>) {
        let is_new = match remotes {
            Some(remotes) => self.routes.lock().insert(topic.clone(), remotes).is_none(),
            None => return drop(self.routes.lock().remove(topic)),
        };
        // After a crash, the log that a recovery has to read grows with every local append.
        if is_new && let Err(error) = self.receiver.checkpoint(topic).await {
            tracing::debug!(topic = &**topic, "the next handshake recovers the topic: {error}");
        }
    }

    pub(crate) fn has_routes(&self, topic: &str) -> bool {
        self.routes.lock().contains_key(topic)
    }

    /// The rules are no longer in force.
    pub(crate) fn forget_routes(&self) {
        self.routes.lock().clear();
    }

    /// `running` are the remotes of the topic's replications, which may have no cursor yet.
    pub(crate) async fn retain_from(
        &self,
        topic: &str,
        running: Vec<String>,
    ) -> Result<u64, Error> {
        let log = self.open(topic).await?;
        let start = log.indexes()?.start;
        let Some(required) = self.routes.lock().get(topic).cloned() else { return Ok(start) };
        let mut remotes = log.remotes().await?;
        remotes.extend(required.into_iter().chain(running));
        let mut first = self.receiver.checkpoint(topic).await?;
        for remote in &remotes {
            let cursor = self.find_cursor(&log, (topic, remote)).await?;
            first = first.min(cursor.map_or(start, |cursor| TopicLog::retain_from(&cursor)));
        }
        Ok(first.max(start))
    }
}
