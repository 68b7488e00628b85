//! The last sync of a partition's subscriptions. It does not own the anchor, so a replication may be running.

use georepl_cursor::Place;
use georepl_replicator::pulsar::failover::{
    Clients, Failover, Positions, Settlement, SubscriptionSync,
};
use georepl_replicator::pulsar::source::AnchorState;

use crate::error::{Error, ErrorKind};
use crate::manager::transfer::parts::follower::restrict;
use crate::source::pulsar::{Anchor, ORIGIN};

/// The selected subscriptions after a handover.
#[derive(Clone, Default)]
pub(crate) struct Handover {
    /// Each with its backlog at the source.
    pub(crate) costs: Vec<(u64, Failover)>,
    /// The source's other subscriptions.
    pub(crate) unselected: Vec<String>,
    /// The subscriptions would also deliver messages that are no copies.
    pub(crate) has_other_messages: bool,
    /// Where the oldest backlog starts, at the source and at the remote.
    pub(crate) oldest: Option<(Place, Place)>,
    /// The applications at the remote.
    pub(crate) clients: Clients,
    pub(crate) settlement: Settlement,
}

impl Handover {
    /// Carries the positions and the individual acknowledgements. A dry run only compares them.
    pub(crate) async fn run(
        mut sync: SubscriptionSync,
        mut positions: Positions,
        globs: &[String],
        anchor: Option<&AnchorState>,
        at_source: &Clients,
        is_dry: bool,
    ) -> Result<Self, Error> {
        let anchor = anchor.map_or_else(|| Anchor::planned(ORIGIN), Anchor::stored);
        restrict(&mut positions, globs, &anchor);
        *sync.first_sync() = anchor.first_sync();
        if is_dry {
            sync.only_observe();
        }
        let clients = sync.clients().await?;
        let mut synced = anchor.notes.subscriptions;
        let consumers = at_source.consumers.iter().chain(&clients.consumers);
        let mut in_use = Vec::from_iter(consumers.map(|(subscription, _)| subscription.clone()));
        // In a rehearsal, a consumer may connect at any time.
        if is_dry && !at_source.producers.is_empty() {
            in_use.extend(positions.mark_deletes.keys().cloned());
        }
        let settlement = sync.settle(&positions, &mut synced, &in_use).await?;
        if let Some(problem) =
            synced.values().find_map(|it| it.problem.as_ref().filter(|_| it.is_transient))
        {
            return Err(Error::new(ErrorKind::Unreachable, problem));
        }
        let cost =
            |(name, it): (&String, _)| (positions.backlog(name), sync.cost(name, &positions, it));
        let costs = synced.iter().map(cost).collect();
        let behind = || positions.mark_deletes.iter().filter(|it| positions.backlog(it.0) > 0);
        let there = behind().map(|it| sync.mark_delete(it.0).unwrap_or(ORIGIN)).min();
        let oldest = behind().map(|it| *it.1).min().zip(there);
        let has_other_messages = sync.has_other_messages();
        Ok(Self {
            costs,
            unselected: positions.unselected,
            has_other_messages,
            oldest,
            clients,
            settlement,
        })
    }
}
