//! The last sync of a partition's subscriptions. It does not own the anchor, so a replication may be running.

use std::collections::BTreeMap;

use georepl_cursor::{Place, Progress};
use georepl_replicator::pulsar::failover::{Clients, Failover, Positions, SubscriptionSync};
use georepl_replicator::pulsar::source::AnchorState;
use wildmatch::WildMatch;

use super::follower::restrict;
use crate::error::{Error, ErrorKind};
use crate::source::pulsar::{FIRST_SYNC, ORIGIN, synced};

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
}

impl Handover {
    /// Carries the positions and the individual acknowledgements. A dry run only compares them.
    pub(crate) async fn run(
        mut sync: SubscriptionSync,
        (mut positions, globs): (Positions, &[String]),
        anchor: Option<&AnchorState>,
        is_dry: bool,
    ) -> Result<Self, Error> {
        let (progress, notes) = (Progress::default(), BTreeMap::new());
        let stored @ (_, _, notes) =
            anchor.map_or((ORIGIN, &progress, &notes), |it| (it.place, &it.progress, &it.notes));
        restrict(
            &mut positions,
            &Vec::from_iter(globs.iter().map(|it| WildMatch::new(it))),
            stored,
        );
        let first = notes.get(FIRST_SYNC).filter(|_| anchor.is_some_and(|it| it.gap.is_none()));
        *sync.first_sync() = first.and_then(|note| serde_json::from_str(note).ok());
        sync.examine_everything();
        sync.carry_individual_acks();
        if is_dry {
            sync.only_observe();
        }
        let (clients, mut synced) = (sync.clients().await?, synced(notes));
        sync.advance(&positions, &mut synced).await;
        if let Some(problem) =
            synced.values().find_map(|it| it.problem.as_ref().filter(|_| it.is_transient))
        {
            return Err(Error::new(ErrorKind::Unreachable, problem));
        }
        // It takes deliveries, which would disturb a consumer.
        if !is_dry && clients.consumers.iter().all(|it| !synced.contains_key(&it.0)) {
            Box::pin(sync.find_partial_acks(&mut synced)).await?;
        }
        let cost =
            |(name, it): (&String, _)| (positions.backlog(name), sync.cost(name, &positions, it));
        let costs = synced.iter().map(cost).collect();
        let behind = || positions.mark_deletes.iter().filter(|it| positions.backlog(it.0) > 0);
        let there = behind().map(|it| sync.mark_delete(it.0).unwrap_or(ORIGIN)).min();
        let oldest = behind().map(|it| *it.1).min().zip(there);
        let has_other_messages = sync.has_other_messages();
        Ok(Self { costs, unselected: positions.unselected, has_other_messages, oldest, clients })
    }
}
