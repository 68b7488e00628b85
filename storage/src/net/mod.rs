//! Byte streams and TLS, shared by all clients and listeners.

mod admission;
mod connect;
mod descriptors;
mod last_usable;
#[doc(hidden)]
pub mod pem;
mod plaintext;
mod stream;
mod tls;

#[doc(hidden)]
pub use self::admission::{Admission, Ticket};
#[doc(hidden)]
pub use self::connect::connect;
#[doc(hidden)]
pub use self::descriptors::Clients;
#[doc(hidden)]
pub use self::last_usable::LastUsable;
#[doc(hidden)]
pub use self::plaintext::{is_loopback, is_loopback_ip, permits_plaintext};
pub use self::tls::{TlsClient, TlsError, TlsIdentity};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::stream::Stream;
#[doc(hidden)]
pub use self::tls::{TlsServer, provider};
