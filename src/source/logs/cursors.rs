//! Finds, creates and removes the cursors of a broker's logs.
//!
//! A checkpoint has no fencing, so only one cursor per name may write. A supervisor's cursor is registered here, and an
//! operation uses that one. The replication's slot keeps both from opening it at the same time.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use georepl_cursor::StartAt;
use georepl_replicator::__private::TopicLog;
use georepl_replicator::source::LogCursor;
use parking_lot::Mutex;

use super::LogsSource;
use crate::error::Error;
use crate::source::{Link, Mode, never_replicated};

/// How many topics can change their lists of remotes at once.
const LIST_LOCKS: usize = 32;

/// Topic and remote.
type Key = (String, String);

#[derive(Default)]
pub(super) struct Cursors {
    attended: Mutex<BTreeMap<Key, Arc<LogCursor>>>,
    list_locks: [tokio::sync::Mutex<()>; LIST_LOCKS],
}

/// A supervisor's cursor. It is registered until it is dropped.
pub(crate) struct Attended<'a> {
    cursors: &'a Cursors,
    key: Key,
    cursor: Arc<LogCursor>,
}

impl LogsSource {
    /// Opens the remote's cursor for a supervisor. `start` is awaited only if there is none yet.
    pub(crate) async fn attend(
        &self,
        log: &TopicLog,
        (topic, remote): Link<'_>,
        start: impl Future<Output = Result<StartAt, Error>>,
    ) -> Result<Attended<'_>, Error> {
        // The list comes first, so that retention knows every cursor.
        self.set_listed(log, (topic, remote), true).await?;
        let cursor = match log.inspect_cursor(remote).await? {
            Some(_) => log.open_cursor(remote).await?,
            None => log.create_cursor(remote, start.await?).await?,
        };
        let key = (topic.to_owned(), remote.to_owned());
        self.cursors.attended.lock().insert(key.clone(), cursor.clone());
        Ok(Attended { cursors: &self.cursors, key, cursor })
    }

    /// The remote's existing cursor. That of a dry run is only for reading.
    pub(crate) async fn cursor(&self, link: Link<'_>, mode: Mode) -> Result<Arc<LogCursor>, Error> {
        let (log, (topic, remote)) = (self.open(link.0).await?, link);
        let found = self.find_cursor(&log, link).await?;
        let found = found.ok_or_else(|| never_replicated(topic, remote))?;
        match mode.applies() && self.attended(link).is_none() {
            true => Ok(log.open_cursor(remote).await?),
            false => Ok(found),
        }
    }

    /// The supervisor's cursor, or else the stored one for reading.
    pub(super) async fn find_cursor(
        &self,
        log: &TopicLog,
        link: Link<'_>,
    ) -> Result<Option<Arc<LogCursor>>, Error> {
        match self.attended(link) {
            Some(cursor) => Ok(Some(cursor)),
            None => Ok(log.inspect_cursor(link.1).await?),
        }
    }

    pub(super) async fn remove_cursor(&self, link: Link<'_>) -> Result<(), Error> {
        let log = self.open(link.0).await?;
        // The list goes last, so that a repeated call still finds the topic.
        log.remove_cursor(link.1).await?;
        self.set_listed(&log, link, false).await
    }

    pub(super) fn attended(&self, (topic, remote): Link<'_>) -> Option<Arc<LogCursor>> {
        self.cursors.attended.lock().get(&(topic.to_owned(), remote.to_owned())).cloned()
    }

    async fn set_listed(
        &self,
        log: &TopicLog,
        (topic, remote): Link<'_>,
        is_listed: bool,
    ) -> Result<(), Error> {
        let lock = crc32c::crc32c(topic.as_bytes()) as usize % LIST_LOCKS;
        let _turn = self.cursors.list_locks[lock].lock().await;
        let mut remotes = log.remotes().await?;
        let is_changed =
            if is_listed { remotes.insert(remote.to_owned()) } else { remotes.remove(remote) };
        if is_changed {
            log.set_remotes(remotes).await?;
        }
        Ok(())
    }
}

impl Deref for Attended<'_> {
    type Target = Arc<LogCursor>;

    fn deref(&self) -> &Arc<LogCursor> {
        &self.cursor
    }
}

impl Drop for Attended<'_> {
    fn drop(&mut self) {
        self.cursors.attended.lock().remove(&self.key);
    }
}
