//! One connection to one bookie: the machine that decides, and the task that carries it out.

#[cfg(feature = "io")]
pub(super) mod driver;
mod frame_limit;
#[cfg(feature = "io")]
pub(super) mod link;
mod machine;
mod pending;

use std::time::Duration;

pub use self::machine::{AuthStep, Input, Lost, Machine, Output};
use super::frame::FRAME_BYTES_MAX;
use super::status::Protocol;

/// The protocol, timeouts and limits of a connection to a bookie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The protocol version.
    pub protocol: Protocol,
    /// Whether the connection uses TLS.
    pub security: Security,
    /// The name of the authentication plugin, or `None` for no authentication.
    pub auth_plugin: Option<String>,
    /// The timeout from the first attempt until requests can be sent, including TLS and
    /// authentication. With a longer one, a dead bookie delays requests. With a shorter one, a busy
    /// bookie counts as unreachable.
    pub connect_timeout: Duration,
    /// The timeout of a request. Callers have a shorter one of their own. This one frees the
    /// requests that they have abandoned, and detects a bookie that has silently died. In v2 it
    /// ends the connection. It restarts while the bookie responds to the oldest requests.
    pub request_timeout: Duration,
    /// How long a bookie may hold a LAC long poll before it responds with its current LAC.
    pub lac_wait: Duration,
    /// The maximum number of entries in a batch read, which exists only in v2. Bookies before 4.17
    /// close the connection when they get one, so keep it at 1 unless all are newer. A response has
    /// at most 1 MiB, or one entry. In v3, a [`Storage`](crate::Storage) detects batch reads by itself.
    pub batch_entries_max: u32,
    /// The limit for bytes of requests that wait for a response. A batch counts until all its
    /// responses have arrived. Further requests fail with
    /// [`TooManyRequests`](crate::BookieError::TooManyRequests). With a higher limit, a slow bookie
    /// costs more memory. A lower one throttles a fast writer before the network is full.
    pub pending_bytes_max: usize,
    /// The limit for encoded bytes that wait for the socket. Further requests wait unencoded. A
    /// higher limit gains no speed.
    pub unflushed_bytes_max: usize,
    /// The delay after the first failed connection attempt. It doubles after each further one.
    /// Requests fail with [`Unreachable`](crate::BookieError::Unreachable) meanwhile.
    pub retry_first: Duration,
    /// The longest delay between connection attempts. New ledgers use a restarted bookie at once,
    /// and their requests to it may fail for this long. A shorter delay contacts a dead bookie more
    /// often.
    pub retry_longest: Duration,
}

/// Whether a connection is encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Security {
    /// No encryption.
    #[default]
    Plain,
    /// The client sends START_TLS before any other request.
    StartTls,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            protocol: Protocol::default(),
            security: Security::default(),
            auth_plugin: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(10),
            lac_wait: Duration::from_secs(5),
            batch_entries_max: 1,
            pending_bytes_max: 64 << 20,
            unflushed_bytes_max: 1 << 20,
            retry_first: Duration::from_millis(100),
            retry_longest: Duration::from_secs(1),
        }
    }
}

/// What a request weighs besides its entry: head of the frame, ids, key.
const REQUEST_BYTES: usize = 128;

/// What the entries of a batch may have together: far below a frame, and enough that requests cost little.
const BATCH_BYTES_MAX: u64 = 1 << 20;

/// The largest entry that fits into a frame together with what a request puts around it, in bytes.
pub const ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX - REQUEST_BYTES;

#[cfg(test)]
mod tests;
