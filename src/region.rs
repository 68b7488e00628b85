//! A region: its topics, and the storage behind them in memory, in a directory or on BookKeeper.
//!
//! `handle` defines [`Region`], and `builder` opens one.

mod binding;
mod builder;
mod cluster;
mod copies;
mod directory;
mod discovery;
mod dropped;
mod error;
mod events;
mod handle;
mod holds;
mod identity;
mod inspect;
mod instance;
mod json_keys;
mod ledger_ids;
mod messages;
mod orphans;
mod owners;
mod quorums;
mod reader;
mod relocation;
mod remote_addresses;
mod renewal;
mod repair;
mod replica_health;
mod replicas;
mod requests;
mod retention;
mod rules;
mod sharing;
mod stored_rules;
mod tenure;
mod topics;
mod trimming;

pub use builder::RegionBuilder;
pub use cluster::ClusterError;
pub use directory::{Absent, Misplaced};
pub(crate) use dropped::Unreported;
pub use error::{
    CloseRegionError, FailedBookie, MissingBookie, OpenRegionError, RenewRegionBookieError,
};
pub(crate) use events::TopicEvent;
pub use handle::{Memory, Region};
pub(crate) use holds::{CURSOR_PREFIX, Hold, OTHER_RULES, Round};
pub use messages::Messages;
pub use owners::TopicHeld;
pub use quorums::SetQuorumsError;
pub use reader::{TopicReader, resolve_position};
pub use relocation::{MoveBookieError, MovedBookie};
pub(crate) use remote_addresses::Contact;
pub use replica_health::ReplicaHealth;
pub(crate) use requests::{Action, Received, Request};
pub(crate) use stored_rules::{StoredRule, StoredRules, now_ms};

#[cfg(test)]
mod tests;
