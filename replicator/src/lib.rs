//! Replicates a topic to a remote cluster.
//!
//! A [`Replicator`] reads entries through a cursor and sends them to a remote. It advances the mark-delete position only
//! after the remote has stored them.
//!
//! ```
//! use std::sync::Arc;
//!
//! use georepl_cursor::{ManagedCursor, StartAt};
//! use georepl_replicator::message::Message;
//! use georepl_replicator::{RemoteProducer, Replicator, ReplicatorConfig};
//! # use georepl_cursor::{ManagedLedger, ManagedLedgerConfig};
//! # use georepl_replicator::{LogRemote, LogWriter, Source};
//! # use georepl_storage::{ClientConfig, Storage};
//! # struct Discard;
//! # #[async_trait::async_trait]
//! # impl LogWriter for Discard {
//! #     async fn append(&self, _: &Source, _: Vec<Message>, _: Vec<u8>) -> std::io::Result<()> { Ok(()) }
//! #     async fn last_checkpoint(&self, _: &Source) -> std::io::Result<Option<Vec<u8>>> { Ok(None) }
//! # }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let storage = Storage::embedded(directory.path()).await?;
//! # let (client, store) = (storage.client(ClientConfig::default()), storage.store().clone());
//! # let name = "persistent://shop/eu/orders";
//! # let topic = ManagedLedger::open(name, client, store, ManagedLedgerConfig::default()).await?;
//! # let east: Arc<dyn RemoteProducer> = Arc::new(LogRemote::new(Arc::new(Discard)));
//! // `topic` is a `ManagedLedger`, and `east` is an `Arc<dyn RemoteProducer>`.
//! let cursor = ManagedCursor::open(&topic, "pulsar.repl.east", StartAt::Earliest).await?;
//! let config = ReplicatorConfig::new("west", "east", topic.name());
//! let replicator = Replicator::builder(config).build(cursor, east).await?;
//! replicator.start();
//!
//! topic.append(Message::now("2 apples").encode("checkout", 0)).await?;
//! replicator.drained().await?;
//! assert_eq!(replicator.accounting().published, 1);
//! # Ok(())
//! # }
//! ```
//!
//! [`source`] has a complete example with your own log on both sides. The `georepl` crate supervises
//! the replicators of many topics.
//!
//! | To | Use |
//! |---|---|
//! | Start, stop, seek and skip | [`Replicator`], [`ReplicatorConfig`], [`Limits`] |
//! | Share bandwidth and memory among replicators | [`RateLimiter`], [`MemoryBudget`] |
//! | Find out why replication is stalled | [`Replicator::diagnose`], [`Reason`], [`ReplicatorStats`] |
//! | Replicate to Apache Pulsar | `pulsar::PulsarRemote` |
//! | Replicate to a region on another machine | `peer::PeerRemote`, `peer::PeerListener` |
//! | Replicate to a region in this process | [`EmbeddedRemote`] |
//! | Replicate to another system | [`LogRemote`], [`RemoteProducer`] |
//! | Replicate from your own log | [`source`], [`ReplicatorBuilder`] |
//! | Test your own source or remote | [`conformance`] |
//! | Export metrics | [`metrics`] |
//! | Build and parse Pulsar messages | [`message`] |
//!
//! # Features
//!
//! - `io` (default): everything that needs tokio. Without it, only the state machines and the message format are
//!   built.
//! - `peer` (default): the client and listener of the peer protocol.
//! - `pulsar` (default): the Pulsar client.

// The modules are listed roughly from the lowest layer to the highest.

#[cfg(feature = "io")]
#[doc(hidden)]
pub mod callback;

pub mod message;

#[doc(hidden)]
pub mod position_text;

#[doc(hidden)]
pub mod filter;
mod session;
mod text_cause;

mod limits;
mod rate;
mod why;

mod change;

mod config;

#[cfg(feature = "io")]
#[doc(hidden)]
pub mod failback;

#[cfg(feature = "io")]
mod transactions;
mod window;

mod machine;
mod port;

#[cfg(feature = "io")]
mod budget;
#[cfg(feature = "io")]
mod partition;
#[cfg(feature = "io")]
mod schema;

#[cfg(feature = "io")]
mod checkpoint;

mod producer;

#[cfg(feature = "io")]
pub mod verify;

#[cfg(any(feature = "peer", feature = "pulsar"))]
mod endpoint;
#[cfg(feature = "peer")]
pub mod peer;
#[cfg(feature = "pulsar")]
pub mod pulsar;

#[cfg(feature = "io")]
pub mod source;

#[cfg(feature = "io")]
pub mod metrics;

#[cfg(feature = "io")]
mod stats;

#[cfg(feature = "io")]
mod driver;

#[cfg(feature = "io")]
pub mod conformance;

#[cfg(feature = "io")]
#[doc(hidden)]
pub mod __private;

#[cfg(feature = "io")]
pub use budget::{MemoryBudget, MemoryShare, MemoryUsage};
pub use change::{CommandRefused, Poison};
pub use config::{ConfigError, ReplicatorConfig};
#[cfg(feature = "io")]
pub use driver::{BuildError, Ended, Leftover, Replicator, ReplicatorBuilder};
#[doc(no_inline)]
pub use georepl_storage::Backoff;
pub use limits::{Limits, LimitsError};
pub use machine::{Accounting, State};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use partition::partition_of;
pub use producer::target;
#[cfg(feature = "io")]
pub use producer::{
    EmbeddedRemote, EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics, LogRemote, LogWriter,
    OpenTopicError, OpenedSession, Opening, Prepared, PublishError, RemoteProducer, RemoteSession,
    SessionEvents,
};
#[cfg(feature = "io")]
pub use rate::{Rate, RateLimiter};
#[cfg(feature = "io")]
pub use schema::{Schema, SchemaError, SchemaSource};
pub use session::{
    Incarnation, OpenError, Outgoing, Receipt, Refusal, Revision, SessionId, Source, Watermark,
};
#[cfg(feature = "io")]
pub use stats::ReplicatorStats;
pub use why::{
    Diagnosis, Reason, RewindReason, RewindReasons, StopReason, TransactionEnd, Wait, Wake, Why,
};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use change::{Change, Command};
#[doc(hidden)]
pub use filter::PassReason;
#[doc(hidden)]
pub use machine::{Held, Input, Machine, MemoryDemand, Output, SendPermit, Stop};
#[doc(hidden)]
pub use port::{CursorPort, RemotePort, run};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use producer::{
    CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, EventSink, FaultCounts, FaultyRemote, InvalidSource,
    KEEPER, ReleaseOrder, RemoteFaults, SessionEvent, WallClock, WithSchemas,
};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use schema::EmbeddedSchemas;
#[doc(hidden)]
pub use session::Irregularities;
#[doc(hidden)]
pub use text_cause::TextCause;
#[doc(hidden)]
pub use window::{Content, Delivered, Settled, Window};
