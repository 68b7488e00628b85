//! Geo-replication for message brokers.
//!
//! This example replicates a namespace from one region to two others, and reads it back:
//!
//! ```
//! use std::sync::Arc;
//!
//! use georepl::manager::{Remote, Rule, Rules};
//! use georepl::{Manager, Message, Region, StartAt};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), georepl::Error> {
//! let region = |name| Arc::new(Region::builder().name(name).in_memory());
//! let (west, east, north) = (region("west"), region("east"), region("north"));
//!
//! let manager = Manager::new(west.clone());
//! let rules = Rules::new()
//!     .remote(Remote::region(east.clone()))
//!     .remote(Remote::region(north))
//!     .rule(Rule::new("shop/eu/*").to("east").to("north"));
//! manager.apply(rules).await?;
//!
//! let topic = "persistent://shop/eu/orders";
//! west.publish(topic, Message::now("2 apples")).await?;
//! manager.drained().await?;
//!
//! let mut messages = east.read(topic, StartAt::Earliest).await?;
//! let (_position, message) = messages.next().await.expect("it has arrived")?;
//! assert_eq!(message.payload, "2 apples");
//! assert_eq!(message.origin.as_deref(), Some("west"));
//!
//! manager.shutdown().await;
//! west.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | Store, publish and read topics in memory, in a directory or on BookKeeper | [`Region`], [`Message`] |
//! | Replicate topics by rules, and monitor them | [`Manager`], [`Rules`](manager::Rules), [`Snapshot`](manager::Snapshot) |
//! | Replicate to this process, another machine or Pulsar | [`Remote`](manager::Remote), `peer`, `manager::PulsarTarget` |
//! | Find out why replication is stalled; seek, skip or delete | [`Admin`] |
//! | Replicate from and to a broker's own logs | [`Manager::for_logs`], [`Logs`](replicator::source::Logs), `peer::listen_for` |
//!
//! A topic is a chain of replicated ledgers on bookies ([`storage`]), and is read through cursors
//! ([`cursor`]). A [`replicator`] publishes what a cursor reads to a remote cluster, and
//! acknowledges an entry only when it is durable there. Everything needs a tokio runtime with timers.
//!
//! # Features
//!
//! All but `zookeeper-tls` are on by default.
//!
//! - `peer`: replication between processes over TCP.
//! - `pulsar`: Apache Pulsar as a source and as a remote.
//! - `zookeeper`: regions on Apache BookKeeper.
//! - `zookeeper-tls`: TLS to ZooKeeper.
//! - `daemon`: the dependencies of the binary's configuration file and HTTP server.
//! - `cli`: the `georepl` binary.

#[doc(hidden)]
pub mod __private;
pub mod admin;
mod error;
#[allow(missing_docs, reason = "only `__private` exports it")]
mod finding;
pub mod manager;
mod pattern;
#[cfg(feature = "peer")]
pub mod peer;
mod region;
mod source;

pub use georepl_cursor as cursor;
pub use georepl_replicator as replicator;
pub use georepl_storage as storage;

pub use admin::Admin;
#[doc(no_inline)]
pub use async_trait::async_trait;
#[doc(no_inline)]
pub use bytes::Bytes;
pub use error::{Error, ErrorKind};
#[doc(no_inline)]
pub use georepl_cursor::{Position, StartAt};
#[doc(no_inline)]
pub use georepl_replicator::message::Message;
pub use manager::Manager;
pub use region::{
    Absent, CloseRegionError, ClusterError, Messages, MissingBookie, OpenRegionError, Region,
    RegionBuilder, ReplicaHealth, SetQuorumsError, TopicReader,
};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use region::{
    FailedBookie, Memory, Misplaced, MoveBookieError, MovedBookie, RenewRegionBookieError,
    TopicHeld,
};

// The tests compile every Rust snippet of the manual.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct Embedding;

#[cfg(doctest)]
#[doc = include_str!("../docs/custom-logs.md")]
struct CustomLogs;

#[cfg(doctest)]
#[doc = include_str!("../docs/log-interfaces.md")]
struct LogInterfaces;
