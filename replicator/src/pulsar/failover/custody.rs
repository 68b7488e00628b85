//! Decides where a partition's applications live. The sync, the policies and the reports all ask
//! [`Custody::moved`]. It does no I/O.
//!
//! Each cluster records the moves that have arrived there, and the higher number wins. A command
//! needs only one write to take effect. `docs/design/subscriptions.md` has the diagram.
//!
//! Without the record, a sync would take a clean-up of the old cluster for consumption, and drop the new one's backlog.

use std::collections::BTreeMap;

use super::arrival::{Arrival, Move, Usage};
use super::place_text::End;
use super::usage::Sample;
use crate::pulsar::client::acked::Acked;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};

/// The records of both clusters, as one direction of replication sees them.
#[derive(Clone, Debug, Default)]
pub(super) struct Custody {
    /// At the remote.
    pub(super) forth: Option<Arrival>,
    /// At the source.
    pub(super) back: Option<Arrival>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    /// The policies move with them.
    Producers,
    Subscription(&'a str),
}

/// The moves that an undo calls off.
#[derive(Clone, Copy)]
pub enum Stage<'a> {
    /// The producers, and the subscriptions that have moved with them.
    Switch,
    /// These subscriptions, if they have moved ahead of the producers.
    Consumers(&'a (dyn Fn(&str) -> bool + Sync)),
}

/// How far one cluster's partition was used at a move.
#[derive(Clone, Debug)]
pub(super) struct Usages {
    pub(super) producers: Usage,
    pub(super) subscriptions: BTreeMap<String, Usage>,
}

/// The copies that a replication has sent since a switch.
pub(super) struct LateCopies<'a> {
    /// The source's topic, and when it was created.
    pub(super) topic: (&'a str, u64),
    /// The place after the last original, and the place after the last copy.
    pub(super) end: End,
    pub(super) copies_end: End,
    /// The source's subscriptions, except those that are known to be from after a failover.
    pub(super) subscriptions: Vec<&'a String>,
    /// A late start or an operator has left entries out.
    pub(super) has_skipped: bool,
    /// The subscriptions that have moved and lack no message, and whether the sync has a position for each.
    pub(super) complete: BTreeMap<&'a String, bool>,
}

impl Usages {
    /// For the remote. `time_ms` is by its clock, and `sample` has a subscription's counters.
    pub(super) fn of<'a>(
        ledgers: &Ledgers,
        cursors: impl Iterator<Item = (&'a String, &'a Acked)>,
        time_ms: u64,
        sample: impl Fn(&str) -> Option<Sample>,
    ) -> Self {
        let usage = |(name, acked): (&String, &Acked)| {
            (name.clone(), Usage::at_remote(acked, ledgers, time_ms, sample(name)))
        };
        Self {
            producers: Usage::at(ledgers.end(), time_ms),
            subscriptions: cursors.map(usage).collect(),
        }
    }
}

impl Custody {
    /// Leaves out a remote's record that is about another `topic`, or about an earlier one of that name. A failover also
    /// keeps a rebuilt source away. `created_ms` is `None` if the source lacks the topic.
    pub(super) fn new(
        forth: Option<Arrival>,
        back: Option<Arrival>,
        topic: &str,
        created_ms: Option<u64>,
    ) -> Self {
        let applies = |record: &Arrival| {
            created_ms.is_none_or(|created_ms| record.is_from(topic, created_ms))
                || recorded_switch(record).is_some_and(Move::is_failover)
        };
        Self { forth: forth.filter(applies), back }
    }

    /// The move that has taken it to the remote. `None` while the source is in charge.
    pub(super) fn moved(&self, subject: Subject<'_>) -> Option<Move> {
        let is_latest = |it: &Move| it.number >= self.next_number(subject);
        let own = last(self.forth.as_ref()?, subject).filter(is_latest);
        match subject {
            Subject::Producers => own,
            // A failover cannot list the source's subscriptions, so it moves all of them.
            Subject::Subscription(_) => own.or_else(|| {
                self.moved(Subject::Producers).filter(|it| it.is_failover() && is_latest(it))
            }),
        }
    }

    /// Whether it has failed over without its backlog, because no sync had given that to the remote. A consumer may
    /// have created it there at the latest message.
    pub(super) fn has_left_backlog(&self, name: &str) -> bool {
        let has_failed_over =
            self.moved(Subject::Subscription(name)).is_some_and(Move::is_failover);
        self.forth.as_ref().is_some_and(|record| {
            // A sync judges those that the remote had, once the source is back.
            let is_judged = record.end.place() > ORIGIN || !record.moves.contains_key(name);
            has_failed_over && is_judged && record.handed_over(name) == ORIGIN
        })
    }

    /// Whether the applications have failed over, and no replication has recorded since what the remote has had.
    pub(super) fn awaits_handover(&self) -> bool {
        self.moved(Subject::Producers).is_some_and(Move::is_failover)
            && self.forth.as_ref().is_some_and(|record| record.end.place() == ORIGIN)
    }

    /// The subscriptions that the record names, and that have [`moved`](Self::moved).
    pub(super) fn listed(&self) -> impl Iterator<Item = (&String, Move)> {
        let names = self.forth.iter().flat_map(|forth| forth.moves.keys());
        names.filter_map(|name| Some((name, self.moved(Subject::Subscription(name))?)))
    }

    /// As the replication in the other direction sees it.
    pub(super) fn reversed(&self) -> Self {
        Self { forth: self.back.clone(), back: self.forth.clone() }
    }

    /// GO, for the subscriptions that both clusters have. `next` is the remote's record with the new places.
    pub(super) fn after_go(
        &self,
        mut next: Arrival,
        source: &Usages,
        remote: &Usages,
        is_early: bool,
    ) -> Self {
        let new = |subject, usage, remote| Move {
            number: self.next_number(subject),
            is_early,
            usage,
            remote: Some(remote),
            has_returned: false,
        };
        for (name, &there) in &remote.subscriptions {
            if let Some(&here) = source.subscriptions.get(name) {
                next.moves.insert(name.clone(), new(Subject::Subscription(name), here, there));
            }
        }
        if !is_early {
            // The remote's producers may have started after an earlier GO.
            let first = self.moved(Subject::Producers).and_then(|it| it.remote);
            next.switch =
                Some(new(Subject::Producers, source.producers, first.unwrap_or(remote.producers)));
        }
        Self { forth: Some(next), back: self.back.clone() }.with_returns()
    }

    /// The remote's record that also hands over the late copies, if there are any. The remote trims those once they are
    /// consumed, and a move back would then repeat their originals.
    pub(super) fn after_late_copies(&self, late: &LateCopies<'_>) -> Option<Arrival> {
        let (switch, (topic, created_ms)) = (self.moved(Subject::Producers)?, late.topic);
        let mut record = self.forth.clone()?.of_topic(topic, created_ms);
        if record.end >= late.end {
            return None;
        }
        // A subscription that has moved before the topic was created gets all of its copies.
        let is_rebuilt =
            !late.has_skipped && switch.remote.is_some_and(|remote| remote.time_ms() < created_ms);
        // The first handover after a failover lists the source's subscriptions. A later one has come from the remote.
        let has_handover = switch.remote.is_some_and(|remote| remote.end < record.copies_end);
        let lists_new = !(switch.is_failover() && (is_rebuilt || has_handover));
        record.end = late.end;
        record.copies_end = record.copies_end.max(late.copies_end);
        for &name in &late.subscriptions {
            let was_synced =
                |has_position: &bool| *has_position || is_rebuilt || record.has_moved(name);
            let has_all =
                record.moves.contains_key(name) && late.complete.get(name).is_some_and(was_synced);
            if has_all {
                record.subscriptions.insert(name.clone(), Some(late.end));
            } else if lists_new {
                record.subscriptions.entry(name.clone()).or_default();
            }
        }
        Some(record)
    }

    /// The producers' move, if it is in force and belongs to the stage.
    pub(super) fn switch_of(&self, stage: Stage<'_>) -> Option<Move> {
        self.moved(Subject::Producers).filter(|_| matches!(stage, Stage::Switch))
    }

    pub(super) fn subscriptions_of(&self, stage: Stage<'_>) -> Vec<(&String, Move)> {
        let belongs = |(name, it): &(&String, Move)| match stage {
            Stage::Switch => !it.is_early,
            Stage::Consumers(selects) => it.is_early && selects(name),
        };
        self.listed().filter(belongs).collect()
    }

    pub(super) fn after_undo(&self, stage: Stage<'_>) -> Self {
        let mut after = self.clone();
        let Some(record) = &mut after.forth else { return after };
        record.switch.take_if(|_| self.switch_of(stage).is_some());
        for (name, _) in self.subscriptions_of(stage) {
            record.moves.remove(name);
            record.subscriptions.insert(name.clone(), None);
        }
        if after.forth == self.forth {
            return after;
        }
        let has_no_moves =
            |record: &mut Arrival| record.moves.is_empty() && record.switch.is_none();
        if let Some(record) = after.forth.take_if(has_no_moves) {
            after.forth = record.only_rebuild();
        }
        after.with_returns()
    }

    /// Marks the moves in the source's record that are over.
    fn with_returns(mut self) -> Self {
        let reversed = self.reversed();
        if let Some(Arrival { moves, switch, .. }) = &mut self.back {
            let subscriptions =
                moves.iter_mut().map(|(name, it)| (Subject::Subscription(name), it));
            for (subject, it) in
                subscriptions.chain(switch.as_mut().map(|it| (Subject::Producers, it)))
            {
                it.has_returned = reversed.moved(subject).is_none();
            }
        }
        self
    }

    fn next_number(&self, subject: Subject<'_>) -> u64 {
        let Some(back) = &self.back else { return 1 };
        let moves =
            last(back, subject).into_iter().chain(back.switch.filter(|it| it.is_failover()));
        1 + moves.map(|it| it.number).max().unwrap_or(0)
    }
}

/// The remote's record after a failover. It hands no message over, because the source's positions are unknown.
pub(super) fn after_failover(mut record: Arrival, remote: &Usages) -> Arrival {
    let time_ms = remote.producers.time_ms();
    // The source may have recorded a move back, or a failover in the other direction.
    let numbers = record.moves.values().chain(&record.switch).map(|it| it.number + 2);
    let number = numbers.fold(time_ms, u64::max);
    let usage = Usage::unknown(time_ms);
    let new =
        |remote| Move { number, is_early: false, usage, remote: Some(remote), has_returned: false };
    let in_force = |it: &Move| !it.has_returned && (it.remote.is_some() || it.is_early);

    let switch = record.switch.filter(in_force);
    record.switch = Some(new(switch.and_then(|it| it.remote).unwrap_or(remote.producers)));
    for (name, &there) in &remote.subscriptions {
        let next = match record.moves.get(name).copied().filter(in_force) {
            Some(earlier) if earlier.is_failover() => Move { number, usage, ..earlier },
            Some(earlier) => Move { number, ..earlier },
            // It was created at the remote after the first run.
            None if switch.is_some_and(Move::is_failover) && !record.moves.contains_key(name) => {
                continue;
            }
            None => new(there),
        };
        record.moves.insert(name.clone(), next);
        record.subscriptions.entry(name.clone()).or_default();
    }
    record
}

/// The first record of a `topic` that joins the failover of its namespace. Its subscriptions get every copy, unless the
/// replication `has_skipped` entries.
pub(super) fn after_late_topic(topic: &str, remote: &Usages, has_skipped: bool) -> Arrival {
    let mut record = after_failover(Arrival::new(topic, 0), remote);
    // The record must not outrank a move back that has already looked for it.
    record.moves.values_mut().chain(&mut record.switch).for_each(|moved| moved.number = 1);
    if !has_skipped {
        record.subscriptions.values_mut().for_each(|end| *end = Some(End::at(ORIGIN)));
    }
    record
}

/// The producers' move, for a caller that has only the remote's record. `None` once a move back has marked it.
pub(super) fn recorded_switch(record: &Arrival) -> Option<Move> {
    record.switch.filter(|moved| !moved.has_returned)
}

fn last(record: &Arrival, subject: Subject<'_>) -> Option<Move> {
    match subject {
        Subject::Subscription(name) => record.moves.get(name).copied(),
        Subject::Producers => record.switch,
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod writers;
