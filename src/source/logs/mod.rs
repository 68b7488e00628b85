//! A broker's own logs as a source.
//!
//! Everything that a replication stores is in the topic's checkpoints, so it moves with the topic.

mod cursors;
mod loss;
mod moves;
pub(crate) mod pause;
mod retention;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use georepl_cursor::{Position, StartAt};
use georepl_replicator::__private::{CursorState, LogsReceiver, TopicLog};
use georepl_replicator::source::{LogCursor, LogSource, Logs};
use georepl_replicator::verify::{Scan, Stored};
use georepl_replicator::{Replicator, Schema, SchemaError, SchemaSource};
use parking_lot::Mutex;

pub(crate) use self::cursors::Attended;
use self::cursors::Cursors;
pub(crate) use self::loss::unresolved;
use super::{
    CursorMove, CursorRecord, Depth, Link, Mode, Move, Replicated, ReplicationRecord, RunOptions,
    TopicRecord, TopicSource,
};
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::pattern::Pattern;

/// The [`TopicRecord::state`] of a log that opens.
pub(crate) const OPEN: &str = "Open";

pub(crate) struct LogsSource {
    name: Arc<str>,
    logs: Arc<dyn Logs>,
    pub(crate) receiver: LogsReceiver,
    cursors: Cursors,
    /// By topic, the remotes that the rules require. A topic is missing until they are known.
    routes: Mutex<BTreeMap<Arc<str>, Vec<String>>>,
}

impl LogsSource {
    pub(crate) fn new(name: Arc<str>, logs: Arc<dyn Logs>) -> Self {
        let receiver = LogsReceiver::new(logs.clone());
        Self { name, logs, receiver, cursors: Cursors::default(), routes: Mutex::default() }
    }

    pub(crate) async fn open(&self, topic: &str) -> Result<TopicLog, Error> {
        TopicLog::open(&*self.logs, topic).await.map_err(|error| {
            let kind = match error.kind() {
                io::ErrorKind::NotFound => ErrorKind::NotFound,
                _ => ErrorKind::Other,
            };
            Error::new(kind, format!("cannot open the log of {topic}: {error}"))
        })
    }

    /// `None` if the topic has no cursor for the remote.
    pub(crate) async fn cursor_state(&self, link: Link<'_>) -> Result<Option<CursorState>, Error> {
        let log = self.open(link.0).await?;
        let state = |cursor: Arc<LogCursor>| CursorState {
            local: self.name.clone(),
            remote: link.1.into(),
            log: 0,
            progress: cursor.progress(),
            acknowledged: None,
            next: Some(TopicLog::position(TopicLog::next_index(&cursor))),
        };
        Ok(self.find_cursor(&log, link).await?.map(state))
    }

    async fn replication(
        &self,
        log: &TopicLog,
        link: Link<'_>,
    ) -> Result<ReplicationRecord, Error> {
        let (name, indexes) = (link.1.to_owned(), log.indexes()?);
        let Some(cursor) = self.find_cursor(log, link).await? else {
            let backlog = Some(indexes.end - indexes.start);
            let cursor = CursorRecord { name, backlog, ..CursorRecord::default() };
            return Ok(ReplicationRecord { cursor, lacks_position: true, ..<_>::default() });
        };
        let (progress, backlog) = (cursor.progress(), Some(cursor.backlog()));
        let lost = loss::Lost::of(&progress, indexes.start);
        let deleted = lost.as_ref().and_then(loss::Lost::describe_deleted);
        // A supervisor first asks the remote whether it has the messages that retention has deleted.
        let awaits_remote =
            self.attended(link).is_none() && TopicLog::next_index(&cursor) < indexes.start;
        Ok(ReplicationRecord {
            cursor: CursorRecord { name, mark_delete: mark_delete(&cursor), backlog, error: None },
            reached: Some(cursor.acknowledged()),
            options: RunOptions::of(&progress),
            paused_for: pause::paused_for(&progress),
            loss: if awaits_remote { loss::at_remote(&progress) } else { unresolved(&cursor) },
            lost_entries: lost.map_or(0, |lost| lost.before(TopicLog::next_index(&cursor))),
            notes: Vec::from_iter(deleted.map(|text| Finding::with_figures("unrecoverable", text))),
            quarantine: progress.kept,
            ..ReplicationRecord::default()
        })
    }
}

#[async_trait]
impl TopicSource for LogsSource {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn logs(&self) -> Option<&Self> {
        Some(self)
    }

    fn schemas(&self) -> Arc<dyn SchemaSource> {
        Arc::new(NoSchemas)
    }

    async fn topics(
        &self,
        _: &[Pattern],
        _: &(dyn for<'a> Fn(&'a str) -> bool + Sync),
    ) -> Result<Vec<String>, Error> {
        let listed = TopicLog::list(&*self.logs).await;
        listed.map_err(|error| Error::other(format!("cannot list the topics: {error}")))
    }

    async fn require(&self, topic: &str) -> Result<(), Error> {
        self.open(topic).await.map(drop)
    }

    async fn inspect(&self, topic: &str, _: Depth) -> Result<TopicRecord, Error> {
        let log = self.open(topic).await?;
        let (indexes, bytes) = (log.indexes()?, log.bytes()?);
        let (state, entries) = (OPEN.to_owned(), indexes.end - indexes.start);
        let mut record = TopicRecord { state, entries, bytes, ..TopicRecord::default() };
        for remote in log.remotes().await? {
            let unreadable = |error| ReplicationRecord {
                cursor: CursorRecord { name: remote.clone(), error: Some(error), ..<_>::default() },
                ..ReplicationRecord::default()
            };
            let stored = self.replication(&log, (topic, &remote)).await.unwrap_or_else(unreadable);
            record.replications.insert(remote, stored);
        }
        Ok(record)
    }

    async fn oldest_ms(&self, link: Link<'_>) -> Option<u64> {
        let cursor = self.cursor(link, Mode::DryRun).await.ok()?;
        cursor.timestamp_ms(cursor.acknowledged()).await
    }

    async fn position_at(&self, topic: &str, time: SystemTime) -> Result<StartAt, Error> {
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let found = self.open(topic).await?.index_at(time_ms).await;
        let index =
            found.map_err(|error| Error::other(format!("cannot search by time: {error}")))?;
        Ok(StartAt::Position(TopicLog::position(index)))
    }

    async fn move_cursor(
        &self,
        link: Link<'_>,
        how: Move,
        mode: Mode,
        replicator: Option<&Replicator>,
    ) -> Result<CursorMove, Error> {
        let (log, cursor) = (self.open(link.0).await?, self.cursor(link, mode).await?);
        moves::Mover { indexes: log.indexes()?, cursor: &cursor, replicator }.run(how, mode).await
    }

    async fn record_release(&self, link: Link<'_>, position: Position) -> Result<(), Error> {
        moves::record_start(&*self.cursor(link, Mode::Force).await?, position.entry.get()).await
    }

    async fn set_paused(&self, link: Link<'_>, paused: bool, _: bool) -> Result<bool, Error> {
        pause::record(&*self.cursor(link, Mode::Force).await?, paused).await
    }

    async fn remove(&self, link: Link<'_>) -> Result<(), Error> {
        self.remove_cursor(link).await
    }

    async fn replicated(&self, link: Link<'_>) -> Result<Replicated, Error> {
        let log = self.open(link.0).await?;
        let Some(cursor) = self.find_cursor(&log, link).await? else {
            return Ok(Replicated::default());
        };
        let (progress, next) = (cursor.progress(), TopicLog::next_index(&cursor));
        let lost = loss::Lost::of(&progress, log.indexes()?.start);
        let deleted = lost.and_then(|lost| lost.describe_deleted());
        #[cfg_attr(not(feature = "pulsar"), expect(clippy::needless_update))]
        Ok(Replicated {
            log_id: 0,
            mark_delete: mark_delete(&cursor),
            next: Some(TopicLog::position(next)),
            problems: loss::of_source(&cursor)
                .map(str::to_owned)
                .into_iter()
                .chain(deleted)
                .collect(),
            progress,
            ..Replicated::default()
        })
    }

    async fn originals(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), Error> {
        let log = self.open(topic).await?;
        let entries = log.entries()?;
        Ok((entries, log.indexes()?.end.checked_sub(1).map(TopicLog::position)))
    }
}

fn mark_delete(cursor: &LogCursor) -> Option<Position> {
    TopicLog::next_index(cursor).checked_sub(1).map(TopicLog::position)
}

/// A plain message has no schema version.
#[derive(Debug)]
struct NoSchemas;

#[async_trait]
impl SchemaSource for NoSchemas {
    async fn schema(&self, _: &str, _: &[u8]) -> Result<Option<Schema>, SchemaError> {
        Ok(None)
    }
}
