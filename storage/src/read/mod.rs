//! Reading a ledger: entries with failover from replica to replica, the LAC by coverage, and waiting for more.
//!
//! A reader keeps the newest record it has seen, by version, and two LACs: what the bookies have stored, and what is
//! confirmed, which is never less than the record proves. Once the record says closed, what is confirmed is the last
//! entry, exactly, whatever bookies answered or still answer. Before a negative answer is believed, be it that an
//! entry is beyond what is confirmed or that nobody has it, the record is read again.

mod entries;
mod error;
mod lac;
mod record;
#[cfg(test)]
mod tests;
mod trust;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use self::entries::{Patience, Range};
use self::lac::read_lac;
use crate::entry::{Digester, Password};
use crate::id::{EntryId, LedgerId};
use crate::lac::SharedLac;
use crate::mailbox::Mailbox;
use crate::metadata::{LedgerEnd, LedgerMetadata, LedgerState, Version};
use crate::transport::{CompletionSink, Request, RequestBody, RequestId, Response, ResponseBody};

pub use error::{LacError, LacUnknown, ReadError};
pub use record::RecordError;
pub(crate) use record::{Core, READ_AGAIN_AFTER};

/// An entry whose digest has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerEntry {
    /// Its ID.
    pub id: EntryId,
    /// Its payload, which shares the receive buffer.
    pub payload: Bytes,
}

/// Reads the confirmed entries of one ledger. Several calls may run at once.
pub struct LedgerReader {
    core: Arc<Core>,
    ledger: LedgerId,
    digester: Digester,
    /// The newest record seen, and its version.
    record: Mutex<(Arc<LedgerMetadata>, Version)>,
    lac: Arc<SharedLac>,
    source: LacSource,
    /// What the bookies answered last.
    stored: Mutex<Option<EntryId>>,
}

/// The result of waiting at the end of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// The LAC has advanced to this entry.
    Confirmed(EntryId),
    /// The ledger is closed at this end, which the reader may already have reached.
    Closed(LedgerEnd),
}

/// Who says what is confirmed.
enum LacSource {
    /// The ledger's writer in this process, which knows exactly, for as long as it confirms entries. After it has
    /// ended a recovery decides what else is part of the ledger, which the record and the bookies tell.
    Writer,
    /// The record and the bookies.
    Bookies,
}

impl LedgerReader {
    /// A reader that follows the writer of the ledger to its end, and goes on alone after that.
    pub(crate) fn of_writer(
        core: Arc<Core>,
        ledger: LedgerId,
        record: (Arc<LedgerMetadata>, Version),
        lac: Arc<SharedLac>,
    ) -> Self {
        let digester = record.0.digester(core.config.unrecorded_digest, record.0.password());
        let (record, stored) = (Mutex::new(record), Mutex::default());
        Self { core, ledger, digester, record, lac, source: LacSource::Writer, stored }
    }

    /// A reader of any ledger, with a LAC that was just learned. Whether it is the ledger's password has been looked at.
    pub(crate) fn open(
        core: Arc<Core>,
        ledger: LedgerId,
        password: &Password,
        (metadata, version): (LedgerMetadata, Version),
    ) -> BoxFuture<'_, Result<Self, LacUnknown>> {
        Box::pin(async move {
            let digester = metadata.digester(core.config.unrecorded_digest, password);
            let stored = match metadata.state() {
                LedgerState::Closed(_) => None,
                LedgerState::Open | LedgerState::InRecovery => {
                    read_lac(&core, ledger, &metadata, digester).await?
                }
            };
            let lac = Arc::new(SharedLac::new(last_add_confirmed(&metadata, stored)));
            let (record, stored) = (Mutex::new((Arc::new(metadata), version)), Mutex::new(stored));
            Ok(Self { core, ledger, digester, record, lac, source: LacSource::Bookies, stored })
        })
    }

    /// The ledger's ID.
    #[must_use]
    pub const fn id(&self) -> LedgerId {
        self.ledger
    }

    /// The LAC that this reader knows. It can read up to that entry.
    #[must_use]
    pub fn last_add_confirmed(&self) -> Option<EntryId> {
        self.lac.get()
    }

    /// The LAC that the bookies last returned, or `None`, also if they were not contacted. It may
    /// be below the real LAC, so use it only for diagnosis.
    #[must_use]
    pub fn stored_lac(&self) -> Option<EntryId> {
        *self.stored.lock()
    }

    /// Whether the ledger's writer says what is confirmed, so that nobody else is asked.
    fn follows_writer(&self) -> bool {
        matches!(self.source, LacSource::Writer) && !self.lac.has_writer_ended()
    }

    /// The newest record of the ledger that this reader has seen.
    #[must_use]
    #[doc(hidden)]
    pub fn metadata(&self) -> Arc<LedgerMetadata> {
        self.record.lock().0.clone()
    }

    /// Refreshes the LAC. For a closed ledger it is exactly the last entry.
    ///
    /// It changes nothing on the bookies or in the store. Cancel-safe: the reader keeps what it has
    /// learned.
    ///
    /// # Errors
    /// [`LacError`]. The known LAC stays as it was.
    pub async fn read_last_add_confirmed(&self) -> Result<Option<EntryId>, LacError> {
        if !self.follows_writer() {
            let metadata = self.refresh().await?;
            if let LedgerState::Open | LedgerState::InRecovery = metadata.state() {
                let answered = read_lac(&self.core, self.ledger, &metadata, self.digester).await?;
                *self.stored.lock() = answered;
                self.learn(&self.record.lock().0, answered);
            }
        }
        Ok(self.lac.get())
    }

    /// Waits until the LAC covers each entry that the writer has acknowledged before this reader was
    /// opened. Returns false if a bookie may have the next entry, and the writer does not confirm it.
    ///
    /// # Errors
    /// [`LacError`].
    #[doc(hidden)]
    pub async fn catch_up(&self) -> Result<bool, LacError> {
        const ATTEMPTS: u32 = 3;
        let is_closed = || matches!(self.metadata().state(), LedgerState::Closed(_));
        let next = EntryId::following(self.lac.get());
        if is_closed() || self.is_unacknowledged(next).await? {
            return Ok(true);
        }
        let interval = self.core.config.explicit_lac_interval.unwrap_or_default();
        for _ in 0..ATTEMPTS {
            tokio::time::sleep(interval + interval / 4).await;
            if self.read_last_add_confirmed().await? >= Some(next) || is_closed() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether so many bookies lack the entry that it cannot have reached its ack quorum.
    async fn is_unacknowledged(&self, entry: EntryId) -> Result<bool, RecordError> {
        Ok(match self.fetch_stored(entry, entry).await?.into_entries().1 {
            Err(ReadError::NoSuchEntry { answers, .. } | ReadError::Unreadable { answers, .. }) => {
                let denials = answers.0.iter().filter(|(_, error)| entries::is_denial(error));
                denials.count() >= self.metadata().sizes().absence()
            }
            _ => false,
        })
    }

    /// Waits until the LAC is above `beyond`, or the ledger is closed.
    ///
    /// It long-polls the bookies of the last ensemble. They get the writer's LAC with its next
    /// entry, with an explicit LAC, or at the close. Every
    /// [`tail_check_interval`](crate::ClientConfig::tail_check_interval) it reads the metadata and
    /// polls each bookie again. An idle ledger causes no other traffic, however the bookies
    /// respond. A writer's own reader contacts no bookie and is notified directly, until that
    /// writer ends.
    ///
    /// It has no timeout. Cancel-safe: the reader keeps what it has learned.
    ///
    /// # Errors
    /// [`RecordError`] if the ledger was deleted, or its metadata cannot be read.
    pub async fn wait_last_add_confirmed(
        &self,
        beyond: Option<EntryId>,
    ) -> Result<Tail, RecordError> {
        let mailbox = Arc::new(Mailbox::new());
        loop {
            let metadata = self.metadata();
            if let LedgerState::Closed(end) = metadata.state() {
                return Ok(Tail::Closed(end));
            }
            if let Some(lac) = self.lac.get().filter(|lac| Some(*lac) > beyond) {
                return Ok(Tail::Confirmed(lac));
            }
            let follows_writer = self.follows_writer();
            if !follows_writer {
                self.ask_for_more(&metadata, beyond, &mailbox);
            }
            let interval = self.core.config.tail_check_interval;
            tokio::select! {
                // In this order, so that a simulation is the same each time.
                biased;
                _ = self.lac.beyond(beyond) => {}
                () = self.lac.writer_end(), if follows_writer => {
                    self.refresh().await?;
                }
                () = self.learn_all(&mailbox) => {}
                () = tokio::time::sleep(interval) => {
                    self.refresh().await?;
                }
            }
        }
    }

    /// Asks all bookies of the last ensemble to answer once their LAC is beyond `beyond`.
    fn ask_for_more(
        &self,
        metadata: &LedgerMetadata,
        beyond: Option<EntryId>,
        mailbox: &Arc<Mailbox<Response>>,
    ) {
        let sink: Arc<dyn CompletionSink> = mailbox.clone();
        for bookie in metadata.last_ensemble().1 {
            // Whichever question an answer belongs to: everything up to a LAC that a bookie knows is confirmed.
            let body = RequestBody::WaitLac { beyond, digester: self.digester };
            let mut batch = vec![Request { id: RequestId(0), ledger: self.ledger, body }];
            self.core.transport.submit(bookie, &mut batch, &sink);
        }
    }

    /// Learns from whatever LACs arrive, and ends only with the mailbox, which does not end.
    async fn learn_all(&self, mailbox: &Mailbox<Response>) {
        let mut responses = Vec::new();
        while mailbox.recv_into(&mut responses).await.is_ok() {
            for response in responses.drain(..) {
                if let Ok(ResponseBody::LastAddConfirmed { lac }) = response.result {
                    self.learn(&self.record.lock().0, lac);
                }
            }
        }
    }

    /// Reads the entries `first..=last` in order, and verifies each digest. If a replica fails or
    /// is invalid, it reads the next one of the write set. It also reads the next one if a bookie
    /// takes longer than [`speculative_read_delay`](crate::ClientConfig::speculative_read_delay).
    ///
    /// The whole range is held in memory, so the caller must limit it. Cancel-safe.
    ///
    /// # Errors
    /// [`ReadError`], which names the first unreadable entry.
    pub async fn read(&self, first: EntryId, last: EntryId) -> Result<Vec<LedgerEntry>, ReadError> {
        let (entries, rest) = self.read_range(first, last).await?;
        rest.map(|()| entries)
    }

    /// As [`read`](Self::read), but returns the entries before the first unreadable one.
    ///
    /// # Errors
    /// [`ReadError`] if the first entry is unreadable.
    pub async fn read_readable(
        &self,
        first: EntryId,
        last: EntryId,
    ) -> Result<Vec<LedgerEntry>, ReadError> {
        match self.read_range(first, last).await? {
            (entries, Err(error)) if entries.is_empty() => Err(error),
            (entries, _) => Ok(entries),
        }
    }

    /// Reads one entry. Returns its payload, and the payload bytes of the ledger's entries before it.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_with_byte_offset(&self, entry: EntryId) -> Result<(Bytes, u64), ReadError> {
        let range = self.fetch_range(entry, entry).await?;
        let length = range.length;
        let (mut entries, rest) = range.into_entries();
        rest?;
        let payload = entries.swap_remove(0).payload;
        let before = length.saturating_sub(payload.len() as u64);
        Ok((payload, before))
    }

    /// The entries up to the first that cannot be read, and why that is.
    async fn read_range(
        &self,
        first: EntryId,
        last: EntryId,
    ) -> Result<(Vec<LedgerEntry>, Result<(), ReadError>), ReadError> {
        let Core { clock, meters, .. } = &*self.core;
        let started = clock.now();
        let range = self.fetch_range(first, last).await;
        let (entries, rest) =
            range.inspect_err(|_| meters.read_errors.increment(1))?.into_entries();
        meters.read_latency.record(clock.now().saturating_since(started));
        meters.read_entries.increment(entries.len() as u64);
        meters.read_bytes.increment(entries.iter().map(|entry| entry.payload.len() as u64).sum());
        meters.read_errors.increment(rest.is_err().into());
        Ok((entries, rest))
    }

    async fn fetch_range(&self, first: EntryId, last: EntryId) -> Result<Range, ReadError> {
        if first > last {
            return Err(ReadError::EmptyRange { first, last });
        }
        let ledger = self.ledger;
        if Some(last) > self.lac.get() && !self.follows_writer() {
            self.refresh().await?;
        }
        let last_add_confirmed = self.lac.get();
        if Some(last) > last_add_confirmed {
            return Err(ReadError::BeyondLac { ledger, last, last_add_confirmed });
        }
        Ok(self.fetch_stored(first, last).await?)
    }

    /// It does not check that the entries are confirmed.
    async fn fetch_stored(&self, first: EntryId, last: EntryId) -> Result<Range, RecordError> {
        let ledger = self.ledger;
        let patience = Patience {
            speculative_delay: self.core.config.speculative_read_delay,
            request_timeout: self.core.config.request_timeout,
        };
        let run = self.core.config.read_run_entries;
        let range = Range::new(ledger, self.digester, (first, last), self.metadata(), patience);
        let mut range = range.in_runs_of(run);
        self.fetch(&mut range).await;
        if range.has_failed() {
            // Entries may have been moved since the record was read; a stale record must not speak for them.
            range.retry_moved(self.refresh().await?);
            self.fetch(&mut range).await;
        }
        Ok(range)
    }

    async fn fetch(&self, range: &mut Range) {
        let mailbox = Arc::new(Mailbox::new());
        let sink: Arc<dyn CompletionSink> = mailbox.clone();
        let mut responses = Vec::new();
        loop {
            for (bookie, mut batch) in range.requests(self.core.clock.now()) {
                self.core.transport.submit(&bookie, &mut batch, &sink);
            }
            mailbox.take_into(&mut responses);
            if responses.is_empty() {
                let Some(wake_at) = range.wake_at() else {
                    return;
                };
                let until = self.core.clock.instant(wake_at);
                // Late or closed are the same here: what is overdue is acted upon.
                if tokio::time::timeout_at(until, mailbox.recv_into(&mut responses)).await.is_err()
                {
                    let since_last_read = |bookie: &_| self.core.transport.since_last_read(bookie);
                    range.on_time(self.core.clock.now(), since_last_read);
                }
            }
            responses.iter_mut().for_each(|response| range.on_response(response));
            responses.clear();
        }
    }

    /// Reads the record and keeps it unless a newer one is known.
    async fn refresh(&self) -> Result<Arc<LedgerMetadata>, RecordError> {
        let (metadata, version) = self.core.known_record(self.ledger).await?;
        let mut record = self.record.lock();
        if version > record.1 {
            *record = (Arc::new(metadata), version);
        }
        // Also of a record that is known: its writer may have gone since, and with it who said what is confirmed.
        self.learn(&record.0, None);
        Ok(record.0.clone())
    }

    /// Takes in what bookies answered. Called under the lock of the newest record, so that no answer to an earlier
    /// question raises what is confirmed above the end of a ledger that was closed meanwhile.
    fn learn(&self, record: &LedgerMetadata, stored: Option<EntryId>) {
        if self.follows_writer() {
            return;
        }
        let confirmed = last_add_confirmed(record, stored);
        match record.state() {
            LedgerState::Closed(_) => self.lac.end_at(confirmed),
            LedgerState::Open | LedgerState::InRecovery => self.lac.raise(confirmed),
        }
    }
}

impl fmt::Debug for LedgerReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerReader")
            .field("ledger", &self.ledger)
            .field("last_add_confirmed", &self.lac.get())
            .finish_non_exhaustive()
    }
}

/// What is confirmed, given the record and what the bookies answered: never less than the record proves, and exactly
/// the last entry if the ledger is closed.
fn last_add_confirmed(metadata: &LedgerMetadata, stored_lac: Option<EntryId>) -> Option<EntryId> {
    match metadata.state() {
        LedgerState::Closed(end) => end.last_entry,
        LedgerState::Open | LedgerState::InRecovery => stored_lac.max(metadata.lac_floor()),
    }
}
