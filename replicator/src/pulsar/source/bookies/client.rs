//! Reads ledgers from a Pulsar cluster's bookies. It only opens and reads them: it never fences,
//! recovers or writes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use georepl_cursor::Position;
use georepl_storage::{
    Backoff, BookieError, ClientConfig, EntryId, LedgerClient, LedgerEntry, LedgerReader,
    OpenError, ReadError, RecordError, ReplicaError, Storage,
};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::rules::{self, Fallback};
use super::span::{READ_BYTES, Span};
use crate::pulsar::client::admin::ClosedLedger;
use crate::pulsar::read::reader::without_broker_metadata;
use crate::rate::{Cost, Rate, RateLimiter};

const ENTRIES_READ: &str = "georepl_source_bookie_entries_total";
const FALLBACKS: &str = "georepl_source_bookie_fallbacks_total";
const CONNECTION_ADVICE: &str =
    "check the network and the TLS options of the bookies' address; RUST_LOG=warn logs each cause";
/// The reads of one topic that wait for their consumer.
const READS_AHEAD: usize = 3;
/// How long all topics pause while bookies are overloaded.
const BUSY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };
const BUSY_ATTEMPTS: u32 = 10;
/// How long all topics use the broker after ZooKeeper or the bookies have not responded.
const OUTAGE: Backoff =
    Backoff { first: Duration::from_secs(10), longest: Duration::from_secs(300) };
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

type Request<A, T> = Box<dyn Fn(A) -> BoxFuture<'static, Result<T, String>> + Send + Sync>;

/// What all topics of a source share.
pub(in crate::pulsar) struct Bookies {
    connect: Request<(), Storage>,
    /// Whether a topic's owner may store other bytes than it delivers. `None` if the role may not ask.
    has_payload_processors: Request<String, Option<bool>>,
    client: OnceCell<LedgerClient>,
    limiter: RateLimiter,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    busy_until: Option<Instant>,
    outage: Option<(Instant, String)>,
    outages_in_row: u32,
    warned_at: Option<Instant>,
}

/// A marker has no bytes.
pub(super) type Entries = Vec<(Position, Option<Bytes>)>;

/// Consecutive entries, and why no more follow.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) entries: Entries,
    pub(super) fallback: Option<Fallback>,
}

pub(super) struct Job {
    pub(super) topic: String,
    pub(super) managed_ledger: String,
    pub(super) ledgers: Vec<ClosedLedger>,
    /// The entry that the broker delivered last. The bookies must have the same bytes.
    pub(super) proof: (Position, Bytes),
    /// One permit per entry. Without it, only [`READS_AHEAD`] limits the reads.
    pub(super) permits: Option<Arc<Semaphore>>,
}

impl Bookies {
    pub(in crate::pulsar) fn new(
        connect: Request<(), Storage>,
        has_payload_processors: Request<String, Option<bool>>,
        rate: Rate,
    ) -> Self {
        [ENTRIES_READ, FALLBACKS].into_iter().for_each(|it| metrics::counter!(it).increment(0));
        let (client, health) = Default::default();
        Self { connect, has_payload_processors, client, limiter: RateLimiter::new(rate), health }
    }

    /// Fails during the pause after an outage.
    pub(super) fn available(&self) -> Result<(), Fallback> {
        match &self.health.lock().outage {
            Some((until, why)) if Instant::now() < *until => {
                Err(Fallback::Unavailable(why.clone()))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn report(&self, topic: &str, fallback: &Fallback) {
        if !fallback.is_unexpected() {
            return tracing::debug!(topic, "reading through the broker: {fallback}");
        }
        metrics::counter!(FALLBACKS).increment(1);
        let mut health = self.health.lock();
        if health.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            health.warned_at = Some(Instant::now());
            tracing::warn!(topic, "reading through the broker instead of the bookies: {fallback}");
        }
    }

    /// The entries after the job's proof. Tasks do the reads, so a slow consumer holds no shared lock.
    pub(super) fn read(self: &Arc<Self>, job: Job) -> BoxStream<'static, Batch> {
        let (reads, receiver) = mpsc::channel(READS_AHEAD);
        let this = self.clone();
        let starter = tokio::spawn(async move {
            tokio::select! {
                started = this.start_reads(job, &reads) => started.err(),
                () = reads.closed() => None,
            }
        });
        let failed = |error| Fallback::Unavailable(format!("a read has failed: {error}"));
        let batches = stream::unfold(receiver, move |mut receiver| async move {
            let batch = receiver.recv().await?.await;
            Some((batch.unwrap_or_else(|error| Batch::ending(Some(failed(error)))), receiver))
        });
        let end = async move { Batch::ending(starter.await.unwrap_or_else(|it| Some(failed(it)))) };
        batches.chain(stream::once(end)).boxed()
    }

    async fn start_reads(
        self: &Arc<Self>,
        Job { topic, managed_ledger, ledgers, proof: (last, delivered), permits }: Job,
        reads: &mpsc::Sender<JoinHandle<Batch>>,
    ) -> Result<(), Fallback> {
        // An unload can fail this request, which says nothing about other topics.
        let unknown = |why| Fallback::Unreadable(last.ledger, why);
        match (self.has_payload_processors)(topic).await.map_err(unknown)? {
            Some(false) => (),
            Some(true) => return Err(Fallback::Processed(last.ledger)),
            None => return Err(Fallback::PossiblyProcessed(last.ledger)),
        }
        let client = self.client.get_or_try_init(|| self.connect()).await?;
        for listed in ledgers {
            let (id, mut next) = (listed.end.ledger, 0);
            let failed = |error| match error {
                OpenError::Record(RecordError::Metadata(error)) => self.outage(error),
                // The job's first ledger has proved that the cluster is the right one.
                OpenError::Record(RecordError::NoSuchLedger { .. }) if id != last.ledger => {
                    Fallback::Deleted(id)
                }
                OpenError::Record(RecordError::NoSuchLedger { .. }) => {
                    Fallback::Foreign(id, "does not exist, or was just trimmed")
                }
                error => Fallback::Unreadable(id, error.to_string()),
            };
            let metadata = client.metadata(id).await.map_err(|error| failed(error.into()))?;
            rules::check(&listed, &metadata, &managed_ledger)?;
            // The broker's managedLedgerPassword is in the metadata, where AutoRecovery reads it too.
            let reader = client.open(id, metadata.password()).await.map_err(failed)?;
            let mut offset = 0;
            if id == last.ledger {
                let (stored, before) = self.locate(&reader, last.entry.get()).await?;
                (next, offset) = (last.entry.get() + 1, before.saturating_add(stored.len() as u64));
                if without_broker_metadata(stored) != delivered {
                    return Err(Fallback::Foreign(id, "has other bytes than the broker delivers"));
                }
            }
            let (reader, mut span) = (Arc::new(reader), Span::before(&listed, next, offset));
            while next < listed.end.entries {
                let Ok(slot) = reads.reserve().await else { return Ok(()) };
                let read_bytes = READ_BYTES.min(self.limiter.turn().bytes);
                if next == span.end {
                    span = Box::pin(self.span_after(span, (&reader, &listed), read_bytes)).await?;
                }
                let mut count = span.read_entries(next, read_bytes);
                if let Some(permits) = &permits {
                    permits.acquire().await.expect("it is never closed").forget();
                    count = 1 + permits.forget_permits(count as usize - 1) as u64;
                }
                self.limiter.acquire(Cost { messages: count, bytes: count * span.average }).await;
                let (this, reader) = (self.clone(), reader.clone());
                slot.send(tokio::spawn(async move { this.batch(&reader, next, count).await }));
                // Tokio runs the newest task first, and reads out of order repeat a bookie's read-ahead.
                tokio::task::yield_now().await;
                next += count;
            }
        }
        Ok(())
    }

    /// Measures the next entries before they are read, because sizes vary within a ledger.
    async fn span_after(
        &self,
        last: Span,
        (reader, listed): (&LedgerReader, &ClosedLedger),
        read_bytes: u64,
    ) -> Result<Span, Fallback> {
        if let Some(rest) = last.unmeasured_rest(listed) {
            return Ok(rest);
        }
        let mut end = last.next_end(listed, read_bytes);
        loop {
            let offset = match end == listed.end.entries {
                true => listed.bytes,
                false => self.locate(reader, end).await?.1.min(listed.bytes),
            };
            match last.next(end, offset, read_bytes) {
                Ok(span) => return Ok(span),
                Err(earlier) => end = earlier,
            }
        }
    }

    /// An entry, and the bytes of the ledger before it.
    async fn locate(&self, reader: &LedgerReader, entry: u64) -> Result<(Bytes, u64), Fallback> {
        self.retrying(reader, || reader.read_with_byte_offset(EntryId(entry))).await
    }

    async fn connect(&self) -> Result<LedgerClient, Fallback> {
        // The topics that have waited for a failed attempt must not repeat it one after the other.
        self.available()?;
        let storage = (self.connect)(()).await.map_err(|why| self.outage(why))?;
        Ok(storage.client(ClientConfig::default()))
    }

    async fn batch(&self, reader: &LedgerReader, first: u64, count: u64) -> Batch {
        let mut entries = Vec::with_capacity(count as usize);
        let (first, last) = (EntryId(first), EntryId(first + count - 1));
        let read = self.retrying(reader, || reader.read(first, last)).await.and_then(|stored| {
            stored.into_iter().try_for_each(|LedgerEntry { id, payload }| {
                let entry = rules::deliverable(reader.id(), payload)?;
                entries.push((Position::new(reader.id(), id), entry));
                Ok(())
            })
        });
        metrics::counter!(ENTRIES_READ).increment(entries.len() as u64);
        Batch { entries, fallback: read.err() }
    }

    async fn retrying<T, F: Future<Output = Result<T, ReadError>>>(
        &self,
        reader: &LedgerReader,
        read: impl Fn() -> F,
    ) -> Result<T, Fallback> {
        let mut attempts = 0;
        loop {
            let busy_until = self.health.lock().busy_until;
            if let Some(until) = busy_until.filter(|it| Instant::now() < *it) {
                sleep_until(until).await;
            }
            attempts += 1;
            match read().await {
                Ok(read) => {
                    self.health.lock().outages_in_row = 0;
                    return Ok(read);
                }
                Err(error)
                    if has(&error, BookieError::TooManyRequests) && attempts < BUSY_ATTEMPTS =>
                {
                    let mut health = self.health.lock();
                    health.busy_until =
                        health.busy_until.max(Some(Instant::now() + BUSY.delay(attempts)));
                }
                Err(error) if has(&error, BookieError::Unreachable) => {
                    return Err(self.outage(format!("{error}; {CONNECTION_ADVICE}")));
                }
                Err(error) if is_outage(&error) => return Err(self.outage(error)),
                Err(error) => return Err(Fallback::Unreadable(reader.id(), error.to_string())),
            }
        }
    }

    fn outage(&self, why: impl ToString) -> Fallback {
        let (mut health, now) = (self.health.lock(), Instant::now());
        if health.outage.as_ref().is_none_or(|(until, _)| *until <= now) {
            health.outages_in_row = health.outages_in_row.saturating_add(1);
            health.outage = Some((now + OUTAGE.delay(health.outages_in_row), why.to_string()));
        }
        Fallback::Unavailable(why.to_string())
    }
}

impl Batch {
    fn ending(fallback: Option<Fallback>) -> Self {
        Self { entries: Vec::new(), fallback }
    }
}

fn is_outage(error: &ReadError) -> bool {
    use BookieError::{Timeout, TooManyRequests};
    matches!(error, ReadError::Record(RecordError::Metadata(_)))
        || [Timeout, TooManyRequests].into_iter().any(|it| has(error, it))
}

/// Whether a replica has failed in this way.
fn has(error: &ReadError, wanted: BookieError) -> bool {
    matches!(error, ReadError::Unreadable { answers, .. }
        if answers.0.iter().any(|(_, it)| *it == ReplicaError::Bookie(wanted)))
}

#[cfg(test)]
mod tests;
