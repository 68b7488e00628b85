//! The retention of topics without their own, and the trimming of topics that nothing has opened.

use std::convert::Infallible;
use std::time::Duration;

use georepl_cursor::{Retention, StoredTopic};
use tokio::time::{Instant, timeout};

use super::handle::Region;
use super::holds::normalized;
use super::trimming::{aged_after, interval, note_time, trim_aged};
use crate::error::Error;
use crate::pattern::Pattern;

/// The pause after a scan is at least so many times as long as the scan.
const PAUSE_PER_SCAN: u32 = 10;

impl Region {
    /// Sets the retention of the topics that have none of their own. The first matching pattern
    /// applies, and otherwise the builder's retention. It is not stored. Apply the replication rules
    /// first, because only they keep the entries of a topic that has no cursor yet.
    pub async fn set_default_retention(&self, rules: Vec<(Pattern, Retention)>) {
        self.default_retention.send_replace(rules);
        // A topic that is opening may have read the earlier rules.
        for place in self.topics.places() {
            let Some(topic) = place.lock().await.clone() else { continue };
            let ledger = topic.ledger();
            ledger.set_default_retention(self.retention_of(ledger.name())).await;
            note_time(&self.aging, aged_after(ledger.retention()));
            ledger.trim_if_due();
        }
    }

    pub(super) fn retention_of(&self, topic: &str) -> Retention {
        let (rules, topic) = (self.default_retention.borrow(), normalized(&topic.into()));
        rules
            .iter()
            .find(|it| it.0.matches(&topic))
            .map_or(self.settings.ledgers.retention, |it| it.1)
    }

    /// Opens and trims each topic that has expired ledgers, until the future is dropped. A region
    /// trims only its open topics by itself. `accepts` selects the topics that this process may own.
    pub async fn enforce_retention(&self, accepts: impl Fn(&str) -> bool) -> Infallible {
        let mut changes = self.default_retention.subscribe();
        loop {
            let (start, mut pause) = (Instant::now(), interval(Duration::MAX));
            let topics = self.topics().await.unwrap_or_else(|error| {
                tracing::warn!("cannot list the topics to trim them: {error}");
                pause = RETRY_DELAY;
                Vec::new()
            });
            for topic in &topics {
                match Box::pin(self.open_if_expired(topic, accepts(topic))).await {
                    Ok(time) => pause = time.map_or(pause, |it| pause.min(interval(it))),
                    Err(error) => {
                        tracing::debug!(topic, "cannot apply the retention: {error}");
                        pause = pause.min(RETRY_DELAY);
                    }
                }
            }
            trim_aged(&self.topics, &self.aging).await;
            let _ = timeout(pause.max(PAUSE_PER_SCAN * start.elapsed()), changes.changed()).await;
        }
    }

    /// Returns the time after which a topic that stays closed may have expired ledgers.
    async fn open_if_expired(&self, topic: &str, may_own: bool) -> Result<Option<Duration>, Error> {
        if self.open_handle(topic).await.is_some() {
            return Ok(None);
        }
        let stored = StoredTopic::read(topic, self.client.clone(), self.store()).await;
        let retention =
            stored.map_err(Error::other)?.map(|it| it.retention(self.retention_of(topic)));
        let Some(retention) = retention.filter(|it| *it != Retention::FOREVER) else {
            return Ok(None);
        };
        if may_own
            && self.other_owner(topic).await.is_none()
            && self.inspect(topic).await?.is_some_and(|it| it.expired(&retention).ledgers > 0)
        {
            self.open_existing(topic).await?;
        }
        Ok(Some(aged_after(retention).unwrap_or(RETRY_DELAY * 4)))
    }
}

const RETRY_DELAY: Duration = Duration::from_secs(60);
