//! What became of every entry that was read.

use georepl_cursor::Position;

use crate::filter::PassReason;
use crate::session::Irregularities;
use crate::window::Settled;

/// A replicator's counters. They are exact at every step, and count entries unless they say
/// otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
pub struct Accounting {
    /// Delivered by the cursor. An entry that is read again after a rewind counts again.
    pub read: u64,
    /// Acknowledged after the remote's receipt.
    pub published: u64,
    /// Acknowledged because the remote already had them.
    pub duplicate: u64,
    /// Acknowledged because they had been replicated to this cluster.
    pub filtered_already_replicated: u64,
    /// Acknowledged because they are not meant for this remote.
    pub filtered_not_for_this_remote: u64,
    /// Acknowledged because they mark the end of a transaction.
    pub filtered_transaction_marker: u64,
    /// Acknowledged because their transaction was aborted.
    pub filtered_aborted_transaction: u64,
    /// Acknowledged and quarantined.
    pub quarantined: u64,
    /// Acknowledged without being sent, because an operator had discarded them.
    pub discarded: u64,
    /// Acknowledged because they were older than the message TTL.
    pub expired: u64,
    /// Dropped from the window by a rewind, a stop or a command, to be read again.
    pub rewound: u64,
    /// Read, and still in the window.
    pub open: u64,
    /// Acknowledged by an operator's seek or skip. They were not read, or had been rewound.
    pub skipped: u64,
    /// Published from the quarantine.
    pub released: u64,
    /// Published after later entries, because the remote had refused them and accepted those.
    pub out_of_order: u64,
    /// How often entries were sent again although the remote may have had them, because that could
    /// not be determined.
    pub unresolved_doubts: u64,
    /// The stored bytes of the published entries.
    pub published_bytes: u64,
    /// Sends to the remote, including repeated ones.
    pub sends: u64,
    /// Repeated sends.
    pub sent_again: u64,
    /// Rewinds of the cursor.
    pub rewinds: u64,
    /// Attempts to open a session.
    pub sessions: u64,
    /// Sessions that were lost, or that ended at a receipt timeout.
    pub links_lost: u64,
    /// Sessions that ended because the remote refused an entry.
    pub refusals: u64,
    /// Sessions that ended because the remote lacked an entry's predecessor.
    pub gaps: u64,
    #[serde(skip)]
    highest_sent: Option<Position>,
}

impl Accounting {
    /// Whether every entry read is accounted for.
    pub fn balances(&self) -> bool {
        let settled = self.published + self.duplicate + self.filtered();
        let passed_over = self.quarantined + self.discarded + self.expired;
        self.read == settled + passed_over + self.rewound + self.open
    }

    /// The sum of the `filtered_*` counters.
    pub fn filtered(&self) -> u64 {
        self.filtered_already_replicated
            + self.filtered_not_for_this_remote
            + self.filtered_transaction_marker
            + self.filtered_aborted_transaction
    }

    pub(super) fn settled(&mut self, how: Settled, bytes: u64) {
        match how {
            Settled::Published => {
                self.published += 1;
                self.published_bytes += bytes;
            }
            Settled::Duplicate => self.duplicate += 1,
            Settled::Quarantined => self.quarantined += 1,
            Settled::Discarded => self.discarded += 1,
            Settled::Passed(PassReason::TransactionMarker) => self.filtered_transaction_marker += 1,
            Settled::Passed(PassReason::AbortedTransaction) => {
                self.filtered_aborted_transaction += 1
            }
            Settled::Passed(PassReason::AlreadyReplicated) => self.filtered_already_replicated += 1,
            Settled::Passed(PassReason::NotForThisRemote) => self.filtered_not_for_this_remote += 1,
        }
    }

    pub(super) fn irregular(&mut self, counts: Irregularities) {
        self.out_of_order += counts.out_of_order;
        self.unresolved_doubts += counts.unresolved_doubts;
    }

    pub(super) fn sent(&mut self, position: Position) {
        self.sends += 1;
        if self.highest_sent >= Some(position) {
            self.sent_again += 1;
        } else {
            self.highest_sent = Some(position);
        }
    }
}
