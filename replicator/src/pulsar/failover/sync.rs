//! Drives one [`Machine`] per subscription of a partition. The machines share each scan.

mod confirmation;
mod cutover;
mod ended;
mod holds;
mod purpose;
mod replication;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use georepl_cursor::{Place, Position};
use tokio::time::Instant;

use self::confirmation::{Action, Confirmation};
pub use self::cutover::{CutoverSync, RemoteState, Round};
pub use self::holds::Journal;
pub use self::purpose::Purpose;
pub use self::replication::{advance_with, checkpoint_of, follow_replicator, has_found_no_record};
use super::audit::{self, Audit, Sides};
use super::batches::{Applications, Inspection};
use super::clients::Clients;
use super::custody::{Custody, Subject};
use super::foreign::FirstSync;
use super::indexes::Indexes;
use super::last_sync::{LastSync, RemoteView};
use super::machine::{Acked, Acks, Machine, Side};
use super::moves::{Inherited, Moves};
use super::records::Records;
use super::report::{Failover, Synced};
use super::runs::entries_in;
use super::scans::{Census, Findings, Scans};
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::pulsar::client::admin::{InternalStats, Reading, Readings, found};
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};
use crate::pulsar::wire::ServerError;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

/// Moves the subscriptions of one partition at a Pulsar remote. It never moves one backwards.
///
/// It keeps its scan positions between calls and needs no stored state. Its calls are cancel-safe.
pub struct SubscriptionSync {
    remote: Topic,
    /// The cluster that the remote's copies name as their sender.
    sender: Arc<str>,
    /// The source topic, and the remote's cluster name.
    echoes: Option<(Topic, Arc<str>)>,
    machines: BTreeMap<String, Machine>,
    purpose: Purpose,
    audits: BTreeMap<String, Audit>,
    /// The audits get at most a tenth of the time.
    next_audit: Option<Instant>,
    found: Findings,
    /// The first entry that an open transaction at the remote has kept from the last scan.
    hidden: Option<Position>,
    /// The remote's end when everything was first examined. All copies are before it.
    copied_end: Option<Place>,
    /// When the remote's topic was created, in Unix milliseconds.
    created_ms: Option<u64>,
    /// The remote's topic at the last refresh.
    latest: Option<RemoteView>,
    /// The results of the subscriptions whose sync a cut-over has ended.
    ended: BTreeMap<String, Synced>,
    inherited: Inherited,
    inspections: BTreeMap<String, Inspection>,
    indexes: Option<Indexes>,
}

/// A subscription that is still being moved.
struct Pending {
    consumed: Place,
    confirmation: Confirmation,
    /// The remote's local message that holds the mark-delete position back.
    blocker: Option<Position>,
}

impl SubscriptionSync {
    /// For the remote's `topic`, whose copies came from the cluster `sender`.
    pub fn new(remote: &PulsarRemote, topic: &str, sender: &str) -> Self {
        let remote = Topic::at_remote(remote, topic);
        let (echoes, machines, audits, next_audit) = Default::default();
        Self {
            remote,
            sender: sender.into(),
            echoes,
            machines,
            purpose: Purpose::FOLLOW,
            audits,
            next_audit,
            found: Findings::new(),
            hidden: None,
            copied_end: None,
            created_ms: None,
            latest: None,
            ended: BTreeMap::new(),
            inherited: Inherited::default(),
            inspections: BTreeMap::new(),
            indexes: None,
        }
    }

    /// Also acknowledges the remote's own messages that were consumed in the source's `topic`.
    /// `remote_name` is the remote's cluster name.
    #[must_use]
    pub fn two_way(self, source: &PulsarSource, topic: &str, remote_name: &str) -> Self {
        let topic = Topic::at_source(source, topic);
        Self { echoes: Some((topic, remote_name.into())), ..self }
    }

    /// Creates a subscription at the earliest entry, unless it exists.
    ///
    /// # Errors
    /// The admin API is unreachable or rejects the request.
    pub async fn create(&self, subscription: &str) -> Result<(), PulsarError> {
        self.create_all(&[subscription]).await
    }

    /// As [`create`](Self::create), for several.
    #[doc(hidden)]
    pub async fn create_all(&self, subscriptions: &[&str]) -> Result<(), PulsarError> {
        Box::pin(self.remote.cluster.require_admin(&self.remote.name)).await?;
        let existing = self.remote.cursor_names().await?;
        let mut missing =
            Vec::from_iter(subscriptions.iter().filter(|name| !existing.contains(**name)));
        if let Some(records) = self.records().filter(|_| !missing.is_empty()) {
            // The remote's operator decides about those that live there.
            let custody = Box::pin(records.read()).await?;
            missing.retain(|name| custody.moved(Subject::Subscription(name)).is_none());
        }
        for name in missing {
            self.remote.subscribe(name).await?;
        }
        Ok(())
    }

    /// Makes the following calls examine the whole backlog, whatever time and memory that takes.
    #[doc(hidden)]
    pub fn examine_everything(&mut self) {
        self.purpose.is_exhaustive = true;
        self.purpose.timing = confirmation::PROMPT;
        self.next_audit = None;
        self.machines.values_mut().for_each(Machine::unlimit);
    }

    /// Makes the following calls carry individual acknowledgements too. A live consumer's change too
    /// often for that.
    #[doc(hidden)]
    pub fn carry_individual_acks(&mut self) {
        self.purpose.carries_individual = true;
    }

    /// Makes the following calls compare the subscriptions without changing them.
    #[doc(hidden)]
    pub fn only_observe(&mut self) {
        self.purpose.is_read_only = true;
    }

    /// The applications that use the remote's topic.
    #[doc(hidden)]
    pub async fn clients(&mut self) -> Result<Clients, PulsarError> {
        self.clients_in(&Reading::default()).await
    }

    async fn clients_in(&mut self, reading: &Reading) -> Result<Clients, PulsarError> {
        let remote = self.remote.using(reading);
        let Some(stats) = found(remote.stats().await)? else { return Ok(Clients::default()) };
        let created_ms = remote.admin().created_ms(&remote.name, stats.creation).await?;
        if self.created_ms.replace(created_ms).is_some_and(|earlier| earlier != created_ms) {
            self.machines.clear();
            self.found = Findings::new();
        }
        Ok(Clients::of(&stats, self.remote.open_transactions(&stats).await?))
    }

    /// Restarts the time that each of the remote's subscriptions has been idle, as a consumer would.
    #[doc(hidden)]
    pub async fn mark_active(&mut self) -> Result<(), PulsarError> {
        let Clients { subscriptions, consumers, .. } = self.clients().await?;
        for name in subscriptions.iter().filter(|name| consumers.iter().all(|it| it.0 != **name)) {
            self.remote.attach(name).await?.leave().await?;
        }
        Ok(())
    }

    /// Whether a subscription would deliver messages that are no copies, as of the last sync.
    #[doc(hidden)]
    pub fn has_other_messages(&self) -> bool {
        let Some(census) = &self.found.census else {
            return self.machines.values().any(Machine::has_local_messages);
        };
        let others = Vec::from_iter(census.local.ranges().chain(census.foreign.ranges()));
        self.machines.values().any(|machine| !machine.without_echo(&others).is_empty())
    }

    /// What a failover would cost after [`advance`](Self::advance) has examined everything. Its
    /// `would_repeat` leaves out the individual acknowledgements that the remote has.
    #[doc(hidden)]
    pub fn cost(&self, name: &str, positions: &Positions, synced: &Synced) -> Failover {
        let (Some(machine), Some(acked)) = (self.machines.get(name), positions.acked.get(name))
        else {
            let (subscription, problem) = (name.into(), synced.problem.clone());
            let would_lose = positions.backlog(name);
            return Failover { subscription, would_lose, would_repeat: 0, would_skip: 0, problem };
        };
        let parts = |run: std::ops::Range<Place>| {
            acked.divide(run.start, run.end.entries - run.start.entries)
        };
        let consumed = machine.deliverable().flat_map(parts).filter(|it| it.1);
        let would_repeat =
            synced.unmatched + consumed.map(|(it, _)| it.end - it.start).sum::<u64>();
        let cost = synced.failover(name, acked, &positions.ledgers, positions.replicated);
        Failover { would_repeat, ..cost }
    }

    /// A subscription's mark-delete position at the remote, as of the last sync.
    #[doc(hidden)]
    pub fn mark_delete(&self, name: &str) -> Option<Place> {
        self.machines.get(name).map(|it| it.acked().mark_delete)
    }

    /// The topics at the first sync. Store it with the anchor, and give it to the next process.
    #[doc(hidden)]
    pub fn first_sync(&mut self) -> &mut Option<FirstSync> {
        &mut self.found.foreign.first
    }

    /// Creates missing subscriptions, and acknowledges the messages before their `positions`.
    ///
    /// A position must not be after the replicated entries. `synced` has the results of the
    /// previous call, also of an earlier process, and receives the new ones.
    pub async fn advance(&mut self, positions: &Positions, synced: &mut BTreeMap<String, Synced>) {
        self.advance_in(
            positions,
            synced,
            self.purpose.carries_individual,
            Reading::default(),
            None,
        )
        .await
    }

    /// It starts with a `reading` of the remote, and renews that after each acknowledgement.
    fn advance_in<'a>(
        &'a mut self,
        positions: &'a Positions,
        synced: &'a mut BTreeMap<String, Synced>,
        carries_individual: bool,
        mut reading: Reading,
        journal: Option<&'a Journal<'_>>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let names = &positions.mark_deletes;
            self.machines.retain(|name, _| names.contains_key(name));
            synced.retain(|name, _| names.contains_key(name));
            let mut pending = BTreeMap::new();
            for (name, &consumed) in names {
                let result = synced.entry(name.clone()).or_default();
                if self.purpose.is_cutover {
                    result.resume(<_>::default());
                }
                pending.insert(
                    name.as_str(),
                    Pending { consumed, confirmation: Confirmation::default(), blocker: None },
                );
            }
            let mut latest = None;
            while let Some(polls) = pending.values().map(|it| it.confirmation.polls).max() {
                if polls > 0 {
                    tokio::time::sleep(self.purpose.timing.polls.delay(polls)).await;
                }
                let mut scanned = self.refresh(&pending, positions, synced, &reading).await;
                if scanned.is_ok() && polls == 0 && !self.purpose.is_cutover {
                    scanned = Box::pin(self.update_holds(positions, synced)).await.and(scanned);
                    if let Some(journal) = journal.filter(|_| scanned.is_ok()) {
                        let announced = self.announce_advances(positions, synced, journal);
                        scanned = Box::pin(announced).await.and(scanned);
                    }
                }
                reading = reading.renewing();
                self.choose_carried(positions, carries_individual);
                for (name, mut state) in std::mem::take(&mut pending) {
                    if let Some(result) = self.ended.get(name) {
                        synced.insert(name.into(), result.clone());
                        continue;
                    }
                    let is_done = match &scanned {
                        Ok(_) if synced[name].watch.hold.is_some() => Ok(true),
                        Ok(ledgers) => self.step(name, &mut state, ledgers).await,
                        Err(error) => Err(error.clone()),
                    };
                    let result = synced.entry(name.into()).or_default();
                    result.is_transient = is_done.as_ref().is_err_and(PulsarError::is_transient);
                    match is_done {
                        Ok(false) => drop(pending.insert(name, state)),
                        Ok(true) => {
                            let consumed =
                                self.shared_history(name, positions).unwrap_or(state.consumed);
                            *result = self.result(name, consumed, result);
                        }
                        Err(error) if error.is(ServerError::ConsumerBusy) => {
                            result.problem = Some("a consumer is using it at the remote".into());
                        }
                        Err(error) => result.problem = Some(error.to_string()),
                    }
                }
                latest = scanned.ok();
            }
            if let Some(ledgers) = latest {
                Box::pin(self.audit(positions, &ledgers, synced)).await;
            }
        })
    }

    /// The end of the compacted history, if a subscription is before it and both clusters have it only
    /// in their compacted ledgers. A cut-over compares those.
    fn shared_history(&self, name: &str, positions: &Positions) -> Option<Place> {
        let (machine, end) = (self.machines.get(name)?, positions.history_end());
        let is_shared = positions.mark_deletes[name] == ORIGIN
            && positions.skipped.is_none()
            && positions.replicated >= end
            && self.latest.as_ref()?.replays_to(machine)
            && machine.deliverable().all(|run| run.start >= end);
        is_shared.then_some(end)
    }

    /// For a subscription that needs no further acknowledgement. `earlier` is the previous sync's result.
    fn result(&self, name: &str, consumed: Place, earlier: &Synced) -> Synced {
        let machine = &self.machines[name];
        let through = match self.hidden {
            _ if earlier.watch.hold.is_some() => earlier.through.unwrap_or(ORIGIN).min(consumed),
            Some(_) => self.found.last_copy.max(earlier.through).unwrap_or(ORIGIN).min(consumed),
            None => consumed,
        };
        let mut result = Synced { watch: earlier.watch.clone(), ..Synced::through(through) };
        result.watch.on_synced();
        result.ahead = machine.acked_through().filter(|place| *place > consumed);
        let unmatched = self.found.unmatched.ranges();
        result.unmatched = entries_in(unmatched.flat_map(|run| machine.acked().open_parts(run)));
        result
    }

    /// Marks the subscriptions as ahead that have acknowledged more of a batch at the remote than at the
    /// source. Fails for one with acknowledgements in an open transaction. Call it after
    /// [`advance`](Self::advance).
    #[doc(hidden)]
    pub async fn find_partial_acks(
        &self,
        synced: &mut BTreeMap<String, Synced>,
    ) -> Result<(), PulsarError> {
        Box::pin(self.last_sync().find_partial_acks(synced)).await
    }

    /// By subscription, the broker setting that keeps the remote from storing its acknowledgements.
    #[doc(hidden)]
    pub async fn exceeded_limits(&self) -> Result<BTreeMap<String, String>, PulsarError> {
        self.last_sync().exceeded_limits().await
    }

    /// As of the last refresh.
    fn custody(&self, positions: &Positions) -> Custody {
        let (Some((source, remote_name)), Some(view)) = (&self.echoes, &self.latest) else {
            return Custody::default();
        };
        Moves::new(source, positions, remote_name, view.arrival.as_ref()).custody
    }

    /// `None` in a restore.
    fn records(&self) -> Option<Records> {
        let (source, remote_name) = self.echoes.clone()?;
        Some(Records {
            source,
            remote: self.remote.clone(),
            sender: self.sender.clone(),
            remote_name,
        })
    }

    fn last_sync(&self) -> LastSync<'_> {
        LastSync {
            source: self.echoes.as_ref().map(|(source, _)| source),
            remote: &self.remote,
            remote_name: self.echoes.as_ref().map_or("", |(_, name)| name),
            inspections: &self.inspections,
            sent_back: None,
            applications: Applications::Absent,
            positions: None,
            readings: Readings::default(),
            view: self.latest.as_ref(),
            machines: &self.machines,
            audits: &self.audits,
            found: &self.found,
            is_read_only: self.purpose.is_read_only,
        }
    }

    /// The copies from `consumed` on that a subscription would deliver, as of the last sync.
    #[doc(hidden)]
    pub fn deliverable(&self, subscription: &str, consumed: Place) -> u64 {
        let runs = self.machines.get(subscription).into_iter().flat_map(Machine::deliverable);
        let runs = runs.filter(|run| run.end > consumed);
        runs.map(|run| run.end.entries - run.start.max(consumed).entries).sum()
    }

    /// Reports the backlog that the remote lacks. It needs the source's topic.
    async fn audit(
        &mut self,
        positions: &Positions,
        ledgers: &Ledgers,
        synced: &mut BTreeMap<String, Synced>,
    ) {
        let Some((source, remote_name)) = &self.echoes else { return };
        let is_two_way = self.latest.as_ref().is_some_and(|remote| remote.sent_back.is_some());
        let (start, mut audited) = (Instant::now(), Ok(()));
        if self.next_audit.is_none_or(|due| due <= start) {
            let (remote, sender) = (&self.remote, &*self.sender);
            let is_partial = self.hidden.is_some();
            let sides =
                Sides { source, remote, sender, remote_name, ledgers, is_partial, is_two_way };
            let mut positions = positions.clone();
            for name in self.machines.keys() {
                if let Some(end) = self.shared_history(name, &positions) {
                    positions.acked.entry(name.clone()).and_modify(|it| it.mark_delete = end);
                }
            }
            audited = audit::run(sides, &positions, &self.machines, &mut self.audits).await;
            self.next_audit = audited.is_ok().then(|| start + start.elapsed() * 10);
        }
        for (name, result) in synced {
            let found = self.audits.get(name).and_then(|it| Some((it, it.first?)));
            result.is_two_way = is_two_way;
            result.ahead = result.ahead.max(self.audits.get(name).and_then(|audit| audit.ahead));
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

    /// Gives the machines the remote's cursors and the new entries of both topics.
    async fn refresh(
        &mut self,
        pending: &BTreeMap<&str, Pending>,
        positions: &Positions,
        synced: &BTreeMap<String, Synced>,
        reading: &Reading,
    ) -> Result<Ledgers, PulsarError> {
        Box::pin(self.remote.cluster.require_admin(&self.remote.name)).await?;
        let (view, stats) =
            Box::pin(RemoteView::read(&self.remote.using(reading), &self.sender)).await?;
        let InternalStats { ledgers, mut cursors, horizon, .. } = stats;
        if let Some(indexes) = &mut self.indexes {
            indexes.before_scans(&positions.ledgers, &ledgers).await;
        }
        // A remote that was restored from a snapshot lacks copies that the machines know, and reuses their positions.
        let earlier = self.latest.replace(view);
        if self.indexes.as_ref().is_some_and(Indexes::take_contradiction)
            || earlier.is_some_and(|it| ledgers.has_lost_end_of(&it.ledgers))
        {
            self.machines.clear();
        }
        let horizons = (positions.horizon, horizon);
        if !self.purpose.is_cutover {
            Box::pin(self.find_ended(positions, synced, &cursors)).await?;
        } else if self.found.census.as_ref().is_none_or(|it| it.horizons != horizons) {
            self.found.census = Some(Census::new(horizons));
            self.machines.clear();
        }
        for name in positions.mark_deletes.keys() {
            if self.machines.contains_key(name) && !pending.contains_key(&**name) {
                continue;
            }
            match cursors.remove(name).filter(|_| !self.ended.contains_key(name)) {
                Some(cursor) => self.on_cursor(name, cursor.acked, positions, &synced[name]),
                None if self.purpose.assumes_missing => {
                    let earliest = Acked::new(ledgers.start(), Vec::new());
                    self.on_cursor(name, earliest, positions, &synced[name]);
                }
                None => drop(self.machines.remove(name)),
            }
        }
        if self.created_ms.is_none() && ledgers.last().is_some() {
            self.created_ms = Some(self.remote.created_ms().await?);
        }
        let mut scans = Scans {
            back: self.custody(positions).reversed(),
            machines: &mut self.machines,
            found: &mut self.found,
            source: self.echoes.as_ref().map(|(source, _)| source),
            sender: &self.sender,
            positions,
            start: positions.start.at_remote(self.created_ms.unwrap_or(0)),
            remote_ledgers: &ledgers,
            remote_horizon: horizon,
            indexes: self.indexes.as_ref(),
        };
        scans.read_copies(&self.remote).await?;
        if let Some((_, remote_name)) = &self.echoes {
            scans.read_echoes(remote_name).await?;
        }
        if let Some(indexes) = &mut self.indexes {
            indexes.after_scans(&self.machines, &positions.ledgers, &ledgers);
        }
        self.take_back(positions);
        Box::pin(self.find_hidden(&ledgers)).await?;
        Ok(ledgers)
    }

    fn on_cursor(&mut self, name: &str, cursor: Acked, positions: &Positions, synced: &Synced) {
        let individual = positions.acked.get(name).map(|it| it.ranges.clone()).unwrap_or_default();
        let Some(machine) = self.machines.get_mut(name) else {
            let mut machine = Machine::new(cursor, synced.through, self.purpose.runs_max());
            machine.on_individual(individual, Vec::new());
            self.machines.insert(name.into(), machine);
            self.doubt_scanned_copies();
            self.audits.remove(name);
            self.next_audit = None;
            return;
        };
        machine.on_individual(individual, Vec::new());
        if machine.on_cursor(cursor) {
            self.doubt_scanned_copies();
            self.audits.remove(name);
            tracing::warn!(
                topic = self.remote.name,
                subscription = name,
                "the remote subscription has moved back, by a reset or a broker restart; \
                 acknowledging again what was consumed at the source"
            );
        }
    }

    /// In a cut-over, tells the machines what an earlier one has moved in the other direction.
    fn take_back(&mut self, positions: &Positions) {
        let (Some(census), Some((_, remote_name))) = (&self.found.census, &self.echoes) else {
            return;
        };
        let Some(arrival) = positions.arrivals.get(&**remote_name) else { return };
        if census.has_unplaced_echo
            || !arrival.is_from(&self.remote.name, self.created_ms.unwrap_or(0))
        {
            return;
        }
        for (name, machine) in &mut self.machines {
            machine.on_handed_over(
                census.replicable.before(arrival.handed_over(name)),
                arrival.copies_end.place(),
            );
        }
    }

    /// The acknowledgements of chunks are always carried, because Pulsar's Shared dispatcher stops
    /// at a chunk whose first chunk is acknowledged.
    fn choose_carried(&mut self, positions: &Positions, carries_individual: bool) {
        let chunks = &mut self.found.chunks;
        let consumed = positions.mark_deletes.values().min();
        chunks.retain(|chunk| consumed.is_some_and(|end| Place::after(*chunk) > *end));
        for (name, machine) in &mut self.machines {
            let Some(acked) = positions.acked.get(name) else { continue };
            let later = chunks.iter().filter(|it| Place::before(**it) >= acked.mark_delete);
            let consumed = later.filter(|it| acked.contains(**it));
            let carried = match carries_individual {
                true => acked.ranges.clone(),
                false => consumed.map(|it| Place::before(*it)..Place::after(*it)).collect(),
            };
            machine.on_individual(acked.ranges.clone(), carried);
        }
    }

    /// Fails if everything has to be examined, and a transaction may hide copies.
    async fn find_hidden(&mut self, ledgers: &Ledgers) -> Result<(), PulsarError> {
        let scanned = self.machines.values().filter_map(|it| it.scan_from(Side::Remote)).max();
        let span = (scanned.unwrap_or_else(|| ledgers.end()), ledgers.end());
        self.hidden = self.remote.hidden(ledgers, span).await?;
        if !self.purpose.is_exhaustive {
            return Ok(());
        }
        let end = *self.copied_end.get_or_insert(span.1);
        match self.hidden.filter(|it| Place::before(*it) < end) {
            Some(entry) => Err(PulsarError::Server {
                code: ServerError::ServiceNotReady,
                message: format!(
                    "an open transaction at the remote hides the entries from {entry} on; run this \
                     again once it has ended"
                ),
            }),
            None => Ok(()),
        }
    }

    /// Sends one machine's acknowledgements. Returns true if it has none.
    async fn step(
        &mut self,
        name: &str,
        state: &mut Pending,
        ledgers: &Ledgers,
    ) -> Result<bool, PulsarError> {
        if self.purpose.is_read_only {
            let missing = || PulsarError::Unfit("the remote does not have it yet".into());
            return self.machines.get(name).map(|_| true).ok_or_else(missing);
        }
        if let Some(machine) = self.machines.get_mut(name).filter(|_| state.consumed > ORIGIN) {
            let mut from = ORIGIN;
            while let Some(entry) = machine.blocker(from, state.consumed, ledgers) {
                if state.blocker == Some(entry) || !self.remote.is_withheld(entry).await? {
                    state.blocker = Some(entry);
                    break;
                }
                machine.on_withheld(entry);
                from = Place::after(entry);
            }
        }
        let acks = self.machines.get_mut(name).map(|it| it.decide(state.consumed, ledgers));
        if acks == Some(Acks::default()) {
            return Ok(true);
        }
        let is_missing = acks.is_none();
        let acks = acks.unwrap_or_default();
        let action = state.confirmation.on_poll(
            &acks,
            self.mark_delete(name),
            self.purpose.timing,
            Instant::now(),
        );
        match action {
            Action::Send | Action::SendAsConsumer => {}
            Action::Wait => return Ok(false),
            Action::GiveUp => {
                let message = "the remote's cursor does not show the acknowledgements";
                return Err(PulsarError::Unfit(message.into()));
            }
            Action::ReportSlowSearch => {
                let message = format!(
                    "the remote has not finished an expiry of consumed messages in {} s; check its \
                     bookies' read latency, or unload the topic there",
                    confirmation::SEARCH_TIME_MAX.as_secs()
                );
                return Err(PulsarError::Server { code: ServerError::ServiceNotReady, message });
            }
        }
        if is_missing {
            self.remote.subscribe(name).await?;
        }
        if let Some(last) = acks.through
            && (action == Action::Send
                || Box::pin(self.remote.ack_as_consumer(name, last)).await.is_err())
        {
            let expiry = self.remote.ack_through(name, last).await?;
            state.confirmation.on_expiry(expiry, Instant::now());
        }
        if !acks.each.is_empty() {
            Box::pin(self.remote.ack_each(name, &acks.each)).await?;
        }
        Ok(false)
    }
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

impl fmt::Debug for SubscriptionSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SubscriptionSync").field("topic", &self.remote.name).finish_non_exhaustive()
    }
}
