//! What a replicator reads from.
//!
//! | Your log is | Use |
//! |---|---|
//! | A managed ledger | [`ManagedCursor`](georepl_cursor::ManagedCursor) |
//! | A sequence of plain messages | Implement [`Log`], and open a [`LogCursor`] |
//! | Anything else | Implement [`LogSource`] |
//!
//! [`check_source`](crate::conformance::check_source) tests a source.

mod interface;
mod log;
mod managed;

pub use interface::{Fetched, LogSource, ProgressUpdate, Scan, SourceError};
pub use log::{Log, LogCursor};
pub(crate) use managed::timestamp_ms;
