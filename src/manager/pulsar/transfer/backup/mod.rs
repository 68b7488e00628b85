//! From Pulsar to a region. With subscriptions that is a backup, and without them it may become one.

mod copy;
mod export;
mod run_log;
mod sink;

use async_trait::async_trait;
use georepl_cursor::Place;
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::source::{CursorError, GapKind, Omissions};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::sleep;

pub(super) use self::copy::BackupCopy;
pub(super) use self::export::Export;
pub(super) use self::run_log::RunLog;
use self::sink::PositionSink;
use super::parts::anchored::{
    Failure, Following, Metadata, PulsarTransfer, defer_problem, note_new_remote,
};
use super::parts::follower::{Follower, Round};
use super::parts::schemas::Schemas;
use crate::error::{Cause, Error, ErrorKind};
use crate::manager::Retries;
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{Step, SubscriptionPositions, SubscriptionStore};
use crate::source::pulsar::{Anchor, Notes, pair_of};
use crate::source::remote_loss;

pub(super) struct Backup<'a> {
    job: &'a Job,
    source: &'a PulsarSource,
    log: RunLog<'a>,
}

#[async_trait]
impl PulsarTransfer for Backup<'_> {
    async fn announce(&self) -> Result<(), Error> {
        self.log.announce().await
    }

    async fn check(&self, cursor: &PulsarCursor, anchor: &Anchor) -> Result<bool, Error> {
        if anchor.is_new {
            self.log.record(Step::Checked(self.job.topic().into())).await?;
        }
        let has_copies = self.export().check(cursor, anchor).await?;
        // The directory may have been replaced since the anchor was created.
        if !anchor.has_sent() {
            note_new_remote(self.job, cursor, None).await?;
        }
        Ok(has_copies)
    }

    async fn prepare<'a>(
        &'a self,
        cursor: &PulsarCursor,
    ) -> Result<Box<dyn Following + 'a>, Error> {
        let running = match self.job.remote.carry.subscriptions.is_empty() {
            true => Box::pin(self.begin_without_subscriptions(cursor)).await,
            false => Box::pin(self.begin_with_subscriptions(cursor)).await,
        };
        if running.as_ref().is_err_and(is_refusal) {
            self.log.deselect().await;
        }
        Ok(Box::new(running?))
    }

    async fn fail(&self, failure: Failure<'_>) {
        let is_last_attempt = self.job.options.until_drained;
        let error = match failure {
            Failure::Refused => return self.log.deselect().await,
            Failure::Held { cause, cursor } => return self.note_failure(cause, Some(cursor)).await,
            Failure::NotOpened(error) => error,
        };
        match error {
            // No later run would replace a record under a mistyped name.
            _ if error.is_wrong_name() => self.log.deselect().await,
            CursorError::Unavailable(_) if !is_last_attempt => {}
            CursorError::Unavailable(cause) | CursorError::Refused(cause) => {
                self.note_failure(cause, None).await
            }
            // The other process may be writing to this backup, or to another of its name.
            CursorError::Standby(cause) if is_last_attempt => {
                let step = Step::IfMissing(Step::Failed(cause.clone(), None).into());
                match self.log.record(step).await {
                    Ok(()) => self.log.deselect().await,
                    Err(error) => self.job.warn(&error),
                }
            }
            _ => self.log.deselect().await,
        }
    }
}

impl<'a> Backup<'a> {
    pub(super) fn new(
        job: &'a Job,
        source: &'a PulsarSource,
        store: &'a dyn SubscriptionStore,
    ) -> Self {
        Self { job, source, log: RunLog { job, store } }
    }

    const fn export(&self) -> Export<'a> {
        Export { job: self.job, source: self.source }
    }

    async fn begin_without_subscriptions(
        &self,
        cursor: &PulsarCursor,
    ) -> Result<Running<'_>, Error> {
        let mut metadata = self.export().begin(cursor, Omissions::Noted).await?;
        let last = cursor
            .last_position()
            .await
            .map_err(|error| Error::new(ErrorKind::Unreachable, error))?;
        let reading = Reading::of(cursor, last.map(Place::after));
        self.log.record(reading.step(self.job.topic())).await?;
        // A region numbers schemas as they arrive, so they precede the entries.
        match metadata.schemas.copy().await {
            // The replicator repeats this request.
            Err(error) if !self.job.options.until_drained => defer_problem(self.job, Err(error))?,
            copied => self.on_begun(copied).await?,
        }
        Ok(Running { backup: self, metadata, reading: Some(reading) })
    }

    async fn begin_with_subscriptions(&self, cursor: &PulsarCursor) -> Result<Running<'_>, Error> {
        let Self { job, source, log } = *self;
        let mut metadata = self.export().begin(cursor, Omissions::Reported).await?;
        let sink = match PositionSink::open(job, source, log.store, cursor).await {
            Ok(sink) => Box::new(sink),
            Err(error) => {
                let error = error.context("cannot compare the backlog with the backup");
                self.note_failure(&error.to_string(), None).await;
                return Err(error);
            }
        };
        let follower = metadata.follower.insert(Follower::new(job, source, cursor, sink));
        let positions = follower.positions(cursor).await;
        // A restore must find out if this run is interrupted. The last sync reports any other problem.
        if let Ok(positions) = &positions
            && let Err(error) = follower.pass_on(Round::First, positions, cursor).await
            && is_refusal(&error)
        {
            return Err(error);
        }
        let copied = metadata.schemas.copy().await;
        self.on_begun(copied.and(positions).map(drop)).await?;
        Ok(Running { backup: self, metadata, reading: None })
    }

    async fn on_begun(&self, result: Result<(), Error>) -> Result<(), Error> {
        match &result {
            Ok(()) => drop(self.job.remote.selection().forget(self.job.topic())),
            Err(error) => self.note_failure(&error.to_string(), None).await,
        }
        defer_problem(self.job, result)
    }

    /// Records what has changed since `noted`.
    async fn note_progress(
        &self,
        noted: &mut Option<Reading>,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let Some(noted) = noted else { return Ok(()) };
        // Only a handshake shows that the region has what the anchor has passed. The last entries
        // may be markers, which it does not get.
        let is_reached = self.job.replication.snapshot().connected
            && (cursor.backlog() == 0 || Some(cursor.place()) >= noted.awaited);
        let now = Reading::of(cursor, noted.awaited.filter(|_| !is_reached));
        if now != *noted {
            self.log.record(now.step(self.job.topic())).await?;
            *noted = now;
        }
        Ok(())
    }

    /// With the topic's `cursor`, the record names the topic's creation time.
    async fn note_failure(&self, cause: &str, cursor: Option<&PulsarCursor>) {
        match Box::pin(self.store_failure(cause, cursor)).await {
            Ok(()) => self.log.deselect().await,
            Err(error) => tracing::warn!(
                topic = self.job.topic(),
                "cannot record the failure in the backup: {error}"
            ),
        }
    }

    async fn store_failure(&self, cause: &str, cursor: Option<&PulsarCursor>) -> Result<(), Error> {
        let there = self.job.remote_topic();
        let read = match cursor {
            Some(_) => Subscriptions::of(self.source, self.job.topic()).positions().await.ok(),
            None => None,
        };
        let failed_in = read.as_ref().map(|positions| positions.start);
        let is_empty = read.is_some_and(|positions| positions.retained_end().is_none());
        let gap = cursor.and_then(PulsarCursor::gap);
        let is_replaced = gap.is_some_and(|gap| gap.kind == GapKind::AnchorLost);
        if !self.job.remote.carry.subscriptions.is_empty() {
            let unread = SubscriptionPositions::unread(self.source.name(), &cause);
            let positions = SubscriptionPositions { failed_in, is_empty, ..unread };
            self.log.store.store_subscriptions(&there, positions).await?;
        } else if !(is_replaced && is_empty) {
            self.log.record(Step::Failed(cause.into(), failed_in.filter(|_| is_replaced))).await?;
        }
        // A restore selects only the topics that exist.
        if self.log.store.is_unused(&there).await? {
            self.export().has_watermark().await?;
        }
        Ok(())
    }
}

fn is_refusal(error: &Error) -> bool {
    error.known_cause() == Some(Cause::BackupRefused)
}

/// What a region knows of a run without subscriptions.
#[derive(PartialEq, Eq)]
struct Reading {
    awaited: Option<Place>,
    lacks: Option<String>,
}

impl Reading {
    fn of(cursor: &PulsarCursor, awaited: Option<Place>) -> Self {
        let gap = cursor.gap().map(|gap| gap.to_string());
        Self { awaited, lacks: gap.or_else(|| remote_loss(&cursor.progress()).map(|it| it.detail)) }
    }

    fn step(&self, topic: &str) -> Step {
        Step::Reading {
            source_topic: topic.into(),
            awaited: self.awaited.map(pair_of),
            lacks: self.lacks.clone(),
        }
    }
}

struct Running<'a> {
    backup: &'a Backup<'a>,
    metadata: Metadata<'a>,
    reading: Option<Reading>,
}

#[async_trait]
impl Following for Running<'_> {
    async fn follow(&mut self, cursor: &PulsarCursor) {
        let Self { backup, metadata, reading } = self;
        let progress = async {
            loop {
                sleep(backup.source.survey_interval()).await;
                if let Err(error) = backup.note_progress(reading, cursor).await {
                    backup.job.warn(&error);
                }
            }
        };
        tokio::select! {
            never = progress => never,
            () = metadata.follow(cursor) => {}
        }
    }

    async fn finish(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        let mut retries = Retries::default();
        while let Err(error) = self.last_sync(cursor).await {
            retries.wait_or_fail(error).await?;
        }
        self.metadata.finish(cursor).await?;
        let has_subscriptions = self.metadata.follower.is_some();
        Ok(Notes::update(cursor, |notes| notes.is_backed_up = has_subscriptions).await?)
    }

    async fn stop(&mut self, cursor: &PulsarCursor) {
        if let Err(error) = self.backup.note_progress(&mut self.reading, cursor).await {
            self.backup.job.warn(&error);
        }
    }
}

impl Running<'_> {
    async fn last_sync(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        if let Some(follower) = &mut self.metadata.follower {
            // This records the entries that the replicator has left out.
            cursor.store(&|_| {}).await.map_err(Error::other)?;
            follower.finish(cursor).await?;
        }
        self.backup.note_progress(&mut self.reading, cursor).await?;
        Schemas::new(self.backup.job).sync(cursor).await
    }
}
