//! The steps of one partition's cut-over. Each step makes one check.

use super::mode::Phase;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Survey,
    Admit,
    SurveyRemote,
    Replicate,
    HandOver,
    Correct,
    Compare,
    CompareTable,
    FindRisks,
    CompareSettings,
    Recheck,
    CheckBeforeTermination,
    Terminate,
    CheckAfterTermination,
    Record,
}

/// GO needs each check to be done, or to have a reason why it is not needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Check<T> {
    Done(T),
    NotNeeded(&'static str),
    #[default]
    NotReached,
}

impl Step {
    const IN_ORDER: [Self; 15] = [
        Self::Survey,
        Self::Admit,
        Self::SurveyRemote,
        Self::Replicate,
        Self::HandOver,
        Self::Correct,
        Self::Compare,
        Self::CompareTable,
        Self::FindRisks,
        Self::CompareSettings,
        Self::Recheck,
        Self::CheckBeforeTermination,
        Self::Terminate,
        Self::CheckAfterTermination,
        Self::Record,
    ];

    /// Those that are due by the end of a phase.
    pub(super) fn through(phase: Phase) -> impl Iterator<Item = Self> {
        Self::IN_ORDER.into_iter().filter(move |step| step.phase() <= phase)
    }

    /// The first phase that has it.
    pub(super) const fn phase(self) -> Phase {
        match self {
            Self::Recheck => Phase::Confirming,
            Self::CheckBeforeTermination | Self::Terminate | Self::CheckAfterTermination => {
                Phase::Terminating
            }
            Self::Record => Phase::Recording,
            _ => Phase::Preparing,
        }
    }

    /// Whether every pass has it.
    pub(super) fn is_examination(self) -> bool {
        self.phase() == Phase::Preparing
    }

    pub(super) const fn needs_copies(self) -> bool {
        matches!(self, Self::Compare | Self::CompareTable | Self::FindRisks | Self::CompareSettings)
    }

    /// It completes "cutover has".
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Survey => "read the source's clients and positions",
            Self::Admit => "read the anchor",
            Self::SurveyRemote => "read the remote's clients and positions",
            Self::Replicate => "checked the replication",
            Self::HandOver => "compared the subscriptions",
            Self::Correct => "checked the effects of the handover",
            Self::Compare => "compared the entries",
            Self::CompareTable => "compared the table views",
            Self::FindRisks => "checked the remote's limits",
            Self::CompareSettings => "compared the properties",
            Self::Recheck => "checked the source again",
            Self::CheckBeforeTermination => "checked the source before its termination",
            Self::Terminate => "terminated the source",
            Self::CheckAfterTermination => "checked the source after its termination",
            Self::Record => "recorded GO",
        }
    }
}

impl<T> Check<T> {
    pub(super) const fn done(&self) -> Option<&T> {
        match self {
            Self::Done(result) => Some(result),
            Self::NotNeeded(_) | Self::NotReached => None,
        }
    }

    pub(super) const fn is_reached(&self) -> bool {
        !matches!(self, Self::NotReached)
    }
}
