//! The result of comparing a topic with its copy at a remote. `georepl::Admin::verify` runs the comparison.
//!
//! Each replicated entry names its source cluster and position. Both sides reduce their entries to
//! positions and digests, so the comparison is by content and needs constant memory. Restored and
//! forwarded entries are compared in further passes.

mod comparison;
mod content;
pub(crate) mod continuation;
mod encoding;
pub(crate) mod filtered;
mod lost_copies;
mod passes;
mod provenance;
mod record;
mod report;
mod restored;
mod scan;

#[cfg(feature = "pulsar")]
pub(crate) use self::content::{ENTRIES_MAX, RestoredEntries};
#[doc(hidden)]
pub use self::passes::Passes;
pub(crate) use self::record::MessageDigest;
#[doc(hidden)]
pub use self::record::Series;
pub use self::report::{Finding, FindingKind, Report};
pub use self::scan::CopyReader;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::comparison::Comparison;
#[doc(hidden)]
pub use self::content::{ContentIndex, Search, Unsearched};
#[doc(hidden)]
pub use self::encoding::{decode_copies, encode_copies};
#[doc(hidden)]
pub use self::provenance::{Provenance, Route};
#[doc(hidden)]
pub use self::record::{Copied, Digest, Expectation, Item, Original, VerifyError};
#[doc(hidden)]
pub use self::scan::{Scan, Stored, compare, copies, originals, scan_topic};
