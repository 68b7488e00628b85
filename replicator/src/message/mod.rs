//! Messages, and their stored form.
//!
//! [`Message`] encodes and decodes entries. An entry is a frame in Apache Pulsar's format:
//!
//! ```text
//!  ┌────────┬──────┬────────────┬ ┬────────┬────────┬──────┬──────────┬─────────┐
//!  │ 0x0e02 │ size │   broker   │ │ 0x0e01 │ CRC32C │ size │ metadata │ payload │
//!  │        │ u32  │ entry meta │ │        │  u32   │ u32  │          │         │
//!  └────────┴──────┴────────────┴ ┴────────┴────────┴──────┴──────────┴─────────┘
//!   optional: written by the       optional:                └─ MessageMetadata
//!   broker that stored the entry   covers all that follows it
//! ```
//!
//! All numbers are big-endian. A replicator reads a few fields of the metadata and appends two. It
//! does not re-encode the frame, so unknown fields survive. The payload passes byte for byte, also
//! if it is batched, compressed or encrypted.

mod checksum;
mod facts;
mod frame;
mod metadata;
mod plain;
mod splice;
mod stamp;
#[cfg(test)]
mod tests;

#[cfg(feature = "io")]
pub(crate) use facts::starts_sequence;
pub use frame::FrameError;
#[cfg(feature = "io")]
pub(crate) use metadata::OriginTag;
pub use metadata::{Property, SOURCE_POSITION_PROPERTY};
pub use plain::{DecodeError, Message};
#[cfg(feature = "io")]
pub(crate) use plain::{decode, encode, unix_time_ms};
#[cfg(feature = "io")]
pub(crate) use splice::{with_attached_schema, with_local_schema, without_schema_version};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use facts::{Facts, Marker, Outcome, Outline, TransactionId};
#[doc(hidden)]
pub use frame::{Frame, compose, verify};
#[doc(hidden)]
pub use metadata::{BrokerEntryMetadata, Compression, EncryptionKey, MessageMetadata, Origin};
#[doc(hidden)]
pub use splice::{Relay, Spliced, Splicer, with_schema_version};
#[doc(hidden)]
pub use stamp::Unstamped;
