//! An unmodified Apache Pulsar cluster as a remote, from 4.0.4 on, or as a [`source`], from 2.10.1 on.
//!
//! Entries arrive as Pulsar's own replicator would send them. An entry is confirmed when a broker
//! reports its stored position, or when it is read back from the topic. A broker's "duplicate"
//! response is never enough. The role needs the `produce` permission. Without `consume`, entries
//! can be stored twice after a lost connection.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use georepl_cursor::{ManagedCursor, ManagedLedger, StartAt};
//! use georepl_replicator::pulsar::{PulsarConfig, PulsarRemote, Secret};
//! use georepl_replicator::{Replicator, ReplicatorConfig};
//!
//! # async fn replicate(orders: ManagedLedger) -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = PulsarConfig::new("pulsar+ssl://pulsar.east.example:6651");
//! config.cluster = Some("east".into());
//! config.token = Some(Secret::File("/etc/georepl/token".into()));
//! let east = Arc::new(PulsarRemote::connect(config).await?);
//!
//! let cursor = ManagedCursor::open(&orders, "pulsar.repl.east", StartAt::Earliest).await?;
//! let config = ReplicatorConfig::new("west", "east", "persistent://public/default/orders");
//! let replicator = Replicator::builder(config).build(cursor, east).await?;
//! replicator.start();
//! replicator.drained().await?;
//! # Ok(())
//! # }
//! ```

// Each module imports only from those above it.
#[doc(hidden)]
pub mod wire;

mod client;

mod index;
mod read;

mod remote;

pub mod source;

pub mod failover;

mod checks;

#[doc(hidden)]
pub mod policies;

#[doc(hidden)]
pub mod __private;

pub use self::client::config::{Order, PulsarConfig, Tls};
pub use self::client::error::{PulsarError, Remedy};
pub use self::client::finding::{Aspect, Finding, Grade};
pub use self::client::oauth2::OAuth2;
pub use self::client::options::PulsarOptions;
pub use self::remote::PulsarRemote;
pub use self::source::PulsarSource;
#[doc(no_inline)]
pub use self::wire::Schema;
pub use self::wire::ServerError;
pub use crate::endpoint::Secret;
#[doc(no_inline)]
pub use crate::schema::{SchemaError, SchemaSource};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::checks::preflight::session::Needs;
#[doc(hidden)]
pub use self::checks::retention::Threat;
#[doc(hidden)]
pub use self::read::reader::Reader;
#[doc(hidden)]
pub use self::source::PulsarCursor;
#[doc(hidden)]
pub use self::wire::MessageId;
#[doc(hidden)]
pub use crate::partition::partition_of;
#[doc(hidden)]
pub use crate::schema::EmbeddedSchemas;
