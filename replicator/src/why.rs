//! Why a backlog does not move, and what will move it.

mod diagnosis;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{Position, Published};

use crate::session::{Incarnation, SessionId};
pub use diagnosis::{Diagnosis, Wait};

/// How a [`Reason::RemoteNotWritable`] starts that ends by itself, within the remote's timeout.
pub(crate) const READ_BACK: &str = "read-back";

/// The reason that a replicator is stopped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StopReason {
    /// It was never started.
    NotStarted,
    /// A stop was requested.
    Requested,
    /// The topic is terminated and every entry of it is acknowledged.
    Drained,
    /// Its cursor was closed.
    CursorClosed,
    /// A later owner of the cursor opened a session.
    LaterOwner(SessionId),
    /// The remote knows a later incarnation of the source.
    LaterIncarnation {
        /// That incarnation.
        newest: Incarnation,
        /// The remote's watermark, from that incarnation or an earlier one.
        watermark: Option<Published>,
    },
    /// The remote topic is terminated. This is the remote's message.
    RemoteTerminated(Arc<str>),
    /// A source, a remote or the replicator itself has violated its contract, as the message
    /// explains. Create a new replicator to continue.
    Failed(Arc<str>),
}

impl StopReason {
    /// Whether the replicator can be started again. Otherwise it has stopped permanently.
    pub fn may_restart(&self) -> bool {
        matches!(self, Self::NotStarted | Self::Requested)
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotStarted => write!(f, "the replicator was not started"),
            Self::Requested => write!(f, "the replicator was stopped on request"),
            Self::Drained => {
                write!(f, "the topic is terminated and has no backlog")
            }
            Self::CursorClosed => write!(f, "the cursor is closed"),
            Self::LaterOwner(session) => {
                write!(f, "another owner took over the cursor (session {session})")
            }
            Self::LaterIncarnation { newest, watermark } => {
                write!(
                    f,
                    "the source was restored from a backup: the remote has seen incarnation {} and has {}",
                    newest.0,
                    up_to(&watermark.map(|held| held.position))
                )?;
                let earlier = watermark.filter(|held| held.incarnation != newest.0);
                earlier
                    .iter()
                    .try_for_each(|held| write!(f, " of incarnation {}", held.incarnation))?;
                write!(f, "; {AFTER_RESTORE}")
            }
            Self::RemoteTerminated(message) => {
                write!(
                    f,
                    "at the remote, {message}; if the remote topic is terminated, delete it and seek, or stop replicating it"
                )
            }
            Self::Failed(message) => write!(f, "the replicator failed: {message}"),
        }
    }
}

/// A reason for rewinding the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RewindReason {
    /// The replicator starts.
    Start,
    /// The remote refused an entry.
    Refused,
    /// The remote lacked an entry's predecessor.
    Gap,
    /// The session ended.
    LinkLost,
    /// A receipt timed out.
    ReceiptTimeout,
    /// A read timed out.
    ReadTimeout,
    /// Other code has moved the cursor.
    CursorMoved,
}

impl RewindReason {
    const ALL: [(Self, &'static str); 7] = [
        (Self::Start, "start"),
        (Self::Refused, "refused"),
        (Self::Gap, "gap"),
        (Self::LinkLost, "connection lost"),
        (Self::ReceiptTimeout, "receipt timeout"),
        (Self::ReadTimeout, "read timeout"),
        (Self::CursorMoved, "cursor moved by another client"),
    ];
}

/// The reasons for a pending rewind, like Pulsar's `waitForCursorRewinding`. While there is one,
/// nothing is read or sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RewindReasons(u8);

impl RewindReasons {
    /// Adds a reason. One burst of failures, one set, one rewind.
    #[doc(hidden)]
    pub fn insert(&mut self, reason: RewindReason) {
        self.0 |= 1 << reason as u8;
    }

    /// Whether the set has this reason.
    pub fn contains(self, reason: RewindReason) -> bool {
        self.0 & (1 << reason as u8) != 0
    }

    /// A rewind without a reason follows no failure.
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for RewindReasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (reason, name) in RewindReason::ALL {
            if self.contains(reason) {
                write!(f, "{separator}{name}")?;
                separator = ", ";
            }
        }
        Ok(())
    }
}

/// What a replicator is doing or waiting for. It reports the first variant that applies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// It is not running.
    Stopped(StopReason),
    /// It is stopping, and waits for outstanding receipts.
    Stopping,
    /// The remote lost entries that it had confirmed.
    RemoteBehind {
        /// The remote's watermark.
        watermark: Option<Published>,
        /// The last entry that it had confirmed.
        last_published: Published,
    },
    /// The remote has an entry that this source does not have at that position, so the source has
    /// lost data.
    RemoteAhead {
        /// The position that the remote reports.
        watermark: Position,
    },
    /// The remote's state is newer than the cursor can explain, so the cursor was restored to an
    /// older state.
    CursorBehind {
        /// The remote's watermark.
        watermark: Option<Position>,
        /// The last published position that the cursor has recorded.
        last_published: Option<Position>,
    },
    /// No session is open.
    Connecting {
        /// The number of consecutive failed attempts.
        failures: u32,
        /// The last attempt's error.
        last: Option<Arc<str>>,
    },
    /// The remote accepts no entries for now.
    RemoteNotWritable {
        /// The remote's message, with the cause and the remedy.
        message: Arc<str>,
    },
    /// The cursor is being rewound to the first unacknowledged entry.
    Rewinding(RewindReasons),
    /// The remote refuses the next entry, which is being retried.
    Refused {
        /// The entry.
        position: Position,
        /// The number of consecutive refusals.
        times: u32,
        /// The remote's message.
        message: Arc<str>,
    },
    /// The next entry is lost or cannot be decoded, and the policy is to block.
    Unreadable {
        /// The entry.
        position: Position,
        /// The cause.
        message: Arc<str>,
    },
    /// The next entry should be quarantined, but the quarantine is full.
    QuarantineFull {
        /// The entry.
        position: Position,
        /// The cause.
        message: Arc<str>,
    },
    /// A change of the cursor is being persisted. Nothing is sent until it is durable.
    Storing {
        /// The last attempt's error.
        failed: Option<Arc<str>>,
    },
    /// A released entry is being read, to be sent before any other.
    Releasing {
        /// The entry.
        position: Position,
    },
    /// A read failed, and is being retried.
    ReadFailed {
        /// The cause.
        message: Arc<str>,
    },
    /// Entries are waiting for their receipts.
    AwaitingReceipts {
        /// Their number.
        entries: usize,
        /// The first of them.
        first: Position,
    },
    /// The next entry belongs to a transaction whose end has not been found in the topic.
    TransactionOpen {
        /// The entry.
        position: Position,
        /// The state of the search for that end.
        end: TransactionEnd,
    },
    /// The next entry waits for the rate limit.
    RateLimited,
    /// A read is in flight.
    Reading,
    /// It has read every entry, and waits for the next.
    WaitingForEntries,
    /// No other reason applies, which is a bug in georepl. It is counted, and has not been
    /// observed.
    Unexplained,
}

impl Reason {
    /// A stable name, for programs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Stopped(_) => "stopped",
            Self::Stopping => "stopping",
            Self::RemoteBehind { .. } => "remote-behind",
            Self::RemoteAhead { .. } => "remote-ahead",
            Self::CursorBehind { .. } => "cursor-behind",
            Self::Connecting { .. } => "connecting",
            Self::RemoteNotWritable { .. } => "remote-not-writable",
            Self::Rewinding(_) => "rewinding",
            Self::Refused { .. } => "refused",
            Self::Unreadable { .. } => "unreadable",
            Self::QuarantineFull { .. } => "quarantine-full",
            Self::Storing { .. } => "storing",
            Self::Releasing { .. } => "releasing",
            Self::ReadFailed { .. } => "read-failed",
            Self::AwaitingReceipts { .. } => "awaiting-receipts",
            Self::TransactionOpen { .. } => "transaction-open",
            Self::RateLimited => "rate-limited",
            Self::Reading => "reading",
            Self::WaitingForEntries => "waiting-for-entries",
            Self::Unexplained => "unexplained",
        }
    }
}

const AFTER_RESTORE: &str = "a rejoin or a seek has to choose where the replication continues";

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped(reason) => reason.fmt(f),
            Self::Stopping => {
                write!(f, "the replicator is stopping and waits for outstanding receipts")
            }
            Self::RemoteBehind { watermark, last_published } => {
                remote_behind(f, watermark.as_ref(), last_published)
            }
            Self::RemoteAhead { watermark } => write!(
                f,
                "the source lost data: it cannot continue after {watermark}, the remote's last entry; \
                 {AFTER_RESTORE}"
            ),
            Self::CursorBehind { watermark, last_published } => write!(
                f,
                "the cursor was restored to an older state: the remote has {}, the cursor has recorded {}, \
                 and entries in between may have been skipped; {AFTER_RESTORE}",
                up_to(watermark),
                up_to(last_published),
            ),
            Self::Connecting { failures: 0, .. } => write!(f, "connecting to the remote"),
            Self::Connecting { failures, last } => {
                let attempts = counted(*failures, "attempt", "attempts");
                write!(f, "cannot connect after {attempts}")?;
                last.iter().try_for_each(|message| write!(f, ": {message}"))
            }
            Self::RemoteNotWritable { message } => {
                write!(f, "the remote is not accepting writes: {message}")
            }
            Self::Rewinding(reasons) if reasons.is_empty() => write!(f, "rewinding the cursor"),
            Self::Rewinding(reasons) => write!(f, "rewinding the cursor ({reasons})"),
            Self::Refused { position, times, message } => {
                let times = counted(*times, "time", "times");
                write!(f, "the remote rejected {position} {times}: {message}")
            }
            Self::Unreadable { position, message } => {
                write!(
                    f,
                    "entry {position} is unreadable: {message}; repair it and restart the replication, or skip it"
                )
            }
            Self::QuarantineFull { position, message } => {
                write!(
                    f,
                    "entry {position} cannot be published ({message}), and the quarantine is full; release or discard quarantined entries"
                )
            }
            Self::Storing { failed } => {
                write!(f, "persisting a cursor change")?;
                failed.iter().try_for_each(|message| write!(f, ", retrying after: {message}"))
            }
            Self::Releasing { position } => write!(f, "releasing {position} from quarantine"),
            Self::ReadFailed { message } => write!(f, "a storage read failed: {message}"),
            Self::AwaitingReceipts { entries, first } => {
                let entries = counted(*entries, "entry", "entries");
                write!(f, "waiting for receipts for {entries} starting at {first}")
            }
            Self::TransactionOpen { position, end } => {
                write!(f, "entry {position} is in a transaction whose commit or abort marker {end}")
            }
            Self::RateLimited => write!(f, "throttled by the rate limit"),
            Self::Reading => write!(f, "reading from storage"),
            Self::WaitingForEntries => write!(f, "waiting for new entries"),
            Self::Unexplained => write!(f, "the reason is unknown; please report this bug"),
        }
    }
}

/// The state of the search for a transaction's commit or abort marker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TransactionEnd {
    /// The topic is being scanned for the marker. The value is the last read's error, if it failed.
    Sought(Option<Arc<str>>),
    /// The topic has no marker yet.
    Awaited,
    /// No marker was found, and the entry at this position is unreadable.
    Unreadable(Position),
    /// The topic is terminated without a marker.
    Never,
}

impl fmt::Display for TransactionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sought(None) => write!(f, "is being searched for"),
            Self::Sought(Some(failure)) => {
                write!(f, "is being searched for again after an error: {failure}")
            }
            Self::Awaited => {
                write!(
                    f,
                    "is not in the topic yet; if the broker never ends the transaction, skip the entry"
                )
            }
            Self::Unreadable(at) => write!(
                f,
                "may be the unreadable entry {at}; repair that and restart the replication, or skip the entry"
            ),
            Self::Never => {
                write!(f, "will never arrive, because the topic is terminated; skip the entry")
            }
        }
    }
}

/// The event that a replicator is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Wake {
    /// An operator's action, such as a start, a restore of the remote, or a repair of the entry.
    Operator,
    /// A timer that expires within this time.
    Timer(Duration),
    /// The remote's response, or its timeout after this time.
    Remote(Duration),
    /// The storage's response, or its timeout after this time.
    Storage(Duration),
    /// The completion of a read that an append has woken. The storage's own timeouts limit it.
    Read,
    /// The next entry.
    Append,
    /// Nothing, which is a bug in georepl.
    Nothing,
}

fn remote_behind(
    f: &mut fmt::Formatter<'_>,
    watermark: Option<&Published>,
    last_published: &Published,
) -> fmt::Result {
    let Published { incarnation, position: confirmed } = last_published;
    if watermark.is_some_and(|held| held.incarnation == 0 && held.position >= *confirmed) {
        return write!(f, "the remote lost data, and its restore did not bring all of it back");
    }
    let holds = up_to(&watermark.map(|held| held.position));
    write!(f, "the remote lost data: it has {holds}")?;
    // The positions of two incarnations tell nothing of each other. A restore has incarnation 0.
    match watermark.map(|held| held.incarnation).filter(|held| ![*incarnation, 0].contains(held)) {
        None => write!(f, " but had confirmed {confirmed}")?,
        Some(held) => write!(
            f,
            " of incarnation {held} but had confirmed {confirmed} of incarnation {incarnation}"
        )?,
    }
    write!(f, "; restore the remote, or seek to the next entry that it should receive")
}

/// What a replicator is waiting for, and since when. It is a part of a [`Diagnosis`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Why {
    /// The first reason that applies.
    pub reason: Reason,
    /// How long the reason has applied.
    pub since: Duration,
    /// The event that will end it.
    pub wake: Wake,
    /// Entries that are not acknowledged.
    pub backlog: u64,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, since, wake, backlog } = self;
        write_backlog(f, *backlog)?;
        if let (0, Reason::Stopped(StopReason::RemoteTerminated(message))) = (backlog, reason) {
            return write!(f, "at the remote, {message}; nothing is left to do");
        }
        write!(f, "{reason}, for {:.1} s; ", since.as_secs_f64())?;
        match wake {
            Wake::Operator if *reason == Reason::Stopped(StopReason::Drained) => {
                write!(f, "nothing is left to do")
            }
            Wake::Operator => write!(f, "operator action needed"),
            Wake::Timer(after) => write!(f, "retrying in {:.1} s", after.as_secs_f64()),
            Wake::Remote(after) => {
                write!(f, "the remote request times out in {:.1} s", after.as_secs_f64())
            }
            Wake::Storage(after) => {
                write!(f, "the storage request times out in {:.1} s", after.as_secs_f64())
            }
            Wake::Read => write!(f, "the read completes or times out in storage"),
            Wake::Append => write!(f, "resumes with the next entry"),
            Wake::Nothing => write!(f, "no retry is scheduled"),
        }
    }
}

/// The alternate form, `{:#}`, leaves it out.
fn write_backlog(f: &mut fmt::Formatter<'_>, backlog: u64) -> fmt::Result {
    match f.alternate() {
        true => Ok(()),
        false => write!(f, "{} behind: ", counted(backlog, "entry", "entries")),
    }
}

fn up_to(position: &Option<Position>) -> String {
    position.map_or_else(|| "nothing".to_owned(), |at| format!("entries up to {at}"))
}

/// `1 entry`, `2 entries`.
fn counted(count: impl TryInto<u64>, one: &str, many: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use georepl_cursor::Position;
    use georepl_storage::{EntryId, LedgerId};

    use super::*;

    fn said(reason: Reason, backlog: u64) -> String {
        Why { reason, since: Duration::ZERO, wake: Wake::Append, backlog }.to_string()
    }

    #[test]
    fn loss_is_told_by_position_and_by_incarnation_where_they_differ() {
        let published = |incarnation, entry| Published {
            incarnation,
            position: Position::new(LedgerId(7), EntryId(entry)),
        };
        for (watermark, words) in [
            (None, "it has nothing but had confirmed 7:3;"),
            (Some(published(2, 1)), "it has entries up to 7:1 but had confirmed 7:3;"),
            (
                Some(published(1, 9)),
                "it has entries up to 7:9 of incarnation 1 but had confirmed 7:3 of incarnation 2;",
            ),
        ] {
            let behind = Reason::RemoteBehind { watermark, last_published: published(2, 3) };
            assert!(said(behind.clone(), 0).contains(words), "{behind}");
        }
    }

    #[test]
    fn source_that_was_put_back_to_before_a_seek_is_told_what_the_remote_holds() {
        let newest = Incarnation(4);
        let held = |incarnation| Published {
            incarnation,
            position: Position::new(LedgerId(7), EntryId(3)),
        };
        for (watermark, words) in [
            (None, "and has nothing; a rejoin"),
            (Some(held(4)), "and has entries up to 7:3; a rejoin"),
            (Some(held(2)), "and has entries up to 7:3 of incarnation 2; a rejoin"),
        ] {
            let stopped = StopReason::LaterIncarnation { newest, watermark }.to_string();
            assert!(
                stopped.starts_with(
                    "the source was restored from a backup: the remote has seen incarnation 4"
                ),
                "{stopped}"
            );
            assert!(stopped.contains(words), "{stopped}");
        }
    }

    #[test]
    fn one_is_no_plural() {
        let at = Position::new(LedgerId(7), EntryId(3));
        let connecting = |failures| Reason::Connecting { failures, last: Some("refused".into()) };
        assert!(
            said(connecting(1), 1).starts_with("1 entry behind: cannot connect after 1 attempt: ")
        );
        assert!(
            said(connecting(2), 0)
                .starts_with("0 entries behind: cannot connect after 2 attempts: ")
        );
        let refused = Reason::Refused { position: at, times: 1, message: "no".into() };
        assert!(
            said(refused, 2).starts_with("2 entries behind: the remote rejected 7:3 1 time: no,")
        );
        let awaiting = |entries| Reason::AwaitingReceipts { entries, first: at };
        assert!(said(awaiting(1), 1).contains("waiting for receipts for 1 entry starting at 7:3,"));
        assert!(
            said(awaiting(9), 9).contains("waiting for receipts for 9 entries starting at 7:3,")
        );
    }
}
