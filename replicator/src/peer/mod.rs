//! Replication between two georepl processes over TCP, with optional mutual TLS.
//!
//! A [`PeerRemote`] is the sending side and a [`PeerListener`] the receiving side. They use HTTP/2,
//! with one stream per session. The protocol carries entries, receipts and digests. It has no
//! control commands and never returns a payload.
//!
//! `docs/reference/peer-protocol.md` describes the messages, and `docs/operations/peers.md` the setup.

mod access;
mod buffer;
mod client;
mod error;
mod heartbeat;
mod listener;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod wire;

pub use self::access::Access;
pub use self::client::{PeerConfig, PeerRemote};
pub use self::error::PeerError;
pub use self::listener::{ListenerConfig, ListenerLimits, PeerListener, PeerStatus};
pub use self::tls::PeerTls;
pub use self::wire::Compression;
#[doc(hidden)]
pub use self::wire::fuzz;
pub use crate::endpoint::Secret;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::listener::Destination;
