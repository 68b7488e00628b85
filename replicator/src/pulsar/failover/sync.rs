//! The sync of one partition's subscriptions.
//!
//! [`round`] decides the steps of a round, [`state`] has what the rounds share, and [`driver`] performs the steps.

mod comparison;
mod confirmation;
mod driver;
mod partition;
mod purpose;
mod round;
mod state;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use georepl_cursor::Place;

pub use self::comparison::{Comparison, Difference, Mark};
pub use self::driver::Journal;
pub use self::partition::{Conditions, PartitionSync, RemoteState};
pub use self::purpose::Purpose;
use self::state::{Invalidation, State};
use super::batches::{Applications, Inspection};
use super::clients::Clients;
use super::custody::Subject;
use super::foreign::FirstSync;
use super::indexes::Indexes;
use super::last_sync::LastSync;
use super::machine::Machine;
use super::moves::Inherited;
use super::records::Records;
use super::report::{Failover, Synced};
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::pulsar::client::admin::{Reading, Readings, found};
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
    purpose: Purpose,
    state: State,
    inherited: Inherited,
    inspections: BTreeMap<String, Inspection>,
    indexes: Option<Indexes>,
}

impl SubscriptionSync {
    /// For the remote's `topic`, whose copies came from the cluster `sender`.
    pub fn new(remote: &PulsarRemote, topic: &str, sender: &str) -> Self {
        Self {
            remote: Topic::at_remote(remote, topic),
            sender: sender.into(),
            echoes: None,
            purpose: Purpose::FOLLOW,
            state: State::default(),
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
        self.purpose.defers_confirmation = false;
        self.purpose.timing = confirmation::PROMPT;
        self.state.next_audit = None;
        self.state.machines.values_mut().for_each(Machine::unlimit);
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
        if self.state.created_ms.replace(created_ms).is_some_and(|earlier| earlier != created_ms) {
            self.state.invalidate(Invalidation::Recreated);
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
        if self.state.found.census.is_none() {
            return self.state.machines.values().any(Machine::has_local_messages);
        }
        let others = Vec::from_iter(self.state.found.others.ranges());
        self.state.machines.values().any(|machine| !machine.without_echo(&others).is_empty())
    }

    /// What a failover would cost after [`advance`](Self::advance) has examined everything. Its
    /// `would_repeat` leaves out the individual acknowledgements that the remote has.
    #[doc(hidden)]
    pub fn cost(&self, name: &str, positions: &Positions, synced: &Synced) -> Failover {
        let (Some(machine), Some(acked)) =
            (self.state.machines.get(name), positions.acked.get(name))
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
        self.state.machines.get(name).map(|machine| machine.acked().mark_delete)
    }

    /// The topics at the first sync. Store it with the anchor, and give it to the next process.
    #[doc(hidden)]
    pub fn first_sync(&mut self) -> &mut Option<FirstSync> {
        &mut self.state.found.foreign.first
    }

    /// Creates missing subscriptions, and acknowledges the messages before their `positions`.
    ///
    /// A position must not be after the replicated entries. `synced` has the results of the
    /// previous call, also of an earlier process, and receives the new ones.
    pub async fn advance(&mut self, positions: &Positions, synced: &mut BTreeMap<String, Synced>) {
        self.run_round(self.purpose, (positions, synced), Reading::default(), None).await;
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
            view: self.state.latest.as_ref(),
            machines: &self.state.machines,
            audits: &self.state.audits,
            found: &self.state.found,
            is_read_only: self.purpose.is_read_only,
        }
    }

    /// The copies from `consumed` on that a subscription would deliver, as of the last sync.
    #[doc(hidden)]
    pub fn deliverable(&self, subscription: &str, consumed: Place) -> u64 {
        let runs = self.state.machines.get(subscription).into_iter().flat_map(Machine::deliverable);
        let runs = runs.filter(|run| run.end > consumed);
        runs.map(|run| run.end.entries - run.start.max(consumed).entries).sum()
    }
}

impl fmt::Debug for SubscriptionSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SubscriptionSync").field("topic", &self.remote.name).finish_non_exhaustive()
    }
}
