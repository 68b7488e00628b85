//! The subscriptions that a cut-over has moved to the remote. Only another cut-over changes them there, because a
//! clean-up of the source looks like consumption.

use std::collections::BTreeMap;

use georepl_cursor::Place;

use super::arrival::{Arrival, Move, Usage};
use super::custody::{Custody, LateCopies, Subject, Usages};
use super::place_text::End;
use super::records::Records;
use super::remote_view::RemoteView;
use super::report::{Record, Synced};
use super::subscriptions::Positions;
use super::topic::Topic;
use super::usage::{Sample, Since, since};
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::TopicStats;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};

/// A subscription that has had its GO.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Departure {
    /// It has moved ahead of the producers.
    pub is_early: bool,
    /// The source has acknowledged entries since.
    pub is_cleared: bool,
    /// A consumer has asked the source for messages since. An unload hides that.
    pub was_consumed: bool,
    doubt: Option<Doubt>,
}

/// Why a cut-over cannot tell what a moved subscription would repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The source has acknowledged entries, and an unload may hide their consumer.
    Unloaded,
    /// Nothing is known of the source at that time.
    FailedOver,
    /// It has no record, but the sync keeps an advance from its consumer at the remote.
    Unrecorded,
}

impl Doubt {
    /// `None` if the other fields say it all.
    pub const fn of(departure: Departure) -> Option<Self> {
        departure.doubt
    }

    /// The departure that only a replication's sync has seen.
    pub fn unrecorded(synced: &Synced) -> Option<Departure> {
        synced
            .is_held_for_consumer()
            .then(|| Departure { doubt: Some(Self::Unrecorded), ..Departure::default() })
    }
}

impl Departure {
    /// `now` has the counters of the source's subscription.
    pub(super) fn of(positions: &Positions, name: &str, moved: Move, now: Sample) -> Self {
        let is_cleared =
            positions.acked.contains_key(name) && positions.has_acked_since(name, moved.usage);
        let since =
            since(moved.at_source(), now.in_ledger(positions.ledgers.end().ledger), is_cleared);
        let doubt = match since {
            _ if moved.is_failover() => Some(Doubt::FailedOver),
            Since::Hidden(_) if is_cleared => Some(Doubt::Unloaded),
            _ => None,
        };
        Self { is_early: moved.is_early, is_cleared, was_consumed: since.is_used(), doubt }
    }

    /// In a partition that was added after the move.
    pub(super) fn inherited(positions: &Positions, name: &str) -> Self {
        let usage = Usage::at(positions.ledgers.start(), 0);
        let moved = Move { number: 0, is_early: true, usage, remote: None, has_returned: false };
        Self::of(positions, name, moved, positions.sample(name))
    }
}

/// The records of both clusters, beside the source's subscriptions.
pub(super) struct Moves<'a> {
    positions: &'a Positions,
    pub(super) custody: Custody,
}

impl<'a> Moves<'a> {
    pub(super) fn new(
        source: &Topic,
        positions: &'a Positions,
        remote_name: &str,
        at_remote: Option<&'a Arrival>,
    ) -> Self {
        let back = positions.arrivals.get(remote_name).cloned();
        let created_ms = Some(positions.start.created_ms);
        Self {
            positions,
            custody: Custody::new(at_remote.cloned(), back, &source.name, created_ms),
        }
    }

    fn at_source(&self) -> impl Iterator<Item = (&String, Move)> {
        let names = self.positions.acked.keys();
        names.filter_map(|name| Some((name, self.custody.moved(Subject::Subscription(name))?)))
    }

    pub(super) fn departures(&self) -> BTreeMap<String, Departure> {
        let mut departures = BTreeMap::new();
        for (name, moved) in self.custody.listed().chain(self.at_source()) {
            let now = self.positions.sample(name);
            departures.insert(name.clone(), Departure::of(self.positions, name, moved, now));
        }
        departures
    }

    pub(super) fn is_any_at_source(&self) -> bool {
        self.at_source().next().is_some()
    }

    /// As [`Custody::after_late_copies`]. The `newcomers` are the subscriptions that the source has got since a failover.
    pub(super) fn with_late_copies(
        &self,
        topic: &str,
        results: &BTreeMap<String, Synced>,
        remote: &Ledgers,
        newcomers: &[String],
    ) -> Option<Arrival> {
        let Positions { published, start, mark_deletes, unselected, .. } = self.positions;
        let complete = results.iter().filter(|(_, result)| result.missing == 0);
        // In a rebuilt source, even the subscriptions that the failover has moved are created after the failover.
        let was_there = |name: &&String| {
            !newcomers.contains(name) || self.custody.listed().any(|(listed, _)| listed == *name)
        };
        self.custody.after_late_copies(&LateCopies {
            topic: (topic, start.created_ms),
            end: End::at(Place::after((*published)?)),
            copies_end: End::at(remote.last().map_or(ORIGIN, Place::after)),
            subscriptions: mark_deletes.keys().chain(unselected).filter(was_there).collect(),
            has_skipped: self.positions.skipped.is_some(),
            complete: complete.map(|(name, result)| (name, result.through.is_some())).collect(),
        })
    }

    /// Whether the source has acknowledged more of the backlog at a GO than the remote has.
    fn has_outrun(&self, name: &str, moved: Move, remote: &RemoteView) -> bool {
        let (Some(here), Some(there), Some(at_remote), false) = (
            self.positions.acked.get(name),
            remote.cursors.get(name),
            moved.remote,
            moved.is_failover(),
        ) else {
            return false;
        };
        moved.usage.acked_since(here, &self.positions.ledgers)
            > at_remote.acked_since(there, &remote.ledgers)
    }

    /// What a sync reports in place of moving them. The `stats` are the source's.
    pub(super) fn results(
        &self,
        stats: &TopicStats,
        earlier: &BTreeMap<String, Synced>,
        remote: &RemoteView,
    ) -> BTreeMap<String, Synced> {
        let mut results = BTreeMap::new();
        for (name, moved) in self.at_source() {
            let now = stats.subscriptions.get(name);
            let departure =
                Departure::of(self.positions, name, moved, now.map(Sample::of).unwrap_or_default());
            // The sync in the other direction also receives and acknowledges here, but never more than the remote has.
            let has_acked = departure.is_cleared
                && (remote.sent_back.is_none() || self.has_outrun(name, moved, remote));
            let has_stayed =
                (has_acked && departure.was_consumed) || now.is_some_and(|it| it.has_application());
            let may_have_stayed = has_acked && departure.doubt == Some(Doubt::Unloaded);
            let through = match departure.is_cleared {
                true => earlier.get(name).and_then(|it| it.through),
                false => self.positions.mark_deletes.get(name).copied(),
            };
            let is_growing =
                moved.is_early && self.positions.backlog(name).cast_signed() > moved.usage.backlog;
            results.insert(
                name.clone(),
                Synced {
                    through,
                    missing: earlier.get(name).map_or(0, |it| it.missing),
                    has_moved: true,
                    is_early: moved.is_early,
                    has_stayed,
                    may_have_stayed,
                    is_growing,
                    is_stranded: through.is_none()
                        && self.positions.published.is_some()
                        && self.custody.has_left_backlog(name)
                        && self.positions.backlog(name) > 0,
                    ..Synced::default()
                },
            );
        }
        results
    }
}

/// The subscriptions that have moved ahead of the producers in a topic's first partition. A partition that
/// was added later has no record of that.
#[derive(Default)]
pub(super) struct Inherited {
    has_none: bool,
}

impl Inherited {
    pub(super) async fn read(
        &mut self,
        records: Records,
        own: Option<&Arrival>,
    ) -> Result<Vec<String>, PulsarError> {
        let Some(first) = records.first_partition().filter(|_| !self.has_none) else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for (name, it) in first.read().await?.listed() {
            let is_recorded =
                own.and_then(|own| own.moves.get(name)).is_some_and(|own| own.number >= it.number);
            if it.is_early && !is_recorded {
                names.push(name.clone());
            }
        }
        // Any later GO is recorded in this partition too.
        self.has_none = names.is_empty();
        Ok(names)
    }
}

impl Record {
    pub(super) async fn store(
        &self,
        records: &Records,
        usage: &BTreeMap<String, Usage>,
        is_early: bool,
    ) -> Result<(), PulsarError> {
        let producers = Usage::at(self.next.end.place(), self.remote.producers.time_ms());
        let source = Usages { producers, subscriptions: usage.clone() };
        let after = self.custody.after_go(self.next.clone(), &source, &self.remote, is_early);
        records.store(&self.custody, &after).await
    }
}
