//! The retention of topics without their own, and the trimming of topics that nothing has opened.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use georepl_cursor::{ChangeError, ManagedLedger, Retention, StoredTopic};
use georepl_replicator::{EmbeddedTopic, callback};
use tokio::time::{Instant, timeout};

use super::handle::Region;
use super::holds::{Hold, normalized};
use super::topics::Place;
use super::trimming::{interval, note_time, trim_aged};
use crate::error::Error;
use crate::pattern::Pattern;

/// The pause after a scan is at least so many times as long as the scan.
const PAUSE_PER_SCAN: u32 = 10;

impl Region {
    /// Sets the retention of the topics that have none of their own. The first matching pattern
    /// applies, and otherwise the builder's retention. It is not stored. Apply the replication rules
    /// first, because only they keep the entries of a topic that has no cursor yet.
    ///
    /// It waits at most 2 s for a topic that is opening or writing its metadata. That topic follows later.
    pub async fn set_default_retention(&self, rules: Vec<(Pattern, Retention)>) {
        self.default_retention.send_replace(rules);
        // A topic that is opening may have read the earlier rules. It must not delay the others.
        let apply = |place: Arc<Place>| {
            let (mut rules, aging) = (self.default_retention.subscribe(), self.aging.clone());
            let otherwise = self.settings.ledgers.retention;
            tokio::spawn(async move {
                let Some(topic) = place.lock().await.clone() else { return };
                let ledger = topic.ledger();
                rules.mark_changed();
                while rules.has_changed().unwrap_or(false) {
                    let found = first_match(&rules.borrow_and_update(), ledger.name());
                    ledger.set_default_retention(found.unwrap_or(otherwise)).await;
                }
                note_time(&aging, ledger.retention().rollover_age());
                ledger.trim_if_due();
            })
        };
        let _ = timeout(APPLY_TIMEOUT, join_all(self.topics.places().into_iter().map(apply))).await;
    }

    pub(crate) fn retention_of(&self, topic: &str) -> Retention {
        first_match(&self.default_retention.borrow(), topic)
            .unwrap_or(self.settings.ledgers.retention)
    }

    /// Sets or removes a topic's own retention, ends the hold, and trims the topic.
    pub(crate) async fn replace_retention(
        &self,
        topic: &EmbeddedTopic,
        own: Option<Retention>,
        hold: Option<Hold>,
    ) -> Result<(), ChangeError> {
        let (ledger, mut rules) = (topic.ledger(), self.default_retention.subscribe());
        match own {
            Some(own) => ledger.set_retention(own).await?,
            None => ledger.remove_retention(self.retention_of(ledger.name())).await?,
        }
        while rules.has_changed().unwrap_or(false) {
            rules.mark_unchanged();
            ledger.set_default_retention(self.retention_of(ledger.name())).await;
        }
        note_time(&self.aging, ledger.retention().rollover_age());
        prepare_trim(topic).await;
        drop(hold);
        ledger.trim().await.map(drop)
    }

    /// Trims a topic, including a last ledger that its retention does not keep. Returns the number of deleted ledgers.
    pub(crate) async fn trim(topic: &EmbeddedTopic) -> Result<u64, ChangeError> {
        let ledger = topic.ledger();
        let before = ledger.internal_stats().ledgers;
        ledger.roll_over_expired().await;
        prepare_trim(topic).await;
        // A rollover starts a trim of its own, so this one may find nothing.
        ledger.trim().await?;
        let first = ledger.internal_stats().ledgers.first().map(|it| it.ledger_id);
        Ok(before.iter().take_while(|it| first.is_none_or(|id| it.ledger_id < id)).count() as u64)
    }

    /// Keeps the matching topics from being trimmed until the result is dropped.
    #[doc(hidden)]
    pub fn hold_trimming(&self, patterns: Vec<Pattern>) -> impl Send + Sync + use<> {
        self.holds.hold_matching(patterns)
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
            let mut failed = Vec::new();
            for topic in &topics {
                let checked = match callback::call("the topic filter", || accepts(topic)) {
                    Ok(may_own) => Box::pin(self.open_if_expired(topic, may_own)).await,
                    Err(panicked) => Err(Error::other(panicked)),
                };
                match checked {
                    Ok(time) => pause = time.map_or(pause, |it| pause.min(interval(it))),
                    Err(error) => failed.push((topic, error)),
                }
            }
            if let Some((topic, error)) = failed.first() {
                let topics = failed.len();
                tracing::warn!(topic, topics, "cannot apply the retention; will retry: {error}");
                pause = pause.min(RETRY_DELAY);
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
        let stored = stored.map_err(Error::other)?;
        let retention = stored.as_ref().map(|it| it.retention(self.retention_of(topic)));
        let Some(retention) = retention.filter(|it| *it != Retention::FOREVER) else {
            return Ok(None);
        };
        // After a crash, the last ledger starts to age only when an owner has closed it.
        let is_unclosed = retention.time.is_some() && stored.is_some_and(|it| it.has_open_ledger());
        let is_due = |it: ManagedLedger| {
            it.expired(&retention).ledgers > 0 || (is_unclosed && it.start() < it.end())
        };
        if may_own
            && self.other_owner(topic).await.is_none()
            && self.inspect(topic).await?.is_some_and(is_due)
        {
            self.open_existing(topic).await?;
        }
        Ok(Some(retention.rollover_age().unwrap_or(RETRY_DELAY * 4)))
    }
}

/// Releases the expired ledgers that only a failed write or georepl's own cursors keep.
async fn prepare_trim(topic: &EmbeddedTopic) {
    // On a full disk, an attempt to resume releases the last ledger. The first may have begun.
    for _ in 0..2 {
        let _ = timeout(APPLY_TIMEOUT, topic.ledger().resumed()).await;
    }
    topic.release_expired().await;
}

fn first_match(rules: &[(Pattern, Retention)], topic: &str) -> Option<Retention> {
    let topic = normalized(&topic.into());
    rules.iter().find(|it| it.0.matches(&topic)).map(|it| it.1)
}

const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How long a change waits for topics that are opening or whose metadata is being written.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
