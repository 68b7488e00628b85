//! Replication between regions or brokers on different machines.
//!
//! ```
//! use std::sync::Arc;
//!
//! use georepl::Region;
//! use georepl::peer::{self, Access, ListenerConfig, PeerConfig, PeerRemote};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let east = Arc::new(Region::builder().name("east").in_memory());
//! let mut config = ListenerConfig::new("127.0.0.1:0".parse()?);
//! // Set `config.tls` instead, unless every user of the machine is trusted.
//! config.allow_plaintext = true;
//! config.access = Some(Access::default().allow("west", ["*"]));
//! let listener = peer::listen(east, config).await?;
//!
//! // In the other process:
//! let client = PeerRemote::new(PeerConfig::new(format!("georepl://{}", listener.local_addr())))?;
//! let remote = georepl::manager::Remote::new(client.name("west").await?, Arc::new(client));
//! assert_eq!(remote.name(), "east");
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl_replicator::__private::Watermarks;
#[doc(hidden)]
pub use georepl_replicator::peer::*;
#[doc(no_inline)]
pub use georepl_replicator::peer::{
    Access, Compression, ListenerConfig, ListenerLimits, PeerConfig, PeerError, PeerListener,
    PeerRemote, PeerStatus, PeerTls, Secret,
};
use georepl_replicator::verify::{Copied, CopyReader, Scan, VerifyError};
use georepl_replicator::{
    EmbeddedRemote, LogRemote, OpenError, OpenedSession, Opening, Outgoing, Prepared,
    RemoteProducer, RemoteSession, SessionEvents, Source,
};
use georepl_storage::BookieTransport;

use crate::error::{Error, ErrorKind};
use crate::region::Region;

/// Lets peers replicate into `region`. Close the listener before the region.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for invalid settings, or the address cannot be bound.
pub async fn listen(region: Arc<Region>, config: ListenerConfig) -> Result<PeerListener, Error> {
    Ok(PeerListener::bind(Arc::new(RegionDestination(region)), config).await?)
}

/// Lets peers replicate into a broker's own logs. `name` is the name of the broker's cluster. `remote` comes from
/// [`Manager::log_remote`](crate::Manager::log_remote) or [`LogRemote::new`].
///
/// # Errors
/// As for [`listen`].
pub async fn listen_for(
    name: &str,
    remote: Arc<LogRemote>,
    config: ListenerConfig,
) -> Result<PeerListener, Error> {
    Ok(PeerListener::bind(Arc::new(LogDestination { name: name.into(), remote }), config).await?)
}

struct LogDestination {
    name: String,
    remote: Arc<LogRemote>,
}

impl Destination for LogDestination {
    fn name(&self) -> &str {
        &self.name
    }
}

#[async_trait]
impl RemoteProducer for LogDestination {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        self.remote.open(opening, events).await
    }
}

#[async_trait]
impl CopyReader for LogDestination {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        self.remote.copies(source).await
    }

    async fn stores_messages(&self, cluster: &Arc<str>) -> Result<bool, VerifyError> {
        self.remote.stores_messages(cluster).await
    }
}

struct RegionDestination(Arc<Region>);

/// Ends its session when the region's files are moved, because later writes would be lost.
struct GuardedSession {
    region: Arc<Region>,
    session: Box<dyn RemoteSession>,
    events: SessionEvents,
}

fn check_in_place(region: &Region) -> Result<(), Arc<str>> {
    let name = region.name();
    let message = |_| format!("the files of region {name} were moved or removed; put them back");
    region.misplaced().map(message).map_or(Ok(()), |message| Err(message.into()))
}

impl Destination for RegionDestination {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn since_last_write(&self) -> Option<Duration> {
        let (bookies, transport) = (self.0.registered(), self.0.transport());
        bookies.iter().filter_map(|bookie| transport.since_last_add(&bookie.id)).min()
    }
}

#[async_trait]
impl RemoteProducer for RegionDestination {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let region = self.0.clone();
        check_in_place(&region).map_err(OpenError::NotWritable)?;
        let OpenedSession { watermark, session } =
            EmbeddedRemote::new(region.clone()).open(opening, events.clone()).await?;
        Ok(OpenedSession {
            watermark,
            session: Box::new(GuardedSession { region, session, events }),
        })
    }

    async fn list_watermarks(
        &self,
        cluster: &Arc<str>,
        topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        check_in_place(&self.0).map_err(OpenError::NotWritable)?;
        EmbeddedRemote::new(self.0.clone()).list_watermarks(cluster, topics).await
    }

    async fn list_topics(
        &self,
        cluster: &Arc<str>,
        except: &[Arc<str>],
    ) -> Result<Option<Vec<Arc<str>>>, OpenError> {
        EmbeddedRemote::new(self.0.clone()).list_topics(cluster, except).await
    }
}

#[async_trait]
impl CopyReader for RegionDestination {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        self.0.copies(source).await
    }
}

impl RemoteSession for GuardedSession {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        match check_in_place(&self.region) {
            Ok(()) => self.session.submit(batch),
            Err(message) => self.events.lost(message),
        }
    }
}

impl From<PeerError> for Error {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Config(_) => Self::invalid(error),
            PeerError::Unreachable(_) => Self::new(ErrorKind::Unreachable, error),
            _ => Self::other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use georepl_replicator::message::{MessageMetadata, compose};
    use georepl_replicator::{
        EmbeddedTopics, EventSink, Incarnation, Revision, SessionEvent, SessionId,
    };
    use parking_lot::Mutex;

    use super::*;

    const TOPIC: &str = "persistent://public/default/orders";

    #[derive(Default)]
    struct Events(Mutex<Vec<SessionEvent>>);

    impl EventSink for Events {
        fn session_event(&self, _: SessionId, event: SessionEvent) {
            self.0.lock().push(event);
        }
    }

    #[tokio::test]
    async fn local_writes_count_as_progress() {
        let directory = tempfile::tempdir().unwrap();
        let east =
            RegionDestination(Region::open(directory.path().join("east")).await.unwrap().into());
        let (topic, start) = (east.0.topic(TOPIC).await.unwrap(), std::time::Instant::now());
        topic.publish(compose(&MessageMetadata::default(), b"local")).await.unwrap();
        assert!(east.since_last_write().unwrap() <= start.elapsed());
    }

    #[tokio::test]
    async fn region_whose_directory_was_moved_takes_nothing() {
        let (directory, events) = (tempfile::tempdir().unwrap(), Arc::new(Events::default()));
        let east =
            RegionDestination(Region::open(directory.path().join("east")).await.unwrap().into());
        let open = |counter| {
            let source = Source { cluster: "west".into(), topic: TOPIC.into() };
            let session = SessionId { owner: 1, counter };
            let opening =
                Opening { source, session, incarnation: Incarnation(1), revision: Revision(0) };
            east.open(opening, SessionEvents::new(session, events.clone()))
        };
        let mut session = open(1).await.unwrap().session;
        std::fs::rename(directory.path().join("east"), directory.path().join("moved")).unwrap();
        session.submit(Vec::new());
        assert!(matches!(events.0.lock()[..], [SessionEvent::Lost(_)]));
        assert!(open(2).await.unwrap_err().to_string().contains("were moved or removed"));
    }
}
