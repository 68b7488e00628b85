//! The state of the process that owns a region, and its listener.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use georepl::admin::Admin;
use georepl::manager::Manager;
use georepl::storage::net::{Admission, Clients};
use georepl::{Misplaced, Region};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::{JoinHandle, JoinSet};

use super::failure::{Exit, Failure};
use super::framing::{Duplex, HANDSHAKE_TIMEOUT};
use super::lock_file::LockFile;
use super::overrides::Overrides;
use super::protocol::Purpose;
use super::read_budget::ReadBudget;
use super::socket;
use crate::config::{Location, Pulsar};

/// A command fails after metadata writes have failed in two such periods in a row.
const FAILURE_PERIOD: Duration = Duration::from_secs(8);
/// How long a shutdown waits for commands in progress.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The connections that may have sent nothing yet. A further one takes the place of the oldest.
const SILENT_CLIENTS_MAX: usize = 256;
/// The delay before another attempt to reach an owner.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Serves one connection. It is a parameter because `replicate` can make this process the owner of
/// the remote region, which then needs the same handler.
pub(super) type Handler = fn(Arc<Owner>, Box<dyn Duplex>) -> BoxFuture<'static, ()>;

/// Reads a daemon's configuration file again, if that is the file which the client means.
pub(crate) type Reloader =
    Box<dyn Fn(Option<PathBuf>) -> BoxFuture<'static, Result<(), georepl::Error>> + Send + Sync>;

/// A region that this process owns and serves on its socket.
pub(crate) struct Owner {
    pub(super) admin: Admin,
    pub(super) purpose: Purpose,
    pub(super) handler: Handler,
    pub(super) overrides: Overrides,
    pub(super) read_budget: ReadBudget,
    pub(super) location: Location,
    /// With its lock file, unless it is in a region's directory. A Pulsar source has a socket only
    /// in a daemon, because any process works on it directly.
    socket: OnceLock<(PathBuf, Option<LockFile>)>,
    pub(super) reloader: OnceLock<Reloader>,
    closing: watch::Sender<bool>,
    /// Whether a daemon has asked for the region. It has a receiver if this process can do without.
    handover: watch::Sender<bool>,
    misplaced: watch::Sender<Option<Failure>>,
    listener: Mutex<Option<JoinHandle<()>>>,
    connections: Mutex<JoinSet<()>>,
    streams: Semaphore,
}

impl Owner {
    /// Starts serving a region that this process has opened.
    pub(super) fn listen(
        region: Region,
        location: &Location,
        lock_file: Option<LockFile>,
        purpose: Purpose,
        handler: Handler,
    ) -> Result<Arc<Self>, Failure> {
        // Clients have other working directories.
        let absolute = location.clone().absolute();
        let admin = Admin::new(Manager::new(Arc::new(region))).address(&absolute);
        let owner = Arc::new(Self::new(admin, absolute, purpose, handler));
        owner.bind(&location.socket_directory(), lock_file)?;
        Ok(owner)
    }

    fn bind(
        self: &Arc<Self>,
        directory: &Path,
        lock_file: Option<LockFile>,
    ) -> Result<(), Failure> {
        let socket = socket::path_in(directory)?;
        let listener = socket::bind(&socket).map_err(|error| {
            Failure::failed(format!("cannot listen on {}: {error}", socket.display()))
        })?;
        self.socket.get_or_init(|| (socket, lock_file));
        *self.listener.lock() = Some(tokio::spawn(accept(listener, Arc::downgrade(self))));
        Ok(())
    }

    /// Accepts `reload`. An owner without a socket gets one in `directory`.
    pub(crate) fn serve_reloads(
        self: &Arc<Self>,
        reloader: Reloader,
        directory: &Path,
    ) -> Result<(), Failure> {
        self.reloader.get_or_init(|| reloader);
        if self.socket.get().is_some() {
            return Ok(());
        }
        let taken = || Failure::failed("another daemon runs with the same file");
        self.bind(directory, Some(LockFile::acquire(directory)?.ok_or_else(taken)?))
    }

    /// Serves only this process's commands. It does not contact the cluster yet.
    pub(super) fn of_pulsar(
        address: &Pulsar,
        purpose: Purpose,
        handler: Handler,
    ) -> Result<Arc<Self>, Failure> {
        let location = Location::Pulsar(Box::new(address.clone())).absolute();
        let manager = Manager::for_pulsar(address.source()?);
        address.reading.apply_to_manager(&manager);

        let admin = Admin::new(manager).address(&location);
        Ok(Arc::new(Self::new(admin, location, purpose, handler)))
    }

    fn new(admin: Admin, location: Location, purpose: Purpose, handler: Handler) -> Self {
        Self {
            admin,
            purpose,
            handler,
            location,
            overrides: Overrides::default(),
            read_budget: ReadBudget::default(),
            socket: OnceLock::new(),
            reloader: OnceLock::new(),
            closing: watch::Sender::new(false),
            handover: watch::Sender::new(false),
            misplaced: watch::Sender::new(None),
            listener: Mutex::default(),
            connections: Mutex::default(),
            streams: Semaphore::new(Clients::Streams.limit(Semaphore::MAX_PERMITS)),
        }
    }

    pub(crate) fn admin(&self) -> &Admin {
        &self.admin
    }

    pub(super) fn name(&self) -> &str {
        self.admin.manager().name()
    }

    /// Fails for a Pulsar source.
    pub(crate) fn region(&self) -> Result<&Arc<Region>, Failure> {
        Ok(self.admin.try_region()?)
    }

    /// Serves a connection in the background.
    pub(crate) fn serve(self: &Arc<Self>, stream: Box<dyn Duplex>) {
        let mut connections = self.connections.lock();
        while connections.try_join_next().is_some() {}
        connections.spawn((self.handler)(self.clone(), stream));
    }

    /// Admits a command that can stay connected without a limit, so that such commands leave descriptors for the others.
    pub(super) fn admit_stream(&self) -> Result<SemaphorePermit<'_>, Failure> {
        self.streams.try_acquire().map_err(|_| {
            Failure::failed(format!(
                "process {}, the owner of region {}, already serves as many publish, consume and replicate \
                 commands as its limit on open files allows; end some of them, or raise its ulimit -n",
                std::process::id(),
                self.name()
            ))
        })
    }

    /// Ends the streaming commands, waits for the others, and closes the region.
    pub(crate) async fn close(&self) -> Result<(), Failure> {
        // If the directory was replaced, the socket there belongs to another region.
        if self.in_place().is_ok()
            && let Some((socket, lock_file)) = self.socket.get()
            && lock_file.as_ref().is_none_or(LockFile::is_in_place)
        {
            let _ = fs::remove_file(socket);
        }
        if let Some(listener) = self.listener.lock().take() {
            listener.abort();
        }
        self.closing.send_replace(true);
        let mut connections = std::mem::take(&mut *self.connections.lock());
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            connections.shutdown().await;
        }
        self.admin.manager().shutdown().await;
        let Ok(region) = self.region() else { return Ok(()) };
        region.close().await.map_err(Failure::failed)
    }

    /// Lets a daemon ask for the region while the future lives. It resolves to false if this owner
    /// is dropped first.
    pub(crate) fn offer_handover(&self) -> impl Future<Output = bool> + use<> {
        let mut asked = self.handover.subscribe();
        async move { asked.wait_for(|asked| *asked).await.is_ok() }
    }

    /// Whether this process will release the region.
    pub(super) fn request_handover(&self) -> bool {
        self.handover.send(true).is_ok() || *self.handover.borrow()
    }

    /// Resolves when the shutdown begins.
    pub(super) async fn closing(&self) {
        // `self` owns the sender.
        let _ = self.closing.subscribe().wait_for(|closing| *closing).await;
    }

    /// The failure of a command that the shutdown interrupts.
    pub(super) fn shut_down(&self, remedy: impl std::fmt::Display) -> Failure {
        let region = self.name();
        Failure::new(Exit::Ended, format!("the owner of region {region} shut down; {remedy}"))
    }

    /// Fails if the region's directory was renamed or removed, because writes would be lost.
    pub(super) fn in_place(&self) -> Result<(), Failure> {
        let Ok(Some(Misplaced::Directory(_))) = self.region().map(|it| it.misplaced()) else {
            return Ok(());
        };
        let (location, region, process) = (&self.location, self.name(), std::process::id());
        let next = match self.purpose {
            Purpose::Serve => "that process is exiting",
            Purpose::Command => "stop that process",
        };
        let failure = Failure::failed(format!(
            "{location} was renamed or removed while process {process} owned region {region}; \
             {next}; use the region at its new path, or move it back"
        ));
        self.misplaced.send_replace(Some(failure.clone()));
        Err(failure)
    }

    /// Also fails if both metadata files were removed or replaced. The region is still readable then.
    pub(super) fn writable(&self) -> Result<(), Failure> {
        self.in_place()?;
        let Some(Misplaced::Metadata(file)) = self.region()?.misplaced() else { return Ok(()) };
        let (file, process, region) = (file.display(), std::process::id(), self.name());
        Err(Failure::failed(format!(
            "{file} and its mirror were removed or replaced while process {process} owned region \
             {region}, which is now read-only; move one of them back, or stop that process and restore the whole region"
        )))
    }

    /// Resolves if the metadata file keeps refusing writes, as on a full disk. The library retries those
    /// without a limit.
    pub(super) async fn metadata_fails(&self) -> Failure {
        let mut periods = 0;
        loop {
            tokio::time::sleep(FAILURE_PERIOD).await;
            let failure = self.region().ok().and_then(|it| it.store().last_disk_failure());
            match failure.filter(|(time, _)| time.elapsed() < FAILURE_PERIOD) {
                Some((_, cause)) if periods > 0 => {
                    return Failure::failed(format!("cannot write the region's metadata: {cause}"));
                }
                failure => periods = u32::from(failure.is_some()),
            }
        }
    }

    /// Resolves when a command finds that the region's directory was renamed or removed.
    pub(crate) async fn misplaced(&self) -> Failure {
        let mut misplaced = self.misplaced.subscribe();
        let found = misplaced.wait_for(Option::is_some).await;
        found.expect("`self` owns the sender").clone().expect("the wait ends on `Some`")
    }
}

async fn accept(listener: UnixListener, owner: Weak<Owner>) {
    let admission = Admission::new(Clients::Commands, SILENT_CLIENTS_MAX);
    let mut silent = JoinSet::new();
    loop {
        let ((stream, _), ticket) = admission.accept(|| listener.accept()).await;
        if owner.strong_count() == 0 {
            return;
        }
        while silent.try_join_next().is_some() {}
        let owner = owner.clone();
        silent.spawn(async move {
            // `readable` can return before any data has arrived. Longer reads bypass this buffer.
            let mut stream = BufReader::with_capacity(1, stream);
            let has_spoken = tokio::select! {
                biased;
                first = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.fill_buf()) => first.is_ok(),
                () = ticket.evicted() => false,
            };
            if has_spoken && let Some(owner) = owner.upgrade() {
                owner.serve(Box::new(stream));
            }
        });
    }
}
