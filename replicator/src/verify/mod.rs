//! Compares a topic with its copy at a remote, by content and in constant memory.
//!
//! Each replicated entry names its source cluster and position. [`originals`] reduces the source's
//! entries to positions and digests, a [`CopyReader`] does the same at the remote, and [`compare`]
//! feeds both to a [`Comparison`].
//!
//! This covers normal replication. Entries that a restore or a forwarder sent keep another origin,
//! and are not compared.

mod comparison;
mod encoding;
mod record;
mod report;
mod scan;

pub use self::comparison::Comparison;
pub use self::encoding::{decode_copies, encode_copies};
pub use self::record::{Copied, Digest, Expectation, Item, Original, VerifyError};
pub use self::report::{Finding, FindingKind, Report};
pub use self::scan::{CopyReader, Scan, Stored, compare, copies, originals, scan_topic};
