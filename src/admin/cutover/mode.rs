//! What the operator has asked for, and the phases that it takes.

use georepl_replicator::pulsar::__private::Doubt;
use georepl_replicator::pulsar::failover::Departure;
use wildmatch::WildMatch;

use super::report::{BlockerReason, CutoverOptions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Judges a switch that starts later, while the applications run.
    Rehearse,
    /// Judges a switch right now that copies nothing more.
    DryRun,
    Switch {
        stop: Stop,
        terminate: bool,
    },
}

/// How a switch learns that the applications have stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The operator has stopped them before the run.
    Earlier,
    /// It waits until none is connected. An outage looks the same.
    Inferred,
    /// It also waits until the operator says so.
    Declared,
}

/// Which applications move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// The producers stay where they are, and keep publishing.
    Consumers,
}

/// In the order of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Examines everything while the applications run.
    Preparing,
    /// Surveys the source once more, to see whether it grows and how fast it responds.
    Observing,
    /// Waits for their stop, and keeps up with them.
    Ready,
    /// Examines everything after their stop.
    LastPass,
    /// Checks that the source has not changed since.
    Confirming,
    /// Applies the policies that have waited.
    Releasing,
    /// A termination cannot be undone, so it follows everything that can block.
    Terminating,
    /// Stores GO at the remote.
    Recording,
}

#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) mode: Mode,
    pub(super) scope: Scope,
    pub(super) source: &'a str,
    pub(super) remote: &'a str,
    /// The globs of the subscriptions to move.
    pub(super) selection: &'a [String],
    /// The operator has given them.
    pub(super) is_selection_explicit: bool,
    pub(super) accepted: &'a [BlockerReason],
    pub(super) is_full: bool,
    /// Missing history is a blocker, and not a warning.
    pub(super) needs_history: bool,
}

impl Mode {
    pub(super) fn of(options: &CutoverOptions) -> Self {
        let stop = match (&options.stopped, options.wait) {
            (Some(_), _) => Stop::Declared,
            (None, true) => Stop::Inferred,
            (None, false) => Stop::Earlier,
        };
        match (options.rehearse, options.dry_run) {
            (true, _) => Self::Rehearse,
            (false, true) => Self::DryRun,
            (false, false) => Self::Switch { stop, terminate: options.terminate },
        }
    }

    pub(super) const fn writes(self) -> bool {
        matches!(self, Self::Switch { .. })
    }

    pub(super) fn waits(self) -> bool {
        matches!(self, Self::Switch { stop, .. } if stop != Stop::Earlier)
    }

    pub(super) const fn awaits_declaration(self) -> bool {
        matches!(self, Self::Switch { stop: Stop::Declared, .. })
    }

    pub(super) const fn terminates(self) -> bool {
        matches!(self, Self::Switch { terminate: true, .. })
    }

    pub(super) fn first_phase(self) -> Phase {
        if self == Self::Rehearse || self.waits() { Phase::Preparing } else { Phase::LastPass }
    }

    /// A positive answer needs every check up to this phase.
    pub(super) const fn last_phase(self) -> Phase {
        match self {
            Self::Rehearse => Phase::Observing,
            Self::DryRun => Phase::Confirming,
            Self::Switch { .. } => Phase::Recording,
        }
    }
}

impl Request<'_> {
    pub(super) fn accepts(self, reason: BlockerReason) -> bool {
        self.accepted.contains(&reason)
    }

    /// Whether the run waits until nothing is published any more.
    pub(super) fn awaits_producers(self) -> bool {
        let may_grow = self.accepts(BlockerReason::ProducerConnected)
            || self.accepts(BlockerReason::SourceMoved);
        self.mode.waits() && self.scope == Scope::All && !may_grow
    }

    /// A clean-up of the source looks like consumption, so only the same kind of move with the
    /// subscription's exact name carries later acknowledgements.
    pub(super) fn leaves_alone(self, name: &str, departure: Departure) -> bool {
        let is_named = self.selection.iter().any(|glob| glob == name);
        match departure.is_early {
            true => !(is_named && self.scope == Scope::Consumers),
            false if Doubt::of(departure).is_some() => !is_named,
            false => departure.is_cleared && !departure.was_consumed && !is_named,
        }
    }
}

pub(super) fn selects(globs: &[String], name: &str) -> bool {
    globs.iter().any(|glob| WildMatch::new(glob).matches(name))
}
