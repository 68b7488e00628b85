//! Turns the address of a remote into a [`Remote`].
//!
//! The owner of a remote region can exit at any time. Each new session therefore looks for the owner
//! again, and this process becomes the owner if there is none.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use async_trait::async_trait;
use georepl::__private::with_address;
use georepl::manager::{
    NameMap, PolicyRecord, Remote, RunUpdate, SchemaHistory, SubscriptionPositions,
    SubscriptionStore,
};
use georepl::replicator::__private::{Fallback, Received, Watermarks, read_watermark, without};
use georepl::replicator::verify::{Copied, CopyReader, Scan, VerifyError};
use georepl::replicator::{
    EmbeddedRemote, Limits, OpenError, OpenedSession, Opening, Outgoing, Prepared, RemoteProducer,
    RemoteSession, SessionEvents, Source,
};
use georepl::{Absent, Error, ErrorKind, Region};
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::attach::{ATTACH_TIMEOUT, Attached, connect_or_open, identify};
use super::client::ask;
use super::failure::{Exit, Failure};
use super::owner::{Handler, Owner, RETRY_DELAY};
use super::protocol::{Command, Purpose, ReplicateRequest};
use super::startup::NotReady;
use super::{copies, peer, pulsar, session, socket};
use crate::config::{self, Location};

/// Three commits of a bookie. A directory has no round trip to cover, so more would only use memory.
const DIRECTORY_WINDOW_BYTES: u64 = 24 << 20;

/// A remote, and the region that this process may have opened for it.
pub(crate) struct Target<T = Remote> {
    pub(crate) remote: T,
    region: Option<Arc<RemoteRegion>>,
}

struct RemoteRegion {
    name: String,
    location: Location,
    handler: Handler,
    ownership: Arc<Mutex<Ownership>>,
}

enum Ownership {
    OtherProcess,
    ThisProcess(Arc<Owner>),
    /// The replication has ended, so a late session must not open the region again.
    Closed,
}

enum Route {
    InProcess(Arc<Region>),
    Socket(UnixStream),
}

impl Target {
    pub(super) async fn connect(
        source: &Owner,
        request: &ReplicateRequest,
    ) -> Result<Self, NotReady> {
        let check = |name: &str| {
            source.admin.manager().check_remote_name(name).map_err(|error| {
                let mut failure = Failure::from(error);
                if request.settings.restore {
                    failure.message +=
                        "; restore the backup to a directory of another name, and from there";
                }
                failure
            })
        };
        let names = request.settings.map.parse().map_err(Failure::from)?;
        let (remote, region) = match &request.to {
            config::Remote::Region(location) => {
                // Do not create a region only to refuse it.
                if !matches!(location, Location::Directory(directory) if !config::is_unused(directory))
                {
                    request.to.likely_name().map(check).transpose()?;
                }
                // Retrying cannot fix an unusable socket path, such as a symlink loop.
                let directory = location.socket_directory();
                if !Region::socket_in(&directory).exists() {
                    socket::connect(&directory).await.map_err(NotReady::Fatal)?;
                }
                let region =
                    RemoteRegion::connect(location, Absent::Create, source.handler).await?;
                (region.as_remote(), Some(region))
            }
            config::Remote::Peer(to) => {
                (peer::connect(source.name(), to, request.until).await?, None)
            }
            config::Remote::Pulsar(to) => {
                (pulsar::connect(&source.admin, to, &names, request).await?, None)
            }
        };
        let remote = request.plan().apply(remote).map(names).provisional_name(&request.to.label());
        let address = request.to.address_as(remote.name());
        let target = Self { remote: with_address(remote, address), region };
        if let Err(same_name) = check(target.remote.name()) {
            target.close().await?;
            return Err(same_name.into());
        }
        Ok(target)
    }

    /// A remote whose name is known. It is not contacted before its first session. A directory is
    /// created if it is missing or empty.
    pub(crate) async fn named(
        source: &Owner,
        name: &str,
        to: &config::Remote,
        names: NameMap,
        create_topics: bool,
    ) -> Result<Self, Failure> {
        if let config::Remote::Region(Location::Directory(directory)) = to
            && config::is_unused(directory)
        {
            let created = Region::builder().name(name).open(directory).await;
            created.map_err(Failure::failed)?.close().await.map_err(Failure::failed)?;
        }
        Self::unconnected(source, name, to, names, create_topics)
    }

    /// As [`named`](Self::named), but it creates no directory.
    pub(super) fn unconnected(
        source: &Owner,
        name: &str,
        to: &config::Remote,
        names: NameMap,
        create_topics: bool,
    ) -> Result<Self, Failure> {
        let (remote, region) = match to {
            config::Remote::Peer(to) => (to.named(name)?, None),
            config::Remote::Pulsar(to) => {
                (pulsar::named(&source.admin, to, name, &names, create_topics)?, None)
            }
            config::Remote::Region(location) => {
                let region = Arc::new(RemoteRegion {
                    name: name.to_owned(),
                    location: location.clone(),
                    handler: source.handler,
                    ownership: Arc::new(Mutex::new(Ownership::OtherProcess)),
                });
                (region.as_remote(), Some(region))
            }
        };
        Ok(Self { remote: with_address(remote.map(names), to.address_as(name)), region })
    }

    /// Reads the copies in the region at `to`, which is this target's address.
    pub(super) fn reader(&self, to: &config::Remote) -> Result<Arc<dyn CopyReader>, Error> {
        match (&self.region, to) {
            (Some(region), _) => Ok(region.clone()),
            (None, config::Remote::Peer(to)) => Ok(Arc::new(to.client()?)),
            (None, _) => Err(Error::invalid(
                "Pulsar does not show that its source was restored; find the first entry that it lacks with \
                 georepl verify, and continue there with georepl seek",
            )),
        }
    }
}

impl Target<Arc<dyn CopyReader>> {
    /// Also returns the remote's name. It creates no region and no topic.
    pub(super) async fn for_reading(
        source: &Owner,
        to: &config::Remote,
        topics: (&NameMap, &[String]),
    ) -> Result<(String, Self), Failure> {
        Ok(match to {
            config::Remote::Peer(to) => {
                let client = to.client()?;
                let name = client.name(source.name()).await.map_err(Error::from)?;
                (name.to_string(), Self { remote: Arc::new(client), region: None })
            }
            config::Remote::Pulsar(to) => {
                let (name, client) = pulsar::for_reading(&source.admin, to, topics).await?;
                (name, Self { remote: Arc::new(client), region: None })
            }
            config::Remote::Region(location) => {
                let region =
                    RemoteRegion::connect(location, Absent::Refuse, source.handler).await?;
                (region.name.clone(), Self { remote: region.clone(), region: Some(region) })
            }
        })
    }
}

impl<T> Target<T> {
    pub(crate) async fn close(&self) -> Result<(), Failure> {
        let Some(region) = &self.region else { return Ok(()) };
        region.close().await
    }
}

impl RemoteRegion {
    /// Finds the region's owner, or opens the region.
    async fn connect(
        location: &Location,
        absent: Absent,
        handler: Handler,
    ) -> Result<Arc<Self>, Failure> {
        let (name, ownership) = loop {
            match attach(location, absent, handler).await? {
                Attached::Local(owner) => {
                    break (owner.name().to_owned(), Ownership::ThisProcess(owner));
                }
                Attached::Remote(stream) => match identify(location, stream).await? {
                    Some(owner) => break (owner.region, Ownership::OtherProcess),
                    None => tokio::time::sleep(RETRY_DELAY).await,
                },
            }
        };
        let (location, ownership) = (location.clone(), Arc::new(Mutex::new(ownership)));
        if let Ownership::ThisProcess(owner) = &*ownership.lock().await {
            offer_handover(owner, &ownership);
        }
        Ok(Arc::new(Self { name, location, handler, ownership }))
    }

    fn as_remote(self: &Arc<Self>) -> Remote {
        let mut limits = Limits::default();
        if let Location::Directory(_) = self.location {
            limits.window_bytes = DIRECTORY_WINDOW_BYTES;
        }
        let remote = Remote::new(self.name.as_str(), self.clone()).limits(limits);
        remote.subscription_store(self.clone())
    }

    /// Closes the region if this process owns it. No session opens afterwards.
    async fn close(&self) -> Result<(), Failure> {
        match std::mem::replace(&mut *self.ownership.lock().await, Ownership::Closed) {
            Ownership::ThisProcess(owner) => Box::pin(owner.close()).await,
            Ownership::OtherProcess | Ownership::Closed => Ok(()),
        }
    }

    /// Another region may have replaced this one, and the cursor and the `replicate_to` filter go by the name.
    async fn verified_route(&self) -> Result<Route, Failure> {
        let Self { name, location, .. } = self;
        let found = match self.route().await? {
            Route::InProcess(region) => region.name().to_string(),
            Route::Socket(stream) => {
                let exiting =
                    || Failure::new(Exit::Gone, format!("the owner of {location} is exiting"));
                identify(location, stream).await?.ok_or_else(exiting)?.region
            }
        };
        if found != *name {
            let message =
                format!("the region at {location} is now {found}, not {name}; correct the address");
            return Err(Failure::new(Exit::Usage, message));
        }
        self.route().await
    }

    fn open_error(&self, failure: Failure) -> OpenError {
        // The address leads to the wrong place, to none, or to a directory that does not open.
        match failure.exit {
            Exit::Usage => OpenError::NotWritable(failure.message.into()),
            Exit::Failed if matches!(self.location, Location::Directory(_)) => {
                OpenError::NotWritable(failure.message.into())
            }
            _ => OpenError::Unreachable(failure.message.into()),
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        stream: UnixStream,
        command: Command,
    ) -> Result<T, Error> {
        let response = ask(&self.location, stream, command).await.map_err(other)?;
        let exiting = || format!("the owner of {} is exiting", self.location);
        response.ok_or_else(|| Error::new(ErrorKind::Unreachable, exiting()))
    }

    async fn route(&self) -> Result<Route, Failure> {
        let (ownership, location) = (self.ownership.clone(), self.location.clone());
        let handler = self.handler;
        // A separate task keeps the opened region for the next caller if this one times out.
        let lookup = tokio::spawn(async move {
            let (shared, mut ownership) = (&ownership, ownership.lock().await);
            match &*ownership {
                Ownership::ThisProcess(owner) => {
                    owner.writable().map_err(|failure| Failure::new(Exit::Usage, failure))?;
                    return Ok(Route::InProcess(owner.region()?.clone()));
                }
                Ownership::Closed => {
                    return Err(Failure::new(Exit::Ended, "the replication has ended"));
                }
                Ownership::OtherProcess => {}
            }
            // A region that has vanished must not be replaced by an empty one.
            match attach(&location, Absent::Refuse, handler).await? {
                Attached::Remote(stream) => Ok(Route::Socket(stream)),
                Attached::Local(owner) => {
                    let region = owner.region()?.clone();
                    offer_handover(&owner, shared);
                    *ownership = Ownership::ThisProcess(owner);
                    Ok(Route::InProcess(region))
                }
            }
        });
        lookup.await.unwrap_or_else(|error| Err(Failure::failed(error)))
    }
}

/// Releases the remote region when its own daemon starts. The sessions then reconnect to that.
fn offer_handover(owner: &Owner, ownership: &Arc<Mutex<Ownership>>) {
    let (asked, ownership) = (owner.offer_handover(), Arc::downgrade(ownership));
    tokio::spawn(async move {
        let Some(ownership) = asked.await.then(|| ownership.upgrade()).flatten() else { return };
        let mut ownership = ownership.lock().await;
        match std::mem::replace(&mut *ownership, Ownership::OtherProcess) {
            Ownership::ThisProcess(owner) => {
                if let Err(failure) = Box::pin(owner.close()).await {
                    tracing::warn!("the remote region did not close cleanly: {failure}");
                }
            }
            other => *ownership = other,
        }
    });
}

/// A session keeps its region open, so it ends when the region is handed over.
struct LocalSession {
    session: Box<dyn RemoteSession>,
    _watcher: JoinSet<()>,
}

impl LocalSession {
    async fn open(
        (region, asked): (Arc<Region>, impl Future<Output = bool> + Send + 'static),
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let opened = EmbeddedRemote::new(region).open(opening, events.clone()).await?;
        let mut watcher = JoinSet::new();
        watcher.spawn(async move {
            if asked.await {
                events.lost("the remote region's daemon is starting");
            }
        });
        let session = Box::new(Self { session: opened.session, _watcher: watcher });
        Ok(OpenedSession { session, ..opened })
    }
}

impl RemoteSession for LocalSession {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        self.session.submit(batch);
    }
}

#[async_trait]
impl RemoteProducer for RemoteRegion {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        match self.verified_route().await.map_err(|it| self.open_error(it))? {
            Route::InProcess(region) => {
                let asked = match &*self.ownership.lock().await {
                    Ownership::ThisProcess(owner)
                        if owner.region().is_ok_and(|it| Arc::ptr_eq(it, &region)) =>
                    {
                        owner.offer_handover()
                    }
                    _ => return Err(OpenError::Unreachable("the region was released".into())),
                };
                LocalSession::open((region, asked), opening, events).await
            }
            Route::Socket(stream) => session::open(&self.location, stream, opening, events).await,
        }
    }

    async fn list_watermarks(
        &self,
        cluster: &Arc<str>,
        topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        match self.verified_route().await.map_err(|it| self.open_error(it))? {
            Route::InProcess(region) => {
                EmbeddedRemote::new(region).list_watermarks(cluster, topics).await
            }
            Route::Socket(stream) => {
                let topics = topics.iter().map(ToString::to_string).collect();
                let command = Command::Watermarks { cluster: cluster.to_string(), topics };
                let listed = self.ask(stream, command).await;
                listed.map_err(|error| OpenError::Unreachable(error.to_string().into()))
            }
        }
    }

    async fn list_topics(
        &self,
        cluster: &Arc<str>,
        except: &[Arc<str>],
    ) -> Result<Option<Vec<Arc<str>>>, OpenError> {
        match self.verified_route().await.map_err(|failure| self.open_error(failure))? {
            Route::InProcess(region) => {
                EmbeddedRemote::new(region).list_topics(cluster, except).await
            }
            Route::Socket(stream) => match self.ask(stream, Command::Topics).await {
                Ok(names) => Ok(Some(without(names, except))),
                Err(error) => Err(OpenError::Unreachable(error.to_string().into())),
            },
        }
    }

    /// Each owner creates the socket anew. Connecting would take over a region that an operator has stopped.
    async fn connection_id(&self, _: &Arc<str>) -> Result<Option<u64>, OpenError> {
        let socket =
            tokio::fs::metadata(Region::socket_in(&self.location.socket_directory())).await;
        let socket = socket.map_err(|error| OpenError::Unreachable(error.to_string().into()))?;
        Ok(Some(((socket.mtime() << 32) ^ socket.mtime_nsec()).cast_unsigned()))
    }
}

#[async_trait]
impl CopyReader for RemoteRegion {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        match self.verified_route().await.map_err(|it| VerifyError::Unreachable(it.message))? {
            Route::InProcess(region) => region.copies(source).await,
            Route::Socket(stream) => copies::request(&self.location, stream, source).await,
        }
    }

    async fn read_watermark(
        &self,
        source: &Source,
        fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        read_watermark(self, source, fallback).await
    }
}

#[async_trait]
impl SubscriptionStore for RemoteRegion {
    async fn store_subscriptions(
        &self,
        topic: &str,
        positions: SubscriptionPositions,
    ) -> Result<(), Error> {
        match self.verified_route().await.map_err(other)? {
            Route::InProcess(region) => region.store_subscriptions(topic, positions).await,
            Route::Socket(stream) => {
                let command = Command::StoreSubscriptions { topic: topic.into(), positions };
                self.ask::<String>(stream, command).await.map(drop)
            }
        }
    }

    async fn store_schemas(&self, topic: &str, history: SchemaHistory) -> Result<(), Error> {
        match self.verified_route().await.map_err(other)? {
            Route::InProcess(region) => region.store_schemas(topic, history).await,
            Route::Socket(stream) => {
                let command = Command::StoreSchemas { topic: topic.into(), history };
                self.ask::<String>(stream, command).await.map(drop)
            }
        }
    }

    async fn store_policies(&self, record: PolicyRecord) -> Result<(), Error> {
        match self.verified_route().await.map_err(other)? {
            Route::InProcess(region) => region.store_policies(record).await,
            Route::Socket(stream) => {
                self.ask::<bool>(stream, Command::StorePolicies(record)).await.map(drop)
            }
        }
    }

    async fn update_runs(&self, update: RunUpdate) -> Result<(), Error> {
        match self.verified_route().await.map_err(other)? {
            Route::InProcess(region) => region.update_runs(update).await,
            Route::Socket(stream) => {
                self.ask::<bool>(stream, Command::UpdateRuns(update)).await.map(drop)
            }
        }
    }

    async fn is_unused(&self, topic: &str) -> Result<bool, Error> {
        match self.verified_route().await.map_err(other)? {
            Route::InProcess(region) => region.is_unused(topic).await,
            Route::Socket(stream) => {
                self.ask(stream, Command::IsUnused { topic: topic.into() }).await
            }
        }
    }
}

fn other(failure: Failure) -> Error {
    Error::other(failure.message)
}

async fn attach(
    location: &Location,
    absent: Absent,
    handler: Handler,
) -> Result<Attached, Failure> {
    let builder = Region::builder().absent(absent);
    Box::pin(connect_or_open(location, builder, ATTACH_TIMEOUT, Purpose::Command, handler)).await
}

#[cfg(test)]
mod tests {
    use super::super::dispatch::serve;
    use super::*;

    #[tokio::test]
    async fn region_that_replaces_the_remote_gets_no_session() {
        let temporary = tempfile::tempdir().unwrap();
        let location = Location::Directory(temporary.path().join("north"));
        let north = RemoteRegion::connect(&location, Absent::Create, serve).await.unwrap();
        let ownership = Arc::new(Mutex::new(Ownership::OtherProcess));
        let east = RemoteRegion { name: "east".into(), location, handler: serve, ownership };
        for closing in [&*north, &east] {
            let refused = east.verified_route().await.err().unwrap();
            assert!(refused.message.contains("is now north, not east"), "{refused}");
            closing.close().await.unwrap();
        }
    }

    #[tokio::test]
    async fn closed_target_opens_no_region_again() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("east");
        let location = Location::Directory(directory.clone());
        let east = RemoteRegion::connect(&location, Absent::Create, serve).await.unwrap();
        east.close().await.unwrap();
        assert!(east.route().await.is_err());
        Region::open(directory).await.expect("it has no owner").close().await.unwrap();
    }
}
