//! The request and the report of a cursor move.

use georepl_cursor::StartAt;
use serde::{Deserialize, Serialize};

use super::mode::Mode;
use crate::error::Error;

/// The effect of a cursor move, actual or predicted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CursorMove {
    /// The topic's full name.
    pub topic: String,
    /// The remote's name.
    pub remote: String,
    /// False for a dry run.
    pub done: bool,
    /// Entries that will not be replicated. A seek in a region does not count those that the replication would
    /// filter anyway, such as the remote's own.
    #[serde(rename = "passed_over")]
    pub skipped: u64,
    /// Acknowledged entries that will be sent again.
    pub sent_again: u64,
    /// An upper bound on the entries in flight that may arrive twice.
    pub may_repeat: u64,
    /// An upper bound on the entries that the remote has lost and that will not be resent.
    pub given_up: u64,
    /// Describes entries that the remote has lost and the source has deleted.
    #[serde(rename = "gone")]
    pub unrecoverable: Option<String>,
    /// The backlog after the move.
    pub backlog: u64,
    /// The entries that the remote lacks for good because of the move.
    #[serde(skip)]
    pub(crate) dropped: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Move {
    Seek(StartAt),
    Skip(u64),
    Clear,
}

/// The seek that resends what the remote has lost of one topic.
pub(crate) struct Resend {
    pub(crate) to: StartAt,
    pub(crate) entries: u64,
    /// An estimate of the lost entries that the source has deleted.
    pub(crate) deleted: u64,
    /// Describes those entries.
    pub(crate) hole: Option<String>,
}

impl Resend {
    /// A source that was restored from a backup has used its positions twice.
    pub(crate) const OTHER_ENTRY: &str = "the remote's last entry is from before a restore of this source; \
        find the first missing entry with georepl verify, and seek to it";
}

pub(super) fn guard(report: &CursorMove, mode: Mode) -> Result<(), Error> {
    let counts = [
        (report.skipped, "would not be replicated"),
        (report.sent_again, "would be sent again"),
        (report.may_repeat, "in flight may arrive twice"),
        (report.given_up, "that the remote has lost would not be sent again"),
    ];
    let counts = counts.into_iter().filter(|(entries, _)| *entries > 0);
    let costs = counts.map(|(entries, what)| format!("{entries} entries {what}"));
    let costs: Vec<_> = costs.chain(report.unrecoverable.clone()).collect();
    if costs.is_empty() { Ok(()) } else { mode.guard(costs.join("; ")) }
}
