//! The subscriptions that a cut-over has moved to the remote. Only another cut-over changes them there, because a
//! clean-up of the source looks like consumption.

use std::collections::BTreeMap;

use super::arrival::{Arrival, Move, Usage};
use super::custody::{Custody, Subject, Usages};
use super::records::Records;
use super::report::{Record, Synced};
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::pulsar::PulsarError;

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
        let forth =
            at_remote.filter(|it| it.applies_to(&source.name, positions.start.created_ms)).cloned();
        Self {
            positions,
            custody: Custody { forth, back: positions.arrivals.get(remote_name).cloned() },
        }
    }

    fn at_source(&self) -> impl Iterator<Item = (&String, Move)> {
        let names = self.positions.acked.keys();
        names.filter_map(|name| Some((name, self.custody.moved(Subject::Subscription(name))?)))
    }

    pub(super) fn departures(&self) -> BTreeMap<String, Departure> {
        let mut departures = BTreeMap::new();
        for (name, Move { is_early, usage, .. }) in self.custody.listed().chain(self.at_source()) {
            let was_consumed = self.positions.flows.get(name) > Some(&usage.flow_ms);
            let is_cleared = self.positions.acked.contains_key(name)
                && self.positions.has_acked_since(name, usage);
            departures.insert(name.clone(), Departure { is_early, is_cleared, was_consumed });
        }
        departures
    }

    /// What a sync reports in place of moving them.
    pub(super) async fn results(
        &self,
        source: &Topic,
        earlier: &BTreeMap<String, Synced>,
        is_two_way: bool,
    ) -> Result<BTreeMap<String, Synced>, PulsarError> {
        let mut results = BTreeMap::new();
        if self.at_source().next().is_none() {
            return Ok(results);
        }
        let stats = source.stats().await?;
        for (name, moved) in self.at_source() {
            let has_acked = self.positions.has_acked_since(name, moved.usage);
            let has_stayed = stats.subscriptions.get(name).is_some_and(|now| {
                // The sync in the other direction also receives and acknowledges here.
                let was_consumed = has_acked && now.flow_ms > moved.usage.flow_ms && !is_two_way;
                was_consumed || now.consumers.iter().any(|consumer| !consumer.is_georepl)
            });
            let through = match has_acked {
                true => earlier.get(name).and_then(|it| it.through),
                false => self.positions.mark_deletes.get(name).copied(),
            };
            let is_growing =
                moved.is_early && self.positions.backlog(name).cast_signed() > moved.usage.backlog;
            results.insert(
                name.clone(),
                Synced { through, has_moved: true, has_stayed, is_growing, ..Synced::default() },
            );
        }
        Ok(results)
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
        let producers = Usage::at(self.next.end.place(), self.remote.producers.flow_ms);
        let source = Usages { producers, subscriptions: usage.clone() };
        let after = self.custody.after_go(self.next.clone(), &source, &self.remote, is_early);
        records.store(&self.custody, &after).await
    }
}
