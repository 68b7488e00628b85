//! The process that holds a region carries out commands for itself and for others.
//!
//! A command that runs in the process that holds the region takes the same way as one that comes over its socket: a
//! connection, in memory or not, with one command in it.

mod consume;
mod failure;
pub(crate) mod framing;
mod gone;
mod lanes;
mod ledgers;
mod links;
mod lock_file;
mod owner;
pub(crate) mod protocol;
mod publish;
mod pulsar;
mod quarantine;
mod remote;
mod replicate;
mod request;
mod session;
mod socket;
mod startup;
mod stops;
mod topics;

pub(crate) use consume::{Consumable, decode as decode_entry};
pub(crate) use failure::{Exit, Failure, say};
pub(crate) use ledgers::Ledgers;
pub(crate) use owner::{Attached, ENDING, Host, PATIENCE, PAUSE, attach, holder};
pub(crate) use publish::{LINE_BYTES_MAX, too_long};
