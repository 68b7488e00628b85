//! Stores the result of a question with its cursor, as a handshake would.

use georepl_cursor::Progress;
use georepl_replicator::__private::Standing;

use super::question::Checked;
use crate::error::Error;
use crate::manager::slots::Slots;
use crate::region::Region;
use crate::source::region::{lookup, stops};
use crate::source::{Link, Mode};

/// Stores a loss or its end, and makes the replication read its cursor again. Returns false if the
/// cursor has changed since the question. It writes nothing if the result is no news.
pub(crate) async fn record(
    region: &Region,
    slots: &Slots,
    (topic, remote): Link<'_>,
    checked: &Checked,
) -> Result<bool, Error> {
    let Checked { before, comparison, was_unchecked, .. } = checked;
    let is_checked_now = *was_unchecked && comparison.standing != Standing::Restored;
    if comparison.progress == *before && !is_checked_now {
        return Ok(true);
    }
    // Opening the topic would trim the entries that the loss is about to hold.
    let _hold = region.holds().hold(&topic.into(), None);
    let access = slots.access(topic, remote).await?;
    let ledger = lookup::topic_for(region, topic, Mode::Force).await?;
    let cursor = lookup::cursor_for(&ledger, remote, Mode::Force).await?;
    let mut is_current = cursor.progress() == *before;
    if is_current {
        access.announce_change();
        let store = |progress: &mut Progress| {
            is_current = progress == before;
            if is_current {
                progress.clone_from(&comparison.progress);
            }
        };
        cursor.store_progress(store).await?;
    }
    if access.replicator().is_none() {
        cursor.close().await?;
    }
    if is_current && (is_checked_now || comparison.progress.loss.is_none()) {
        stops::record(&ledger, remote, None).await;
    }
    Ok(is_current)
}
