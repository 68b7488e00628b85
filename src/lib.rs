//! Geo-replication for message brokers.
//!
//! A topic is a chain of replicated ledgers on bookies ([`storage`]), read through cursors
//! ([`cursor`]). A replicator publishes what a cursor reads to a remote cluster, and acknowledges
//! only what is durable there ([`replicator`]).
//!
//! Start with these:
//!
//! | Item | Job |
//! |---|---|
//! | [`Region`] | Opens a set of topics in memory, in a directory or on BookKeeper |
//! | [`Manager`] | Replicates the topics that its [`Rules`](manager::Rules) match to each [`Remote`](manager::Remote) |
//! | [`Admin`] | Reports status and stall reasons; seeks, skips and deletes behind data-loss guards |
//!
//! The default features are `cli` (the binary), `peer` (replication over TCP), `zookeeper` (regions on BookKeeper) and `pulsar` (Pulsar as a source and as a remote).

pub mod admin;
mod error;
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
    RegionBuilder, SetQuorumsError, TopicReader,
};

// Public for the other crates, the tests and released programs, but not in the reference.
#[doc(hidden)]
pub use region::{
    FailedBookie, Memory, Misplaced, MoveBookieError, MovedBookie, RenewRegionBookieError,
    TopicHeld,
};

/// The readme's example is compiled and run with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct Embedding;

#[cfg(doctest)]
#[doc = include_str!("../docs/custom-logs.md")]
struct CustomLogs;
