//! The remote's state machine, which decides which sends it accepts.
//!
//! One [`Target`] covers one source: a cluster and a topic, in all incarnations. It checks the
//! session, applies the watermark rule and decides on the append in one step. The caller starts the
//! append in the same step, so that appends are in the order of the decisions.
//!
//! | Rule | What would happen without it |
//! |---|---|
//! | A send is compared with the last *accepted* position. | A send that overtakes an append in progress is stored twice. |
//! | Receipts and watermarks cover only durable entries. | The source acknowledges an entry that the remote then loses in a crash. |
//! | A failed append ends the session, because its outcome is unknown. | The entry counts as refused, is sent again, and is stored twice. |
//! | Only the newest open session may send. | A late send of an older session is stored after the filter's decision has changed. |
//! | A handshake completes only when all accepted appends are durable or have failed. | The watermark moves afterwards, and the source sends those entries again. |
//! | A session ID must be higher than every earlier one. | Two owners of a topic can both send. |
//! | A revision below the newest is refused. | A source is restored to a time before it skipped an entry. It takes that entry for stored, because later ones are. |

use std::collections::VecDeque;

use georepl_cursor::{Position, Published};

use crate::session::{Incarnation, OpenError, Revision, SessionId, Watermark};

/// The result of [`Target::open`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Opening {
    /// The session is open, with this durable watermark.
    Answered(Option<Watermark>),
    /// Appends are in progress. [`Target::durable`] completes the handshake after the last one.
    Waits,
    /// The session is refused.
    Refused(OpenError),
}

/// The result of [`Target::offer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The entry is accepted. Append it, and call [`Target::durable`] when it is durable.
    Take,
    /// The remote's durable watermark already covers it. Respond with a duplicate receipt.
    Duplicate,
    /// This session has already sent it, and it is not durable yet. Do not respond.
    InProgress,
    /// Its predecessor is missing. Respond with a gap receipt.
    Gap,
    /// Its session is not the open one. Do not respond.
    Stale,
}

/// A handshake that had waited for appends, and is now complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Answered {
    /// The session that is now open.
    pub session: SessionId,
    /// The remote's watermark, from this incarnation or an earlier one.
    pub watermark: Option<Watermark>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Closed,
    Opening(SessionId),
    Open(SessionId),
}

/// A remote's state for one source: its newest session and its watermark. See
/// [`RemoteProducer`](crate::RemoteProducer) for an example.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    newest: SessionId,
    incarnation: Incarnation,
    revision: Revision,
    phase: Phase,
    accepted: Option<Watermark>,
    durable: Option<Watermark>,
    /// Behind what is durable, in its order.
    in_progress: VecDeque<Watermark>,
}

impl Target {
    /// Restores a source's state: its newest session, incarnation and revision, and the last stored
    /// entry. The watermark may be from an earlier incarnation.
    pub fn new(
        newest: SessionId,
        incarnation: Incarnation,
        revision: Revision,
        watermark: Option<Watermark>,
    ) -> Self {
        Self {
            newest,
            incarnation,
            revision,
            phase: Phase::Closed,
            accepted: watermark,
            durable: watermark,
            in_progress: VecDeque::new(),
        }
    }

    /// Handles a request for a session. From now on, the sends of older sessions are stale.
    pub fn open(
        &mut self,
        session: SessionId,
        incarnation: Incarnation,
        revision: Revision,
    ) -> Opening {
        if session <= self.newest {
            let error = OpenError::LaterOwner { asked: session, newest: self.newest };
            return Opening::Refused(error);
        }
        if incarnation < self.incarnation {
            let (newest, watermark) = (self.incarnation, self.durable.map(Published::from));
            let error = OpenError::LaterIncarnation { asked: incarnation, newest, watermark };
            return Opening::Refused(error);
        }
        if incarnation == self.incarnation && revision < self.revision {
            let (newest, watermark) = (self.revision, self.reached(self.durable));
            let error = OpenError::LaterRevision { asked: revision, newest, watermark };
            return Opening::Refused(error);
        }
        // Of a later incarnation nothing is stored. The watermark stays that of the one before it, so that the source
        // can tell whether anything of that was lost here.
        (self.incarnation, self.revision) = (incarnation, revision);
        self.newest = session;
        self.phase = Phase::Opening(session);
        match self.answer() {
            Some(answered) => Opening::Answered(answered.watermark),
            None => Opening::Waits,
        }
    }

    /// Handles a send of the entry at `position`. `checksum` is the CRC32C of its bytes at the
    /// source.
    pub fn offer(
        &mut self,
        session: SessionId,
        previous: Option<Position>,
        position: Position,
        checksum: u32,
    ) -> Verdict {
        if self.phase != Phase::Open(session) {
            return Verdict::Stale;
        }
        if self.reached(self.durable) >= Some(position) {
            return Verdict::Duplicate;
        }
        if self.reached(self.accepted) >= Some(position) {
            return Verdict::InProgress;
        }
        if previous > self.reached(self.accepted) {
            return Verdict::Gap;
        }
        let entry = Watermark { incarnation: self.incarnation, position, checksum };
        self.accepted = Some(entry);
        self.in_progress.push_back(entry);
        Verdict::Take
    }

    /// Reports that the oldest `appends` appends in progress are durable. Returns the handshake
    /// that waited for the last of them.
    pub fn durable(&mut self, appends: usize) -> Option<Answered> {
        for _ in 0..appends {
            let entry = self.in_progress.pop_front();
            self.durable = Some(entry.expect("appends complete once, in order"));
        }
        self.answer()
    }

    /// Reports a failed append, whose outcome is unknown. The session and any handshake end, and
    /// this target accepts nothing more. Create a new one from what the log has.
    pub fn failed(&mut self) {
        self.phase = Phase::Closed;
    }

    /// The session that may send.
    pub fn open_session(&self) -> Option<SessionId> {
        match self.phase {
            Phase::Open(session) => Some(session),
            Phase::Closed | Phase::Opening(_) => None,
        }
    }

    /// The last durable entry of the newest incarnation that has one.
    pub fn watermark(&self) -> Option<Watermark> {
        self.durable
    }

    /// The newest session that was requested.
    pub fn newest(&self) -> SessionId {
        self.newest
    }

    /// The newest incarnation of the source.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The newest revision of that incarnation.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Renames sessions, so that an exploration recognises situations that differ in nothing else.
    #[doc(hidden)]
    pub fn renumber(&mut self, rename: &dyn Fn(SessionId) -> SessionId) {
        self.newest = rename(self.newest);
        if let Phase::Opening(session) | Phase::Open(session) = &mut self.phase {
            *session = rename(*session);
        }
    }

    fn answer(&mut self) -> Option<Answered> {
        let Phase::Opening(session) = self.phase else {
            return None;
        };
        if !self.in_progress.is_empty() {
            return None;
        }
        self.phase = Phase::Open(session);
        Some(Answered { session, watermark: self.durable })
    }

    /// The position in the newest incarnation. Measured against an earlier one, positions that are sent again on purpose
    /// would be taken for duplicates.
    fn reached(&self, watermark: Option<Watermark>) -> Option<Position> {
        let current = |held: &Watermark| held.incarnation == self.incarnation;
        watermark.filter(current).map(|held| held.position)
    }
}

#[cfg(test)]
mod tests;
