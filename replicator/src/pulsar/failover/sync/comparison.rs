//! What a standby's subscriptions would deliver differently, by the readings of the last round.
//!
//! A standby is always a little behind, so the comparison is with a [`Mark`]: the source's state at an earlier time.

use std::collections::BTreeMap;
use std::ops::Range;

use georepl_cursor::Place;

use super::super::clients::is_carried;
use super::super::custody::{Custody, Subject};
use super::super::machine::{Acked, Side};
use super::super::moves::Moves;
use super::super::remote_view::RemoteView;
use super::super::report::Synced;
use super::super::runs::entries_in;
use super::super::subscriptions::{INTERNAL, Positions};
use super::PartitionSync;
use super::state::State;
use crate::pulsar::PulsarError;

/// Both topics at one time.
#[derive(Clone, Debug)]
pub struct Mark {
    source_end: Place,
    cursors: BTreeMap<String, Acked>,
    remote_end: Place,
}

/// One partition of a standby.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// The applications have moved to the remote, so that is no standby.
    pub is_switched: bool,
    /// No producer can move there.
    pub is_terminated: bool,
    /// The source keeps each key's latest value.
    pub has_table: bool,
    /// The remote has a replication to the source, which may have stopped.
    pub replicates_back: bool,
    /// The applications have failed over from the remote.
    pub is_old_primary: bool,
    /// The entries before the mark that are not replicated.
    pub unsent: u64,
    /// By name, without the subscriptions that have moved to the remote.
    pub subscriptions: BTreeMap<String, Difference>,
    /// The subscriptions that only the remote has, and that have no consumer.
    pub abandoned: Vec<String>,
}

/// One subscription of a [`Comparison`]. The counts are entries.
#[derive(Clone, Debug, Default)]
pub struct Difference {
    /// The remote lacks the subscription.
    pub is_absent: bool,
    /// Why the round has failed.
    pub problem: Option<String>,
    /// The problem may pass, or an open transaction or the backlog's length has kept entries from the round.
    pub is_unchecked: bool,
    /// Of the source's backlog, what the remote has acknowledged.
    pub skipped: u64,
    /// Of the source's backlog, what the remote lacks.
    pub missing: u64,
    /// The source had acknowledged these by the mark, and the remote would deliver them.
    pub unsynced: u64,
    /// The broker setting that keeps the remote from storing more acknowledgements.
    pub exceeded_limit: Option<String>,
    /// The remote would deliver these messages of the source, which match no entry there.
    pub unmatched: u64,
    /// The remote's other messages before the mark that it would deliver, and that the source does not have.
    pub waiting: u64,
    /// The subscription has failed over to the source before its first sync. The source's position therefore does not
    /// show whether the `waiting` messages were consumed.
    pub has_left_backlog: bool,
}

impl Comparison {
    /// Whether the standby has all that the source had at the mark, and the source all of the standby's messages.
    pub fn has_reached_mark(&self) -> bool {
        let has_reached = |difference: &Difference| {
            let Difference { is_absent, is_unchecked, unsynced, waiting, .. } = *difference;
            !is_absent && !is_unchecked && unsynced + waiting == 0
        };
        self.unsent == 0 && self.subscriptions.values().all(has_reached)
    }
}

impl PartitionSync {
    /// Makes the next comparison read the remote although the topic has no subscription, and ask again which of the
    /// remote's own subscriptions have a consumer. The next round compares each backlog.
    pub fn renew(&mut self) {
        let state = &mut self.0.state;
        state.latest.take_if(|_| state.machines.is_empty());
        state.is_abandoned.clear();
        state.next_audit = None;
    }

    /// Call it after a round with these `positions`. It sets a missing `mark` to them.
    pub async fn compare(
        &mut self,
        positions: &Positions,
        results: &BTreeMap<String, Synced>,
        mark: &mut Option<Mark>,
    ) -> Result<Comparison, PulsarError> {
        let sync = &mut self.0;
        let view = match sync.state.latest.clone() {
            Some(view) => view,
            None => RemoteView::read(&sync.remote, &sync.sender).await?.0,
        };
        sync.state.latest = Some(view.clone());
        let custody =
            sync.echoes.as_ref().map_or_else(Custody::default, |(source, remote_name)| {
                Moves::new(source, positions, remote_name, view.arrival.as_ref()).custody
            });
        let (is_switched, back) = (custody.moved(Subject::Producers).is_some(), custody.reversed());
        if is_switched {
            *mark = None;
            return Ok(Comparison { is_switched, ..Comparison::default() });
        }
        let mark = mark.get_or_insert_with(|| Mark {
            source_end: positions.ledgers.end(),
            cursors: positions.acked.clone(),
            remote_end: view.ledgers.end(),
        });
        let synced = results
            .iter()
            .filter(|(name, result)| !result.has_moved && positions.acked.contains_key(*name));
        let subscriptions = synced
            .map(|(name, result)| {
                let difference = sync.state.difference(name, result, positions, mark);
                let has_left_backlog = back.has_left_backlog(name);
                (name.clone(), Difference { has_left_backlog, ..difference })
            })
            .collect();
        Ok(Comparison {
            is_switched,
            is_terminated: view.is_terminated && !positions.is_terminated,
            has_table: positions.has_compactor,
            replicates_back: view.sent_back.is_some(),
            is_old_primary: back.moved(Subject::Producers).is_some_and(|moved| moved.is_failover()),
            unsent: positions.ledgers.count(positions.replicated, mark.source_end),
            subscriptions,
            abandoned: self.abandoned(positions, &view).await?,
        })
    }

    /// Only a cursor with a new name causes a request.
    async fn abandoned(
        &mut self,
        positions: &Positions,
        view: &RemoteView,
    ) -> Result<Vec<String>, PulsarError> {
        let (remote, known) = (&self.0.remote, &mut self.0.state.is_abandoned);
        let is_only_there = |name: &&String| {
            !(positions.acked.contains_key(*name)
                || positions.unselected.contains(name)
                || INTERNAL.contains(&name.as_str()))
        };
        let names = Vec::from_iter(view.cursors.keys().filter(is_only_there));
        if names.iter().any(|name| !known.contains_key(*name)) {
            let stats = remote.stats().await?;
            let is_abandoned = |name: &String| {
                let subscription = stats.subscriptions.get(name);
                subscription
                    .is_some_and(|stats| is_carried(name, stats) && !stats.has_application())
            };
            *known = names.iter().map(|&name| (name.clone(), is_abandoned(name))).collect();
        }
        Ok(names.into_iter().filter(|name| known[*name]).cloned().collect())
    }
}

impl State {
    fn difference(
        &self,
        name: &str,
        result: &Synced,
        positions: &Positions,
        mark: &Mark,
    ) -> Difference {
        let (now, view) = (&positions.acked[name], self.latest.as_ref());
        let is_absent = view.is_some_and(|view| !view.cursors.contains_key(name));
        let mut difference = Difference {
            is_absent,
            problem: result.problem.clone().filter(|_| !is_absent || result.is_transient),
            is_unchecked: result.is_transient,
            missing: result.missing,
            unmatched: result.unmatched,
            exceeded_limit: self.overflows.get(name).map(|overflow| overflow.cause.clone()),
            ..Difference::default()
        };
        let Some(machine) = self.machines.get(name) else { return difference };
        difference.is_unchecked |=
            self.hidden.is_some() || machine.scan_from(Side::Remote).is_none();
        if result.ahead.is_some() {
            difference.skipped =
                result.failover(name, now, &positions.ledgers, positions.replicated).would_skip;
        }
        if self.audits.get(name).is_some_and(|audit| audit.is_acked) {
            difference.skipped = difference.skipped.max(result.missing);
        }
        if let Some(then) = mark.cursors.get(name) {
            let acked_then = machine.unacknowledged().flat_map(|range| acked_parts(then, range));
            // A reset may have taken an acknowledgement back.
            difference.unsynced = entries_in(acked_then.flat_map(|range| acked_parts(now, range)));
        }
        let before_mark = self.found.others.ranges().filter(|range| range.start < mark.remote_end);
        let others =
            Vec::from_iter(before_mark.map(|range| range.start..range.end.min(mark.remote_end)));
        difference.waiting = entries_in(machine.without_echo(&others));
        difference
    }
}

/// The range is within one ledger.
fn acked_parts(acked: &Acked, range: Range<Place>) -> impl Iterator<Item = Range<Place>> + use<> {
    let start = range.start;
    let at = move |index| Place { entries: start.entries + index, ..start };
    let parts = acked.divide(start, range.end.entries - start.entries).into_iter();
    parts.filter(|(_, is_acked)| *is_acked).map(move |(part, _)| at(part.start)..at(part.end))
}
