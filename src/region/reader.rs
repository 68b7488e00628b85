//! Reads a topic without a durable cursor, for [`Messages`](super::Messages), `consume` and HTTP.
//!
//! A topic that is not open is read through a read-only view, which never grows. The reader
//! replaces the view when it has read all of it, or when an owner has trimmed the topic meanwhile.
//! It also continues with a view when this process closes the topic.

use std::sync::Arc;

use georepl_cursor::{
    Entry, ManagedCursor, ManagedLedger, Offset, Position, ReadEntriesError, ReadFailed,
    ReadLimits, ReadRefused, StartAt,
};
use georepl_storage::EntryId;

use super::handle::Region;
use super::inspect::is_live;
use crate::error::{Error, ErrorKind};
use crate::pattern::Pattern;

/// Reads the entries of one topic in order.
#[doc(hidden)]
pub struct TopicReader<'a> {
    region: &'a Region,
    ledger: ManagedLedger,
    cursor: Arc<ManagedCursor>,
    /// Where the next entry is, by position and in `ledger`.
    next: (StartAt, Offset),
    /// `None` while it follows the topic.
    end: Option<Offset>,
    has_missed: bool,
    /// Where a view has failed to read, and whether that view is still in use.
    failed: Option<(StartAt, bool)>,
    after_lost: Option<Position>,
    is_limited: bool,
}

impl<'a> TopicReader<'a> {
    /// A reader that stops at the topic's current end.
    pub async fn open(region: &'a Region, topic: &str, from: StartAt) -> Result<Self, Error> {
        let ledger = region.readable_topic(topic).await?;
        if let StartAt::Position(at) = from
            && !ledger.is_trimmed(at)
        {
            resolve_position(&ledger, at)?;
        }
        Self::new(region, ledger, from)
    }

    /// As [`open`](Self::open), and accepts any position.
    pub fn new(region: &'a Region, ledger: ManagedLedger, from: StartAt) -> Result<Self, Error> {
        let from = match from {
            StartAt::Latest => ledger.last_confirmed().map_or(StartAt::Earliest, after),
            from => from,
        };
        let cursor = ManagedCursor::reader(&ledger, from).map_err(Error::other)?;
        Ok(Self {
            region,
            next: (from, cursor.read_position()),
            end: Some(ledger.end()),
            has_missed: may_have_missed(&ledger, from),
            failed: None,
            after_lost: None,
            is_limited: false,
            ledger,
            cursor,
        })
    }

    /// Makes it wait for new entries.
    pub fn following(self) -> Self {
        Self { end: None, ..self }
    }

    /// Makes it share a bounded number of storage reads with the region's other clients. Poll
    /// [`next`](Self::next) until it ends, or drop its future.
    pub fn limited(self) -> Self {
        Self { is_limited: true, ..self }
    }

    /// Returns to the first entry of the last read.
    pub fn rewind_to(&mut self, entry: &Entry) -> Result<(), Error> {
        self.next = (StartAt::Position(entry.position), entry.offset);
        self.cursor = ManagedCursor::reader(&self.ledger, self.next.0).map_err(Error::other)?;
        Ok(())
    }

    /// Where another reader would continue. It is never `Latest`.
    pub const fn position(&self) -> StartAt {
        self.next.0
    }

    /// The number of entries that it can read without waiting.
    pub fn backlog(&self) -> u64 {
        let end = self.end.unwrap_or_else(|| self.ledger.end());
        end.get().saturating_sub(self.cursor.read_position().get())
    }

    pub(super) fn topic(&self) -> &str {
        self.ledger.name()
    }

    pub(super) const fn has_missed(&self) -> bool {
        self.has_missed
    }

    /// Whether retention may have deleted unread entries since the last call.
    pub const fn take_missed(&mut self) -> bool {
        std::mem::replace(&mut self.has_missed, false)
    }

    /// Where to continue after [`next`](Self::next) has failed at lost entries.
    pub const fn after_lost(&self) -> Option<Position> {
        self.after_lost
    }

    /// The next entries, or none after a trim has passed it. `None` at the end, which a following reader reaches only in a
    /// terminated topic. Cancel-safe.
    pub async fn next(&mut self, mut limits: ReadLimits) -> Result<Option<Vec<Entry>>, Error> {
        let had_missed = self.has_missed;
        loop {
            let (backlog, at) = (self.backlog(), self.cursor.read_position());
            if at > self.next.1 || (self.has_missed && !had_missed) {
                (self.has_missed, self.next.1) = (true, at);
                return Ok(Some(Vec::new()));
            }
            match self.end {
                Some(_) if backlog == 0 => return Ok(None),
                Some(_) => {
                    limits.entries = limits.entries.min(backlog.try_into().unwrap_or(u32::MAX))
                }
                None => {}
            }
            let is_view = self.ledger.is_read_only();
            if self.failed.is_some_and(|(_, is_in_use)| is_in_use)
                || (backlog == 0 && is_view && !self.ledger.is_terminated())
            {
                self.refresh().await?;
                continue;
            }
            // Readers that wait at the end share the new entries in the cache.
            let turn = match self.is_limited && backlog > 0 {
                true => self.region.client_reads.acquire().await.ok(),
                false => None,
            };
            let read = self.cursor.read_entries_or_wait(limits).await;
            drop(turn);
            match read {
                Ok(entries) => {
                    if let Some((first, last)) = entries.first().zip(entries.last()) {
                        self.has_missed |= first.offset > self.next.1;
                        self.next = (after(last.position), last.offset.plus(1));
                    }
                    return Ok(Some(entries));
                }
                Err(
                    ReadEntriesError::Terminated
                    | ReadEntriesError::Refused(ReadRefused::Terminated { .. }),
                ) => return Ok(None),
                // A trim has overtaken the read.
                Err(ReadEntriesError::Failed(_)) if at < self.ledger.start() => {
                    self.cursor =
                        ManagedCursor::reader(&self.ledger, self.next.0).map_err(Error::other)?;
                }
                // An owner may have trimmed the topic since the view was opened.
                Err(ReadEntriesError::Failed(_))
                    if is_view && self.failed.is_none_or(|(before, _)| before != self.next.0) =>
                {
                    self.failed = Some((self.next.0, true));
                }
                Err(ReadEntriesError::Failed(ReadFailed { message, lost: Some(at) })) => {
                    // If the whole ledger is lost, skip all of it.
                    let lost = self.ledger.read_at(at).await.err().and_then(|error| error.lost());
                    let last = lost.map_or(at.entry, |lost| lost.last);
                    self.after_lost = Some(Position::new(at.ledger, last.next()));
                    return Err(Error::other(message));
                }
                // A trim has moved the cursor.
                Err(ReadEntriesError::Superseded) => {}
                // The topic was deleted, or released to another owner.
                Err(_) if !is_view && !is_live(&self.ledger) => self.refresh().await?,
                Err(error) => {
                    return Err(match self.region.observe(self.ledger.name()).await {
                        Err(cause) if cause.kind() == ErrorKind::NotFound => self.deleted(),
                        Err(cause) => cause,
                        Ok(_) => Error::other(error),
                    });
                }
            }
        }
    }

    async fn refresh(&mut self) -> Result<(), Error> {
        let newer = self.region.follow_topic(self.ledger.name()).await.map_err(Error::other)?;
        let newer = newer.ok_or_else(|| self.deleted())?;
        let cursor = ManagedCursor::reader(&newer, self.next.0).map_err(Error::other)?;
        self.end = self.end.map(|end| {
            let last = self.ledger.position_of(Offset::new(end.get().saturating_sub(1)));
            last.and_then(|at| newer.offset_of(at)).map_or(Offset::ZERO, |at| at.plus(1))
        });
        let unread = self.ledger.position_of(self.next.1);
        self.has_missed |= unread.is_some_and(|at| newer.is_trimmed(at))
            || (may_have_missed(&newer, self.next.0)
                && !may_have_missed(&self.ledger, self.next.0));
        self.next.1 = cursor.read_position();
        self.failed = self.failed.map(|(at, _)| (at, false));
        (self.ledger, self.cursor) = (newer, cursor);
        Ok(())
    }

    fn deleted(&self) -> Error {
        Error::new(ErrorKind::NotFound, format!("topic {} was deleted", self.ledger.name()))
    }
}

impl Region {
    pub(crate) fn no_such_topic(&self, name: &str) -> Error {
        let remedy = match Pattern::expand(name) {
            full if full == name => "see georepl topic list".into(),
            full => format!("use its full name, such as {full}"),
        };
        let message = format!("there is no topic {name} in region {}; {remedy}", self.name());
        Error::new(ErrorKind::NotFound, message)
    }
}

/// The offset of an entry. The position just after a ledger's last entry means the next entry.
///
/// # Errors
/// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the topic has no such entry.
pub fn resolve_position(topic: &ManagedLedger, at: Position) -> Result<Offset, Error> {
    let after = |entry| Some(topic.offset_of(Position::new(at.ledger, EntryId(entry)))?.plus(1));
    let previous = at.entry.get().checked_sub(1);
    topic.offset_of(at).or_else(|| previous.and_then(after)).ok_or_else(|| {
        let first = topic.position_of(topic.start()).filter(|_| topic.is_trimmed(at));
        let deleted = first
            .map_or_else(String::new, |first| format!(" any more; its first entry is {first}"));
        Error::invalid(format!("topic {} has no entry {at}{deleted}", topic.name()))
    })
}

fn may_have_missed(ledger: &ManagedLedger, next: StartAt) -> bool {
    matches!(next, StartAt::Position(at) if ledger.may_have_missed(at))
}

fn after(position: Position) -> StartAt {
    StartAt::Position(Position::new(position.ledger, position.entry.next()))
}
