//! Counts the entries of a backlog that its replication would not send, such as the remote's own.

use std::ops::Range;

use futures::TryStreamExt;
use georepl_cursor::{ManagedLedger, Offset};

use super::record::Item;
use super::scan::scan_range;
use crate::failback::Selection;
use crate::failback::standing::CursorState;
use crate::message::Frame;

/// An operator may be moving the cursor in an emergency, so the count reads no more than this.
const READ_BYTES_MAX: usize = 256 << 20;

/// A lower bound. An entry that is not read, or cannot be read, counts as one that would be sent.
pub async fn count_filtered(
    topic: &ManagedLedger,
    range: Range<Offset>,
    cursor: &CursorState,
) -> u64 {
    let CursorState { local, remote, log, progress, .. } = cursor;
    // Until its first run, a cursor does not show whether it forwards.
    if progress.incarnation == 0 {
        return 0;
    }
    let selection = Selection::new(progress, *log, None);
    let (mut entries, mut filtered, mut bytes) = (scan_range(topic.clone(), range), 0, 0);
    while bytes < READ_BYTES_MAX
        && let Ok(Some(batch)) = entries.try_next().await
    {
        for item in batch {
            let Item::Entry((position, entry)) = item else { continue };
            bytes += entry.len();
            filtered += u64::from(Frame::parse(entry).is_ok_and(|frame| {
                let facts = frame.facts();
                facts.is_ok_and(|facts| !selection.may_send(&facts, position, local, remote))
            }));
        }
        // Cached reads never wait.
        tokio::task::yield_now().await;
    }
    filtered
}
