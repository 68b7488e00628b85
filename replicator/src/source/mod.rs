//! What a replicator reads from.
//!
//! | Your log is | Use |
//! |---|---|
//! | A managed ledger | [`ManagedCursor`](georepl_cursor::ManagedCursor) |
//! | Anything else | Implement [`LogSource`] |

mod interface;
mod managed;

pub use interface::{Fetched, LogSource, ProgressUpdate, Scan, SourceError};
pub(crate) use managed::timestamp_ms;
