//! Finds topics and their replication cursors.

use std::sync::Arc;

use georepl_cursor::{ManagedCursor, ManagedLedger, OpenCursorError, Progress, StartAt};
use georepl_replicator::__private::CursorState;
use georepl_replicator::EmbeddedTopic;
use georepl_replicator::source::LogSource;

use super::LATE_START;
use crate::error::Error;
use crate::region::{CURSOR_PREFIX, Region};
use crate::source::{Mode, never_replicated};

pub(crate) fn cursor_name(remote: &str) -> String {
    format!("{CURSOR_PREFIX}{remote}")
}

/// The remote of a replication cursor. `None` for other cursors.
pub(super) fn remote_of(cursor: &str) -> Option<&str> {
    cursor.strip_prefix(CURSOR_PREFIX)
}

/// Opens an existing topic and takes ownership of it, again if ownership was lost.
pub(crate) async fn open_topic(region: &Region, name: &str) -> Result<EmbeddedTopic, Error> {
    region.open_existing(name).await?.ok_or_else(|| region.no_such_topic(name))
}

/// A dry run does not take ownership of the topic.
pub(crate) async fn topic_for(
    region: &Region,
    name: &str,
    mode: Mode,
) -> Result<ManagedLedger, Error> {
    match mode.applies() {
        true => Ok(open_topic(region, name).await?.ledger().clone()),
        false => region.inspect(name).await?.ok_or_else(|| region.no_such_topic(name)),
    }
}

/// Opens the remote's cursor, or creates it at `start`.
pub(crate) async fn open_cursor(
    ledger: &ManagedLedger,
    remote: &str,
    start: StartAt,
) -> Result<Arc<ManagedCursor>, Error> {
    let cursor = ManagedCursor::open(ledger, &cursor_name(remote), start).await.map_err(advised)?;
    if start != StartAt::Earliest && cursor.mark_delete_offset() > ledger.start() {
        let note = |progress: &mut Progress| _ = progress.others.insert(LATE_START.into(), 1);
        cursor.store(&note).await.map_err(Error::other)?;
    }
    Ok(cursor)
}

pub(crate) fn has_cursor(ledger: &ManagedLedger, remote: &str) -> bool {
    ledger.cursors().contains(&cursor_name(remote))
}

/// The remote's existing cursor. That of a dry run is only for reading.
pub(crate) async fn cursor_for(
    ledger: &ManagedLedger,
    remote: &str,
    mode: Mode,
) -> Result<Arc<ManagedCursor>, Error> {
    match mode.applies() {
        _ if !has_cursor(ledger, remote) => Err(never_replicated(ledger.name(), remote)),
        true => open_cursor(ledger, remote, StartAt::Earliest).await,
        false => inspect_cursor(ledger, &cursor_name(remote)).await,
    }
}

/// What a comparison with the remote's watermark needs.
pub(crate) async fn cursor_state(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Result<CursorState, Error> {
    let topic = cursor.ledger();
    Ok(CursorState {
        local: region.name().clone(),
        remote: remote.into(),
        log: EmbeddedTopic::stored_log_id(topic).await?,
        progress: cursor.progress(),
        acknowledged: cursor.mark_delete_position(),
        next: topic.position_of(cursor.mark_delete_offset()),
    })
}

pub(super) async fn inspect_cursor(
    ledger: &ManagedLedger,
    name: &str,
) -> Result<Arc<ManagedCursor>, Error> {
    ManagedCursor::inspect(ledger, name).await.map_err(advised)
}

fn advised(error: OpenCursorError) -> Error {
    Error::advised(error.advice(), error)
}
