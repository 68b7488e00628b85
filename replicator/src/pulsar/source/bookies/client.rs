//! Reads ledgers from a Pulsar cluster's bookies. It only opens and reads them: it never fences,
//! recovers or writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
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

use super::rules::{self, ClosedLedger, Fallback};
use crate::pulsar::source::session::without_broker_metadata;
use crate::rate::{Cost, Rate, RateLimiter};

const ENTRIES_READ: &str = "georepl_source_bookie_entries_total";
const FALLBACKS: &str = "georepl_source_bookie_fallbacks_total";
const READ_BYTES: u64 = 1 << 20;
const READ_ENTRIES: u64 = 1_000;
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

pub(in crate::pulsar) type Connect =
    Box<dyn Fn() -> BoxFuture<'static, Result<Storage, String>> + Send + Sync>;

/// What all topics of a source share.
pub(in crate::pulsar) struct Bookies {
    connect: Connect,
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
    pub(super) managed_ledger: String,
    pub(super) ledgers: Vec<ClosedLedger>,
    /// The entry that the broker delivered last. The bookies must have the same bytes.
    pub(super) proof: (Position, Bytes),
    /// One permit per entry. Without it, only [`READS_AHEAD`] limits the reads.
    pub(super) permits: Option<Arc<Semaphore>>,
}

impl Bookies {
    pub(in crate::pulsar) fn new(connect: Connect, rate: Rate) -> Self {
        [ENTRIES_READ, FALLBACKS].into_iter().for_each(|it| metrics::counter!(it).increment(0));
        let (client, health) = Default::default();
        Self { connect, client, limiter: RateLimiter::new(rate), health }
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
        Job { managed_ledger, ledgers, proof: (last, delivered), permits }: Job,
        reads: &mpsc::Sender<JoinHandle<Batch>>,
    ) -> Result<(), Fallback> {
        let client = self.client.get_or_try_init(|| self.connect()).await?;
        let recent_average = Arc::new(AtomicU64::new(delivered.len() as u64));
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
            if id == last.ledger {
                let stored = self.entries(&reader, last.entry.get(), 1).await?.pop();
                if stored.map(|it| without_broker_metadata(it.payload)).as_ref() != Some(&delivered)
                {
                    return Err(Fallback::Foreign(id, "has other bytes than the broker delivers"));
                }
                next = last.entry.get() + 1;
            }
            let (reader, average) = (Arc::new(reader), (listed.bytes / listed.end.entries).max(1));
            while next < listed.end.entries {
                let Ok(slot) = reads.reserve().await else { return Ok(()) };
                // Sizes vary within a ledger. A read assumes the larger one and pays for the smaller.
                let recent = recent_average.load(Ordering::Relaxed);
                let fitting = READ_BYTES.min(self.limiter.turn().bytes) / average.max(recent);
                let mut count = fitting.clamp(1, READ_ENTRIES).min(listed.end.entries - next);
                if let Some(permits) = &permits {
                    permits.acquire().await.expect("it is never closed").forget();
                    count = 1 + permits.forget_permits(count as usize - 1) as u64;
                }
                let paid = count * average.min(recent);
                self.limiter.acquire(Cost { messages: 0, bytes: paid }).await;
                let (this, reader, recent) = (self.clone(), reader.clone(), recent_average.clone());
                slot.send(tokio::spawn(async move {
                    let (batch, bytes) = this.batch(&reader, next, count).await;
                    recent.store(bytes / count, Ordering::Relaxed);
                    if bytes > paid {
                        this.limiter.acquire(Cost { messages: 0, bytes: bytes - paid }).await;
                    }
                    batch
                }));
                next += count;
            }
        }
        Ok(())
    }

    async fn connect(&self) -> Result<LedgerClient, Fallback> {
        // The topics that have waited for a failed attempt must not repeat it one after the other.
        self.available()?;
        let storage = (self.connect)().await.map_err(|why| self.outage(why))?;
        Ok(storage.client(ClientConfig::default()))
    }

    /// Also returns the bytes that the bookies have sent.
    async fn batch(&self, reader: &LedgerReader, first: u64, count: u64) -> (Batch, u64) {
        let mut entries = Vec::with_capacity(count as usize);
        let stored = self.entries(reader, first, count).await;
        let bytes = stored.iter().flatten().map(|it| it.payload.len() as u64).sum();
        let read = stored.and_then(|stored| {
            stored.into_iter().try_for_each(|LedgerEntry { id, payload }| {
                let entry = rules::deliverable(reader.id(), payload)?;
                entries.push((Position::new(reader.id(), id), entry));
                Ok(())
            })
        });
        metrics::counter!(ENTRIES_READ).increment(entries.len() as u64);
        (Batch { entries, fallback: read.err() }, bytes)
    }

    async fn entries(
        &self,
        reader: &LedgerReader,
        first: u64,
        count: u64,
    ) -> Result<Vec<LedgerEntry>, Fallback> {
        let mut attempts = 0;
        loop {
            let busy_until = self.health.lock().busy_until;
            if let Some(until) = busy_until.filter(|it| Instant::now() < *it) {
                sleep_until(until).await;
            }
            attempts += 1;
            match reader.read(EntryId(first), EntryId(first + count - 1)).await {
                Ok(entries) => {
                    self.health.lock().outages_in_row = 0;
                    return Ok(entries);
                }
                Err(error)
                    if has(&error, BookieError::TooManyRequests) && attempts < BUSY_ATTEMPTS =>
                {
                    let mut health = self.health.lock();
                    health.busy_until =
                        health.busy_until.max(Some(Instant::now() + BUSY.delay(attempts)));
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
    use BookieError::{Timeout, TooManyRequests, Unreachable};
    matches!(error, ReadError::Record(RecordError::Metadata(_)))
        || [Timeout, TooManyRequests, Unreachable].into_iter().any(|it| has(error, it))
}

/// Whether a replica has failed in this way.
fn has(error: &ReadError, wanted: BookieError) -> bool {
    matches!(error, ReadError::Unreadable { answers, .. }
        if answers.0.iter().any(|(_, it)| *it == ReplicaError::Bookie(wanted)))
}

#[cfg(test)]
mod tests;
