//! What georepl's own replications and cut-overs ask of a sync, beyond its documented methods.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use georepl_cursor::Place;

use super::super::arrival::Usage;
use super::super::batches::Applications;
use super::super::clients::Clients;
use super::super::foreign::FirstSync;
use super::super::indexes::Indexes;
use super::super::last_sync::LastSync;
use super::super::moves::{Departure, Moves};
use super::super::remote_view::RemoteView;
use super::super::report::{Settlement, Synced};
use super::super::scans::Census;
use super::super::subscriptions::Positions;
use super::confirmation::PERIODIC;
use super::{Journal, Purpose, SubscriptionSync};
use crate::pulsar::client::admin::{Reading, Readings, found};
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::index::checkpoint::Checkpoint;
use crate::pulsar::index::receipts::Receipts;
use crate::pulsar::index::registry::register;
use crate::pulsar::read::tail::Tail;
use crate::pulsar::{PulsarCursor, PulsarError};
use crate::session::Source;

/// The remote's topic before a handover.
#[derive(Debug)]
#[non_exhaustive]
pub struct RemoteState {
    /// No producer can move there.
    pub is_terminated: bool,
    /// The start of its first ledger.
    pub start: Place,
    /// By subscription.
    pub departures: BTreeMap<String, Departure>,
}

/// A sync with the methods that may change in any release.
#[derive(Debug)]
pub struct PartitionSync(pub SubscriptionSync);

/// The conditions of one handover.
pub struct Conditions<'a> {
    /// Whether they may use the source.
    pub applications: Applications,
    /// It leaves the batches of these subscriptions alone, because reading them would disturb a consumer.
    pub in_use: &'a [String],
    /// As the anchor has stored it.
    pub first_sync: Option<FirstSync>,
    /// It starts with these.
    pub readings: &'a Readings,
}

/// Beside a replicator.
impl PartitionSync {
    /// Makes a two-way sync read only the entries that the cursor's replicator has not seen. Call it before that starts.
    pub async fn follow_replicator(
        &mut self,
        cursor: &PulsarCursor,
        checkpoint: Option<Checkpoint>,
    ) {
        self.purpose.defers_confirmation = true;
        (self.purpose.carries_individual, self.purpose.follows_resets) = (true, true);
        self.purpose.timing = PERIODIC;
        let Some(echoes) = cursor.record_echoes().await else { return };
        let source =
            Source { cluster: self.sender.clone(), topic: self.remote.name.as_str().into() };
        let receipts = Arc::default();
        register::<Receipts>(&self.remote.cluster, source, &receipts);
        self.indexes =
            Some(Indexes { receipts, echoes: Some(echoes), checkpoint, is_restored: false });
    }

    /// Makes a sync beside another process's replicator read only the copies that its anchor has not stored.
    pub fn start_from(&mut self, checkpoint: Option<Checkpoint>) {
        self.indexes = Some(Indexes {
            receipts: Arc::default(),
            echoes: None,
            checkpoint,
            is_restored: false,
        });
    }

    /// As [`SubscriptionSync::advance`]. It acknowledges an advance only once the `journal` has stored that.
    pub async fn advance_with(
        &mut self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
        journal: &Journal<'_>,
    ) {
        let purpose = self.purpose;
        self.run_round(purpose, (positions, synced), Reading::default(), Some(journal)).await;
    }

    /// Store it with the anchor, for the next [`follow_replicator`](Self::follow_replicator).
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.indexes.as_ref()?.checkpoint.clone()
    }

    /// Whether the remote's topic had no record of a cut-over when the sync last read it.
    pub fn has_found_no_record(&self) -> bool {
        self.state.latest.as_ref().is_some_and(|remote| remote.arrival.is_none())
    }
}

/// In a cut-over, whose steps share readings.
impl PartitionSync {
    /// As [`SubscriptionSync::clients`].
    pub async fn clients(&mut self, reading: &Reading) -> Result<Clients, PulsarError> {
        self.0.clients_in(reading).await
    }

    /// `None` if the remote lacks the topic. Call it before reading the positions for [`settle`](Self::settle).
    /// This call discards a reading of the source that is too old for that.
    pub async fn remote_state(
        &mut self,
        source: Option<&Positions>,
        readings: &mut Readings,
    ) -> Result<Option<RemoteState>, PulsarError> {
        self.0.remote_state_in(source, readings).await
    }

    /// How far the remote's topic was replicated to the source, when it was last read.
    pub fn sent_back(&self) -> Option<Place> {
        self.0.state.latest.as_ref()?.sent_back
    }

    /// What the scans since the last call have read of the remote. It is empty unless it ends where the topic does.
    pub fn take_tail(&mut self) -> Tail {
        let tail =
            self.0.state.found.census.as_mut().map(|census| std::mem::take(&mut census.tail));
        let last = self.0.state.latest.as_ref().and_then(|remote| remote.ledgers.last());
        tail.filter(|it| it.last() == last).unwrap_or_default()
    }

    /// The subscriptions to which the handovers since the last call have sent acknowledgements, also those that have failed.
    pub fn take_acknowledged(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.0.state.acknowledged)
    }

    /// The sync of a cut-over. A further call reads only the new entries.
    ///
    /// The sync also carries individual and batch acknowledgements, unless the applications are running. It leaves the
    /// batches of the subscriptions that are in use alone, because reading them would disturb a consumer.
    pub async fn settle(
        &mut self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
        conditions: Conditions<'_>,
    ) -> Result<Settlement, PulsarError> {
        self.0.settle_in(positions, synced, conditions).await
    }
}

impl Deref for PartitionSync {
    type Target = SubscriptionSync;

    fn deref(&self) -> &SubscriptionSync {
        &self.0
    }
}

impl DerefMut for PartitionSync {
    fn deref_mut(&mut self) -> &mut SubscriptionSync {
        &mut self.0
    }
}

impl SubscriptionSync {
    async fn remote_state_in(
        &mut self,
        source: Option<&Positions>,
        readings: &mut Readings,
    ) -> Result<Option<RemoteState>, PulsarError> {
        self.state.latest = None;
        let remote = self.remote.using(&readings.remote);
        let Some((view, stats)) = found(RemoteView::read(&remote, &self.sender).await)? else {
            return Ok(None);
        };
        let records = self.records();
        let view = self.state.latest.insert(view);
        // The source's positions must include what the remote has sent back by now.
        if view.sent_back.is_some() {
            readings.source = Reading::default();
        }
        let mut departures = BTreeMap::new();
        if let Some((records, positions)) = records.zip(source) {
            departures =
                Moves::new(&records.source, positions, &records.remote_name, view.arrival.as_ref())
                    .departures();

            for name in Box::pin(self.inherited.read(records, view.arrival.as_ref())).await? {
                departures
                    .entry(name)
                    .or_insert_with_key(|name| Departure::inherited(positions, name));
            }
            departures.retain(|name, _| stats.cursors.contains_key(name));
        }
        Ok(Some(RemoteState {
            is_terminated: stats.is_terminated,
            start: stats.ledgers.start(),
            departures,
        }))
    }

    async fn settle_in(
        &mut self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
        conditions: Conditions<'_>,
    ) -> Result<Settlement, PulsarError> {
        let Conditions { applications, in_use, first_sync, readings } = conditions;
        let is_live = applications == Applications::Running;
        let sent_back = self.state.latest.as_ref().and_then(|remote| remote.sent_back);
        let is_first = self.state.found.census.is_none();
        self.state.found.foreign.first = first_sync;
        self.state.next_audit = None;
        self.state.copied_end = None;
        self.state.audits.clear();
        self.state.found.census.get_or_insert_with(|| Census::new((ORIGIN, ORIGIN)));
        let purpose = Purpose { carries_individual: !is_live, ..self.purpose };
        self.run_round(purpose, (positions, synced), readings.remote.clone(), None).await;
        if synced.values().any(|result| result.is_transient) {
            return Ok(Settlement::default());
        }
        // An inspection delays a consumer's messages, so it is not repeated for one that comes and goes.
        if is_live && is_first && !self.purpose.is_read_only {
            let last = LastSync { applications, positions: Some(positions), ..self.last_sync() };
            self.inspections = Box::pin(last.inspect(positions, synced, in_use)).await;
        }
        let last = LastSync {
            sent_back,
            applications,
            positions: Some(positions),
            readings: readings.clone(),
            ..self.last_sync()
        };
        Box::pin(last.settle(positions, synced, in_use)).await
    }

    /// Records GO in the remote's topic. That ends every replication's sync of the settled subscriptions.
    #[doc(hidden)]
    pub async fn record_go(
        &self,
        settlement: &Settlement,
        usage: &BTreeMap<String, Usage>,
        is_early: bool,
    ) -> Result<(), PulsarError> {
        let (Some(record), Some(records)) = (&settlement.record, self.records()) else {
            return Ok(());
        };
        record.store(&records, usage, is_early).await
    }
}
