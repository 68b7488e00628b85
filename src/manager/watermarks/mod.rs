//! Asks a remote for its watermarks, and compares them with the source's cursors.
//!
//! A handshake reveals a loss only for its own topic, and only when that connects. This covers many
//! topics at once, whatever their replications are doing.

mod question;
mod queue;
mod record;
mod registry;
pub(crate) mod rejoined;
pub(crate) mod remote_only;
mod watch;

pub(crate) use self::question::{Answer, Checked, ask};
pub(crate) use self::record::record;
pub(crate) use self::registry::Watches;
pub(super) use self::watch::RemoteWatch;
