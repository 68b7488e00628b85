//! What a replicator can suffer and all it can do.

use std::sync::Arc;

use georepl_cursor::{
    Loss, Offset, Position, Progress, Published, ReadId, ReadLimits, ReadOutcome, ReadRefused,
    ReadStart, Rewound,
};
use georepl_storage::Time;

use crate::change::{Change, Command, CommandRefused};
use crate::message::Outcome;
use crate::session::{
    Incarnation, Irregularities, OpenError, Outgoing, Receipt, Revision, SessionId,
};
use crate::why::{Reason, TransactionEnd};
use crate::window::Delivered;

/// The lifecycle state of a replicator, as in Pulsar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// It was started, and has not yet opened its first session and rewound the cursor.
    Starting,
    /// It is running. [`diagnose`](crate::Replicator::diagnose) says whether it makes progress.
    Started,
    /// It is not running.
    Stopped,
}

/// What the remote holds, as its answer to an opening says, checked against the source's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Held {
    /// Everything up to here in the source's incarnation; nothing of any yet when `None`.
    Through(Option<Position>),
    /// Nothing of that incarnation yet, and this of the newest earlier one of which it holds anything.
    Before(Published),
    /// A position where this source has no entry, or another one.
    Foreign(Position),
}

impl Held {
    /// Up to where the remote holds everything; or why nothing may be sent to it, if what it holds does not agree with what
    /// is stored with the cursor.
    pub(crate) fn checked(self, progress: &Progress) -> Result<Option<Position>, Reason> {
        let incarnation = progress.incarnation;
        let (watermark, known) = match self {
            Self::Foreign(watermark) => return Err(Reason::RemoteAhead { watermark }),
            Self::Before(earlier) => (Some(earlier), None),
            Self::Through(known) => {
                (known.map(|position| Published { incarnation, position }), known)
            }
        };
        // Across incarnations, too: what is sent in a later one is stored behind all that was published before.
        if let Some(last_published) = progress.last_published
            && watermark < Some(last_published)
        {
            return Err(Reason::RemoteBehind { watermark, last_published });
        }
        // In the incarnation that began for an entry nothing else is sent before it is known to have arrived.
        if let (Some(held), Some(sending)) = (known, progress.sending())
            && held != sending
        {
            let last_published = progress.published();
            return Err(Reason::CursorBehind { watermark: known, last_published });
        }
        Ok(known)
    }

    /// Of a remote that keeps no watermark: it is taken to hold what it has confirmed, where it says less.
    #[must_use]
    pub fn or_confirmed(self, progress: &Progress) -> Self {
        match (self.checked(progress), progress.published()) {
            (Err(Reason::RemoteBehind { last_published, .. }), None) => {
                Self::Before(last_published)
            }
            (Err(Reason::RemoteBehind { .. }), confirmed) => Self::Through(confirmed),
            _ => self,
        }
    }

    /// Notes for whoever seeks next whether the two agree: a seek begins an incarnation above one in which they cannot any
    /// more, and goes on with what a remote has left.
    pub fn note(self, progress: &mut Progress) {
        let checked = self.checked(progress);
        progress.loss = match checked {
            Err(Reason::RemoteBehind { watermark: left, .. }) => Some(Loss { left }),
            _ => None,
        };
        if checked.is_err() {
            note_disagreement(progress);
        }
    }
}

/// In the current incarnation the two sides cannot agree any more.
pub(crate) fn note_disagreement(progress: &mut Progress) {
    progress.newest_incarnation = progress.newest_incarnation.max(progress.incarnation + 1);
}

/// How to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stop {
    /// At once. What was sent may still land; the next session's opening tells.
    Now,
    /// Read and send no more, and stop when every send is answered or at this time.
    Settle(Time),
}

/// Everything that can happen to a replicator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<E> {
    /// Start it. No effect when it runs or may not be started again.
    Start,
    /// Stop it. No effect when it is stopped.
    Stop(Stop),
    /// The answer to [`Output::Read`].
    ReadAnswered(Result<ReadStart, ReadRefused>),
    /// A read ended. The cursor reports each once, in order.
    ReadCompleted {
        /// Which read.
        id: ReadId,
        /// How it ended.
        outcome: ReadOutcome<Delivered<E>>,
    },
    /// The answer to [`Output::CancelRead`]: whether a waiting read was taken.
    CancelAnswered(bool),
    /// The answer to [`Output::Rewind`].
    Rewound(Rewound),
    /// The cursor is closed: nothing can be read or acknowledged any more.
    CursorClosed,
    /// The opening of a session was answered.
    Opened {
        /// Which session.
        session: SessionId,
        /// What the remote holds.
        held: Held,
    },
    /// A session could not be opened.
    OpenFailed {
        /// Which session.
        session: SessionId,
        /// Why.
        error: OpenError,
    },
    /// The opening of a session was refused because the remote knew a later one of this source. The
    /// cursor is its owner's all the same: the source was put back to an earlier state, and it is
    /// stored that its sessions follow that one.
    SetBack {
        /// Which session.
        session: SessionId,
        /// The owner of sessions from now on, above every one that the remote knew.
        owner: u64,
    },
    /// The remote answered for entries.
    Receipts {
        /// In which session.
        session: SessionId,
        /// The answers, in any order.
        receipts: Vec<Receipt>,
    },
    /// The remote takes nothing more of a session for now; it is over with the next receipts.
    NotWritable {
        /// Which session.
        session: SessionId,
        /// Why, and what to do about it, for people.
        message: Arc<str>,
    },
    /// Entries came late, or may have come twice, in whichever session.
    Irregular(Irregularities),
    /// A session ended by itself.
    Lost {
        /// Which session.
        session: SessionId,
        /// Why, for people.
        message: Arc<str>,
    },
    /// An operator asks for something; answered by [`Output::Answered`], in order.
    Command(Command),
    /// The change that was under way is durable, with the number of entries that it acknowledged;
    /// or it is made and could not be stored.
    Stored(Result<u64, Arc<str>>),
    /// The answer to [`Output::Fetch`].
    Fetched(Result<Delivered<E>, Arc<str>>),
    /// The topic was searched on for the ends of transactions; see [`Machine::undecided`](crate::Machine::undecided).
    Decided {
        /// Entries whose transactions have ended. That stays true, whenever it is told.
        outcomes: Vec<(Position, Outcome)>,
        /// The last entry that was searched for.
        through: Position,
        /// How it stands with those up to there that have no outcome.
        others: TransactionEnd,
    },
    /// Time has passed.
    Tick,
    /// A part outside the machine broke a promise; the replicator ends with this reason.
    Failed(Arc<str>),
}

/// Everything a replicator does.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output<E> {
    /// Open a session; answer with [`Input::Opened`] or [`Input::OpenFailed`].
    Open {
        /// The new session.
        session: SessionId,
        /// The source's incarnation.
        incarnation: Incarnation,
        /// The revision of what is noted in it.
        revision: Revision,
    },
    /// Give a session up, open or still opening.
    Close(SessionId),
    /// Start a read or a wait; answer with [`Input::ReadAnswered`].
    Read(ReadLimits),
    /// Cancel the waiting read; answer with [`Input::CancelAnswered`].
    CancelRead,
    /// Rewind the cursor; answer with [`Input::Rewound`].
    Rewind,
    /// Publish entries, in this order.
    Send {
        /// In which session.
        session: SessionId,
        /// The entries.
        batch: Vec<Outgoing<E>>,
    },
    /// Change the cursor; answer with [`Input::Stored`].
    Change(Change),
    /// Store again what was changed; answer with [`Input::Stored`].
    Persist,
    /// Read the entry at a position, which was acknowledged; answer with [`Input::Fetched`].
    Fetch(Position),
    /// A command was carried out, and acknowledged so many entries, or was refused.
    Answered(Result<u64, CommandRefused>),
    /// Acknowledge every entry before `through`.
    Acknowledge {
        /// The first entry that is not acknowledged.
        through: Offset,
        /// The last position among them that the remote holds, if it moved.
        last_published: Option<Position>,
    },
}
