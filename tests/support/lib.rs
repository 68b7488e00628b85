//! What the tests share: harness, models and faults.

pub mod altered_source;

pub mod broker;

pub mod certificates;

pub mod compare;

pub mod conformance;

pub mod daemon;

pub mod explore;

pub mod http;

pub mod issuer;

pub mod link;
pub mod log_cluster;
pub mod memory_log;

pub mod outputs;

pub mod proxy;

pub mod recorder;

pub mod released;

pub mod rig;

mod seed;

pub mod shared;

mod signal;

pub mod terminal;

pub mod throttle;

mod topics;

// Cargo.toml says why these two are not dev-dependencies.
use {commitlog as _, proptest as _};

pub use seed::seed;
pub use signal::signal;
pub use topics::entries;

mod metadata_dump;
pub use metadata_dump::dump_metadata;
