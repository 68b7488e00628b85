//! Lists, trims, terminates and deletes topics, and sets their retention.

use futures::future::BoxFuture;
use georepl_cursor::{Expired, ManagedLedger, Position, Retention};

use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::{Cause, Replication};
use crate::region::Hold;
use crate::source::{Depth, Mode};

/// A topic's retention after a change, and what the change deletes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RetentionChange {
    /// The new retention.
    pub retention: Retention,
    /// The ledgers and entries that it no longer retains.
    pub deleted: Expired,
}

impl Admin {
    /// Creates the topics that an incomplete backup of Pulsar was to have, so that a restore of all
    /// its topics reports them.
    ///
    /// # Errors
    /// The metadata store fails.
    #[cfg(feature = "pulsar")]
    #[doc(hidden)]
    pub async fn create_missing_topics(&self) -> Result<(), Error> {
        use georepl_replicator::EmbeddedTopics;
        let Some(region) = self.source().region() else { return Ok(()) };
        for topic in crate::manager::pulsar::Run::missing_topics(region).await? {
            region.topic(&topic).await.map_err(Error::other)?;
        }
        Ok(())
    }

    /// The full names of all topics, sorted.
    ///
    /// # Errors
    /// The metadata store fails, or [`ErrorKind::NotFound`] if a [pattern](Self::matching) matches none.
    pub async fn topics(&self) -> Result<Vec<String>, Error> {
        if self.patterns.is_empty() {
            return self.unless_stalled(self.manager.topics()).await;
        }
        self.select(self.unless_stalled(self.source().topics(&self.patterns, &|_| false)).await?)
    }

    /// The topics that a pattern matches, or all if there is no pattern. Fails for a pattern that matches none.
    pub(super) fn select(&self, mut topics: Vec<String>) -> Result<Vec<String>, Error> {
        let is_selected =
            |topic: &String| self.patterns.iter().any(|pattern| pattern.matches(topic));
        topics.retain(|topic| self.patterns.is_empty() || is_selected(topic));
        let mut required =
            self.patterns.iter().filter(|pattern| topics.is_empty() || !pattern.may_match_nothing);
        match required.find(|it| !topics.iter().any(|topic| it.matches(topic))) {
            Some(pattern) => Err(Error::new(ErrorKind::NotFound, pattern.describe_unmatched())),
            None => Ok(topics),
        }
    }

    /// Deletes the ledgers that all cursors have acknowledged and that retention does not keep.
    /// Returns their number.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], or the storage fails.
    pub async fn trim(&self, topic: &str) -> Result<u64, Error> {
        let open = self.open_topic(topic).await?;
        let ledgers = crate::Region::trim(&open).await.map_err(Error::other)?;
        tracing::warn!(topic, ledgers, "an operator trimmed the topic");
        self.try_region()?.return_space().await;
        Ok(ledgers)
    }

    /// Changes how long a topic keeps acknowledged entries, and deletes what has expired. A dry run
    /// with an empty `change` returns the topic's own retention, or else the builder's. It takes no limit
    /// from [`Region::set_default_retention`](crate::Region::set_default_retention), which may change.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`] if entries would be deleted, or [`ErrorKind::NotFound`].
    pub async fn update_retention(
        &self,
        topic: &str,
        change: impl FnOnce(&mut Retention),
        mode: Mode,
    ) -> Result<RetentionChange, Error> {
        let hold = self.hold(topic)?;
        let ledger = self.topic_for(topic, mode).await?;
        let mut retention =
            ledger.own_retention().await.unwrap_or(self.try_region()?.ledgers().retention);
        change(&mut retention);
        self.replace_retention((&ledger, hold), topic, Some(retention), mode).await
    }

    /// Removes a topic's own retention, so that the region's default applies again.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`] if entries would be deleted or no default is in force, or
    /// [`ErrorKind::NotFound`].
    pub async fn remove_retention(
        &self,
        topic: &str,
        mode: Mode,
    ) -> Result<RetentionChange, Error> {
        let hold = self.hold(topic)?;
        self.replace_retention((&self.topic_for(topic, mode).await?, hold), topic, None, mode).await
    }

    /// Opening a topic must not trim it by the retention that is about to be replaced.
    fn hold(&self, topic: &str) -> Result<Hold, Error> {
        Ok(self.try_region()?.holds().hold(&topic.into(), None))
    }

    async fn replace_retention(
        &self,
        (ledger, hold): (&ManagedLedger, Hold),
        topic: &str,
        own: Option<Retention>,
        mode: Mode,
    ) -> Result<RetentionChange, Error> {
        let region = self.try_region()?;
        let retention = own.unwrap_or_else(|| region.retention_of(ledger.name()));
        let mut deleted = ledger.expired_by_cursors(&retention);
        if deleted.entries > 0 {
            mode.guard(format!("{} entries of {topic} would be deleted", deleted.entries))?;
        }
        // A daemon may be stopped, or may have suspended its default.
        if own.is_none() && retention == Retention::FOREVER && ledger.start() < ledger.end() {
            mode.guard(format!(
                "no default retention is in force now, and one that applies later may delete entries of {topic}"
            ))?;
        }
        if region.holds().awaits_cursor(ledger) {
            deleted = Expired::default();
        }
        if mode.applies() {
            let open = self.open_topic(topic).await?;
            region.replace_retention(&open, own, Some(hold)).await.map_err(Error::other)?;
            // The forecast may include ledgers that something still holds.
            let left = open.ledger().expired_by_cursors(&retention);
            deleted.ledgers = deleted.ledgers.saturating_sub(left.ledgers);
            deleted.entries = deleted.entries.saturating_sub(left.entries);
            tracing::warn!(
                topic,
                ?retention,
                deleted = deleted.entries,
                "an operator changed the retention"
            );
            region.return_space().await;
        }
        Ok(RetentionChange { retention, deleted })
    }

    /// Terminates a topic, so that it never accepts a message again. Returns its last position.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`] or [`ErrorKind::NotFound`].
    pub async fn terminate(&self, topic: &str, mode: Mode) -> Result<Option<Position>, Error> {
        let ledger = self.topic_for(topic, mode).await?;
        mode.guard(format!("{topic} would never accept a message again"))?;
        if !mode.applies() {
            return Ok(ledger.last_confirmed());
        }
        let last = ledger.terminate().await.map_err(Error::other)?;
        tracing::warn!(topic, "an operator terminated the topic");
        Ok(last)
    }

    /// Deletes a topic with its cursors. Returns the number of its entries, or `None` if the topic
    /// does not open; it is deleted in that case too.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`], [`ErrorKind::NotFound`], or [`ErrorKind::Busy`] while the topic
    /// is being replicated. The replications of rules are stopped instead.
    pub async fn delete(&self, topic: &str, mode: Mode) -> Result<Option<u64>, Error> {
        self.delete_boxed(topic, mode).await
    }

    fn delete_boxed<'a>(
        &'a self,
        topic: &'a str,
        mode: Mode,
    ) -> BoxFuture<'a, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let region = self.try_region()?;
            #[cfg(feature = "pulsar")]
            if mode.applies() {
                self.create_missing_topics().await?;
            }
            let entries = match self.topic_for(topic, mode).await {
                Ok(ledger) => {
                    let entries = ledger.end().since(ledger.start());
                    mode.guard(format!("{topic} has {entries} entries, which would be lost"))?;
                    Some(entries)
                }
                Err(error) if error.kind() == ErrorKind::NotFound => return Err(error),
                Err(error) => {
                    let cost =
                        format!("{topic} does not open, and all its data would be lost ({error})");
                    mode.guard(cost)?;
                    None
                }
            };
            if mode.applies() {
                let (_slot, replications) = self.manager.slots().lock_topic(topic)?;
                replications.iter().for_each(Replication::stop);
                for replication in replications {
                    replication.finished().await;
                }
                let undelivered = match self.inspect(topic, Depth::Replications).await {
                    Ok(stored) => Vec::from_iter(
                        stored
                            .replications
                            .into_iter()
                            .map(|(remote, it)| (remote, it.undelivered())),
                    ),
                    // An unknown backlog counts as one entry, so that the alert fires.
                    Err(_) => {
                        let remotes = self.source().outline(topic).await.unwrap_or_default().0;
                        remotes.into_iter().map(|remote| (remote, 1)).collect()
                    }
                };
                if entries.is_some() {
                    region
                        .delete_topic(&self.open_topic(topic).await?)
                        .await
                        .map_err(Error::other)?;
                } else {
                    region.delete_unopened(topic).await?;
                }
                #[cfg(feature = "pulsar")]
                crate::manager::pulsar::Records::forget(region, topic).await?;
                tracing::warn!(topic, entries, "an operator deleted the topic");
                for (remote, entries) in undelivered {
                    self.manager.report_dropped((topic, &remote), Cause::Removal, entries).await;
                }
                region.return_space().await;
            }
            Ok(entries)
        })
    }
}
