//! The trait for remotes, the rules that a receiving region applies, and the embedded remote.

#[cfg(feature = "io")]
mod embedded;
#[cfg(feature = "io")]
mod faulty;
#[cfg(feature = "io")]
mod log;
#[cfg(feature = "io")]
mod remote;
#[cfg(feature = "io")]
mod schemas;
pub mod target;
#[cfg(test)]
#[cfg(feature = "io")]
mod tests;
#[cfg(feature = "io")]
pub(crate) mod watermarks;

#[cfg(feature = "io")]
pub(crate) use self::remote::Routing;
#[cfg(feature = "io")]
pub use embedded::{
    CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, EmbeddedRemote, EmbeddedTopic, EmbeddedTopicConfig,
    EmbeddedTopics, InvalidSource, KEEPER, OpenTopicError, PublishError, WallClock, received_by,
    received_by_view,
};
#[cfg(feature = "io")]
pub use faulty::{FaultCounts, FaultyRemote, ReleaseOrder, RemoteFaults};
#[cfg(feature = "io")]
pub(crate) use log::MARK_PROPERTY;
#[cfg(feature = "io")]
pub use log::{LogRemote, LogWriter, LogsReceiver};
#[cfg(feature = "io")]
pub use remote::{
    EventSink, OpenedSession, Opening, Prepared, RemoteProducer, RemoteSession, SessionEvent,
    SessionEvents, Watermarks,
};
#[cfg(feature = "io")]
#[cfg(feature = "pulsar")]
pub(crate) use schemas::Lookups;
#[cfg(feature = "io")]
pub use schemas::WithSchemas;
