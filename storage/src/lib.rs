//! Replicated append-only logs (ledgers), compatible with Apache BookKeeper.
//!
//! Each entry is written to a quorum of bookies. The bookies are a BookKeeper cluster or run in this process.
//!
//! ```
//! use std::sync::Arc;
//!
//! use georepl_storage::*;
//!
//! /// This example learns the outcome from `close` instead.
//! struct Ignore;
//!
//! impl AppendSink for Ignore {
//!     fn confirmed(&self, _: LedgerId, _: EntryId) {}
//!     fn failed(&self, _: LedgerId, _: write::Error) {}
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let storage = Storage::embedded(directory.path()).await?;
//! let client = storage.client(ClientConfig::default());
//!
//! let options = LedgerOptions {
//!     sizes: QuorumSizes::new(3, 3, 2)?,
//!     password: Password::default(),
//!     digest: DigestType::Crc32c,
//!     custom: Default::default(),
//! };
//! let writer = client.create(options, Arc::new(Ignore)).await?;
//! let entry = writer.append(["first".into()])?;
//! writer.close().await?;
//!
//! let reader = client.open(writer.id(), &Password::default()).await?;
//! assert_eq!(reader.read(entry, entry).await?[0].payload, "first");
//! # Ok(())
//! # }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | Open storage in a directory or on BookKeeper | [`Storage`] |
//! | Create, open, recover and delete ledgers | [`LedgerClient`], [`ClientConfig`], [`QuorumSizes`] |
//! | Append and read | [`LedgerWriter`], [`LedgerReader`] |
//! | Decide whether to retry an error | [`Advice`], [`Backoff`] |
//! | Restore the replicas of a lost bookie | [`autorecovery`] |
//!
//! # Features
//!
//! - `io` (default): everything that needs tokio. Without it, only the state machines and codecs are built.
//! - `zookeeper`: BookKeeper clusters, whose metadata is in ZooKeeper.
//! - `zookeeper-tls`: TLS to ZooKeeper.

// The modules are listed roughly from the lowest layer to the highest.

mod backoff;
mod time;

#[doc(hidden)]
pub mod send_limit;

mod id;

#[cfg(feature = "io")]
mod mailbox;

#[cfg(feature = "io")]
mod meters;

mod config;

mod error;

mod entry;

mod quorum;

#[cfg(feature = "io")]
mod disk;

mod metadata;

#[doc(hidden)]
pub mod lease;

mod transport;

#[cfg(feature = "io")]
mod activity;

mod replica;

#[cfg(feature = "io")]
mod lac;

mod bookie;

mod registry;

#[cfg(feature = "io")]
pub mod net;

pub mod wire;

mod placement;

mod shortfall;

mod trust;

#[cfg(feature = "io")]
mod read;

#[cfg(feature = "io")]
mod marks;

#[cfg(feature = "io")]
mod exchange;

pub mod write;

pub mod recover;

mod fragments;

#[cfg(feature = "io")]
mod check;

#[cfg(feature = "io")]
mod client;

#[cfg(feature = "io")]
pub mod autorecovery;

#[cfg(feature = "io")]
mod storage;

#[cfg(feature = "io")]
#[doc(hidden)]
pub mod fault;

pub use crate::{
    backoff::Backoff,
    config::{ClientConfig, RecoveryStart},
    entry::{DigestType, EntryError, Password},
    error::Advice,
    id::{BookieId, EntryId, Instance, LedgerId},
    metadata::{FormatError, InvalidMetadata, InvalidTransition, LedgerEnd, Version},
    placement::{NotEnoughBookies, Placement},
    quorum::{ENSEMBLE_SIZE_MAX, InvalidQuorumSizes, QuorumSizes},
    replica::{Answers, ReplicaError},
    transport::BookieError,
    write::{CloseError, ClosedElsewhere},
};
#[cfg(feature = "io")]
pub use crate::{
    bookie::{DurableConfig, OpenBookieError},
    client::{CreateError, LedgerClient, LedgerOptions, LedgerWriter, OpenError},
    disk::{OpenFileError, Remedy},
    metadata::{Expected, MetadataError, MetadataStore, Versioned},
    read::{LacError, LacUnknown, LedgerEntry, LedgerReader, ReadError, RecordError, Tail},
    storage::{EmbeddedError, Storage},
    write::AppendSink,
};
#[cfg(feature = "zookeeper")]
pub use crate::{
    metadata::{
        ConnectError, DigestAuth, LedgerLayout, MetadataServiceUri, UnsupportedLayout,
        ZooKeeperConfig,
    },
    storage::{BookKeeperConfig, BookKeeperConnector},
};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use crate::{
    bookie::rules as bookie_rules,
    entry::{DigestKey, Digester, Entry, MasterKey},
    fragments::{Fragment, FragmentEnd, fragments, is_closed},
    metadata::{
        FormatVersion, LedgerMetadata, LedgerState, LengthIs, RecordAnswer, RecordRequest,
        decode as decode_metadata, encode as encode_metadata,
    },
    placement::choose_ensemble,
    quorum::{AckQuorum, AckSet, Coverage, LacAnswers, LacQuorum, Slot, SlotSet},
    registry::RegisteredBookie,
    shortfall::Shortfall,
    time::Time,
    transport::{AddKind, Evidence, Request, RequestBody, RequestId, Response, ResponseBody},
    write::WriterStats,
};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use crate::{
    bookie::{DeleteLedgersError, DurableBookies, LAC_WAITS_MAX, MemoryBookies, RenewBookieError},
    check::{CheckError, CheckReport, CopyRun, CopyState, FragmentReport},
    disk::{DirectoryDisk, Disk, FileId, METADATA_FILES, Presence, open_private},
    mailbox::{Mailbox, MailboxClosed},
    marks::Mark,
    metadata::{
        ClusterIdentity, LocalMetadataStore, MemoryMetadataStore, WriterLeases, ledger_key,
    },
    registry::{BookieRegistry, MemoryBookieRegistry},
    storage::{CollectError, EmbeddedStore},
    time::Clock,
    transport::{BookieTransport, CompletionSink},
};
#[cfg(feature = "zookeeper")]
#[doc(hidden)]
pub use crate::{
    metadata::{InvalidMetadataServiceUri, ZooKeeperMetadata},
    registry::{InvalidRacks, ZooKeeperRegistry, registered_address},
};
