//! An anchor's state, the same for the process that owns it and for any other.

use georepl_cursor::{Place, Progress};
use georepl_replicator::pulsar::PulsarCursor;
use georepl_replicator::pulsar::failover::FirstSync;
use georepl_replicator::pulsar::source::{AnchorState, Gap};
use georepl_replicator::source::LogSource;

use super::notes::Notes;
use crate::finding::Finding;
use crate::source::{self, RunOptions};

#[derive(Clone)]
pub(crate) struct Anchor {
    pub(crate) place: Place,
    pub(crate) has_backlog: bool,
    pub(crate) gap: Option<Gap>,
    /// No run has asked the remote for the copies of an earlier anchor.
    pub(crate) is_new: bool,
    pub(crate) progress: Progress,
    pub(crate) notes: Notes,
}

/// What keeps a replication from starting until an operator acts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Paused,
    /// Earlier runs have sent the topic to this other one.
    MappedTo(String),
    Gap(Gap),
}

impl Anchor {
    pub(crate) async fn of(cursor: &PulsarCursor) -> Self {
        Self {
            place: cursor.place(),
            has_backlog: cursor.backlog() > 0,
            gap: cursor.gap(),
            is_new: cursor.gap().is_none() && cursor.is_new().await,
            progress: cursor.progress(),
            notes: Notes::of(cursor).await,
        }
    }

    pub(crate) fn stored(state: &AnchorState) -> Self {
        Self {
            place: state.place,
            has_backlog: state.backlog > 0,
            gap: state.gap,
            is_new: state.progress.incarnation == 0,
            progress: state.progress.clone(),
            notes: Notes::parse(&state.notes),
        }
    }

    /// The one that a first replication would create.
    pub(crate) fn planned(place: Place) -> Self {
        Self {
            place,
            has_backlog: true,
            gap: None,
            is_new: true,
            progress: Progress::default(),
            notes: Notes::default(),
        }
    }

    /// For a replication to `remote_topic`. `check`, `replicate` and `cutover` all ask this.
    pub(crate) fn obstacle(&self, remote_topic: &str) -> Option<Obstacle> {
        if self.notes.paused_for().is_some() {
            return Some(Obstacle::Paused);
        }
        if let Some(earlier) = RunOptions::other_topic(&self.progress, remote_topic) {
            return Some(Obstacle::MappedTo(earlier));
        }
        self.gap.filter(Gap::blocks).map(Obstacle::Gap)
    }

    pub(crate) fn has_sent(&self) -> bool {
        source::has_sent(&self.progress)
    }

    /// Whether a run has replicated everything, and has left nothing for the next one to do or to check.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_new
            && !self.has_backlog
            && self.gap.is_none()
            && self.progress.loss.is_none()
            && self.notes.are_settled()
    }

    /// `None` after a gap, whose entries Pulsar's replicator may have sent.
    pub(crate) fn first_sync(&self) -> Option<FirstSync> {
        self.notes.first_sync.filter(|_| self.gap.is_none())
    }
}

/// A comparison has only text for it. That is the same for every topic, and `why` has the positions.
pub(crate) const OPEN_GAP: &str =
    "gap: the source may have deleted entries before they were replicated";

pub(crate) fn describe_gap(gap: Gap) -> source::Gap {
    source::Gap::new(Finding::new("gap", gap).variant(format!("{:?}", gap.kind)), gap.blocks())
}
