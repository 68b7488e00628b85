//! What a supervisor carries to the remote beside the messages: subscription positions and schemas.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{ManagedCursor, Place};
use georepl_replicator::Replicator;
use georepl_replicator::filter::Scope;
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_storage::LedgerId;
use tokio::time::sleep;

use super::Supervisor;
use crate::error::{Error, ErrorKind};
use crate::manager::subscriptions::{Destination, Follower, Restore};
use crate::source::pulsar::FILTERED;

/// The schemas that no message uses are copied after so many survey intervals.
const SURVEYS_PER_SCHEMA_COPY: u32 = 6;
const OMISSION_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one replicator from a Pulsar source.
pub(super) struct Migration {
    /// `None` if the remote selects no subscriptions.
    follower: Option<Box<Follower>>,
    /// The source's latest schema version when they were last copied.
    schema: Option<u64>,
    /// Set for a region, which may be a backup.
    omitted: Option<Omitted>,
}

/// The place and the filtered entries when they were last examined.
struct Omitted {
    place: Place,
    filtered: u64,
    /// A backup has subscriptions. Any other replication only notes that it has filtered entries.
    is_backup: bool,
}

impl Supervisor {
    /// Lets a new anchor's entries pass the loop guard if the remote cannot have sent them.
    pub(super) async fn note_new_remote(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        let Self { remote, options, replication, .. } = self;
        let may_forward = options.forward || !remote.subscriptions.is_empty();
        let Some(destination) = remote.destination.as_ref().filter(|_| may_forward) else {
            return Ok(());
        };
        let unavailable = |error| Error::new(ErrorKind::Unreachable, error);
        let Some(last) = cursor.last_position().await.map_err(unavailable)? else { return Ok(()) };
        let first_ms = cursor.timestamp_ms(cursor.acknowledged()).await.unwrap_or(0);
        if destination.is_unused(&remote.topic_name(replication.topic()), first_ms).await? {
            cursor
                .store(&|progress| Scope::note_new_remote(progress, last))
                .await
                .map_err(unavailable)?;
        }
        Ok(())
    }

    /// Prepares the remote for the first copy. A replication that follows its topic fails only if a
    /// cluster is unreachable, and reports the other problems later.
    pub(super) async fn begin_migration(
        &self,
        source: &Arc<PulsarSource>,
        cursor: &PulsarCursor,
    ) -> Result<Migration, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let follower =
            remote.destination.as_ref().filter(|_| !remote.subscriptions.is_empty()).map(|to| {
                let names = (remote.name(), remote.topic_name(topic));
                Box::new(Follower::new(source, topic, &remote.subscriptions, to, names))
            });
        let is_region = matches!(remote.destination, Some(Destination::Store(_)));
        let (place, is_backup) = (cursor.place(), follower.is_some());
        let omitted = is_region.then_some(Omitted { place, filtered: 0, is_backup });
        if is_region && is_backup && cursor.notes().await.contains_key(FILTERED) {
            cursor.report_omitted(Place { ledger: LedgerId(0), entries: 0 }).await?;
            cursor.set_note(FILTERED, None).await?;
        }
        let mut migration = Migration { follower, schema: None, omitted };
        let prepared = match (&mut migration.follower, &remote.diagnostics) {
            // A region numbers schemas as they arrive. Pulsar gets each before its first message.
            _ if is_region => self.copy_schemas(&mut migration.schema).await,
            (Some(follower), Some(remote)) => match remote.preflight(topic).await {
                Ok(()) => follower.create_subscriptions(cursor).await,
                refused => refused,
            },
            _ => Ok(()),
        };
        match prepared {
            Err(error) if self.options.until_drained || error.kind() == ErrorKind::Unreachable => {
                Err(error)
            }
            _ => Ok(migration),
        }
    }

    pub(super) async fn follow(
        &self,
        Migration { follower, schema, omitted }: &mut Migration,
        (source, cursor): (&PulsarSource, &PulsarCursor),
        replicator: &Replicator,
    ) -> Infallible {
        let subscriptions = async {
            let Some(follower) = follower else { return std::future::pending().await };
            Box::pin(follower.run(cursor)).await
        };
        let schemas = async {
            let (mut was_caught_up, mut logged) = (false, None);
            loop {
                sleep(source.survey_interval() * SURVEYS_PER_SCHEMA_COPY).await;
                // A topic that enforces schemas takes older messages without one only while it has none.
                was_caught_up |= cursor.backlog() == 0;
                if was_caught_up {
                    let failure = Box::pin(self.copy_schemas(schema)).await.err();
                    failure.iter().filter(|_| failure != logged).for_each(|it| self.warn(it));
                    logged = failure;
                }
            }
        };
        let omissions = async {
            while omitted.is_some() {
                sleep(OMISSION_INTERVAL).await;
                report_omitted(omitted, cursor, replicator).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            never = subscriptions => never,
            never = schemas => never,
            never = omissions => never,
        }
    }

    /// What remains after the backlog is drained.
    pub(super) async fn finish_migration(
        &self,
        migration: &mut Migration,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let finish = async {
            if let Some(follower) = &mut migration.follower {
                follower.finish(cursor).await?;
            }
            self.copy_schemas(&mut None).await
        };
        tokio::select! {
            finished = Box::pin(finish) => finished,
            () = self.replication.stop_requested() => {
                Err(Error::other("stopped before the subscriptions and the schemas were copied; run it again"))
            }
        }
    }

    async fn copy_schemas(&self, copied: &mut Option<u64>) -> Result<(), Error> {
        let Some(destination) = &self.remote.destination else { return Ok(()) };
        let schemas = self.remote.names.schemas(self.source.schemas());
        let topic = self.remote.topic_name(self.replication.topic());
        destination.copy_schemas(&*schemas, &topic, copied).await
    }

    /// `None` unless this replication restores subscriptions.
    pub(super) async fn subscription_restore(&self) -> Result<Option<Restore>, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let destination = remote.destination.as_ref().filter(|_| self.options.restore);
        let Some(region) = self.source.region() else { return Ok(None) };
        Restore::of(region, topic, destination, &remote.topic_name(topic)).await
    }

    /// Gives a Pulsar remote the rest of a backup after its messages.
    pub(super) async fn finish_restore(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let is_pulsar = matches!(self.remote.destination, Some(Destination::Pulsar(_)));
        let Some(region) = self.source.region().filter(|_| is_pulsar && self.options.restore)
        else {
            return Ok(());
        };
        self.copy_schemas(&mut None).await?;
        // The subscriptions move even if the restore has left entries out.
        let moved = match self.subscription_restore().await? {
            Some(restore) => restore.advance(cursor.ledger()).await,
            None => Ok(()),
        };
        Restore::check_whole((region, self.replication.topic()), cursor, self.remote.name())
            .await
            .and(moved)
    }
}

impl Migration {
    /// Call it after the replicator's shutdown.
    pub(super) async fn end(&mut self, cursor: &PulsarCursor, replicator: &Replicator) {
        report_omitted(&mut self.omitted, cursor, replicator).await;
    }
}

/// A failure closes the cursor, which reports it.
async fn report_omitted(
    omitted: &mut Option<Omitted>,
    cursor: &PulsarCursor,
    replicator: &Replicator,
) {
    let Some(last) = omitted else { return };
    let (place, counts) = (cursor.place(), replicator.accounting());
    let filtered = counts.filtered_already_replicated + counts.filtered_not_for_this_remote;
    let _ = match last.is_backup {
        _ if filtered == last.filtered => Ok(()),
        true => cursor.report_omitted(last.place).await,
        false => cursor.set_note(FILTERED, Some(String::new())).await,
    };
    (last.place, last.filtered) = (place, filtered);
}
