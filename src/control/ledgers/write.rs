//! The `ledger write` command.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use georepl::storage::{
    AppendSink, EntryId, LedgerClient, LedgerId, LedgerOptions, LedgerWriter, write,
};
use tokio::sync::watch;

use crate::control::failure::Failure;
use crate::control::framing::{Inbox, Outbox};
use crate::control::protocol::{Published, Reply};
use crate::control::request::report;

/// Creates a ledger, appends the client's entries, and closes it.
pub(super) async fn run(
    client: &LedgerClient,
    options: LedgerOptions,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Published, Failure> {
    let (sink, lac) = watch::channel(Ok(None));
    let writer = client.create(options, Arc::new(Sink(sink))).await.map_err(Failure::failed)?;
    let mut writing = Writing::new(writer, lac);
    let written = writing.append_all(inbox, outbox).await;
    // Also after a failure: the ledger ends at its last durable entry.
    tracing::warn!(ledger = %writing.writer.id(), "an operator wrote a ledger");
    let closed = writing.writer.close().await.map_err(Failure::failed);
    writing.written.under_replicated = Some(writing.writer.is_under_replicated());
    written.and(closed).map_err(|failure| {
        let Published { topic, messages, .. } = &writing.written;
        let message = format!("{failure}; {messages} entries are in {topic} and durable");
        Failure { message, ..failure }
    })?;
    Ok(writing.written)
}

/// The last confirmed entry, or the writer's failure.
type Lac = Result<Option<EntryId>, write::Error>;

struct Sink(watch::Sender<Lac>);

impl AppendSink for Sink {
    fn confirmed(&self, _: LedgerId, through: EntryId) {
        self.0.send_modify(|lac| *lac = Ok(Some(through)));
    }

    fn failed(&self, _: LedgerId, error: write::Error) {
        self.0.send_modify(|lac| *lac = Err(error));
    }
}

/// A ledger that is being written.
struct Writing {
    writer: LedgerWriter,
    lac: watch::Receiver<Lac>,
    written: Published,
    /// Entries that are not confirmed yet, with their bytes.
    pending: VecDeque<(EntryId, usize)>,
    pending_bytes: usize,
}

impl Writing {
    fn new(writer: LedgerWriter, lac: watch::Receiver<Lac>) -> Self {
        let topic = format!("ledger {}", writer.id());
        let written = Published { topic, ..Published::default() };
        Self { writer, lac, written, pending: VecDeque::new(), pending_bytes: 0 }
    }

    /// Appends the client's entries, and waits until all are confirmed.
    async fn append_all(&mut self, inbox: &mut Inbox, outbox: &mut Outbox) -> Result<(), Failure> {
        let mut more = true;
        while more || !self.pending.is_empty() {
            tokio::select! {
                entry = inbox.data(), if more && self.pending_bytes < PENDING_BYTES_MAX => {
                    let mut next = Some(entry);
                    // Batch what has already arrived, without waiting.
                    let (mut batch, mut bytes) = (Vec::new(), 0);
                    while let Some(entry) = next.take() {
                        match entry.map_err(Failure::failed)? {
                            Some(entry) => {
                                bytes += entry.len();
                                batch.push(entry);
                            }
                            None => {
                                more = false;
                                break;
                            }
                        }
                        if batch.len() < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES {
                            next = inbox.data().now_or_never();
                        }
                    }
                    self.append(batch)?;
                }
                changed = self.lac.changed() => {
                    changed.map_err(|_| Failure::failed("the writer has ended"))?;
                    self.confirm()?;
                    outbox.send(&Reply::Progress(report(&self.written))).await?;
                }
            }
        }
        Ok(())
    }

    fn append(&mut self, batch: Vec<Bytes>) -> Result<(), Failure> {
        let bytes: Vec<_> = batch.iter().map(Bytes::len).collect();
        let first = self.writer.append(batch).map_err(Failure::failed)?;
        for (entry, bytes) in (first.get()..).map(EntryId).zip(bytes) {
            self.pending.push_back((entry, bytes));
            self.pending_bytes += bytes;
        }
        Ok(())
    }

    fn confirm(&mut self) -> Result<(), Failure> {
        let lac = self.lac.borrow_and_update().clone();
        let Some(through) = lac.map_err(Failure::failed)? else { return Ok(()) };
        while let Some((entry, bytes)) =
            self.pending.front().copied().filter(|(e, _)| *e <= through)
        {
            self.pending.pop_front();
            self.pending_bytes -= bytes;
            let position = format!("{}:{entry}", self.writer.id());
            self.written.messages += 1;
            self.written.bytes += bytes as u64;
            self.written.first.get_or_insert_with(|| position.clone());
            self.written.last = Some(position);
        }
        Ok(())
    }
}

/// Unconfirmed bytes. Enough to keep one connection and three bookies busy.
const PENDING_BYTES_MAX: usize = 8 << 20;
/// Enough to amortize the cost of an append.
const BATCH_ENTRIES_MAX: usize = 1_000;
/// An append is complete with the entry that reaches this.
const BATCH_BYTES: usize = 1 << 20;
