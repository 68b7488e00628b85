//! Test suites for your own [`Logs`](crate::source::Logs), [`LogSource`](crate::source::LogSource) or
//! [`RemoteProducer`](crate::RemoteProducer).
//!
//! Implement a fixture, and call [`check_logs`], [`check_source`] or [`check_remote`] from a tokio test. Each check uses its
//! own topic. A check fails if it finds a violation, panics or exceeds the fixture's timeout.
//!
//! The suites restart your implementation, but cannot cut its power. They do not notice a missing `fsync`.

mod harness;
mod logs;
mod remote;
mod source;

pub use harness::{Failure, Failures};
pub use logs::{LogsFixture, check_logs};
pub use remote::{RemoteFixture, check_remote};
pub use source::{SourceFixture, check_source};
