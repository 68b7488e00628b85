//! A metadata store on the local disk.
//!
//! All keys are [in memory](state), and [two files](mirror) store them. One thread applies the operations that arrived
//! during the previous commit in their order, commits once, and responds to all of them. Ephemeral keys are never in the
//! files; only their versions are counted there.

mod mirror;
mod replica;
mod rows;
mod state;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use self::mirror::Mirror;
use self::state::State;
use super::exchange::Version;
use super::leases::WriterLeases;
use super::store::{Expected, MetadataError, MetadataStore, Versioned};
use crate::disk::{
    Disk, Door, FileError, METADATA_FILES, OpenFileError, Patience, Presence, Refused, WorkQueue,
};
use crate::id::LedgerId;

/// How many operations may wait. Beyond that they fail as unavailable, which callers have to expect anyway.
const QUEUE_OPERATIONS_MAX: usize = 1 << 16;

/// How many bytes of values may wait.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// What an operation without a value counts for in the queue, in bytes.
const OPERATION_BYTES: usize = 64;

/// A [`MetadataStore`] in two files of a disk. A change is durable in both before its response, so the store survives
/// the damage or loss of either one. Its session is this handle.
///
/// Dropping it completes the accepted operations, closes the files and waits for the thread.
pub struct LocalMetadataStore {
    file: PathBuf,
    operations: Arc<WorkQueue<Box<dyn Operation>>>,
    thread: Option<JoinHandle<()>>,
    leases: WriterLeases,
    health: Arc<Mutex<DiskHealth>>,
}

#[derive(Default)]
struct DiskHealth {
    last_failure: Option<(Instant, String)>,
    warning: Option<String>,
}

/// A request to the thread. If it is dropped without a response, its outcome is unknown.
trait Operation: Send {
    fn apply(&mut self, state: &mut State);
    /// Responds after the commit. If that has failed, its changes may have been undone.
    fn respond(self: Box<Self>, committed: Result<(), &FileError>, state: &mut State);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    /// With the size of its value.
    Write(usize),
}

struct Request<F, R> {
    key: String,
    kind: Kind,
    run: F,
    response: Option<Response<R>>,
    done: oneshot::Sender<Response<R>>,
}

type Response<R> = Result<R, MetadataError>;

impl<F, R> Operation for Request<F, R>
where
    F: Fn(&mut State, &str) -> Response<R> + Send,
    R: Send,
{
    fn apply(&mut self, state: &mut State) {
        self.response = Some((self.run)(state, &self.key));
    }

    fn respond(self: Box<Self>, committed: Result<(), &FileError>, state: &mut State) {
        let response = match committed {
            Ok(()) => self.response.expect("every operation of a commit was applied"),
            // The first result may show a change that was undone.
            Err(_) if self.kind == Kind::Read => (self.run)(state, &self.key),
            Err(error) => {
                Err(MetadataError::Unavailable { key: self.key, reason: error.to_string() })
            }
        };
        // The caller may have dropped its future.
        let _ = self.done.send(response);
    }
}

impl LocalMetadataStore {
    /// Opens the store on a disk, or creates an empty one. A missing, damaged or outdated file is written again from the
    /// other. If the future is dropped, the store is opened and closed again, and the files are in use until then.
    ///
    /// # Errors
    /// [`OpenFileError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open(disk: Arc<dyn Disk>) -> Result<Self, OpenFileError> {
        Self::open_file(disk, Presence::MayBeNew).await
    }

    /// Opens a store that was there before. One that is gone or empty is refused, and none is begun in its place.
    /// Otherwise as [`open`](Self::open).
    ///
    /// # Errors
    /// [`OpenFileError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open_existing(disk: Arc<dyn Disk>) -> Result<Self, OpenFileError> {
        Self::open_file(disk, Presence::MustExist).await
    }

    fn open_file(
        disk: Arc<dyn Disk>,
        presence: Presence,
    ) -> BoxFuture<'static, Result<Self, OpenFileError>> {
        Box::pin(async move {
            let file = disk.locate(METADATA_FILES[0]);
            let opening = spawn_blocking(move || Mirror::open(&disk, presence));
            // A runtime that is shutting down drops its blocking tasks.
            let (mirror, content) = opening.await.unwrap_or_else(|error| {
                Err(OpenFileError::Disk { file: file.clone(), reason: error.to_string() })
            })?;
            let operations = Arc::new(WorkQueue::new(QUEUE_OPERATIONS_MAX, QUEUE_BYTES_MAX));
            let health = DiskHealth { last_failure: None, warning: mirror.warning() };
            let health = Arc::new(Mutex::new(health));
            let (queue, reported) = (operations.clone(), health.clone());
            let run = move || serve(mirror, State::new(content), &queue, &reported);
            let thread = std::thread::Builder::new().name("metadata".into()).spawn(run);
            let thread = thread.map_err(|error| OpenFileError::NoThread {
                file: file.clone(),
                reason: error.to_string(),
            })?;
            let leases = WriterLeases::exclusive();
            Ok(Self { file, operations, thread: Some(thread), leases, health })
        })
    }

    async fn request<R: Send + 'static>(
        &self,
        key: &str,
        kind: Kind,
        run: impl Fn(&mut State, &str) -> Response<R> + Send + 'static,
    ) -> Response<R> {
        let (done, response) = oneshot::channel();
        let operation: Box<dyn Operation> =
            Box::new(Request { key: key.to_owned(), kind, run, response: None, done });
        let bytes = match kind {
            Kind::Read => OPERATION_BYTES,
            Kind::Write(value_bytes) => OPERATION_BYTES + value_bytes,
        };
        let unavailable =
            |reason: &str| MetadataError::Unavailable { key: key.into(), reason: reason.into() };
        self.operations.push(operation, bytes).map_err(|(_, why)| match why {
            Refused::Full => unavailable("too many operations are waiting"),
            Refused::Closed => unavailable("the store is closing"),
        })?;
        response.await.map_err(|_| {
            let file = self.file.display();
            unavailable(&format!("{file} was closed, or its thread stopped; see the log"))
        })?
    }
}

#[async_trait]
impl MetadataStore for LocalMetadataStore {
    fn writer_leases(&self) -> WriterLeases {
        self.leases.clone()
    }

    fn last_disk_failure(&self) -> Option<(Instant, String)> {
        self.health.lock().last_failure.clone()
    }

    fn disk_warning(&self) -> Option<String> {
        self.health.lock().warning.clone()
    }

    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.request(key, Kind::Read, |state, key| Ok(state.get(key).cloned())).await
    }

    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        let kind = Kind::Write(value.len());
        self.request(key, kind, move |state, key| state.put(key, &value, expected)).await
    }

    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError> {
        let kind = Kind::Write(value.len());
        self.request(key, kind, move |state, key| state.create_ephemeral(key, &value)).await
    }

    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.request(key, Kind::Write(0), move |state, key| state.delete(key, version)).await
    }

    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.request(key, Kind::Read, |state, key| Ok(state.children(key))).await
    }

    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        self.request("a ledger id", Kind::Write(0), |state, _| Ok(state.allocate_ledger_id())).await
    }
}

impl fmt::Debug for LocalMetadataStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalMetadataStore").finish_non_exhaustive()
    }
}

impl Drop for LocalMetadataStore {
    fn drop(&mut self) {
        self.operations.close();
        let ended = self.thread.take().map(JoinHandle::join);
        if let Some(Err(_)) = ended {
            tracing::error!("the metadata store's thread panicked");
        }
    }
}

/// The queue of the thread, as long as that runs. When it ends, orderly or not, what is in the queue is dropped, and
/// with it the outcome is unknown.
struct Serving<'q>(&'q WorkQueue<Box<dyn Operation>>);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        drop(self.0.end());
    }
}

/// Applies operations until the queue is closed.
fn serve(
    mut mirror: Mirror,
    mut state: State,
    queue: &WorkQueue<Box<dyn Operation>>,
    health: &Mutex<DiskHealth>,
) {
    let _serving = Serving(queue);
    let (mut operations, mut patience) = (Vec::new(), Patience::Wait);
    loop {
        let door = queue.take_into(&mut operations, patience);
        if operations.is_empty() && door == Door::Closed {
            return mirror.scrub_if_due(state.content(), true);
        }
        let before = state.content().counters.sum();
        operations.iter_mut().for_each(|operation| operation.apply(&mut state));
        let mut committed = Ok(());
        if state.content().counters.sum() != before {
            committed = mirror.commit(state.content(), &state.changed_keys());
            patience = Patience::after_commit(operations.len());
        }
        match &committed {
            // A moved file has the changes, so a caller that reads them back can still close its ledger.
            Ok(()) | Err(FileError::Misplaced { .. }) => state.keep(),
            Err(_) => state.undo(),
        }
        if let Err(error) = &committed {
            tracing::error!(%error, "cannot write the metadata");
            health.lock().last_failure = Some((Instant::now(), error.to_string()));
        }
        mirror.create_missing(state.content());
        health.lock().warning = mirror.warning();
        for operation in operations.drain(..) {
            operation.respond(committed.as_ref().copied(), &mut state);
        }
        mirror.scrub_if_due(state.content(), false);
    }
}

#[cfg(test)]
mod tests;
