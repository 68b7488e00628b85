//! Writing a ledger that no topic knows.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use georepl::storage::{
    AppendSink, DigestType, EntryId, LedgerId, LedgerOptions, LedgerWriter, Password, QuorumSizes,
    write,
};
use tokio::sync::watch;

use super::Ledgers;
use crate::control::failure::{Exit, Failure};
use crate::control::framing::{Inbox, Outbox};
use crate::control::protocol::{Digest, Published, Quorums, Reply};

impl Ledgers {
    /// Makes a ledger of the entries that come, and closes it behind the last one.
    pub(super) async fn write(
        &self,
        quorums: Option<Quorums>,
        digest: DigestType,
        password: Password,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Published, Failure> {
        let sizes = quorums.map(|Quorums { ensemble, write, ack }| {
            QuorumSizes::new(ensemble, write, ack).map_err(|error| Failure::new(Exit::Usage, error))
        });
        let sizes = sizes.transpose()?.unwrap_or(self.sizes);
        let options = LedgerOptions { sizes, password, digest, custom: BTreeMap::new() };
        let (sink, told) = watch::channel(Ok(None));
        let created = self.client.create(options, Arc::new(Sink(sink))).await;
        let writer = created.map_err(Failure::failed)?;
        let mut writing = Writing::new(writer, told);
        let written = writing.take_all(inbox, outbox).await;
        // Whatever came of it, what is durable is its end.
        let closed = writing.writer.close().await.map_err(Failure::failed);
        written.and(closed).map_err(|failure| {
            let Published { topic, messages, .. } = &writing.written;
            let message = format!("{failure}; {messages} entries are in {topic} and durable");
            Failure { message, ..failure }
        })?;
        Ok(writing.written)
    }
}

impl From<Digest> for DigestType {
    fn from(digest: Digest) -> Self {
        match digest {
            Digest::Crc32c => Self::Crc32c,
            Digest::Crc32 => Self::Crc32,
            Digest::Hmac => Self::Hmac,
            Digest::Dummy => Self::Dummy,
        }
    }
}

/// How far appends are confirmed, or why they are no more.
type Told = Result<Option<EntryId>, write::Error>;

struct Sink(watch::Sender<Told>);

impl AppendSink for Sink {
    fn confirmed(&self, _: LedgerId, through: EntryId) {
        self.0.send_modify(|told| *told = Ok(Some(through)));
    }

    fn failed(&self, _: LedgerId, error: write::Error) {
        self.0.send_modify(|told| *told = Err(error));
    }
}

/// A ledger that is being written.
struct Writing {
    writer: LedgerWriter,
    told: watch::Receiver<Told>,
    written: Published,
    /// Entries that are not confirmed yet, with their bytes.
    pending: VecDeque<(EntryId, usize)>,
    pending_bytes: usize,
}

impl Writing {
    fn new(writer: LedgerWriter, told: watch::Receiver<Told>) -> Self {
        let topic = format!("ledger {}", writer.id());
        let written = Published { topic, ..Published::default() };
        Self { writer, told, written, pending: VecDeque::new(), pending_bytes: 0 }
    }

    /// Appends what comes, and waits until all of it is confirmed.
    async fn take_all(&mut self, inbox: &mut Inbox, outbox: &mut Outbox) -> Result<(), Failure> {
        let mut more = true;
        while more || !self.pending.is_empty() {
            tokio::select! {
                entry = inbox.data(), if more && self.pending_bytes < PENDING_BYTES_MAX => {
                    let mut next = Some(entry);
                    // What is there already goes along; nothing is waited for.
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
                changed = self.told.changed() => {
                    changed.map_err(|_| Failure::failed("the writer has ended"))?;
                    self.confirm()?;
                    let written = serde_json::to_value(&self.written);
                    let told = Reply::Progress(written.expect("text and numbers"));
                    let told = outbox.word(&told).await;
                    told.map_err(|error| Failure::new(Exit::Unreachable, error))?;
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
        let told = self.told.borrow_and_update().clone();
        let Some(through) = told.map_err(Failure::failed)? else { return Ok(()) };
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

/// Appended and not confirmed: what one connection and three bookies keep busy with.
const PENDING_BYTES_MAX: usize = 8 << 20;
/// One append: enough to spread its cost.
const BATCH_ENTRIES_MAX: usize = 1_000;
/// An append is complete with the entry that reaches this.
const BATCH_BYTES: usize = 1 << 20;
