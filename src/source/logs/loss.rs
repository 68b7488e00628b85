//! Describes the messages that a remote or a broker's log has lost, and plans their resend.

use std::ops::Range;

use georepl_cursor::{Position, Progress, StartAt};
use georepl_replicator::__private::{TopicLog, checksum_of, has_conflict};
use georepl_replicator::failback;
use georepl_replicator::source::{Fetched, LogCursor, LogSource};

use super::LogsSource;
use crate::error::Error;
use crate::finding::{Finding, Remedy, counted};
use crate::source::{Link, Mode, Resend, remote_loss};

/// The indexes that the remote may have confirmed and then lost.
pub(super) struct Lost {
    indexes: Range<u64>,
    log_start: u64,
}

impl Lost {
    /// `None` without a loss.
    pub(super) fn of(progress: &Progress, log_start: u64) -> Option<Self> {
        let last = progress.loss.and(progress.last_published)?.position;
        let kept = failback::last_kept(progress).ok().flatten();
        let first = kept.map_or(0, |kept| kept.entry.get() + 1);
        // After a crash on a full disk, the stored progress lacks the last confirmations.
        Some(Self { indexes: first..log_start.max(last.entry.get() + 1), log_start })
    }

    /// How many of them are before `index`.
    pub(super) fn before(&self, index: u64) -> u64 {
        index.min(self.indexes.end).saturating_sub(self.indexes.start)
    }

    /// Those that no seek can resend.
    pub(super) fn describe_deleted(&self) -> Option<String> {
        let deleted = Some(self.before(self.log_start)).filter(|deleted| *deleted > 0)?;
        Some(format!(
            "the remote has lost up to {} before {}; the source has deleted them, so they cannot be resent",
            counted(deleted, "entry"),
            TopicLog::position(self.log_start)
        ))
    }
}

/// The loss on either side, unless an operator has resolved it.
pub(crate) fn unresolved(cursor: &LogCursor) -> Option<Finding> {
    let rejoin = has_conflict(&cursor.progress()).then_some(Remedy::Rejoin);
    let at_source =
        || Some(Finding::with_figures("source-loss", of_source(cursor)?).remedy(rejoin));
    at_remote(&cursor.progress()).or_else(at_source)
}

pub(super) fn at_remote(progress: &Progress) -> Option<Finding> {
    remote_loss(progress).map(|loss| loss.remedy(Remedy::Resend))
}

pub(super) fn of_source(cursor: &LogCursor) -> Option<&'static str> {
    let progress = cursor.progress();
    if progress.loss.is_none() && progress.newest_incarnation > progress.incarnation {
        return Some(
            "the remote has messages that this log does not have, as after a restore or a deletion of the \
             topic; seek to the first message that the remote lacks, which is the earliest in a new topic",
        );
    }
    cursor.is_overtaken().then_some(
        "the log has lost or deleted messages at the cursor; seek to the next message that the remote \
         should receive, and let retention follow Manager::retain_from",
    )
}

impl LogsSource {
    /// The seek that resends the loss in `progress`. `checksum` is that of the remote's last entry, `kept`.
    pub(crate) async fn plan_resend(
        &self,
        link: Link<'_>,
        progress: &Progress,
        checksum: impl Fn(Position) -> Option<u32>,
    ) -> Result<Option<Resend>, Error> {
        let start = self.open(link.0).await?.indexes()?.start;
        let Some(lost) = Lost::of(progress, start) else { return Ok(None) };
        let cursor = self.cursor(link, Mode::DryRun).await?;
        if let Some(kept) = lost.indexes.start.checked_sub(1).map(TopicLog::position) {
            let is_same = match cursor.fetch(kept).await? {
                Fetched::Entry(own) => {
                    checksum(kept).is_none_or(|theirs| theirs == checksum_of(&own))
                }
                Fetched::Absent => false,
                _ => true,
            };
            if !is_same {
                return Err(Error::other(Resend::OTHER_ENTRY));
            }
        }
        let first = lost.indexes.start.max(start);
        Ok(Some(Resend {
            to: StartAt::Position(TopicLog::position(first)),
            entries: TopicLog::next_index(&cursor).saturating_sub(first),
            deleted: lost.before(start),
            hole: lost.describe_deleted(),
        }))
    }
}
