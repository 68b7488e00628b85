//! What would fail if a topic were replicated. These checks change nothing.

mod creation;
mod defaults;
mod judge;
pub(crate) mod remote;
pub(crate) mod schemas;
pub(crate) mod session;
mod source;

use std::time::Duration;

/// A check outlasts an unload with these.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(400);
