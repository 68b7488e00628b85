//! The words every bookie speaks, and the seam they travel through.

#[cfg(feature = "io")]
use std::sync::Arc;
use std::time::Duration;

use crate::entry::{Digester, Entry, MasterKey};
use crate::id::{BookieId, EntryId, Instance, LedgerId};
#[cfg(feature = "io")]
use crate::mailbox::Mailbox;

/// A way to reach bookies.
#[cfg(feature = "io")]
pub trait BookieTransport: Send + Sync {
    /// Sends a batch of requests to one bookie and returns at once; `batch` is left empty.
    ///
    /// Each request gets exactly one response through `sink`, unless the transport loses it: callers have a timeout
    /// of their own. A bookie that cannot be reached is a response too. Requests to one bookie arrive in the order
    /// they were submitted in; responses come in any order. The sink may be called before `submit` returns.
    fn submit(&self, bookie: &BookieId, batch: &mut Vec<Request>, sink: &Arc<dyn CompletionSink>);

    /// The time since the bookie last completed an add, for any ledger. Writers count their timeouts from then, so a
    /// slow bookie does not fail while it makes progress.
    ///
    /// Only a transport that responds to every request may implement this. Otherwise a lost request never times out.
    fn since_last_add(&self, _bookie: &BookieId) -> Option<Duration> {
        None
    }

    /// Like [`since_last_add`](Self::since_last_add), for reads.
    fn since_last_read(&self, _bookie: &BookieId) -> Option<Duration> {
        None
    }
}

/// Where the responses to a batch of requests go.
#[cfg(feature = "io")]
pub trait CompletionSink: Send + Sync {
    /// Takes the responses out of `batch`. Must be short and must not call the transport.
    fn complete(&self, batch: &mut Vec<Response>);
}

#[cfg(feature = "io")]
impl CompletionSink for Mailbox<Response> {
    fn complete(&self, batch: &mut Vec<Response>) {
        self.append(batch);
    }
}

/// Tells the responses of one sink apart. Chosen by who sends; nothing else gives it a meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// One request to a bookie.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// Comes back in the response.
    pub id: RequestId,
    /// The ledger concerned.
    pub ledger: LedgerId,
    /// What is asked for.
    pub body: RequestBody,
}

/// Up to this size the compiler moves them with a few instructions, beyond it by calls of `memcpy`, and they are moved
/// for each entry and each bookie.
const MOVED_BYTES_MAX: usize = 128;
const _: () = assert!(size_of::<Request>() <= MOVED_BYTES_MAX);
const _: () = assert!(size_of::<Response>() <= MOVED_BYTES_MAX);

/// What a bookie can be asked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RequestBody {
    /// Store an entry, durably.
    Add {
        /// The entry.
        entry: Entry,
        /// The ledger's key. The first one a bookie sees for a ledger binds it.
        key: MasterKey,
        /// Who adds.
        kind: AddKind,
    },
    /// Return an entry.
    Read {
        /// Its id.
        entry: EntryId,
        /// With a key: first fence the ledger, durably.
        fence: Option<MasterKey>,
    },
    /// Return the bookie's idea of the ledger's LAC.
    ReadLac {
        /// With a key: first fence the ledger, durably.
        fence: Option<MasterKey>,
        /// Shows damage to what the LAC is taken from.
        digester: Digester,
    },
    /// Return the bookie's idea of the ledger's LAC once it is beyond this one. A bookie may answer earlier, with
    /// what it has; who asks stops waiting when it likes.
    WaitLac {
        /// What who asks knows already.
        beyond: Option<EntryId>,
        /// Shows damage to what the LAC is taken from.
        digester: Digester,
    },
    /// Remember that everything up to this entry is confirmed, for readers of a writer that is idle.
    WriteLac {
        /// The writer's LAC.
        lac: EntryId,
        /// The ledger's key.
        key: MasterKey,
        /// Protects the LAC against damage.
        digester: Digester,
    },
}

/// Who adds an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AddKind {
    /// The ledger's writer. Refused once the ledger is fenced.
    Normal,
    /// A recovery or repair that writes back what it found. Allowed after the fence and on a read-only bookie.
    Recovery,
}

/// One response of a bookie.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Response {
    /// The request's id.
    pub id: RequestId,
    /// Who answers, or who could not be reached.
    pub bookie: BookieId,
    /// Which life of it answers, if the transport can tell.
    pub instance: Option<Instance>,
    /// The answer.
    pub result: Result<ResponseBody, BookieError>,
}

/// A bookie's positive answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ResponseBody {
    /// The entry is durable.
    Added,
    /// The LAC is remembered.
    LacWritten,
    /// The entry, as it is stored; its digest has not been checked.
    Entry(Entry),
    /// What the bookie knows of the ledger's LAC: to `ReadLac` and `WaitLac`.
    LastAddConfirmed {
        /// The highest LAC it has seen, in entries or by `WriteLac`; none if it has seen none. Everything up to it is
        /// confirmed; more may be.
        lac: Option<EntryId>,
    },
}

/// A bookie's error response, or the lack of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum BookieError {
    /// The bookie has never acknowledged an entry of the ledger.
    #[error("has no such ledger")]
    NoSuchLedger,
    /// The bookie has never acknowledged the entry.
    #[error("has no such entry")]
    NoSuchEntry,
    /// The entry exceeds the client's frame size limit, or the bookie did not understand the request.
    #[error(
        "cannot transfer an entry above the frame size limit (set bookie-frame-size to its nettyMaxFrameSizeBytes), or got a malformed request"
    )]
    BadRequest,
    /// The bookie's disk failed.
    #[error("had an I/O error")]
    Io,
    /// The bookie stored the entry, but can no longer read it. BookKeeper's protocol has no such
    /// code, and reports [`Io`](Self::Io).
    #[error("has a damaged replica of the entry")]
    Damaged,
    /// The master key is wrong.
    #[error("rejected the ledger's master key")]
    Unauthorized,
    /// The bookie requires authentication. Protocol v2 has one code for this and
    /// [`Unauthorized`](Self::Unauthorized).
    #[error("requires authentication")]
    NotAuthenticated,
    /// The bookie does not support the protocol version.
    #[error("does not support this protocol version")]
    BadVersion,
    /// The ledger is fenced; its writer must stop.
    #[error("has fenced the ledger")]
    Fenced,
    /// The bookie is read-only.
    #[error("is read-only")]
    ReadOnly,
    /// The bookie is overloaded.
    #[error("is overloaded")]
    TooManyRequests,
    /// The bookie may have lost entries of the ledger, so it cannot confirm that one is absent.
    #[error("does not know the state of the ledger")]
    UnknownLedgerState,
    /// The request timed out. The bookie may have executed it.
    #[error("timed out")]
    Timeout,
    /// There is no connection. The bookie may have executed the request.
    #[error("is unreachable")]
    Unreachable,
}

/// How long what an overloaded bookie refused is held back. Long enough to let its queue drain, and short beside the
/// request timeout, within which it must have answered.
pub(crate) const HELD_BACK_FOR: Duration = Duration::from_millis(20);

/// What a refusal says about the entry that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The bookie says that it never acknowledged the entry.
    Absent,
    /// Nothing: it may have the entry or not. Must never be counted as absent.
    Unknown,
}

impl BookieError {
    /// What the refusal says about the entry that was asked for.
    #[must_use]
    #[doc(hidden)]
    pub const fn evidence(self) -> Evidence {
        match self {
            Self::NoSuchLedger | Self::NoSuchEntry => Evidence::Absent,
            Self::BadRequest
            | Self::Io
            | Self::Damaged
            | Self::Unauthorized
            | Self::NotAuthenticated
            | Self::BadVersion
            | Self::Fenced
            | Self::ReadOnly
            | Self::TooManyRequests
            | Self::UnknownLedgerState
            | Self::Timeout
            | Self::Unreachable => Evidence::Unknown,
        }
    }
}
