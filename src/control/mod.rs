//! The control socket, through which a region's owner process serves commands.
//!
//! Each connection carries one command. The owner's own commands take the same path, over an
//! in-memory connection. The operations themselves are in `georepl::admin` and `georepl::manager`.

mod attach;
pub(crate) mod autorecovery;
pub(crate) mod client;
mod consume;
mod copies;
mod cutover;
mod dispatch;
mod failure;
mod foresight;
pub(crate) mod framing;
mod ledgers;
mod lock_file;
mod overrides;
mod owner;
mod peer;
pub(crate) mod protocol;
mod publish;
mod pulsar;
mod read_budget;
mod recall;
mod remote;
mod replicate;
mod request;
pub(crate) mod retention;
mod serving;
mod session;
mod socket;
mod source;
mod startup;
mod verify;
mod watermarks;

pub(crate) use attach::{ATTACH_TIMEOUT, Attached, HANDOVER_TIMEOUT};
pub(crate) use consume::{ConsumedEntry, decode as decode_entry};
pub(crate) use dispatch::attach;
pub(crate) use failure::{Exit, Failure, say, say_error, say_in_log};
pub(crate) use ledgers::LedgerServer;
pub(crate) use owner::{Owner, RETRY_DELAY, Reloader};
pub(crate) use publish::{LINE_BYTES_MAX, too_long};
pub(crate) use read_budget::ReadBudget;
pub(crate) use remote::Target;
pub(crate) use serving::become_owner;
pub(crate) use socket::connect;

#[cfg(test)]
mod tests;
