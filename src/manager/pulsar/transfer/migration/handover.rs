//! The last sync of a partition's subscriptions. It does not own the anchor, so a replication may be running.

use georepl_cursor::Place;
use georepl_replicator::pulsar::__private::{
    Applications, Conditions, PartitionSync, Reading, Readings,
};
use georepl_replicator::pulsar::failover::{
    Clients, Failover, Positions, Settlement, Subscriptions,
};
use georepl_replicator::pulsar::source::AnchorState;

use crate::error::{Error, ErrorKind};
use crate::manager::pulsar::transfer::parts::follower::restrict;
use crate::source::pulsar::{Anchor, ORIGIN};

/// The selected subscriptions after a handover.
#[derive(Clone, Default)]
pub(crate) struct Handover {
    /// Each with its backlog at the source.
    pub(crate) costs: Vec<(u64, Failover)>,
    /// Those whose backlog has entries that the remote lacks.
    pub(crate) undelivered: Vec<String>,
    /// The source's other subscriptions.
    pub(crate) unselected: Vec<String>,
    /// The subscriptions would also deliver messages that are no copies.
    pub(crate) has_other_messages: bool,
    pub(crate) is_compacted: bool,
    /// Where the oldest backlog starts, at the source and at the remote.
    pub(crate) oldest: Option<(Place, Place)>,
    /// The applications at the remote.
    pub(crate) clients: Clients,
    pub(crate) settlement: Settlement,
}

/// What a handover moves, and under which conditions.
pub(crate) struct HandoverPlan<'a> {
    pub(crate) globs: &'a [String],
    /// They match, but have moved already.
    pub(crate) left_out: Vec<&'a String>,
    pub(crate) anchor: Option<&'a AnchorState>,
    pub(crate) at_source: &'a Clients,
    pub(crate) at_remote: Clients,
    /// It only compares.
    pub(crate) is_dry: bool,
    /// While they run, it leaves out the repeats that the last handover will prevent.
    pub(crate) applications: Applications,
    pub(crate) readings: &'a Readings,
}

impl HandoverPlan<'_> {
    /// Carries the positions and the individual acknowledgements.
    pub(crate) async fn run(
        self,
        sync: &mut PartitionSync,
        source: &mut Subscriptions,
    ) -> Result<Handover, Error> {
        let anchor = self.anchor.map_or_else(|| Anchor::planned(ORIGIN), Anchor::stored);
        let mut positions = self.positions(source, &anchor, &self.readings.source).await?;
        let conditions = Conditions {
            applications: self.applications,
            in_use: &self.in_use(&positions),
            first_sync: anchor.first_sync(),
            readings: self.readings,
        };
        let mut synced = anchor.notes.subscriptions.clone();
        let mut settlement = sync.settle(&positions, &mut synced, conditions).await?;
        if let Some(problem) =
            synced.values().find_map(|it| it.problem.as_ref().filter(|_| it.is_transient))
        {
            return Err(Error::new(ErrorKind::Unreachable, problem));
        }
        if self.is_live() {
            // A running replication may have passed on later acknowledgements meanwhile.
            positions = self.positions(source, &anchor, &self.readings.source.renewing()).await?;
        }

        let mut costs = Vec::new();
        let mut starts = Vec::new();
        for (name, result) in &synced {
            let (backlog, mut cost) =
                (positions.backlog(name), sync.cost(name, &positions, result));
            if self.is_live() {
                cost.would_repeat = result.unmatched;
            }
            let reached = result.ahead.unwrap_or(ORIGIN).max(positions.replicated);
            let in_flight = positions
                .retained_end()
                .map_or(0, |end| positions.backlog_in(name, &(reached..end)));
            settlement.subscriptions.entry(name.clone()).or_default().in_flight = in_flight;
            costs.push((backlog, cost));
            if backlog > in_flight {
                starts
                    .push((positions.mark_deletes[name], sync.mark_delete(name).unwrap_or(ORIGIN)));
            }
        }
        Ok(Handover {
            costs,
            undelivered: synced.into_iter().filter(|it| it.1.missing > 0).map(|it| it.0).collect(),
            oldest: starts.iter().map(|it| it.0).min().zip(starts.iter().map(|it| it.1).min()),
            has_other_messages: sync.has_other_messages(),
            is_compacted: positions.has_compactor,
            unselected: positions.unselected,
            clients: self.at_remote,
            settlement,
        })
    }

    async fn positions(
        &self,
        source: &mut Subscriptions,
        anchor: &Anchor,
        reading: &Reading,
    ) -> Result<Positions, Error> {
        let mut positions = reading.positions(source).await?;
        restrict(&mut positions, self.globs, anchor);
        positions.restrict(|name| self.left_out.iter().all(|it| *it != name), anchor.place);
        Ok(positions)
    }

    fn is_live(&self) -> bool {
        self.applications == Applications::Running
    }

    fn in_use(&self, positions: &Positions) -> Vec<String> {
        // While a dry run sees a producer, a consumer may connect at any time.
        if self.is_dry && !self.is_live() && !self.at_source.producers.is_empty() {
            return positions.mark_deletes.keys().cloned().collect();
        }
        let consumers = self.at_source.consumers.iter().chain(&self.at_remote.consumers);
        consumers.map(|(subscription, _)| subscription.clone()).collect()
    }
}
