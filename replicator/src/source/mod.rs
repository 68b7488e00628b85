//! What a replicator reads from.
//!
//! | Your log is | Use |
//! |---|---|
//! | A managed ledger | [`ManagedCursor`](georepl_cursor::ManagedCursor) |
//! | A sequence of plain messages | Implement [`Log`], and open a [`LogCursor`] |
//! | Anything else | Implement [`LogSource`] |
//!
//! [`check_source`](crate::conformance::check_source) tests a source.

mod holes;
mod interface;
mod log;
mod log_cursor;
mod managed;

pub use interface::{Fetched, LogSource, ProgressUpdate, Scan, SourceError};
pub use log::Log;
pub use log_cursor::LogCursor;
pub(crate) use managed::timestamp_ms;
