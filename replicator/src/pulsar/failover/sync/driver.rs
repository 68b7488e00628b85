//! Performs the steps of a [`Round`]. It decides nothing about their order.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use georepl_cursor::{Place, Position};
use tokio::time::{Instant, sleep};

use super::super::audit::{self, Audit, Sides};
use super::super::clients::Clients;
use super::super::custody::{Custody, Subject};
use super::super::indexes::Indexes;
use super::super::limits;
use super::super::machine::{Acks, Side};
use super::super::moves::{Inherited, Moves};
use super::super::place_text::End;
use super::super::records::Records;
use super::super::remote_view::RemoteView;
use super::super::report::Synced;
use super::super::scans::Scans;
use super::super::subscriptions::Positions;
use super::super::topic::{Expiry, Topic};
use super::super::usage::{Counters, Sample, has_expired};
use super::SubscriptionSync;
use super::purpose::Purpose;
use super::round::{Facts, RemoteTopic, RemoteUsage, Round, Step};
use super::state::Overflow;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{InternalStats, Reading, Readings, permitted};
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::index::checkpoint::Checkpoint;
use crate::pulsar::wire::ServerError;

/// Stores the results and the checkpoint of a sync that has not finished, or says why it cannot.
pub type Journal<'a> = dyn Fn(BTreeMap<String, Synced>, Option<Checkpoint>) -> BoxFuture<'a, Result<(), String>>
    + Send
    + Sync
    + 'a;

struct Driver<'a, 'b> {
    facts: Facts<'a>,
    purpose: Purpose,
    remote: &'a Topic,
    sender: &'a str,
    /// `None` in a restore.
    records: Option<Records>,
    inherited: &'a mut Inherited,
    indexes: Option<&'a mut Indexes>,
    journal: Option<&'a Journal<'b>>,
    /// The next poll of the remote takes its responses from this.
    reading: Reading,
    /// All subscriptions are judged by the same counters.
    counters: Readings,
    /// How far the remote was compacted at the last poll.
    horizon: Place,
}

impl SubscriptionSync {
    /// Runs one round. It starts with a `reading` of the remote, and renews that for each further poll.
    pub(super) fn run_round<'a>(
        &'a mut self,
        purpose: Purpose,
        (positions, results): (&'a Positions, &'a mut BTreeMap<String, Synced>),
        reading: Reading,
        journal: Option<&'a Journal<'_>>,
    ) -> BoxFuture<'a, ()> {
        let mut driver = Driver {
            records: self.records(),
            facts: Facts { state: &mut self.state, positions, results },
            purpose,
            remote: &self.remote,
            sender: &self.sender,
            inherited: &mut self.inherited,
            indexes: self.indexes.as_mut(),
            journal,
            reading,
            counters: Readings::default(),
            horizon: ORIGIN,
        };
        Box::pin(async move {
            let mut round = Round::new(purpose, driver.records.is_some(), &mut driver.facts);
            while let Some(step) = round.next_step(&mut driver.facts, Instant::now()) {
                if let Err(error) = driver.perform(step, &mut round).await {
                    round.on_failure(&error, &mut driver.facts);
                }
            }
        })
    }
}

impl Driver<'_, '_> {
    async fn perform(&mut self, step: Step, round: &mut Round) -> Result<(), PulsarError> {
        match step {
            Step::Pause(time) => {
                sleep(time).await;
                round.on_done(&mut self.facts);
            }
            Step::ReadRemote => {
                let remote = Box::pin(self.read_remote()).await?;
                let moved_back = round.on_remote(remote, &mut self.facts);
                self.log_moved_back(&moved_back);
            }
            Step::FindMoved => {
                let moved = Box::pin(self.find_moved()).await?;
                let moved_back = round.on_moved(moved, &mut self.facts);
                self.log_moved_back(&moved_back);
            }
            Step::Scan => {
                Box::pin(self.scan()).await?;
                round.on_done(&mut self.facts);
            }
            Step::JudgeRemote(name) => {
                let usage = Box::pin(self.remote_usage(&name)).await?;
                let (back, now_ms) = (self.custody().reversed(), self.source().admin().now_ms());
                round.on_remote_usage(usage, &back, now_ms, &mut self.facts);
            }
            Step::JudgeSource(name) => {
                let counters = Box::pin(self.source_counters(&name)).await?;
                round.on_source_usage(counters, &mut self.facts);
            }
            Step::Reset(name) => {
                Box::pin(self.reset(&name)).await?;
                round.on_done(&mut self.facts);
            }
            Step::StoreTargets => {
                if let Some(journal) = self.journal {
                    let checkpoint =
                        self.indexes.as_ref().and_then(|indexes| indexes.checkpoint.clone());
                    journal(self.facts.results.clone(), checkpoint).await.map_err(unavailable)?;
                }
                round.on_done(&mut self.facts);
            }
            Step::Examine(entry) => {
                let is_withheld = Box::pin(self.remote.is_withheld(entry)).await?;
                round.on_examined(entry, is_withheld, &mut self.facts);
            }
            Step::Create(name) => {
                Box::pin(self.remote.subscribe(&name)).await?;
                round.on_done(&mut self.facts);
            }
            Step::Acknowledge { name, acks, as_consumer } => {
                let expiry = Box::pin(self.acknowledge(&name, &acks, as_consumer)).await?;
                round.on_acknowledged(expiry, Instant::now());
            }
            Step::Audit => {
                Box::pin(self.audit()).await;
                Box::pin(self.excuse_work_before_failover()).await;
                round.on_done(&mut self.facts);
            }
        }
        Ok(())
    }

    fn source(&self) -> &Topic {
        &self.records.as_ref().expect("only a round with a source judges an advance").source
    }

    /// As of the last poll.
    fn custody(&self) -> Custody {
        let (Some(records), Some(view)) = (&self.records, &self.facts.state.latest) else {
            return Custody::default();
        };
        Moves::new(
            &records.source,
            self.facts.positions,
            &records.remote_name,
            view.arrival.as_ref(),
        )
        .custody
    }

    fn log_moved_back(&self, subscriptions: &[String]) {
        for subscription in subscriptions {
            tracing::warn!(
                topic = self.remote.name,
                subscription,
                "the remote subscription has moved back, by a reset or a broker restart; \
                 acknowledging again what was consumed at the source"
            );
        }
    }

    async fn read_remote(&mut self) -> Result<RemoteTopic, PulsarError> {
        let remote = self.remote.using(&self.reading);
        self.reading = self.reading.renewing();
        Box::pin(remote.cluster.require_admin(&remote.name)).await?;
        let (view, InternalStats { horizon, .. }) = RemoteView::read(&remote, self.sender).await?;
        if let Some(indexes) = &mut self.indexes {
            indexes.before_scans(&self.facts.positions.ledgers, &view.ledgers).await;
        }
        self.horizon = horizon;
        Ok(RemoteTopic {
            view,
            horizon,
            has_reused_position: self
                .indexes
                .as_ref()
                .is_some_and(|indexes| indexes.take_contradiction()),
        })
    }

    /// Returns the results of the moved subscriptions, and records the copies that have arrived since a switch.
    async fn find_moved(&mut self) -> Result<BTreeMap<String, Synced>, PulsarError> {
        let (Some(records), Some(view)) = (&self.records, &self.facts.state.latest) else {
            return Ok(BTreeMap::new());
        };
        let (Records { source, remote_name, .. }, mut moved) = (records, BTreeMap::new());
        let moves = Moves::new(source, self.facts.positions, remote_name, view.arrival.as_ref());
        if moves.is_any_at_source() {
            let stats = source.stats().await?;
            moved = moves.results(&stats, self.facts.results, view);
            // Pulsar has no conditional write, so the sync stays out of the way of an undo beside running producers.
            let may_write =
                !self.purpose.is_read_only && Clients::of(&stats, 0).producers.is_empty();
            // A replication in the other direction may have been first, and has then brought the remote's new subscriptions.
            let mut newcomers = Vec::new();
            if let Some(failover) =
                moves.custody.moved(Subject::Producers).and_then(|moved| moved.remote)
                && may_write
                && moves.custody.awaits_handover()
                && self.facts.positions.published.is_some()
            {
                let created =
                    source.admin().cursors_created_after(&source.name, failover.time_ms());
                newcomers = permitted(created.await)?.unwrap_or_default();
            }
            if may_write
                && let Some(record) =
                    moves.with_late_copies(&source.name, &moved, &view.ledgers, &newcomers)
            {
                match records.replace(view.arrival.as_ref(), &record).await {
                    // The move back then reports that they may repeat.
                    Err(error) if error.is_denial() => {
                        tracing::info!(
                            topic = source.name,
                            "cannot record the late copies: {error}"
                        );
                    }
                    stored => drop(stored?),
                }
            }
        }
        for name in self.inherited.read(records.clone(), view.arrival.as_ref()).await? {
            if view.cursors.contains_key(&name) {
                moved
                    .entry(name)
                    .or_insert_with(|| Synced { has_moved: true, ..Synced::default() });
            }
        }
        Ok(moved)
    }

    async fn scan(&mut self) -> Result<(), PulsarError> {
        let (back, Facts { state, positions, .. }) = (self.custody().reversed(), &mut self.facts);
        let ledgers = state.latest.as_ref().map(|view| view.ledgers.clone()).unwrap_or_default();
        if std::mem::take(&mut state.doubts_copies)
            && let Some(indexes) = &self.indexes
        {
            indexes.receipts.index.lock().doubt();
        }
        if state.created_ms.is_none() && ledgers.last().is_some() {
            state.created_ms = Some(self.remote.created_ms().await?);
        }
        let start = state.start_at_remote(positions);
        let mut scans = Scans {
            back: back.clone(),
            machines: &mut state.machines,
            found: &mut state.found,
            source: self.records.as_ref().map(|records| &records.source),
            sender: self.sender,
            positions,
            start,
            remote_ledgers: &ledgers,
            remote_horizon: self.horizon,
            indexes: self.indexes.as_deref(),
        };
        scans.read_copies(self.remote).await?;
        if let Some(records) = &self.records {
            scans.read_echoes(&records.remote_name).await?;
            state.take_back(positions, &records.remote_name, &self.remote.name, &back);
        }
        if let Some(indexes) = &mut self.indexes {
            indexes.after_scans(&state.machines, &positions.ledgers, &ledgers);
            let oldest = state.machines.values().map(|machine| machine.acked().mark_delete).min();
            state.found.others.prune(oldest.unwrap_or(ORIGIN));
        }
        if self.indexes.is_some() {
            state.overflows = overflows(self.remote, positions).await?;
        }

        let scanned =
            state.machines.values().filter_map(|machine| machine.scan_from(Side::Remote)).max();
        let span = (scanned.unwrap_or_else(|| ledgers.end()), ledgers.end());
        state.hidden = Box::pin(self.remote.hidden(&ledgers, span)).await?;
        if !self.purpose.is_exhaustive {
            return Ok(());
        }
        let end = *state.copied_end.get_or_insert(span.1);
        match state.hidden.filter(|entry| Place::before(*entry) < end) {
            Some(entry) => Err(unavailable(format!(
                "an open transaction at the remote hides the entries from {entry} on; run this again once it has ended"
            ))),
            None => Ok(()),
        }
    }

    async fn remote_usage(&self, name: &str) -> Result<RemoteUsage, PulsarError> {
        let stats = self.remote.using(&self.counters.remote).stats().await?;
        // With `lazyCursorRecovery`, the stats lack a subscription that has had no consumer.
        Ok(stats.subscriptions.get(name).map_or_else(RemoteUsage::default, |stats| RemoteUsage {
            sample: Sample::of(stats),
            has_application: stats.has_application(),
            has_expired: has_expired(stats),
        }))
    }

    async fn source_counters(&self, name: &str) -> Result<Counters, PulsarError> {
        let source = self.source().using(&self.counters.source);
        let (stats, internals) = (source.stats().await?, source.internal_stats().await?);
        let Some((stats, cursor)) = stats.subscriptions.get(name).zip(internals.cursors.get(name))
        else {
            return Err(unavailable(format!("the source no longer shows the subscription {name}")));
        };
        // A consumer that leaves moves the read position back.
        let acked = cursor.acked.ranges.last().map_or(cursor.acked.mark_delete, |range| range.end);
        let read = cursor.read_position.map_or(ORIGIN, Place::before).max(acked);
        Ok(Counters::new(
            stats,
            internals.ledgers.end().ledger,
            End::at(cursor.acked.mark_delete),
            End::at(read),
        ))
    }

    async fn acknowledge(
        &self,
        name: &str,
        acks: &Acks,
        as_consumer: bool,
    ) -> Result<Option<Expiry>, PulsarError> {
        let mut expiry = None;
        if let Some(last) = acks.through
            && (!as_consumer || Box::pin(self.remote.ack_as_consumer(name, last)).await.is_err())
        {
            expiry = Some(self.remote.ack_through(name, last).await?);
        }
        if !acks.each.is_empty() {
            Box::pin(self.remote.ack_each(name, &acks.each)).await?;
        }
        Ok(expiry)
    }

    /// Any place up to the remote's mark-delete position is safe, because the round acknowledges again what is consumed.
    async fn reset(&self, name: &str) -> Result<(), PulsarError> {
        let Facts { state, positions, .. } = &self.facts;
        let Some(RemoteView { ledgers, .. }) = &state.latest else { return Ok(()) };
        let acked = ledgers.count(ORIGIN, state.machines[name].acked().mark_delete);
        let sender = (self.sender, state.start_at_remote(positions));
        tracing::warn!(
            topic = self.remote.name,
            subscription = name,
            "the subscription was reset at the source; resetting it at the remote too"
        );
        let distances = std::iter::successors(Some(1_u64), |distance| distance.checked_mul(4));
        for skipped in distances.map_while(|distance| acked.checked_sub(distance)) {
            let Some(entry) = ledgers.next(ledgers.advance(ledgers.start(), skipped)) else {
                break;
            };
            let original =
                Box::pin(self.remote.entry(entry, sender)).await?.and_then(|copy| copy.origin);
            if original
                .is_some_and(|original| Place::after(original) <= positions.acked[name].mark_delete)
            {
                return self.remote.reset_to(name, entry).await;
            }
        }
        self.remote.reset_to_earliest(name).await
    }

    /// A lost primary's consumers have worked until its end, so it may return ahead of the last sync. That is no loss.
    async fn excuse_work_before_failover(&mut self) {
        let back = self.custody().reversed();
        let Facts { state, positions, results } = &mut self.facts;
        for (name, result) in results.iter_mut().filter(|(_, result)| result.ahead.is_some()) {
            if let Some(time_ms) = state.finished_work_ms(name, positions, &back)
                && let Ok(true) =
                    self.remote.admin().is_cursor_older(&self.remote.name, name, time_ms).await
            {
                result.ahead = None;
            }
        }
    }

    /// A restore has no source to compare with.
    async fn audit(&mut self) {
        let Facts { state, positions, results } = &mut self.facts;
        let (Some(Records { source, remote, sender, remote_name }), Some(view)) =
            (&self.records, &state.latest)
        else {
            return;
        };
        let is_two_way = view.sent_back.is_some();
        let (start, mut audited) = (Instant::now(), Ok(()));
        if state.next_audit.is_none_or(|due| due <= start) {
            let is_partial = state.hidden.is_some();
            let sides = Sides {
                source,
                remote,
                sender,
                remote_name,
                ledgers: &view.ledgers,
                is_partial,
                is_two_way,
            };
            let mut positions = positions.clone();
            for name in state.machines.keys() {
                if let Some(end) = state.shared_history(name, &positions) {
                    positions.acked.entry(name.clone()).and_modify(|acked| acked.mark_delete = end);
                }
            }
            audited = audit::run(sides, &positions, &state.machines, &mut state.audits).await;
            state.next_audit = audited.is_ok().then(|| start + start.elapsed() * 10);
        }
        for (name, result) in results.iter_mut() {
            let found = state.audits.get(name).and_then(|audit| Some((audit, audit.first?)));
            result.is_two_way = is_two_way;
            result.ahead = result.ahead.max(state.audits.get(name).and_then(|audit| audit.ahead));
            result.missing = found.map_or(0, |(audit, _)| audit.missing);
            let problem = match (&audited, found) {
                (Err(error), _) => {
                    Some(format!("cannot compare its backlog with the remote: {error}"))
                }
                (_, found) => found.map(|(audit, first)| describe_missing(audit, first, positions)),
            };
            if result.problem.is_none() {
                result.problem = problem;
                result.is_transient = audited.as_ref().is_err_and(PulsarError::is_transient);
            }
        }
    }
}

async fn overflows(
    remote: &Topic,
    positions: &Positions,
) -> Result<BTreeMap<String, Overflow>, PulsarError> {
    let mut overflows = BTreeMap::new();
    for (name, acked) in positions.acked.iter().filter(|(_, acked)| !acked.ranges.is_empty()) {
        let settings = remote.admin().broker_settings().await?;
        let as_bitmaps = remote.admin().stores_ack_bitmaps().await?;
        if let Some(cause) = limits::exceeded(acked, &settings, as_bitmaps) {
            let storable = limits::storable(acked, &settings, as_bitmaps);
            overflows.insert(name.clone(), Overflow { storable, cause });
        }
    }
    Ok(overflows)
}

const fn unavailable(message: String) -> PulsarError {
    PulsarError::Server { code: ServerError::ServiceNotReady, message }
}

fn describe_missing(audit: &Audit, first: Position, positions: &Positions) -> String {
    let entries = audit.missing;
    if audit.is_acked {
        return format!(
            "the remote would not deliver {entries} entries of its backlog, from {first} on, because \
             it has acknowledged their copies; that is expected if its consumer has moved there and \
             has processed them; otherwise reset it at the remote to the earliest message, and sync again"
        );
    }
    let is_history = Place::before(first) < positions.history_end();
    let to = if is_history { "earliest".to_owned() } else { first.to_string() };
    format!(
        "the remote would not deliver {entries} entries of its backlog, from {first} on; consume \
         them at the source, or first remove what trims or filters them (the remote's retention, a rule's ttl, \
         replicate_to, or no --forward) and then copy the topic again with georepl resend, or seek --to {to}, which repeats the later ones"
    )
}
