//! Failback: after one region is restored from another, every message is everywhere once.
//!
//! Not part of the stable API. Everything here is free of I/O.
//!
//! A restore gives the refilled topic a new *log ID*. A message is identified by its origin, the
//! origin's log ID and its position there (`id`). A receiving topic keeps an *origin watermark* for
//! each of these logs (`marks`, `history`), and reports them in every handshake. When a replicator finds that
//! either side has a new log, it rewinds its cursor or blocks (`plan`). It then skips what the
//! remote has, and sends the rest (`selection`):
//!
//! | Sender | Remote | Messages |
//! |---|---|---|
//! | Any region | The restored one | Its own, after those that the restore delivered |
//! | Any region | The restored one | Those of the lost log that the restore lacked |
//! | The restored one | Any region | Those of the lost log that the remote lacks, then its new ones |
//!
//! Invariants, which `tests` checks in every state of a mesh:
//!
//! 1. Only the sender skips. The receiver stores what it accepts, or rejects it as a gap.
//! 2. A handshake reports only durable entries.
//! 3. A topic has no other sender while its restore is in progress.
//! 4. A replicator blocks if its log may not continue where the remote's copies end, or if it would
//!    skip more entries than the restore has delivered (`tally`).
//! 5. No origin watermark covers a message that its origin has lost in a restore from a backup (`lost`).

pub(crate) mod conflict;
mod history;
mod id;
mod lost;
mod marks;
mod plan;
pub(crate) mod received;
pub(crate) mod record;
pub(crate) mod seeks;
mod selection;
pub(crate) mod standing;
mod state;
mod tally;
#[cfg(test)]
mod tests;

pub(crate) use history::{Arrival, History, Request, Returns};
pub(crate) use id::{Id, follows_trimmed, has_predecessors};
pub(crate) use lost::{LostEntries, incarnation_of};
pub(crate) use plan::{AtMark, Decision, Evidence, Handshake, Recheck, Resync};
pub use record::{Announcement, announce_resend, explain};
pub(crate) use record::{Cause, Record, keep_late_start, late_start};
pub(crate) use selection::{Route, Selection};
pub use state::{RestoreState, Sender, continues_removed, is_restored, last_kept, remote_log};

/// The failback fields of a handshake's request or response. Transports pass them on unchanged.
pub type Properties = std::collections::BTreeMap<String, i64>;
