//! Finds out whether a partition's applications can stay at the source after a switch, and calls that off.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use georepl_cursor::Place;

use super::arrival::Usage;
use super::clients::Clients;
use super::custody::Stage;
use super::machine::Scanned;
use super::moves::Departure;
use super::origin::TopicStart;
use super::records::Records;
use super::report::Synced;
use super::subscriptions::Positions;
use super::usage::{Obstacle, Sample, Since, since};
use crate::message::Facts;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{InternalStats, TopicStats, found};
use crate::pulsar::client::ledgers::Ledgers;

/// What speaks against an undo. All but the last two are about the remote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// It is connected.
    Producer(String),
    /// It is connected.
    Consumer(String),
    /// A producer has published since the switch.
    Published,
    /// A consumer has acknowledged entries since.
    Consumed,
    /// A consumer has got messages, and may have acknowledged a part of a batch.
    Received,
    /// A trim, an unload, a deletion or an incomplete record hides what has happened since.
    Hidden,
    /// The source's backlog was cleared or deleted, and the sync would carry that.
    Cleared,
    /// The source takes no more messages.
    Terminated,
}

/// The moves that an undo would call off.
#[derive(Debug, Default)]
pub struct UndoPlan {
    /// False if there are none.
    pub has_moves: bool,
    /// Their subscriptions.
    pub subscriptions: Vec<String>,
    /// Those of another stage.
    pub others: Vec<String>,
    /// Each with its subscription.
    pub objections: Vec<(Option<String>, Objection)>,
    /// The counters of the remote's subscriptions.
    samples: BTreeMap<String, Sample>,
}

impl UndoPlan {
    /// Makes a stored result forget a move that is called off, and the remote's clients so far.
    pub fn resume(&self, name: &String, synced: &mut Synced) {
        if synced.has_moved || self.subscriptions.contains(name) {
            synced.resume(self.samples.get(name).copied().unwrap_or_default());
        }
    }
}

impl Records {
    /// It changes nothing. The `positions` are the source's, with its clients.
    pub async fn plan_undo(
        &self,
        stage: Stage<'_>,
        positions: &Positions,
    ) -> Result<UndoPlan, PulsarError> {
        let custody = self.read().await?;
        let (switch, moves) = (custody.switch_of(stage), custody.subscriptions_of(stage));
        let subscriptions = Vec::from_iter(moves.iter().map(|it| it.0.clone()));
        let mut plan = UndoPlan {
            has_moves: switch.is_some() || !moves.is_empty(),
            others: custody
                .listed()
                .map(|it| it.0.clone())
                .filter(|it| !subscriptions.contains(it))
                .collect(),
            subscriptions,
            ..UndoPlan::default()
        };
        // An interrupted undo has removed the moves, and has not resumed the sync.
        let stats = match self.remote.stats().await {
            stats if plan.has_moves => stats?,
            stats => match found(stats)? {
                Some(stats) => stats,
                None => return Ok(plan),
            },
        };
        plan.samples = stats
            .subscriptions
            .iter()
            .map(|(name, stats)| (name.clone(), Sample::of(stats)))
            .collect();
        if !plan.has_moves {
            return Ok(plan);
        }
        let internals = self.remote.internal_stats().await?;
        let Clients { producers, consumers, .. } = Clients::of(&stats, 0);
        if let Some(switch) = switch {
            let published = match switch.remote {
                Some(then) => self.find_published(then.end.place(), &internals.ledgers).await?,
                None => Some(Objection::Hidden),
            };
            let at_source = found(self.source.internal_stats().await)?;
            let terminated =
                at_source.filter(|stats| stats.is_terminated).map(|_| Objection::Terminated);
            let found =
                producers.into_iter().map(Objection::Producer).chain(published).chain(terminated);
            plan.objections.extend(found.map(|it| (None, it)));
        }
        for (name, moved) in moves {
            let connected = consumers
                .iter()
                .filter(|it| it.0 == *name)
                .map(|it| Objection::Consumer(it.1.clone()));
            let consumed = find_consumed(name, moved.remote, &stats, &internals);
            let departure = Departure::of(positions, name, moved, positions.sample(name));
            let is_cleared = !positions.acked.contains_key(name)
                || (departure.is_cleared && !departure.was_consumed);
            let cleared = (is_cleared && !moved.is_failover()).then_some(Objection::Cleared);
            plan.objections.extend(
                connected.chain(consumed).chain(cleared).map(|it| (Some(name.clone()), it)),
            );
        }
        Ok(plan)
    }

    /// Removes the moves of this stage, if the record has any.
    pub async fn undo(&self, stage: Stage<'_>) -> Result<(), PulsarError> {
        let before = self.read().await?;
        self.store(&before, &before.after_undo(stage)).await
    }

    async fn find_published(
        &self,
        since: Place,
        ledgers: &Ledgers,
    ) -> Result<Option<Objection>, PulsarError> {
        let (mut is_found, mut scanned) = (false, since.max(ledgers.start()));
        let span = (scanned, ledgers.end());
        let visit = |entry: Scanned, facts: &Facts<'_>| {
            (is_found, scanned) = (facts.replicated_from().is_none(), Place::after(entry.at));
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if ledgers.next(since).is_some() {
            Box::pin(self.remote.scan(span, ("", TopicStart::default()), visit)).await?;
        }
        if is_found {
            return Ok(Some(Objection::Published));
        }
        let is_hidden = !ledgers.retains(since)
            || self.remote.hidden(ledgers, (scanned, span.1)).await?.is_some();
        Ok(is_hidden.then_some(Objection::Hidden))
    }
}

fn find_consumed(
    name: &str,
    then: Option<Usage>,
    stats: &TopicStats,
    internals: &InternalStats,
) -> Option<Objection> {
    let (Some(then), Some(now), Some(cursor)) =
        (then, stats.subscriptions.get(name), internals.cursors.get(name))
    else {
        return Some(Objection::Hidden);
    };
    let (ledgers, end) = (&internals.ledgers, then.end.place());
    let has_acked = cursor.acked.backlog_as_of(ledgers, end) < then.backlog;
    let may_have_acked = has_acked || !ledgers.retains(end);
    let now = Sample::with_deliveries(now).in_ledger(ledgers.end().ledger);
    match since(then.sample_at_move(), now, may_have_acked) {
        Since::Consumed if has_acked => Some(Objection::Consumed),
        Since::Consumed | Since::Received => Some(Objection::Received),
        Since::Hidden(Obstacle::Clock) => Some(Objection::Hidden),
        // An unload also resets the acknowledgements of a part of a batch.
        Since::Hidden(Obstacle::Unload | Obstacle::EarlierDelivery) => {
            may_have_acked.then_some(Objection::Hidden)
        }
        Since::Unused | Since::Dropped => None,
    }
}
