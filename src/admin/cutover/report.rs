//! The options and the answer of a cut-over.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_replicator::pulsar::policies::PolicyFinding;
use georepl_replicator::verify::Report;
use serde::{Deserialize, Serialize};

use crate::finding::{Finding, Remedy};

/// How [`Admin::cutover`](crate::Admin::cutover) runs. Start from the default and assign fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CutoverOptions {
    /// Changes nothing, and reports what a switch now would lose and repeat.
    pub dry_run: bool,
    /// Changes nothing, and answers with [`Cutover::ready`] while the applications run. It overrides `wait`.
    pub rehearse: bool,
    /// Prepares while the applications run, sets [`CutoverProgress::ready`], and switches once they have stopped.
    pub wait: bool,
    /// As `wait`, but the last pass also waits until this is true. Set it once you have stopped the applications,
    /// because an outage disconnects them too. Dropping the sender before that gives NO-GO.
    pub stopped: Option<tokio::sync::watch::Receiver<bool>>,
    /// With `wait`, the answer is NO-GO if they have not stopped within this time from the start.
    pub timeout: Option<Duration>,
    /// Moves only the selected subscriptions. The producers and the other consumers stay, and so does a replication.
    pub consumers_only: bool,
    /// Also compares the entries that no subscription needs.
    pub full: bool,
    /// Blocks if the remote lacks the start of the history that the source retains, or may retain, by a policy.
    /// Otherwise that is a warning.
    pub history: bool,
    /// Also sends the messages of other clusters. An earlier run with that option implies it.
    pub forward: bool,
    /// Terminates the source's topics once nothing blocks. This cannot be undone.
    pub terminate: bool,
    /// The reasons that do not prevent GO.
    pub accept: Vec<BlockerReason>,
    /// Subscribe to it before the run.
    pub progress: tokio::sync::watch::Sender<CutoverProgress>,
}

/// How far a cut-over has got.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct CutoverProgress {
    /// What it is doing, in words.
    pub step: &'static str,
    /// The partitions that have finished this step.
    pub done: usize,
    /// All partitions.
    pub of: usize,
    /// The entries that it has replicated itself.
    pub copied: u64,
    /// The entries that it has found on both sides.
    pub compared: u64,
    /// With [`CutoverOptions::wait`], the applications can be stopped now.
    pub ready: bool,
    /// The first few clients that it waits for, with one for each topic and subscription.
    pub connected: Vec<String>,
    /// Their number, with one for each partition of a client.
    pub connections: usize,
    /// What has gone wrong since `ready`, until a later pass succeeds.
    pub problem: Option<String>,
    /// The risks that the preparation has found, each with its topics. They are set with `ready`.
    pub warnings: Vec<String>,
    /// It is set just before `ready`, unless the source has failed to respond.
    pub estimate: Option<DowntimeEstimate>,
}

/// Roughly how long a cut-over takes from the stop of the applications to its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DowntimeEstimate {
    /// All parts together.
    pub seconds: f64,
    /// What takes longest, in words.
    pub largest_part: String,
    /// How long that takes.
    pub largest_part_seconds: f64,
}

/// Whether the applications can move to the remote, with the evidence.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cutover {
    /// True if each blocker is accepted, except in a rehearsal.
    pub go: bool,
    /// In a rehearsal or a run that waits: whether it has found nothing that stopping the applications will not cure.
    pub ready: Option<bool>,
    /// In a run that waits: from when it last saw an application to the answer.
    pub downtime_seconds: Option<f64>,
    /// As of `ready`.
    pub estimate: Option<DowntimeEstimate>,
    /// Only the applications' absence suggests that they have stopped. Make sure of that before you move them.
    pub stop_inferred: bool,
    /// As in the options.
    pub consumers_only: bool,
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// The source's name.
    pub from: String,
    /// The remote's name.
    pub to: String,
    /// The reasons that the operator has accepted.
    pub accepted: Vec<BlockerReason>,
    /// What speaks against the switch.
    pub blockers: Vec<Blocker>,
    /// Each topic or partition.
    pub partitions: Vec<PartitionEvidence>,
    /// The policies that this run has copied, and those that differ.
    pub policies: Vec<PolicyFinding>,
    /// Risks that concern no selected topic, and do not prevent GO.
    pub warnings: Vec<String>,
    /// Those of the warnings whose only cause is that the role cannot see something, each with what that is.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unseen: BTreeMap<String, String>,
    /// What the applications must not expect at the remote.
    pub not_carried: Vec<String>,
}

/// One finding that speaks against the switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blocker {
    /// Its kind.
    pub reason: BlockerReason,
    /// The topic, partition or namespace, unless it concerns all.
    pub topic: Option<String>,
    /// The subscription, if it concerns one.
    pub subscription: Option<String>,
    /// What was found.
    pub detail: String,
    /// What the operator can do.
    pub remedy: String,
    /// Whether its reason is accepted.
    pub accepted: bool,
    /// Blockers of one reason and variant differ only in their figures and clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) variant: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) remedies: Vec<Remedy>,
}

/// What was found for one topic or partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionEvidence {
    /// Its name at the source.
    pub topic: String,
    /// Its name at the remote.
    pub remote_topic: String,
    /// The position of the source's last retained entry.
    pub last_entry: Option<String>,
    /// The position up to which the replication has acknowledged it.
    pub replicated: Option<String>,
    /// The entries that the replication has not acknowledged.
    pub in_flight: u64,
    /// Whether a healthy replication runs beside the cut-over.
    pub replicating: bool,
    /// The producers that are connected to the source.
    pub producers: usize,
    /// The consumers and readers that are connected to the source.
    pub consumers: usize,
    /// The carried subscriptions.
    pub subscriptions: Vec<SubscriptionEvidence>,
    /// The comparison by content, unless no subscription needs an entry.
    pub comparison: Option<Report>,
    /// Whether this run has terminated it at the source.
    pub terminated: bool,
    /// Risks that do not prevent GO.
    pub warnings: Vec<String>,
}

/// One subscription of one partition. The counts are entries, and may include markers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubscriptionEvidence {
    /// Its name.
    pub subscription: String,
    /// What it has not acknowledged at the source.
    pub backlog: u64,
    /// The part of that which the remote would not deliver.
    pub would_lose: u64,
    /// What the remote would deliver although it was, or may have been, acknowledged.
    pub would_repeat: u64,
}

/// The kinds of [`Blocker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BlockerReason {
    /// A pattern matches no topic, or a named topic does not exist.
    NoMatch,
    /// georepl cannot copy a selected topic.
    UnsupportedTopic,
    /// An application can still publish at the source.
    ProducerConnected,
    /// An application consumes at the source, or from a carried subscription at the remote.
    ConsumerConnected,
    /// A transaction at the source has not ended.
    OpenTransaction,
    /// The source may have dropped entries before they were copied.
    Gap,
    /// The replication has not reached the end of the topic.
    NotCopied,
    /// The source got messages, acknowledgements, subscriptions or topics during the run.
    SourceMoved,
    /// The remote would not deliver a part of a backlog.
    WouldLose,
    /// The remote would deliver entries that were, or may have been, acknowledged.
    WouldRepeat,
    /// The entries, the partition counts or the schemas differ, or only the remote's topic is terminated.
    Differs,
    /// The remote lacks history that the source retains. See [`CutoverOptions::history`] and [`CutoverOptions::full`].
    Trimmed,
    /// The remote lacks a policy, a property or a grant of the source.
    Policies,
    /// A check could not be completed.
    Unchecked,
}

impl BlockerReason {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::NoMatch,
        Self::UnsupportedTopic,
        Self::ProducerConnected,
        Self::ConsumerConnected,
        Self::OpenTransaction,
        Self::Gap,
        Self::NotCopied,
        Self::SourceMoved,
        Self::WouldLose,
        Self::WouldRepeat,
        Self::Differs,
        Self::Trimmed,
        Self::Policies,
        Self::Unchecked,
    ];

    /// Its name in JSON and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoMatch => "no-match",
            Self::UnsupportedTopic => "unsupported-topic",
            Self::ProducerConnected => "producer-connected",
            Self::ConsumerConnected => "consumer-connected",
            Self::OpenTransaction => "open-transaction",
            Self::Gap => "gap",
            Self::NotCopied => "not-copied",
            Self::SourceMoved => "source-moved",
            Self::WouldLose => "would-lose",
            Self::WouldRepeat => "would-repeat",
            Self::Differs => "differs",
            Self::Trimmed => "trimmed",
            Self::Policies => "policies",
            Self::Unchecked => "unchecked",
        }
    }

    const fn remedy(self) -> &'static str {
        match self {
            Self::NoMatch => {
                "check the name; georepl topic list shows the topics, and georepl status their subscriptions"
            }
            Self::UnsupportedTopic => "migrate it another way, and select only the other topics",
            Self::ProducerConnected => "stop the producer",
            Self::ConsumerConnected => "stop the consumer",
            Self::OpenTransaction => "wait until it is committed, is aborted or has timed out",
            Self::Gap => "decide whether the applications can do without these entries",
            Self::NotCopied => "remove the cause, which georepl why also shows",
            Self::SourceMoved => "stop what still uses the source",
            Self::WouldLose => "remove the cause, or consume these entries at the source",
            Self::WouldRepeat => {
                "try again; if they remain, accept this for consumers that tolerate repeats"
            }
            Self::Differs => {
                "find the cause with georepl verify and remove it, or accept this if the difference is intended"
            }
            Self::Trimmed => {
                "accept this if nothing reads the history; otherwise raise the remote's retention, and copy the topic again"
            }
            Self::Policies => {
                "remove the cause, or leave it to a later stage with --accept policies"
            }
            Self::Unchecked => "remove the cause",
        }
    }
}

impl Blocker {
    pub(super) fn new(reason: BlockerReason, topic: Option<&str>, detail: impl ToString) -> Self {
        let (topic, detail, remedy) =
            (topic.map(Into::into), detail.to_string(), reason.remedy().into());
        Self {
            reason,
            topic,
            subscription: None,
            detail,
            remedy,
            accepted: false,
            variant: None,
            remedies: Vec::new(),
        }
    }

    pub(super) fn variant(self, variant: &str) -> Self {
        Self { variant: Some(variant.into()), ..self }
    }

    /// For a copy that cannot be completed where it is.
    pub(super) fn spoiled(mut self) -> Self {
        self.remedies.push(Remedy::Recopy);
        self
    }

    pub(super) fn subscription(self, name: &str) -> Self {
        Self { subscription: Some(name.into()), ..self }
    }

    pub(crate) fn finding(&self) -> Finding {
        let mut finding =
            Finding::new(self.reason.name(), &self.detail).topic(self.topic.as_deref());
        finding.subject.subscription.clone_from(&self.subscription);
        finding.cause.variant.clone_from(&self.variant);
        finding.remedies.extend(self.remedies.iter().filter(|_| !self.accepted).cloned());
        finding
    }
}
