//! Byte streams and TLS, shared by the BookKeeper and Pulsar clients.

mod stream;
mod tls;

pub use self::stream::Stream;
pub use self::tls::{TlsClient, TlsError, TlsIdentity, TlsServer};
