//! Test suites for your own [`LogSource`](crate::source::LogSource) or [`RemoteProducer`](crate::RemoteProducer).
//!
//! Implement a fixture, and call [`check_source`] or [`check_remote`] from a tokio test. Each check uses its own topic. A
//! check fails if it finds a violation, panics or exceeds the fixture's timeout.
//!
//! The suites restart your implementation, but cannot cut its power. They do not notice a missing `fsync`.

mod harness;
mod remote;
mod source;

pub use harness::{Failure, Failures};
pub use remote::{RemoteFixture, check_remote};
pub use source::{SourceFixture, check_source};
