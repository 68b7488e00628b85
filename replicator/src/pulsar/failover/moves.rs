//! The subscriptions that a cut-over has moved to the remote. Only another cut-over changes them there, because a
//! clean-up of the source looks like consumption.

use std::collections::BTreeMap;

use super::arrival::{self, Arrival, Move, Usage};
use super::report::{Record, Synced};
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::found;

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

/// The records of both clusters.
pub(super) struct Moves<'a> {
    positions: &'a Positions,
    forth: Option<&'a Arrival>,
    back: Option<&'a Arrival>,
}

impl<'a> Moves<'a> {
    pub(super) fn new(
        source: &Topic,
        positions: &'a Positions,
        remote_name: &str,
        at_remote: Option<&'a Arrival>,
    ) -> Self {
        let forth = at_remote.filter(|it| it.is_from(&source.name, positions.start.created_ms));
        Self { positions, forth, back: positions.arrivals.get(remote_name) }
    }

    pub(super) fn stored(&self) -> Option<Arrival> {
        self.forth.cloned()
    }

    pub(super) fn next_number(&self, name: &str) -> u64 {
        number_after(self.back, name)
    }

    /// Those that no move back has followed.
    pub(super) fn current(&self) -> impl Iterator<Item = (&String, &Move)> {
        let all = self.forth.into_iter().flat_map(|forth| &forth.moves);
        all.filter(|(name, it)| it.number >= self.next_number(name))
    }

    fn at_source(&self) -> impl Iterator<Item = (&String, &Move)> {
        self.current().filter(|(name, _)| self.positions.acked.contains_key(*name))
    }

    pub(super) fn departures(&self) -> BTreeMap<String, Departure> {
        let mut departures = BTreeMap::new();
        for (name, &Move { is_early, usage, .. }) in self.current() {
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
        source: &Topic,
        remote: &Topic,
        sender: &str,
        remote_name: &str,
        own: Option<&Arrival>,
    ) -> Result<Vec<String>, PulsarError> {
        let (Some(source), Some(remote), false) =
            (source.first_partition(), remote.first_partition(), self.has_none)
        else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        if let Some(forth) = read_arrival(&remote, sender).await?
            && forth.moves.values().any(|it| it.is_early)
            && forth.is_from(&source.name, source.created_ms().await?)
        {
            let back = read_arrival(&source, remote_name).await?;
            for (name, it) in forth.moves {
                let is_recorded = own
                    .and_then(|own| own.moves.get(&name))
                    .is_some_and(|own| own.number >= it.number);
                if it.is_early && !is_recorded && it.number >= number_after(back.as_ref(), &name) {
                    names.push(name);
                }
            }
        }
        // Any later GO is recorded in this partition too.
        self.has_none = names.is_empty();
        Ok(names)
    }
}

async fn read_arrival(topic: &Topic, from: &str) -> Result<Option<Arrival>, PulsarError> {
    let Some(stats) = found(topic.internal_stats().await)? else { return Ok(None) };
    Ok(topic.arrivals(&stats).await?.remove(from))
}

fn number_after(back: Option<&Arrival>, name: &str) -> u64 {
    1 + back.and_then(|back| back.moves.get(name)).map_or(0, |it| it.number)
}

impl Record {
    pub(super) async fn store(
        &self,
        remote: &Topic,
        sender: &str,
        usage: &BTreeMap<String, Usage>,
        is_early: bool,
    ) -> Result<(), PulsarError> {
        let mut arrival = self.next.clone();
        for (name, &number) in &self.numbers {
            if let Some(&usage) = usage.get(name) {
                arrival.moves.insert(name.clone(), Move { number, is_early, usage });
            }
        }
        if self.stored.as_ref() == Some(&arrival) {
            return Ok(());
        }
        let key = format!("{}{sender}", arrival::PROPERTY);
        Ok(remote
            .admin()
            .set_property(&remote.name, &key, &serde_json::json!(arrival).to_string())
            .await?)
    }
}
