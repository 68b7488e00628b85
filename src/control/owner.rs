//! A region that this process holds, and its socket.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use georepl::cursor::ManagedLedger;
use georepl::replicator::{EmbeddedTopic, EmbeddedTopics};
use georepl::{Absent, ClusterError, Misplaced, MissingBookie, OpenRegionError, Region};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::framing::{self, Broken, Duplex, Frame, Inbox, Outbox};
use super::lanes::Lanes;
use super::ledgers::Ledgers;
use super::lock_file::Seat;
use super::protocol::{Command, Holder, Purpose, Reply, Request, Run, VERSION};
use super::request::{self, HowFar, Taken, looked, told};
use super::{
    consume, links, protocol, publish, pulsar, quarantine, replicate, session, socket, topics,
};
use crate::config::{Cluster, Location};
use crate::control::failure::{Exit, Failure, say};

/// A region that this process holds, and serves on its socket.
pub(crate) struct Host {
    pub(super) region: Arc<Region>,
    location: Location,
    /// None in a directory, which the region itself holds.
    seat: Option<Seat>,
    purpose: Purpose,
    socket: PathBuf,
    pub(super) lanes: Lanes,
    closing: watch::Sender<bool>,
    misplaced: watch::Sender<Option<Failure>>,
    accepting: Mutex<Option<JoinHandle<()>>>,
    serving: Mutex<JoinSet<()>>,
}

/// The way to a region.
pub(crate) enum Attached {
    /// Another process holds it.
    Remote(UnixStream),
    /// This one does.
    Local(Arc<Host>),
}

/// Finds the process that holds a region, or becomes it. One that serves nobody has `patience` to begin to serve, or to
/// end.
pub(crate) async fn attach(
    location: &Location,
    absent: Absent,
    patience: Duration,
    purpose: Purpose,
) -> Result<Attached, Failure> {
    let begun = Instant::now();
    loop {
        if let Some(stream) = socket::connect(&location.seat()).await? {
            return Ok(Attached::Remote(stream));
        }
        match Host::open(location, absent, purpose).await {
            Ok(host) => return Ok(Attached::Local(host)),
            // Its holder may be about to serve, or to end.
            Err(Held::Elsewhere(_)) if begun.elapsed() < patience => {
                tokio::time::sleep(PAUSE).await
            }
            Err(Held::Elsewhere(why)) => {
                let message = format!("{why}; it does not serve other processes");
                return Err(Failure::new(Exit::Unreachable, message));
            }
            Err(Held::Not(failure)) => return Err(failure),
        }
    }
}

/// Who is at the other end; none if it was about to end.
pub(crate) async fn holder(
    location: &Location,
    stream: UnixStream,
) -> Result<Option<Holder>, Failure> {
    let request = Request { georepl: VERSION, command: Command::Holder };
    let told = async {
        let (mut inbox, _outbox) = framing::ask(Box::new(stream), &request).await?;
        while let Some(Frame::Word(word)) = inbox.next().await? {
            match framing::parse(&word)? {
                Reply::Taken | Reply::Progress(_) => {}
                Reply::Done(holder) => return Ok(Some(Ok(holder))),
                Reply::Failed(failure) => return Ok(Some(Err(failure))),
            }
        }
        Ok::<_, Broken>(None)
    };
    match tokio::time::timeout(framing::ANSWER, told).await {
        Ok(Ok(Some(Ok(holder)))) => {
            serde_json::from_value(holder).map(Some).map_err(Failure::failed)
        }
        Ok(Ok(Some(Err(failure)))) => Err(failure),
        Ok(Ok(None) | Err(Broken::Connection(_))) => Ok(None),
        Ok(Err(broken)) => Err(Failure::new(Exit::Unreachable, broken)),
        Err(_) => Err(framing::silent(location)),
    }
}

/// Why a region cannot be held by this process.
enum Held {
    /// Why, in words.
    Elsewhere(String),
    Not(Failure),
}

impl Host {
    async fn open(
        location: &Location,
        absent: Absent,
        purpose: Purpose,
    ) -> Result<Arc<Self>, Held> {
        let socket = socket::of(&location.seat()).map_err(Held::Not)?;
        let (region, seat) = match location {
            Location::Directory(directory) => {
                (in_directory(directory, absent, purpose).await?, None)
            }
            Location::Cluster(cluster) => {
                let seat = Seat::take(&location.seat()).map_err(Held::Not)?;
                let elsewhere = || {
                    Held::Elsewhere(format!("another process uses {location}; stop that one first"))
                };
                let seat = seat.ok_or_else(elsewhere)?;
                (on_cluster(cluster, absent).await.map_err(Held::Not)?, Some(seat))
            }
        };
        for missing in region.missing() {
            say(missing);
        }
        Self::of(region, location, seat, socket, purpose).map_err(Held::Not)
    }

    /// Serves a region that this process has opened.
    pub(super) fn of(
        region: Region,
        location: &Location,
        seat: Option<Seat>,
        socket: PathBuf,
        purpose: Purpose,
    ) -> Result<Arc<Self>, Failure> {
        let listener = socket::bind(&socket).map_err(|error| {
            Failure::failed(format!("cannot serve on {}: {error}", socket.display()))
        })?;
        let host = Arc::new(Self {
            region: Arc::new(region),
            // For people who are elsewhere.
            location: location.clone().absolute(),
            seat,
            purpose,
            socket,
            lanes: Lanes::default(),
            closing: watch::Sender::new(false),
            misplaced: watch::Sender::new(None),
            accepting: Mutex::default(),
            serving: Mutex::default(),
        });
        let accepting = tokio::spawn(accept(listener, Arc::downgrade(&host)));
        *host.accepting.lock() = Some(accepting);
        Ok(host)
    }

    /// Serves a connection.
    pub(crate) fn serve(self: &Arc<Self>, stream: Box<dyn Duplex>) {
        let host = self.clone();
        let mut serving = self.serving.lock();
        while serving.try_join_next().is_some() {}
        serving.spawn(async move { host.converse(stream).await });
    }

    /// Lets the commands of others come to their end, those that would go on for ever at once, and closes the region.
    pub(crate) async fn close(&self) -> Result<(), Failure> {
        // First, so that nobody comes any more who would not be served. Another region may be in that place by now.
        if self.in_place().is_ok() && self.seat.as_ref().is_none_or(Seat::is_in_place) {
            let _ = fs::remove_file(&self.socket);
        }
        if let Some(accepting) = self.accepting.lock().take() {
            accepting.abort();
        }
        self.closing.send_replace(true);
        let mut serving = std::mem::take(&mut *self.serving.lock());
        // Whoever does not take their answer, or whom storage holds, is not waited for any longer.
        let served = async { while serving.join_next().await.is_some() {} };
        if tokio::time::timeout(SERVED, served).await.is_err() {
            serving.shutdown().await;
        }
        self.region.close().await.map_err(Failure::failed)
    }

    /// Resolves when the process is about to let go of the region.
    pub(super) async fn closing(&self) {
        let mut closing = self.closing.subscribe();
        // The sender lives as long as this object.
        let _ = closing.wait_for(|closing| *closing).await;
    }

    /// Where the region is.
    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    /// Refuses what would be done to a region whose directory has gone from its place: what is written there now may be
    /// found by nobody. A cluster is found, whatever becomes of this machine's way to whoever holds it.
    pub(super) fn in_place(&self) -> Result<(), Failure> {
        match self.region.misplaced() {
            // What is there can be read.
            None | Some(Misplaced::Metadata(_)) => return Ok(()),
            Some(Misplaced::Directory(_)) => {}
        }
        let (location, region) = (&self.location, self.region.name());
        let process = std::process::id();
        let then = match self.purpose {
            Purpose::Serve => "that process ends",
            Purpose::Command => "end that process",
        };
        let failure = Failure::failed(format!(
            "{location} was renamed or removed while process {process} held region {region} there; {then}; use the \
             region where it is now, or put it back"
        ));
        self.misplaced.send_replace(Some(failure.clone()));
        Err(failure)
    }

    /// Refuses what would be written to a region whose directory or metadata has gone from its place.
    pub(super) fn writable(&self) -> Result<(), Failure> {
        self.in_place()?;
        let Some(Misplaced::Metadata(file)) = self.region.misplaced() else { return Ok(()) };
        let (process, region) = (std::process::id(), self.region.name());
        Err(Failure::failed(format!(
            "{} was removed or replaced while process {process} held region {region}, which takes nothing more and can \
             be read; put the file back, or end that process and restore the file from a copy",
            file.display()
        )))
    }

    /// Resolves when somebody has found the region's directory gone from its place.
    pub(crate) async fn misplaced(&self) -> Failure {
        let mut misplaced = self.misplaced.subscribe();
        let found = misplaced.wait_for(Option::is_some).await;
        let found = found.expect("the sender lives as long as this object").clone();
        found.expect("it was waited for")
    }

    /// The failure of a command that is cut short by it, and what to do then.
    pub(super) fn ending(&self, then: impl std::fmt::Display) -> Failure {
        let region = self.region.name();
        Failure::new(Exit::Ended, format!("the process that held region {region} ended; {then}"))
    }

    /// A topic that must be there.
    pub(super) async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Failure> {
        match self.region.existing_topic(name).await {
            Ok(Some(topic)) => Ok(topic),
            Ok(None) => Err(self.has_no_topic(name)),
            Err(message) => Err(Failure::failed(message)),
        }
    }

    /// An existing topic, for reading only.
    pub(super) async fn inspect(&self, name: &str) -> Result<ManagedLedger, Failure> {
        let view = self.region.inspect_topic(name).await.map_err(Failure::failed)?;
        view.ok_or_else(|| self.has_no_topic(name))
    }

    /// An existing topic. A dry run does not take ownership of it.
    pub(super) async fn ledger(&self, name: &str, run: Run) -> Result<ManagedLedger, Failure> {
        match run {
            Run::Real => Ok(self.topic(name).await?.ledger().clone()),
            Run::Dry => self.inspect(name).await,
        }
    }

    pub(super) fn has_no_topic(&self, name: &str) -> Failure {
        let region = self.region.name();
        Failure::failed(format!(
            "there is no topic {name} in region {region}; see georepl topic list"
        ))
    }

    /// A topic that is made if need be.
    pub(super) async fn topic_or_new(&self, name: &str) -> Result<EmbeddedTopic, Failure> {
        self.region.topic(name).await.map_err(Failure::failed)
    }

    async fn converse(self: &Arc<Self>, stream: Box<dyn Duplex>) {
        let Some(Taken { command, mut inbox, mut outbox }) =
            request::take(stream, |_| self.in_place()).await
        else {
            return;
        };
        let outcome = self.carry_out(command, &mut inbox, &mut outbox).await;
        request::tell(&mut outbox, outcome).await;
    }

    async fn carry_out(
        self: &Arc<Self>,
        command: Command,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Value, Failure> {
        let how_far = HowFar::default();
        match command {
            Command::Holder => told(Holder {
                region: self.region.name().to_string(),
                process: std::process::id(),
                purpose: self.purpose,
            }),
            Command::Publish { so_far } => told(publish::run(self, so_far, inbox, outbox).await?),
            Command::Consume { topic, from, count, until } => {
                let what = consume::What { topic, from, count, until };
                told(consume::run(self, what, inbox, outbox).await?)
            }
            Command::Replicate(asked) => told(replicate::run(self, asked, inbox, outbox).await?),
            Command::Check { to, topics } => {
                let look = Box::pin(pulsar::check(self, &to, topics, &how_far));
                told(looked(inbox, outbox, &how_far, look).await?)
            }
            Command::Receive { cluster, topic, owner, counter, incarnation, revision } => {
                let opening =
                    session::opening(cluster, topic, owner, counter, incarnation, revision);
                told(session::run(self, opening, inbox, outbox).await?)
            }
            Command::Status { topics } => {
                let look = topics::status(self, topics, &how_far);
                told(looked(inbox, outbox, &how_far, look).await?)
            }
            Command::Why { topics } => {
                let look = links::why(self, topics, &how_far);
                told(looked(inbox, outbox, &how_far, look).await?)
            }
            Command::StatsInternal { topic } => {
                let look = topics::internal(self, topic);
                told(looked(inbox, outbox, &how_far, look).await?)
            }
            Command::AllStatsInternal => {
                let look = topics::all_internal(self, &how_far);
                told(looked(inbox, outbox, &how_far, look).await?)
            }
            Command::Ledger(command) => {
                Ledgers::of(&self.region).carry_out(command, inbox, outbox).await
            }
            Command::Move { topic, remote, how, run, consent } => {
                told(links::moved(self, topic, remote, how, run, consent).await?)
            }
            Command::Quorums { set } => told(topics::quorums(self, set).await?),
            Command::Topics => told(self.region.topics().await.map_err(Failure::failed)?),
            Command::TrimTopic { topic } => told(topics::trim(self, topic).await?),
            Command::Retention { topic, seconds, bytes, run, consent } => {
                let change = topics::Retain { seconds, bytes };
                told(topics::retain(self, topic, change, run, consent).await?)
            }
            Command::Quarantine { topic, remote } => {
                told(quarantine::list(self, topic, remote).await?)
            }
            Command::Settle { topic, remote, ledger, entry, how, run, consent } => {
                let position = protocol::position(ledger, entry);
                let what = quarantine::What { topic, remote, position, how };
                told(quarantine::settle(self, what, run, consent).await?)
            }
            Command::TerminateTopic { topic, consent } => {
                told(topics::terminate(self, topic, consent).await?)
            }
            Command::DeleteTopic { topic, consent } => {
                told(topics::delete(self, topic, consent).await?)
            }
        }
    }
}

async fn accept(listener: UnixListener, host: std::sync::Weak<Host>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let Some(host) = host.upgrade() else { return };
                host.serve(Box::new(stream));
            }
            Err(error) => {
                // Out of file descriptors, as a rule: some will be closed.
                tracing::warn!("a connection was not accepted: {error}");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn in_directory(directory: &Path, absent: Absent, purpose: Purpose) -> Result<Region, Held> {
    let builder = match purpose {
        Purpose::Serve => Region::builder(),
        Purpose::Command => Region::builder().defer_cleanup(),
    };
    let builder = builder.ledgers(Location::directory_ledger_config());
    let region = builder.absent(absent).open(directory).await;
    region.map_err(|error| match error {
        error @ OpenRegionError::InUse { .. } => Held::Elsewhere(error.to_string()),
        OpenRegionError::TooFewBookies { opened, needed, ref missing, .. } => {
            let then = until_it_opens(directory, needed - opened, missing);
            Held::Not(Failure::failed(format!("{error}; {then}")))
        }
        error => Held::Not(Failure::failed(error)),
    })
}

async fn on_cluster(cluster: &Cluster, absent: Absent) -> Result<Region, Failure> {
    let storage = cluster.connect().await?;
    let builder = Region::builder().ledgers(cluster.ledger_config()).absent(absent);
    let builder = match cluster.name() {
        Some(name) => builder.name(name),
        None => builder,
    };
    builder.on(&storage).await.map_err(|error| match error {
        ClusterError::NoName => Failure::new(
            Exit::Usage,
            format!(
                "{cluster} has no region yet; give the one that is begun a name: {cluster}#NAME"
            ),
        ),
        error => Failure::failed(format!("{cluster}: {error}")),
    })
}

/// What to do, in order, about a region that has too few bookies to be opened, so that nothing can be checked.
fn until_it_opens(directory: &Path, lacking: usize, missing: &[MissingBookie]) -> String {
    let at = directory.display();
    let renew: Vec<_> = missing.iter().map(|missing| missing.bookie.to_string()).collect();
    let bookies = if lacking == 1 { "bookie" } else { "bookies" };
    format!(
        "1. put back the files that are only away, and make room if the disk is full; 2. if the region still does not open, \
         renew {lacking} {bookies} whose files are lost for good, of {}: \
         georepl bookie renew --region {at} BOOKIE --yes (what only those held is gone \
         for good); 3. see what has lost copies: georepl ledger check --region {at}; 4. renew the others",
        renew.join(", ")
    )
}

/// How long the commands of others have to come to their end.
const SERVED: Duration = Duration::from_secs(15);
/// How long the next holder waits for one that has said that it ends.
pub(crate) const ENDING: Duration = SERVED.saturating_add(PATIENCE);
/// How long a region may be held by a process that does not serve it yet or no more, or that ends just when it is asked.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);
/// Before it is looked for again.
pub(crate) const PAUSE: Duration = Duration::from_millis(20);
