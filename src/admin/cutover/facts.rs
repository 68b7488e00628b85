//! What a cut-over has found on both sides of one partition.

use std::collections::BTreeMap;

use georepl_cursor::Place;
use georepl_replicator::pulsar::Threat;
use georepl_replicator::pulsar::failover::{Clients, Departure, Positions, Usage, ViewDifference};
use georepl_replicator::verify::Report;

use crate::error::Error;
use crate::finding::Finding;
use crate::manager::pulsar::Handover;
use crate::source::pulsar::ORIGIN;

/// In the order in which they are collected. A step that was not reached leaves its default.
#[derive(Clone, Default)]
pub(super) struct Facts {
    pub(super) topic: String,
    pub(super) remote_topic: String,
    pub(super) pass: Pass,
    pub(super) source: Survey,
    /// The source's state in the first attempt, so that a retry hides no change.
    pub(super) baseline: Option<SourceState>,
    pub(super) exclusion: Option<Exclusion>,
    /// The subscription globs of the earlier runs.
    pub(super) earlier_selection: Vec<String>,
    /// The applications at the remote before anything is moved.
    pub(super) remote_clients: Clients,
    pub(super) remote: RemoteTopic,
    /// The remote has trimmed the entries before this place.
    pub(super) remote_start: Option<Place>,
    /// The subscriptions that an earlier GO has moved, and that this run leaves alone.
    pub(super) departures: BTreeMap<String, Departure>,
    pub(super) replication: Option<Replication>,
    /// Why the remote no longer has the copies that it has confirmed.
    pub(super) lost_copies: Option<String>,
    pub(super) is_compacted: bool,
    pub(super) handover: Option<Handover>,
    /// `None` also if no entry needs a comparison.
    pub(super) comparison: Option<Report>,
    /// In the partition counts, the schemas and the like.
    pub(super) differences: Vec<String>,
    pub(super) compacted_view: ViewDifference,
    /// After so many seconds without a producer, the remote deletes the topic.
    pub(super) inactive_lifetime: Option<u64>,
    pub(super) threats: Vec<Threat>,
    /// The partition's own properties and grants need no sync.
    pub(super) has_equal_settings: bool,
    /// The error that has ended the examination.
    pub(super) failure: Option<Error>,
    /// The later readings of the source.
    pub(super) rechecks: Vec<Result<Survey, Error>>,
    /// This run has terminated the source's partition.
    pub(super) is_terminated: bool,
    /// Why GO is not recorded at the remote.
    pub(super) unrecorded: Option<Error>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Pass {
    /// The applications may be running. Only what their stop will not cure is a blocker.
    Live,
    #[default]
    Last,
}

/// One reading of the source. The default is a partition that no client has used.
#[derive(Clone, Default)]
pub(super) struct Survey {
    pub(super) clients: Clients,
    /// The subscriptions of which an open transaction has acknowledged entries.
    pub(super) pending_acks: Vec<String>,
    pub(super) state: SourceState,
    pub(super) usage: BTreeMap<String, Usage>,
    /// An unload has just disconnected its applications.
    pub(super) may_reconnect: bool,
}

/// What an application can change at the source.
#[derive(Clone, Default)]
pub(super) struct SourceState {
    pub(super) end: Option<Place>,
    /// By subscription. `None` for a partition that no client has used.
    pub(super) backlogs: Option<BTreeMap<String, i64>>,
}

/// Why the remote gets nothing of a partition.
#[derive(Clone)]
pub(super) enum Exclusion {
    /// With the source's refusal.
    Unsupported(String),
    /// Earlier runs have sent it to this other topic.
    MappedTo(String),
    /// It was never replicated, and other topics were replicated under another mapping.
    NewUnderOtherMap,
    /// Only the remote has an anchor for it.
    Reversed,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RemoteTopic {
    #[default]
    Missing,
    Open,
    Terminated,
    TerminatedLikeSource,
}

/// The replication, after it has had the time to catch up.
#[derive(Clone, Default)]
pub(super) struct Replication {
    pub(super) anchor: Option<Anchor>,
    pub(super) failure: Option<Finding>,
}

#[derive(Clone)]
pub(super) struct Anchor {
    pub(super) place: Place,
    pub(super) backlog: u64,
    pub(super) gap: Option<Finding>,
    /// It has left out entries that came from other clusters.
    pub(super) has_filtered: bool,
    /// A replication that outlasts the cut-over is connected, and reports no obstacle.
    pub(super) is_running: bool,
}

impl Facts {
    pub(super) fn is_live(&self) -> bool {
        self.pass == Pass::Live
    }

    /// Whether the replication has passed every entry that the source had when it was surveyed.
    pub(super) fn is_copied(&self) -> bool {
        let anchor = self.replication.as_ref().and_then(|it| it.anchor.as_ref());
        anchor.is_some_and(|it| self.source.state.is_replicated(it.place, it.backlog))
    }
}

impl SourceState {
    pub(super) fn of(positions: &Positions) -> Self {
        let backlogs = positions
            .mark_deletes
            .keys()
            .map(|it| (it.clone(), positions.backlog(it).cast_signed()));
        // The end of a compacted history moves with each trim.
        let end = positions.retained_end().filter(|it| it.entries > 0);
        Self { end, backlogs: Some(backlogs.collect()) }
    }

    /// Without the other subscriptions, and without what was published after the `baseline`.
    pub(super) fn of_consumers(
        positions: &Positions,
        is_selected: impl Fn(&str) -> bool,
        baseline: Option<&Self>,
    ) -> Self {
        let end = baseline.map_or_else(|| Self::of(positions).end, |it| it.end);
        let names = positions.mark_deletes.keys().filter(|name| is_selected(name));
        let backlogs =
            names.map(|name| (name.clone(), positions.backlog_as_of(name, end.unwrap_or(ORIGIN))));
        Self { end, backlogs: Some(backlogs.collect()) }
    }

    pub(super) fn subscriptions(&self) -> impl Iterator<Item = &String> {
        self.backlogs.iter().flat_map(BTreeMap::keys)
    }

    /// Whether an anchor with this place and backlog has passed the end.
    pub(super) fn is_replicated(&self, place: Place, backlog: u64) -> bool {
        backlog == 0 || self.end.is_some_and(|end| place >= end)
    }

    /// Trimming and a new ledger are no change.
    pub(super) fn change_since(&self, earlier: &Self) -> Option<&'static str> {
        if self.end > earlier.end {
            return Some("it has got messages during the run");
        }
        (earlier.backlogs.is_some() && self.backlogs != earlier.backlogs)
            .then_some("its subscriptions have changed during the run")
    }
}
