//! Compares a topic with its copy at a remote, by content and in constant memory.
//!
//! Each replicated entry names its source cluster and position. [`originals`] reduces the source's
//! entries to positions and digests, a [`CopyReader`] does the same at the remote, and [`compare`]
//! feeds both to a [`Comparison`].
//!
//! These functions cover a cluster's own entries. `Admin::verify` of the `georepl` crate also compares
//! the restored and forwarded ones, in further passes.

mod comparison;
mod encoding;
mod passes;
mod record;
mod report;
mod restored;
mod scan;

#[doc(hidden)]
pub use self::passes::Passes;
#[doc(hidden)]
pub use self::record::Series;
pub use self::report::{Finding, FindingKind, Report};
#[cfg(feature = "pulsar")]
pub(crate) use self::restored::{OTHERS_MAX, RESTORED_MAX};
pub use self::scan::CopyReader;

// Public for the other crates, the tests and released programs, but not in the reference.
#[doc(hidden)]
pub use self::comparison::Comparison;
#[doc(hidden)]
pub use self::encoding::{decode_copies, encode_copies};
#[doc(hidden)]
pub use self::record::{Copied, Digest, Expectation, Item, Original, VerifyError};
#[doc(hidden)]
pub use self::scan::{Scan, Stored, compare, copies, originals, scan_topic};
