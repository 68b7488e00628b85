//! Reads topics without becoming their owner.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use georepl_cursor::{ManagedLedger, OpenError, Refusal, StoredTopic};
use georepl_replicator::EmbeddedTopic;
use georepl_storage::Advice;

use super::error::message;
use super::handle::Region;
use super::owners::ClaimError;
use super::tenure::Tenure;
use crate::error::Error;

/// How often a follower looks for entries that another process has appended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What to do with a topic that another process owns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnedElsewhere {
    Fail,
    /// Read it up to its LAC.
    Tail,
    /// Read every entry that the owner has acknowledged.
    CatchUp,
}

impl Region {
    /// Returns a topic for reading: the live handle if the region has it open, and otherwise a
    /// read-only view. Creates and deletes nothing, and needs no writable bookie. `None` if the
    /// topic does not exist. Cancel-safe.
    ///
    /// # Errors
    /// The name is invalid, the storage fails, or another process owns the topic.
    pub async fn inspect(&self, name: &str) -> Result<Option<ManagedLedger>, Error> {
        self.view(name, OwnedElsewhere::Fail).await
    }

    /// As [`inspect`](Self::inspect), also if another process owns the topic. It has every acknowledged
    /// entry, for which it may wait about a second.
    ///
    /// # Errors
    /// The topic does not exist, the storage fails, or the owner does not confirm its last entries.
    #[doc(hidden)]
    pub async fn readable_topic(&self, name: &str) -> Result<ManagedLedger, Error> {
        self.shared_view(name, OwnedElsewhere::CatchUp)
            .await?
            .ok_or_else(|| self.no_such_topic(name))
    }

    /// As [`readable_topic`](Self::readable_topic), without the wait.
    pub(crate) async fn observe(&self, name: &str) -> Result<ManagedLedger, Error> {
        self.shared_view(name, OwnedElsewhere::Tail).await?.ok_or_else(|| self.no_such_topic(name))
    }

    async fn shared_view(
        &self,
        name: &str,
        elsewhere: OwnedElsewhere,
    ) -> Result<Option<ManagedLedger>, Error> {
        match self.view(name, elsewhere).await {
            // A new owner may have replaced the last ledger between two reads.
            Err(_) if self.is_shared() => self.view(name, elsewhere).await,
            view => view,
        }
    }

    /// The topic, if this process has it open.
    pub(crate) async fn open_handle(&self, name: &str) -> Option<EmbeddedTopic> {
        self.topics.hold(name).await.ok()?.clone().filter(|topic| is_live(topic.ledger()))
    }

    /// The open topics that no operation has locked. It does not wait.
    pub(crate) fn open_handles(&self) -> Vec<EmbeddedTopic> {
        self.topics.places().iter().filter_map(|place| place.try_lock().ok()?.clone()).collect()
    }

    /// Waits until a read-only view of the topic may be out of date, and returns a current handle. A topic that another
    /// process owns is read up to its LAC. Cancel-safe.
    ///
    /// # Errors
    /// A message with the cause.
    #[doc(hidden)]
    pub async fn follow_topic(&self, name: &str) -> Result<Option<ManagedLedger>, Arc<str>> {
        let opened = self.topic_opened.notified();
        if self
            .topics
            .hold(name)
            .await
            .map_err(message)?
            .as_ref()
            .is_none_or(|topic| !is_live(topic.ledger()))
        {
            tokio::select! {
                () = opened => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        self.shared_view(name, OwnedElsewhere::Tail).await.map_err(message)
    }

    fn view<'a>(
        &'a self,
        name: &'a str,
        elsewhere: OwnedElsewhere,
    ) -> BoxFuture<'a, Result<Option<ManagedLedger>, Error>> {
        Box::pin(async move {
            // Held to the end, so that this process does not open the topic meanwhile.
            let place = self.topics.hold(name).await.map_err(Error::other)?;
            if let Some(ledger) = place.as_ref().map(|topic| topic.ledger()) {
                if let Some(lost @ Refusal::Lost { .. }) = ledger.refusal() {
                    return Err(Error::advised(Advice::GiveUp, lost));
                }
                if matches!(self.tenure, Tenure::Claims(_)) {
                    // It marks a superseded handle as fenced.
                    let _ = ledger.still_owned().await;
                }
                if is_live(ledger) {
                    return Ok(Some(ledger.clone()));
                }
            }
            let advised = |error: OpenError| Error::advised(error.advice(), error);
            let stored = StoredTopic::read(name, self.client.clone(), self.store()).await;
            let Some(stored) = stored.map_err(advised)? else { return Ok(None) };
            let unowned = match &self.tenure {
                Tenure::Claims(owners) => owners.check_free(name).await,
                Tenure::Memory | Tenure::Directory(_) => Ok(()),
            };
            let mut config = self.settings.ledgers.clone();
            config.retention = self.retention_of(name);
            let view = match unowned {
                Ok(()) => stored.inspect(config).await,
                Err(ClaimError::Held(_)) if elsewhere == OwnedElsewhere::Tail => {
                    stored.observe(config).await
                }
                Err(ClaimError::Held(owner)) if elsewhere == OwnedElsewhere::CatchUp => {
                    // It fences nothing, so other readers need not wait.
                    drop(place);
                    let view = stored.catch_up(config).await;
                    return view
                        .map(Some)
                        .map_err(|error| Error::other(format!("{error}; {owner}")));
                }
                Err(error) => return Err(Error::other(error)),
            };
            view.map(Some).map_err(advised)
        })
    }
}

pub(super) fn is_live(ledger: &ManagedLedger) -> bool {
    !matches!(ledger.refusal(), Some(Refusal::Fenced { .. } | Refusal::Closed { .. }))
}
