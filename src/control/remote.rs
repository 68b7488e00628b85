//! What topics are replicated to: a cluster of Pulsar, or a region, whoever holds it.
//!
//! A region's holder may end while topics are on their way, and another process may hold it next, or none. So the way there is
//! looked for anew at every opening of a session, and a region that nobody holds is held by this process from then on.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use georepl::replicator::{
    EmbeddedRemote, Limits, OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents,
};
use georepl::{Absent, Region};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use super::owner::{Attached, Host, PATIENCE, PAUSE, attach, holder};
use super::protocol::{Purpose, Replication};
use super::pulsar::PulsarTarget;
use super::session;
use super::startup::NotReady;
use crate::config::{Location, Remote};
use crate::control::failure::{Exit, Failure};

/// Where topics go.
pub(super) struct Target {
    /// The remote's name.
    pub(super) name: String,
    kind: Kind,
}

enum Kind {
    Region(Arc<OtherRegion>),
    Pulsar(Arc<PulsarTarget>),
}

struct OtherRegion {
    name: String,
    location: Location,
    hold: Arc<Mutex<Hold>>,
}

/// Whether this process holds the region for the purpose.
enum Hold {
    Elsewhere,
    Here(Arc<Host>),
    /// Nobody goes there any more. Who still looks for the way opens nothing that nobody would close.
    Closed,
}

/// The way to a region.
enum Way {
    Here(Arc<Region>),
    There(UnixStream),
}

impl Target {
    pub(super) async fn reach(host: &Host, asked: &Replication) -> Result<Self, NotReady> {
        let from = &**host.region.name();
        let target = match &asked.to {
            Remote::Region(location) => {
                // It is not begun to be refused.
                if is_to_be_called(location, from) {
                    return Err(same_name(from).into());
                }
                let (name, region) = OtherRegion::reach(location.clone()).await?;
                Self { name, kind: Kind::Region(Arc::new(region)) }
            }
            Remote::Pulsar(address) => {
                let (name, remote) = PulsarTarget::reach(host, address, asked).await?;
                Self { name, kind: Kind::Pulsar(Arc::new(remote)) }
            }
        };
        if target.name == from {
            target.close().await?;
            return Err(same_name(from).into());
        }
        Ok(target)
    }

    pub(super) fn remote(&self) -> Arc<dyn RemoteProducer> {
        match &self.kind {
            Kind::Region(region) => region.clone(),
            Kind::Pulsar(remote) => remote.clone(),
        }
    }

    pub(super) fn limits(&self) -> Limits {
        match &self.kind {
            Kind::Region(_) => Limits::default(),
            Kind::Pulsar(target) => target.remote.limits(),
        }
    }

    /// Fails for a topic that the remote cannot take as it is configured.
    pub(super) async fn preflight(&self, topic: &str) -> Result<(), Failure> {
        match &self.kind {
            Kind::Region(_) => Ok(()),
            Kind::Pulsar(target) => target.preflight(topic).await,
        }
    }

    pub(super) fn read_back_problem(&self, topic: &str) -> Option<String> {
        match &self.kind {
            Kind::Region(_) => None,
            Kind::Pulsar(target) => target.remote.read_back_problem(topic),
        }
    }

    pub(super) async fn close(&self) -> Result<(), Failure> {
        match &self.kind {
            Kind::Region(region) => region.close().await,
            Kind::Pulsar(_) => Ok(()),
        }
    }
}

fn same_name(name: &str) -> Failure {
    Failure::new(Exit::Usage, format!("both regions are called {name}; names tell clusters apart"))
}

impl OtherRegion {
    /// Finds the process that holds the region, or opens it, or begins it. Returns its name with it.
    async fn reach(location: Location) -> Result<(String, Self), Failure> {
        let (name, hold) = loop {
            match Box::pin(attach(&location, Absent::Create, PATIENCE, Purpose::Command)).await? {
                Attached::Local(host) => break (host.region.name().to_string(), Hold::Here(host)),
                Attached::Remote(stream) => {
                    // None if it was about to end.
                    if let Some(holder) = holder(&location, stream).await? {
                        break (holder.region, Hold::Elsewhere);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        };
        Ok((name.clone(), Self { name, location, hold: Arc::new(Mutex::new(hold)) }))
    }

    /// Lets go of the region, if this process holds it. No session is opened any more.
    async fn close(&self) -> Result<(), Failure> {
        match std::mem::replace(&mut *self.hold.lock().await, Hold::Closed) {
            Hold::Here(host) => Box::pin(host.close()).await,
            Hold::Elsewhere | Hold::Closed => Ok(()),
        }
    }

    /// Another region may have replaced this one, and the cursor and the `replicate_to` filter go by the name.
    async fn verified_way(&self) -> Result<Way, Failure> {
        let Self { name, location, .. } = self;
        let found = match self.way().await? {
            Way::Here(region) => region.name().to_string(),
            Way::There(stream) => {
                let exiting = || Failure::failed(format!("the owner of {location} is exiting"));
                holder(location, stream).await?.ok_or_else(exiting)?.region
            }
        };
        if found != *name {
            return Err(Failure::failed(format!(
                "the region at {location} is now {found}, not {name}; run the command again with the right location"
            )));
        }
        self.way().await
    }

    async fn way(&self) -> Result<Way, Failure> {
        let (hold, location) = (self.hold.clone(), self.location.clone());
        // By a task of its own, which holds what it opened for the next who asks: this one may lose patience.
        let looking = tokio::spawn(async move {
            let mut hold = hold.lock().await;
            match &*hold {
                Hold::Here(host) => return Ok(Way::Here(host.region.clone())),
                Hold::Closed => return Err(Failure::failed("the replication has ended")),
                Hold::Elsewhere => {}
            }
            // It was there. If it is gone, an empty one does not take its place.
            match attach(&location, Absent::Refuse, PATIENCE, Purpose::Command).await? {
                Attached::Remote(stream) => Ok(Way::There(stream)),
                Attached::Local(host) => {
                    let region = host.region.clone();
                    *hold = Hold::Here(host);
                    Ok(Way::Here(region))
                }
            }
        });
        looking.await.unwrap_or_else(|error| Err(Failure::failed(error)))
    }
}

#[async_trait]
impl RemoteProducer for OtherRegion {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let unreachable = |failure: Failure| OpenError::Unreachable(failure.message.into());
        match self.verified_way().await.map_err(unreachable)? {
            Way::Here(region) => EmbeddedRemote::new(region).open(opening, events).await,
            Way::There(stream) => session::open(stream, opening, events).await,
        }
    }
}

/// What the region there is called as long as nobody has renamed its directory; its place, where that tells no name.
pub(super) fn likely_name(remote: &Remote) -> String {
    let location = match remote {
        Remote::Region(location) => location,
        Remote::Pulsar(address) => {
            return address.name().unwrap_or_else(|| address.url()).to_owned();
        }
    };
    let name = match location {
        Location::Directory(directory) => directory.file_name().and_then(|name| name.to_str()),
        Location::Cluster(cluster) => cluster.name(),
    };
    name.map_or_else(|| location.to_string(), ToOwned::to_owned)
}

/// Whether a region that is begun there is called so.
fn is_to_be_called(location: &Location, name: &str) -> bool {
    match location {
        // It takes the name of its directory.
        Location::Directory(directory) => {
            is_empty(directory) && directory.file_name().is_some_and(|file| file == name)
        }
        Location::Cluster(cluster) => cluster.name() == Some(name),
    }
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).map_or_else(|_| !directory.exists(), |mut files| files.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn region_that_replaces_the_remote_gets_no_session() {
        let temporary = tempfile::tempdir().unwrap();
        let location = Location::Directory(temporary.path().join("north"));
        let (_, owner) = OtherRegion::reach(location.clone()).await.unwrap();
        let east = OtherRegion {
            name: "east".into(),
            location,
            hold: Arc::new(Mutex::new(Hold::Elsewhere)),
        };
        for closing in [&owner, &east] {
            let refused = east.verified_way().await.err().unwrap();
            assert!(refused.message.contains("is now north, not east"), "{refused}");
            closing.close().await.unwrap();
        }
    }

    #[tokio::test]
    async fn closed_target_opens_no_region_again() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("east");
        let (_, target) = OtherRegion::reach(Location::Directory(directory.clone())).await.unwrap();
        target.close().await.unwrap();
        assert!(target.way().await.is_err());
        Region::open(directory).await.expect("nobody holds it").close().await.unwrap();
    }
}
