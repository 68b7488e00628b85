//! What a supervisor carries to the remote beside the messages: subscription positions and schemas.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use georepl_cursor::{Place, StartAt};
use georepl_replicator::Source;
use georepl_replicator::filter::Scope;
use georepl_replicator::pulsar::source::Omissions;
use georepl_replicator::pulsar::{Doomed, PulsarCursor, PulsarSource, partition_of};
use georepl_replicator::source::LogSource;
use tokio::time::sleep;

use super::Supervisor;
use super::runs::Reading;
use crate::error::{Cause, Error, ErrorKind};
use crate::manager::Retries;
use crate::manager::seeding::{Copies, Pair, Unsearched};
use crate::manager::subscriptions::{Destination, Follower};
use crate::source::cut;
use crate::source::pulsar::{
    BACKED_UP, RESUME, SCHEMAS, forget_problems, note_unsynced, schema_problem, synced,
};

/// The schemas that no message uses are copied after so many survey intervals.
const SURVEYS_PER_SCHEMA_COPY: u32 = 6;
const MORE_PARTITIONS: &str = "the remote has more partitions than the source, so a key maps to \
    another partition there; delete the topic at the remote, or add partitions at the source";
const REPEATED_HISTORY: &str = "Pulsar does not show whether a subscription has consumed the \
    compacted history, so the remote delivers it; a consumer that has had it gets it again";
const UNMATCHED: &str = "the remote has earlier messages of the source that match no entry of the \
    topic by position, as those of a broker before 4.0.4, a deleted topic or a restore; a consumer \
    there gets all of them, and may have had some; would_repeat in georepl status is an upper bound";

/// The state of one replicator from a Pulsar source.
pub(super) struct Migration {
    /// `None` if the remote selects no subscriptions.
    follower: Option<Box<Follower>>,
    /// The source's latest schema version when they were last copied.
    schema: Option<u64>,
    pub(super) reading: Option<Reading>,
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
        let last = cursor.last_position().await.map_err(unavailable)?;
        if last.is_none() && !matches!(destination, Destination::Store(_)) {
            return Ok(());
        }
        let first_ms = cursor.timestamp_ms(cursor.acknowledged()).await.unwrap_or(0);
        if destination.is_unused(&remote.topic_name(replication.topic()), first_ms).await? {
            cursor
                .store(&|progress| Scope::note_new_remote(progress, last))
                .await
                .map_err(unavailable)?;
        }
        Ok(())
    }

    /// Moves an anchor that replaces a lost one to the last copy at a Pulsar remote, because a read-back
    /// has too little time for a whole topic.
    pub(super) async fn skip_copied(
        &self,
        source: &PulsarSource,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let topic = self.replication.topic();
        if !cursor.notes().await.contains_key(RESUME) {
            return Ok(());
        }
        let (link, there) = ((topic, self.remote.name()), &self.remote.topic_name(topic));
        let of = Source { cluster: source.name().clone(), topic: there.as_str().into() };
        if let Some(Destination::Pulsar(client)) = &self.remote.destination
            && let pair = (Pair { source, client, link, there })
            && let Copies::Direct | Copies::Unknown(Unsearched::TimedOut) =
                pair.search().await?.copies
            && let Some(last) = client.last_copy(&of).await?
            && cursor.place() < Place::before(last.source)
            && pair.entry((last.source, last.digest)).await?.is_some()
        {
            cursor.seek(StartAt::Position(last.source), &|_| {}).await.map_err(Error::other)?;
            let (remote, entry) = (self.remote.name(), last.source);
            tracing::info!(topic, remote, %entry, "continuing at the remote's last copy");
        }
        Ok(cursor.set_note(RESUME, None).await?)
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
        if follower.is_none() {
            note_unsynced(cursor, cursor.place()).await?;
            if !self.options.until_drained {
                forget_problems(cursor).await?;
            }
        }
        let is_region = remote.is_region;
        // A backup has subscriptions. Any other copy in a region may become one.
        let omissions = match (is_region || remote.destination.is_none(), &follower) {
            (true, Some(_)) => Omissions::Reported,
            (true, None) => Omissions::Noted,
            (false, _) if self.options.forward => Omissions::Earlier,
            (false, _) => Omissions::Forwardable(remote.name.clone()),
        };
        cursor.record_omissions(omissions).await?;
        cursor.set_note(BACKED_UP, None).await?;
        let reading = self.note_start(cursor).await;
        if reading.as_ref().is_err_and(|it| it.known_cause() == Some(Cause::BackupRefused)) {
            self.deselect().await;
        }
        let reading = reading?;
        if Box::pin(self.has_more_partitions(source)).await {
            tracing::warn!(topic, remote = remote.name(), "{MORE_PARTITIONS}");
            self.replication.add_notice(MORE_PARTITIONS);
        }
        let mut migration = Migration { follower, schema: None, reading };
        let prepared = match (&mut migration.follower, &remote.diagnostics) {
            // A region numbers schemas as they arrive. Pulsar gets each before its first message.
            (Some(follower), _) if is_region => {
                if let Err(error) = Box::pin(follower.sample(cursor, self.options.forward)).await {
                    let cause = format!("cannot compare the backlog with the backup: {error}");
                    self.note_failure(&cause, None).await;
                    return Err(Error::new(error.kind(), cause));
                }
                // For a backup, this stores the first positions.
                let noted = follower.create_subscriptions(cursor).await;
                if let Some(refusal) = noted.as_ref().err()
                    && refusal.kind() == ErrorKind::InvalidInput
                {
                    self.deselect().await;
                    return Err(refusal.clone());
                }
                self.copy_schemas(&mut migration.schema).await.and(noted)
            }
            _ if is_region => self.copy_schemas(&mut migration.schema).await,
            (Some(follower), Some(remote)) => match remote.preflight(topic).await {
                Ok(()) => follower.create_subscriptions(cursor).await,
                refused => refused,
            },
            _ => Ok(()),
        };
        match &prepared {
            Ok(()) => drop(self.remote.selection.forget(topic)),
            // The replicator repeats this request.
            Err(_) if migration.follower.is_none() && !self.options.until_drained => {}
            Err(error) => self.note_failure(&error.to_string(), None).await,
        }
        match prepared {
            Err(error) if self.options.until_drained || error.kind() == ErrorKind::Unreachable => {
                Err(error)
            }
            _ => Ok(migration),
        }
    }

    /// Only a topic's first partition asks. The replicator reports a cluster that does not respond.
    async fn has_more_partitions(&self, source: &PulsarSource) -> bool {
        let (Some(Destination::Pulsar(client)), Some((root, 0))) =
            (&self.remote.destination, partition_of(self.replication.topic()))
        else {
            return false;
        };
        let counts = tokio::try_join!(source.partitions(root), async {
            client.partitions(&self.remote.topic_name(root)).await
        });
        matches!(counts, Ok((Some(ours), Some(theirs))) if theirs > ours)
    }

    pub(super) async fn follow(
        &self,
        Migration { follower, schema, reading }: &mut Migration,
        (source, cursor): (&PulsarSource, &PulsarCursor),
    ) -> Infallible {
        let subscriptions = async {
            let Some(follower) = follower else { return std::future::pending().await };
            let report = |problem, warning| self.replication.set_synced(problem, warning);
            Box::pin(follower.run(cursor, report)).await
        };
        let schemas = async {
            let (mut was_caught_up, mut end, mut logged, mut surveys) = (false, None, None, 1);
            loop {
                let stored = schema_problem(&cursor.notes().await);
                self.replication.set_schema_problem(stored.or_else(|| logged.clone()));
                sleep(source.survey_interval() * surveys).await;
                // A topic that enforces schemas takes older messages without one only while it has none.
                was_caught_up |= cursor.backlog() == 0;
                if !was_caught_up && end.is_none() {
                    // A busy topic always has entries in flight.
                    let state = source.inspect(self.replication.topic()).await;
                    end = state.ok().map(|it| it.ledgers.end());
                }
                was_caught_up |= end.is_some_and(|end| cursor.place() >= end);
                if was_caught_up {
                    let failure = Box::pin(self.sync_schemas(cursor, schema)).await.err();
                    failure.iter().filter(|_| failure != logged).for_each(|it| self.warn(it));
                    surveys = if failure.is_some() { 1 } else { SURVEYS_PER_SCHEMA_COPY };
                    logged = failure;
                }
            }
        };
        let progress = async {
            loop {
                sleep(source.survey_interval()).await;
                if let Err(error) = Box::pin(self.note_progress(reading, cursor)).await {
                    self.warn(&error);
                }
            }
        };
        tokio::select! {
            never = progress => never,
            never = subscriptions => never,
            never = schemas => never,
            never = Box::pin(self.follow_policies(source, cursor)) => never,
        }
    }

    /// What remains after the backlog is drained.
    pub(super) async fn finish_migration(
        &self,
        migration: &mut Migration,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let finish = async {
            let mut retries = Retries::default();
            loop {
                let synced = async {
                    if let Some(follower) = &mut migration.follower {
                        follower.finish(cursor).await?;
                        if Box::pin(follower.may_repeat_history(cursor)).await? {
                            self.replication.add_notice(REPEATED_HISTORY);
                        }
                        if synced(&cursor.notes().await).values().any(|it| it.unmatched > 0) {
                            self.replication.add_notice(UNMATCHED);
                        }
                    }
                    self.note_progress(&mut migration.reading, cursor).await?;
                    let mut latest = None;
                    self.sync_schemas(cursor, &mut latest).await?;
                    if let (Some(Destination::Pulsar(client)), Some(1..)) =
                        (&self.remote.destination, latest)
                        && let there = self.remote.topic_name(self.replication.topic())
                        && Box::pin(client.schema_difference(&there, &BTreeMap::new()))
                            .await?
                            .is_some()
                    {
                        self.replication.add_notice(
                            "the remote's latest schema is not the source's; see georepl verify",
                        );
                    }
                    let synced = synced(&cursor.notes().await);
                    let names = synced.keys().filter(|_| migration.follower.is_some());
                    self.check_kept(&Vec::from_iter(names.map(String::as_str))).await
                };
                let synced = synced.await;
                if !retries.follow(synced.as_ref().err()).await {
                    break synced?;
                }
            }
            let is_pulsar = matches!(self.remote.destination, Some(Destination::Pulsar(_)));
            // This records the entries that the replicator has left out.
            cursor.store(&|_| {}).await.map_err(Error::other)?;
            self.finish_policies(cursor).await?;
            if cursor.notes().await.contains_key(Omissions::NOTE) {
                self.replication.add_notice(match is_pulsar {
                    true => "the entries that came from other clusters were not copied; only a copy with \
                     --forward has them",
                    false => "some entries were filtered, so this copy is no complete backup; they came \
                     from other clusters, or were published with replication disabled",
                });
            }
            if migration.follower.is_none() && !synced(&cursor.notes().await).is_empty() {
                self.replication.add_notice(
                    "an earlier run had --subscriptions, and this one has not updated them; run it \
                     again with that option",
                );
            }
            let is_backup = migration.follower.is_some()
                && matches!(self.remote.destination, Some(Destination::Store(_)));
            Ok(cursor.set_note(BACKED_UP, is_backup.then(String::new)).await?)
        };
        tokio::select! {
            finished = Box::pin(finish) => finished,
            error = cursor.closed() => Err(error.into()),
            () = self.replication.stop_requested() => {
                Err(Error::other("stopped before the subscriptions and the schemas were copied; run it again"))
            }
        }
    }

    /// Fails if a Pulsar remote is about to drop a backlog of these subscriptions.
    pub(super) async fn check_kept(&self, subscriptions: &[&str]) -> Result<(), Error> {
        let Some(Destination::Pulsar(client)) = &self.remote.destination else { return Ok(()) };
        let there = self.remote.topic_name(self.replication.topic());
        let found = match Box::pin(client.doomed(&there, subscriptions)).await {
            // Entries need no admin API.
            Err(_) if subscriptions.is_empty() => vec![Doomed::Risk(
                "the remote's admin API did not show whether a retention keeps the copies",
            )],
            found => found?,
        };
        for doomed in found {
            match doomed {
                Doomed::Backlog(cause) => return Err(Error::other(cause)),
                Doomed::Risk(notice) => self.replication.add_notice(notice),
                // That is the normal state of a long replication.
                Doomed::History(_) => {}
                Doomed::Expiry(notice) => {
                    self.replication.add_notice(notice);
                    self.replication.note_expiry();
                }
            }
        }
        Ok(())
    }

    /// Records a rejection with the anchor, because no entry need ever run into it.
    async fn sync_schemas(
        &self,
        cursor: &PulsarCursor,
        copied: &mut Option<u64>,
    ) -> Result<(), Error> {
        let result = self.copy_schemas(copied).await;
        let failure = result.as_ref().err();
        if failure.is_none_or(|it| it.kind() == ErrorKind::Other) {
            cursor.set_note(SCHEMAS, failure.map(|it| cut(&it.to_string()).to_owned())).await?;
        }
        result
    }

    pub(super) async fn copy_schemas(&self, copied: &mut Option<u64>) -> Result<(), Error> {
        let Some(destination) = &self.remote.destination else { return Ok(()) };
        let schemas = self.remote.names.schemas(self.source.schemas());
        let topic = self.remote.topic_name(self.replication.topic());
        destination.copy_schemas(&*schemas, &topic, copied).await
    }
}
