//! Finds where a replication had started, if the backup is older than its cursor.
//!
//! A new cursor at `latest` lies after the messages that were published since the restore, and one at `earliest` lies
//! before the history that the lost cursor had left out. The remote's first copy separates the two: that history has
//! both lower positions and earlier times. A message that was published since the restore is younger than every copy.

use futures::TryStreamExt;
use georepl_cursor::Position;

use super::{ContinuationSearch, Lacking};
use crate::failback::{Record, Selection, late_start};
use crate::verify::record::{Copied, Item, VerifyError};
use crate::verify::scan::{stored_ms, summarize};

/// The source's first entries, as far as they precede the remote's first copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeftOut {
    pub(super) last: Option<Position>,
    /// The left-out entries that a cursor at `earliest` would send.
    pub(super) due: Lacking,
}

impl ContinuationSearch<'_> {
    /// The entry after which a region's cursor was created, if the remote has confirmed nothing to that cursor.
    pub(super) fn unconfirmed_start(&self) -> Option<Position> {
        let progress = &self.cursor.progress;
        let start = match progress.incarnation {
            0 => self.cursor.acknowledged,
            _ => Record::of(progress).start.or_else(|| late_start(progress)),
        };
        start.filter(|_| self.is_region && progress.last_published.is_none())
    }

    /// An entry or a copy without a time leaves nothing out.
    pub(super) async fn left_out(
        &self,
        first_copy: Option<Copied>,
    ) -> Result<LeftOut, VerifyError> {
        let mut left_out = LeftOut::default();
        let Some(Copied { source: copied, stored_ms: Some(copied_ms), .. }) = first_copy else {
            return Ok(left_out);
        };
        let cursor = self.cursor.clone();
        let selection = Selection::new(&cursor.progress, cursor.log, None);
        let mut batches = summarize((self.originals)().await?, move |position, facts| {
            let is_earlier = position < copied && stored_ms(facts).is_some_and(|ms| ms < copied_ms);
            let is_due = selection.must_send(facts, position, &cursor.local, &cursor.remote);
            Some(Item::Entry(is_earlier.then_some((position, is_due))))
        });
        while let Some(batch) = batches.try_next().await? {
            for item in batch {
                let Item::Entry(entry) = item else { continue };
                let Some((position, is_due)) = entry else { return Ok(left_out) };
                left_out.last = Some(position);
                if is_due {
                    left_out.due.add(Lacking { entries: 1, first: Some(position) });
                }
            }
            // Cached reads never wait, and the caller may want to cancel.
            tokio::task::yield_now().await;
        }
        Ok(left_out)
    }
}
