//! Connects a sync to the replicator that runs beside it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::indexes::Indexes;
use super::super::report::Synced;
use super::super::subscriptions::Positions;
use super::confirmation::PERIODIC;
use super::{Journal, SubscriptionSync};
use crate::pulsar::PulsarCursor;
use crate::pulsar::client::admin::Reading;
use crate::pulsar::index::checkpoint::Checkpoint;
use crate::pulsar::index::receipts::Receipts;
use crate::pulsar::index::registry::register;
use crate::session::Source;

/// Makes a two-way sync read only the entries that the cursor's replicator has not seen. Call it before
/// that starts.
pub async fn follow_replicator(
    sync: &mut SubscriptionSync,
    cursor: &PulsarCursor,
    checkpoint: Option<Checkpoint>,
) {
    sync.purpose.timing = PERIODIC;
    let Some(echoes) = cursor.record_echoes().await else { return };
    let source = Source { cluster: sync.sender.clone(), topic: sync.remote.name.as_str().into() };
    let receipts = Arc::default();
    register::<Receipts>(&sync.remote.cluster, source, &receipts);
    sync.indexes = Some(Indexes { receipts, echoes, checkpoint, is_restored: false });
}

/// As [`SubscriptionSync::advance`]. It acknowledges an advance only once the `journal` has stored that.
pub async fn advance_with(
    sync: &mut SubscriptionSync,
    positions: &Positions,
    synced: &mut BTreeMap<String, Synced>,
    journal: &Journal<'_>,
) {
    let carries_individual = sync.purpose.carries_individual;
    sync.advance_in(positions, synced, carries_individual, Reading::default(), Some(journal)).await;
}

/// Store it with the anchor, for the next [`follow_replicator`].
pub fn checkpoint_of(sync: &SubscriptionSync) -> Option<Checkpoint> {
    sync.indexes.as_ref()?.checkpoint.clone()
}

/// Whether the remote's topic had no record of a cut-over when the sync last read it.
pub fn has_found_no_record(sync: &SubscriptionSync) -> bool {
    sync.latest.as_ref().is_some_and(|remote| remote.arrival.is_none())
}

impl SubscriptionSync {
    /// A cursor that is new or has moved back may be that of a rebuilt cluster.
    pub(super) fn doubt_scanned_copies(&self) {
        if let Some(indexes) = self.indexes.as_ref().filter(|_| self.found.last_copy.is_some()) {
            indexes.receipts.index.lock().doubt();
        }
    }
}
