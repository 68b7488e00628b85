//! The record of a paused replication. It is a property of the cursor, with the time in milliseconds since 1970.

use std::time::Duration;

use georepl_cursor::Progress;
use georepl_replicator::source::{LogCursor, LogSource};

use crate::error::Error;
use crate::source::now_ms;

const PROPERTY: &str = "paused.since";

/// For how long the replication has been paused. `None` if it is not paused.
pub(crate) fn paused_for(progress: &Progress) -> Option<Duration> {
    let since_ms = progress.others.get(PROPERTY)?.cast_unsigned();
    Some(Duration::from_millis(now_ms().saturating_sub(since_ms)))
}

/// Writes or removes the record. Returns whether that changed anything.
pub(super) async fn record(cursor: &LogCursor, paused: bool) -> Result<bool, Error> {
    let is_changed = paused_for(&cursor.progress()).is_some() != paused;
    let since_ms = now_ms().cast_signed();
    let update = |progress: &mut Progress| match paused {
        true => _ = progress.others.entry(PROPERTY.into()).or_insert(since_ms),
        false => _ = progress.others.remove(PROPERTY),
    };
    // After a failed write, the cursor has the change although the log may not.
    cursor.store(&update).await?;
    Ok(is_changed)
}
