//! Bookies in this process that store their entries on disk.
//!
//! A bookie has an [entry file](entry_file), an [index](tables) in redb and two threads. The writer thread takes the
//! requests that arrived during the previous commit, up to a [limit](commit_limit), and responds once they are durable.
//! The reader thread reads what is committed and never waits for a commit. An idle bookie has no timer.
//!
//! A commit takes one of two paths:
//!
//! - A few small adds to ledgers that have a [tail](tails) take one sync of the entry file. Reopening replays them.
//! - Everything else syncs the entry file and then commits the index in two phases. The index refers only to synced
//!   bytes, so a mismatch there is damage and never a torn write.

mod changes;
mod commit_limit;
mod entry_file;
mod extents;
mod held;
mod inline;
mod layout;
mod locations;
mod open;
mod read_buffers;
mod reads;
mod records;
mod replacement;
mod serving;
mod space;
mod tables;
mod tails;
mod turn;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;

use self::changes::{Change, Deletion};
use self::serving::Bookie;
use crate::disk::Disk;
use crate::id::{BookieId, Instance, LedgerId};
use crate::metadata::MetadataStore;
use crate::registry::{BookieRegistry, MemoryBookieRegistry};
use crate::transport::{BookieError, BookieTransport, CompletionSink, Request, Response};

pub use self::open::{OpenBookieError, RenewBookieError};

/// What a request without an entry counts for in a queue, in bytes.
const REQUEST_BYTES: usize = 64;

/// How many bytes of entries are read before they are answered, which bounds the memory of a turn.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// The settings that all embedded bookies of a directory share.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct DurableConfig {
    /// The size limit of each of a bookie's two files, at which it becomes read-only. `None` uses
    /// the whole disk. A limit reserves another 8 MiB for fencing, recovery and deletion, which a
    /// full disk could refuse.
    pub bytes_max: Option<u64>,
    /// The size of a bookie's index cache, in bytes. The operating system caches the entries.
    pub cache_bytes: usize,
    /// The limit for a bookie's queued requests, beyond which it responds with `TooManyRequests`.
    /// The same number may be in progress.
    pub queue_requests_max: usize,
    /// The same limit in bytes of entries. A higher one allows larger commits, and uses more memory
    /// on a slow disk. A lower one throttles writers sooner.
    pub queue_bytes_max: usize,
}

impl Default for DurableConfig {
    fn default() -> Self {
        Self {
            bytes_max: None,
            cache_bytes: 4 << 20,
            queue_requests_max: 1 << 16,
            queue_bytes_max: 64 << 20,
        }
    }
}

/// A fixed set of bookies on disk, and the transport to them.
///
/// Dropping it carries out what was accepted, except for deletions, closes the files and waits for the threads, so it may
/// block for as long as a few commits take. The registry is empty then. A bookie whose thread panics, because a
/// [`CompletionSink`] did, is unregistered and answers everything later as unreachable; what it had in hand then it never
/// answers.
pub struct DurableBookies {
    bookies: BTreeMap<BookieId, Running>,
    registry: Arc<MemoryBookieRegistry>,
}

/// Why ledgers could not be deleted on a bookie.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bookie {bookie} {error}: some ledgers were not deleted; retry the deletion")]
pub struct DeleteLedgersError {
    /// The bookie; others may have failed as well.
    pub bookie: BookieId,
    /// What was wrong.
    pub error: BookieError,
}

/// A bookie and its threads.
struct Running {
    bookie: Arc<Bookie>,
    threads: Vec<JoinHandle<()>>,
}

impl DurableBookies {
    /// Opens bookies of these ids, those that are new empty and in a life of their own, and says which could not be
    /// opened and why: the others serve without them, and they are not registered.
    ///
    /// A bookie's life is recorded in `store`, under `cookies/ID`, with the number of its opening. A bookie that has one
    /// there and whose file is gone or empty is refused, and nothing is made in the file's place; see
    /// [`renew`](Self::renew). Copies of one side that are older than the other side are
    /// refused: the file of a bookie without the store, or the store without the file. So is a store that gives out an
    /// id which a bookie holds a ledger of; to see that, one id is used up unless all bookies are empty.
    ///
    /// Files are named after the ids. Opening and closing is done on the runtime's blocking threads. If the future is
    /// dropped, call it again; files are in use until they are closed.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open(
        disk: Arc<dyn Disk>,
        ids: impl IntoIterator<Item = BookieId>,
        store: &dyn MetadataStore,
        config: &DurableConfig,
    ) -> (Self, Vec<(BookieId, OpenBookieError)>) {
        Self::open_boxed(disk, Vec::from_iter(ids), store, config).await
    }

    fn open_boxed<'a>(
        disk: Arc<dyn Disk>,
        ids: Vec<BookieId>,
        store: &'a dyn MetadataStore,
        config: &'a DurableConfig,
    ) -> BoxFuture<'a, (Self, Vec<(BookieId, OpenBookieError)>)> {
        Box::pin(async move {
            let registry = Arc::new(MemoryBookieRegistry::new([]));
            let mut bookies = Self { bookies: BTreeMap::new(), registry };
            let failed = bookies.start(disk, ids, store, config).await;
            (bookies, failed)
        })
    }

    /// Opens further bookies, and returns those that fail.
    async fn start(
        &mut self,
        disk: Arc<dyn Disk>,
        ids: Vec<BookieId>,
        store: &dyn MetadataStore,
        config: &DurableConfig,
    ) -> Vec<(BookieId, OpenBookieError)> {
        let mut failed = Vec::new();
        for (id, opened) in open::open_all(disk, ids, store, config).await {
            let started = opened.and_then(|(file, entries, instance)| {
                let registry = self.registry.clone();
                let bookie = Bookie::new(id.clone(), instance, file, entries, registry, config);
                Running::start(Arc::new(bookie))
            });
            match started {
                Ok(running) => drop(self.bookies.insert(id, running)),
                Err(error) => failed.push((id, error)),
            }
        }
        failed
    }

    /// Makes a bookie whose files are lost start empty, with a new instance ID, when it is next opened. Its index
    /// (`.redb`) must be missing, and the old one is refused from then on. A remaining entry file is
    /// [set aside](Disk::set_aside). Each of its entries loses a replica, so first check that other bookies have them all
    /// ([`LedgerClient::check`](crate::client::LedgerClient::check)).
    ///
    /// If the future is dropped, the bookie may be renewed or not.
    ///
    /// # Errors
    /// [`RenewBookieError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn renew(
        disk: Arc<dyn Disk>,
        bookie: &BookieId,
        store: &dyn MetadataStore,
    ) -> Result<(), RenewBookieError> {
        open::renew(disk, bookie, store).await
    }

    /// The bookies that serve, kept up to date: one whose disk is full is read-only, one whose disk has failed is gone.
    #[must_use]
    pub fn registry(&self) -> Arc<dyn BookieRegistry> {
        self.registry.clone()
    }

    /// The ids of the bookies that were opened, sorted.
    pub fn ids(&self) -> impl Iterator<Item = BookieId> + '_ {
        self.bookies.keys().cloned()
    }

    /// The bookies that were opened and serve no more, and why. Looks whether their files are where they were opened,
    /// which they are asked for in any case before they answer for a change: some 20 µs a bookie, and a lock that is held
    /// for nothing else, so a task may call it.
    #[must_use]
    pub fn failed(&self) -> Vec<(BookieId, String)> {
        let running = self.bookies.iter();
        let failed = running.filter_map(|(id, running)| Some((id, running.bookie.fault()?)));
        failed.map(|(id, error)| (id.clone(), error.to_string())).collect()
    }

    /// Which life of a bookie this is; none if it was not opened.
    #[must_use]
    pub fn instance(&self, bookie: &BookieId) -> Option<Instance> {
        self.bookies.get(bookie).map(|running| running.bookie.instance)
    }

    /// The ledgers that are held, as far as bookies can say: a bookie that has failed says nothing, and what it holds
    /// shows once it is back.
    ///
    /// That the metadata store has no record of one of them is no evidence that it was deleted: the record may be one that
    /// a damaged store does not find. If the future is dropped, nothing happens.
    pub async fn ledgers(&self) -> BTreeSet<LedgerId> {
        let asked = self.bookies.values().map(|running| {
            let (done, told) = oneshot::channel();
            // One that is not taken is dropped, and with it the end that would tell.
            let _ = running.bookie.changes.push(Change::List(done), REQUEST_BYTES);
            told
        });
        let mut ledgers = BTreeSet::new();
        for told in asked.collect::<Vec<_>>() {
            ledgers.extend(told.await.unwrap_or_default());
        }
        ledgers
    }

    /// Drops ledgers whose records were deleted. Only an id that will never be used again may be deleted, or its fence would be forgotten with it. A bookie that
    /// was read-only because its disk was full is writable again afterwards if there is space now, whether or not there
    /// was anything to delete.
    ///
    /// Waits for the LAC of these ledgers end. Long ledgers are deleted in several commits, so that others are served in
    /// between. If the future is dropped, the deletion goes on; if the bookies are dropped, it stops, and what is left of
    /// a ledger keeps its fence.
    ///
    /// # Errors
    /// [`DeleteLedgersError`], of the first bookie that failed; all were tried.
    pub async fn delete_ledgers(
        &self,
        ledgers: impl IntoIterator<Item = LedgerId>,
    ) -> Result<(), DeleteLedgersError> {
        let ledgers: Vec<_> = ledgers.into_iter().collect();
        let ask = |running: &Running| {
            let (done, told) = oneshot::channel();
            let change = Change::Delete(Deletion::new(ledgers.clone(), done));
            let pushed = running.bookie.changes.push(change, REQUEST_BYTES);
            (running.bookie.id.clone(), pushed.map(|()| told).map_err(|(_, why)| why.into()))
        };
        let asked: Vec<_> = self.bookies.values().map(ask).collect();
        let mut result = Ok(());
        for (bookie, asked) in asked {
            let deleted = match asked {
                // A bookie that closes meanwhile drops its end.
                Ok(told) => told.await.unwrap_or(Err(BookieError::Unreachable)),
                Err(error) => Err(error),
            };
            let deleted = deleted.map_err(|error| DeleteLedgersError { bookie, error });
            result = result.and(deleted);
        }
        result
    }
}

impl BookieTransport for DurableBookies {
    fn submit(&self, bookie: &BookieId, batch: &mut Vec<Request>, sink: &Arc<dyn CompletionSink>) {
        let mut refused = Vec::new();
        match self.bookies.get(bookie) {
            Some(running) => running.bookie.accept(batch, sink, &mut refused),
            None => {
                let unreachable = |request: Request| Response {
                    id: request.id,
                    bookie: bookie.clone(),
                    instance: None,
                    result: Err(BookieError::Unreachable),
                };
                refused.extend(batch.drain(..).map(unreachable));
            }
        }
        if !refused.is_empty() {
            sink.complete(&mut refused);
        }
    }

    fn since_last_add(&self, bookie: &BookieId) -> Option<Duration> {
        self.bookies.get(bookie)?.bookie.activity.since_last_add()
    }

    fn since_last_read(&self, bookie: &BookieId) -> Option<Duration> {
        self.bookies.get(bookie)?.bookie.activity.since_last_read()
    }
}

impl fmt::Debug for DurableBookies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bookies = self.bookies.values().map(|running| &running.bookie);
        f.debug_list().entries(bookies).finish()
    }
}

impl Drop for DurableBookies {
    fn drop(&mut self) {
        // All are told first, so that they end side by side.
        self.bookies.values().for_each(Running::close);
        for running in std::mem::take(&mut self.bookies).into_values() {
            running.join();
        }
    }
}

impl Running {
    fn start(bookie: Arc<Bookie>) -> Result<Self, OpenBookieError> {
        let work: [fn(&Bookie); THREADS] = [Bookie::make_changes, Bookie::serve_reads];
        let mut running = Self { bookie, threads: Vec::with_capacity(THREADS) };
        for (verb, run) in ["write", "read"].into_iter().zip(work) {
            let bookie = running.bookie.clone();
            let thread = std::thread::Builder::new()
                .name(format!("{verb} {}", bookie.id))
                .spawn(move || run(&bookie));
            match thread {
                Ok(thread) => running.threads.push(thread),
                Err(error) => {
                    let (bookie, reason) = (running.bookie.id.clone(), error.to_string());
                    (running.threads.len()..THREADS).for_each(|_| running.bookie.leave());
                    running.join();
                    return Err(OpenBookieError::NoThreads { bookie, reason });
                }
            }
        }
        Ok(running)
    }

    fn close(&self) {
        self.bookie.changes.close();
        self.bookie.reads.close();
    }

    fn join(self) {
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!(bookie = %self.bookie.id, "a bookie thread panicked");
            }
        }
    }
}

/// How many threads a bookie has.
const THREADS: usize = 2;

#[cfg(test)]
mod tests;
