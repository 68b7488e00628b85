//! Stores the result of a question with its cursor, as a handshake would.

use std::sync::atomic::{AtomicBool, Ordering};

use georepl_cursor::Progress;
use georepl_replicator::__private::Standing;
use georepl_replicator::source::LogSource;

use super::question::Checked;
use crate::error::Error;
use crate::manager::slots::{Access, Slots};
use crate::source::region::{lookup, stops};
use crate::source::{Link, Mode, TopicSource};

/// Stores a loss on either side or its end, and makes the replication read its cursor again. Returns false if the
/// cursor has changed since the question. It writes nothing if the result is no news.
pub(crate) async fn record(
    source: &dyn TopicSource,
    slots: &Slots,
    (topic, remote): Link<'_>,
    checked: &Checked,
) -> Result<bool, Error> {
    let Checked { cursor, comparison, was_unchecked, .. } = checked;
    let is_checked_now = *was_unchecked && comparison.standing != Standing::Restored;
    if comparison.progress == cursor.progress && !is_checked_now {
        return Ok(true);
    }
    if let Some(logs) = source.logs() {
        let access = slots.access(topic, remote).await?;
        let cursor = logs.cursor((topic, remote), Mode::Force).await?;
        return store_if_current(&*cursor, &access, checked).await;
    }
    let Some(region) = source.region() else { return Ok(true) };
    // Opening the topic would trim the entries that the loss is about to hold.
    let _hold = region.holds().hold(&topic.into(), None);
    let access = slots.access(topic, remote).await?;
    let ledger = lookup::topic_for(region, topic, Mode::Force).await?;
    let cursor = lookup::cursor_for(&ledger, remote, Mode::Force).await?;
    let is_current = store_if_current(&*cursor, &access, checked).await?;
    if access.replicator().is_none() {
        cursor.close().await?;
    }
    let agrees = comparison.progress.loss.is_none() && comparison.standing != Standing::Ahead;
    if is_current && (is_checked_now || agrees) {
        stops::record(&ledger, remote, None).await;
    }
    Ok(is_current)
}

/// Returns whether the cursor was still as before the question.
async fn store_if_current(
    cursor: &dyn LogSource,
    access: &Access,
    checked: &Checked,
) -> Result<bool, Error> {
    let (before, comparison) = (&checked.cursor.progress, &checked.comparison);
    if cursor.progress() != *before {
        return Ok(false);
    }
    access.announce_change();
    let is_stored = AtomicBool::new(false);
    let store = |progress: &mut Progress| {
        if progress == before {
            progress.clone_from(&comparison.progress);
            is_stored.store(true, Ordering::Relaxed);
        }
    };
    cursor.store(&store).await?;
    Ok(is_stored.into_inner())
}
