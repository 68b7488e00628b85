//! The messages of the control protocol. Most reports are the library's own types.

use std::collections::HashMap;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::time::{Duration, SystemTime};

use georepl::__private::Carry;
use georepl::admin::{BlockerReason, InternalStats, Mode, Quorums};
use georepl::cursor::{ParsePositionError, Position, StartAt};
use georepl::manager::{self, Progress, Rate};
use georepl::replicator::failback::Properties;
use georepl::replicator::verify::Report;
use georepl::storage::{DigestType, EntryId, LedgerId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::failure::Failure;
use crate::config::plan::{Plan, Rule, Tuning};
pub(crate) use crate::config::{Globs, Renames};
use crate::config::{Peer, Planned, Pulsar, Remote, Secret};

/// The protocol version. An owner serves no other, so raise it in every release that changes a request, a reply or
/// a report. A client of any version must be able to read the refusal, so [`Versioned`] and [`Reply::Failed`] never change.
pub(crate) const VERSION: u64 = 8;

/// The first line of a connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) georepl: u64,
    pub(crate) command: Command,
}

impl Request {
    pub(crate) const fn new(command: Command) -> Self {
        Self { georepl: VERSION, command }
    }
}

/// The part of a request that all versions share.
#[derive(Deserialize)]
pub(crate) struct Versioned {
    pub(crate) georepl: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Command {
    /// Asks for the [`OwnerInfo`].
    Owner,
    /// Asks a command to release the region to a daemon. The response says whether it will.
    HandOver,
    /// The messages follow as data frames. `so_far` is what earlier owners have published.
    Publish {
        so_far: Published,
    },
    Consume(ConsumeRequest),
    Replicate(ReplicateRequest),
    Check {
        to: Pulsar,
        topics: Vec<String>,
        map: Renames,
        patterns: Globs,
    },
    CheckPeer {
        to: Peer,
        map: Renames,
        topics: Vec<String>,
        patterns: Globs,
    },
    /// Only for a daemon. It refuses another file than its own.
    Reload {
        config: Option<std::path::PathBuf>,
    },
    /// Only for a Pulsar source, on which each command works directly.
    CheckSource {
        to: Option<Pulsar>,
        policies: PolicyFlags,
        map: Renames,
        topics: Vec<String>,
        patterns: Globs,
    },
    /// Runs a command with the matching topics in place of all topics.
    Matching {
        patterns: Globs,
        command: Box<Self>,
    },
    /// Only for a Pulsar source, on which each command works directly.
    Cutover(CutoverRequest),
    Receive(SessionRequest),
    Verify {
        to: Remote,
        map: Renames,
        topics: Vec<String>,
        patterns: Globs,
    },
    /// The digests of a cluster's entries come back as data frames.
    Copies {
        cluster: String,
        topic: String,
    },
    StoreSubscriptions {
        topic: String,
        positions: manager::SubscriptionPositions,
    },
    StoreSchemas {
        topic: String,
        history: manager::SchemaHistory,
    },
    UpdateRuns(manager::RunUpdate),
    StorePolicies(manager::PolicyRecord),
    /// What these topics have received from the cluster.
    Watermarks {
        cluster: String,
        topics: Vec<String>,
    },
    IsUnused {
        topic: String,
    },
    Status {
        topics: Vec<String>,
        /// Only for a Pulsar source, whose commands no other process serves.
        standbys: Vec<StandbyRequest>,
        /// Only for a Pulsar source too.
        configured: Vec<Configured>,
    },
    Why {
        topics: Vec<String>,
        configured: Vec<Configured>,
    },
    StatsInternal {
        topic: String,
    },
    AllStatsInternal,
    Ledger(LedgerRequest),
    AutoRecovery(RecoveryRequest),
    Move {
        topic: String,
        remote: String,
        how: Move,
        run: Run,
        consent: Consent,
    },
    Remotes,
    RemoveRemote {
        remote: String,
        topics: Vec<String>,
        run: Run,
        consent: Consent,
        if_drained: bool,
    },
    Resend {
        remote: String,
        to: Option<Remote>,
        topics: Vec<String>,
        run: Run,
        consent: Consent,
    },
    Rejoin {
        remote: String,
        to: Option<Remote>,
        map: Renames,
        topics: Vec<String>,
        run: Run,
        consent: Consent,
    },
    /// Pauses or resumes.
    Pause {
        remote: String,
        topics: Vec<String>,
        paused: bool,
    },
    Topics,
    Quorums {
        set: Option<Quorums>,
    },
    TrimTopic {
        topic: String,
    },
    /// `None` leaves a bound unchanged.
    Retention {
        topic: String,
        seconds: Option<Bound>,
        bytes: Option<Bound>,
        run: Run,
        consent: Consent,
    },
    RemoveRetention {
        topic: String,
        run: Run,
        consent: Consent,
    },
    Quarantine {
        topic: String,
        remote: String,
    },
    Settle {
        topic: String,
        remote: String,
        ledger: u64,
        entry: u64,
        how: Settle,
        run: Run,
        consent: Consent,
    },
    TerminateTopic {
        topic: String,
        consent: Consent,
    },
    DeleteTopic {
        topic: String,
        consent: Consent,
    },
}

impl Command {
    pub(crate) fn matching(self, patterns: Globs) -> Self {
        if patterns.is_empty() { self } else { Self::Matching { patterns, command: self.into() } }
    }

    /// Whether its client continues with the next owner when this one shuts down.
    pub(crate) fn is_resumable(&self) -> bool {
        matches!(self, Self::Publish { .. } | Self::Consume(_) | Self::Replicate(_))
    }

    /// Whether it is an operator's change, which ends when the metadata store has it.
    pub(crate) fn changes_metadata(&self) -> bool {
        if let Self::Matching { command, .. } = self {
            return command.changes_metadata();
        }
        matches!(
            self,
            Self::Move { .. }
                | Self::Settle { .. }
                | Self::RemoveRemote { .. }
                | Self::Resend { .. }
                | Self::Rejoin { .. }
                | Self::Retention { .. }
                | Self::RemoveRetention { .. }
                | Self::TrimTopic { .. }
                | Self::TerminateTopic { .. }
                | Self::DeleteTopic { .. }
        )
    }
}

/// The entries come back as data frames, as they are stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConsumeRequest {
    pub(crate) topic: String,
    pub(crate) from: Start,
    pub(crate) count: Option<u64>,
    pub(crate) until: Until,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicateRequest {
    pub(crate) to: Remote,
    pub(crate) topics: Vec<String>,
    pub(crate) until: Until,
    /// The number of rejections after which an entry is quarantined.
    pub(crate) quarantine_after: Option<u32>,
    /// Entries per second and topic.
    pub(crate) rate: Option<NonZeroU32>,
    pub(crate) create_topics: bool,
    pub(crate) settings: ReplicateSettings,
}

impl ReplicateRequest {
    pub(crate) fn plan(&self) -> Plan {
        let Self { to, topics, quarantine_after, rate, create_topics, settings, .. } = self;
        let rule = Rule {
            number: 1,
            globs: settings.patterns.and(topics),
            restore: settings.restore,
            forward: settings.forward,
            start: settings.start.into(),
            ttl: settings.ttl,
            quarantine_after: *quarantine_after,
            entry_rate: *rate,
            rate: Rate::UNLIMITED.bytes(settings.byte_rate.unwrap_or(0)),
            idle_timeout: settings.idle_timeout,
        };
        let (messages, bytes) = (settings.remote_rate, settings.remote_byte_rate);
        let rate = Rate::UNLIMITED.messages(messages.unwrap_or(0)).bytes(bytes.unwrap_or(0));
        Plan {
            to: to.clone(),
            rules: vec![rule],
            map: settings.map.clone(),
            carry: settings.policies.carry(&settings.subscriptions),
            create_topics: *create_topics,
            tuning: Tuning { rate: messages.or(bytes).map(|_| rate), ..Tuning::default() },
        }
    }
}

/// What the configuration replicates to one remote, whichever topics the command selects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Configured {
    pub(crate) remote: String,
    pub(crate) plan: Planned,
}

/// A remote whose readiness `status` judges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StandbyRequest {
    pub(crate) to: Pulsar,
    /// Without it, the standby is that of all selected topics.
    pub(crate) plan: Option<Planned>,
    pub(crate) max_lag: Option<Duration>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CutoverRequest {
    pub(crate) to: Pulsar,
    pub(crate) map: Renames,
    pub(crate) topics: Vec<String>,
    pub(crate) subscriptions: Vec<String>,
    pub(crate) accept: Vec<BlockerReason>,
    pub(crate) run: Run,
    pub(crate) forward: bool,
    pub(crate) full: bool,
    pub(crate) terminate: bool,
    pub(crate) policies: PolicyFlags,
    pub(crate) live: LiveFlags,
    pub(crate) undo: bool,
}

/// One row of `check`.
#[derive(Serialize, Deserialize)]
pub(crate) struct CheckRow {
    #[serde(flatten)]
    pub(crate) checked: georepl::replicator::pulsar::source::Checked,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<georepl::__private::Finding>,
    /// The reason for which `migrate` would answer NO-GO after the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) blocker: Option<georepl::admin::BlockerReason>,
}

/// The options of a cut-over beside running applications.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LiveFlags {
    pub(crate) rehearse: bool,
    pub(crate) wait: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) consumers_only: bool,
    /// The client sends a [`Declaration`].
    pub(crate) declares_stop: bool,
    /// Missing history blocks.
    pub(crate) history: bool,
}

/// What the operator says of the applications, once a cut-over is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Declaration {
    Stopped,
    NotConfirmed,
}

/// The values of `--policies`, `--permissions` and `--shared-namespace`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyFlags {
    pub(crate) policies: bool,
    pub(crate) permissions: bool,
    pub(crate) shared_namespaces: Vec<String>,
    /// A replication with exactly these values follows the check, so those of earlier runs do not count.
    pub(crate) replaces_stored: bool,
}

impl PolicyFlags {
    pub(crate) fn carry(&self, subscriptions: &[String]) -> Carry {
        Carry {
            subscriptions: subscriptions.to_vec(),
            policies: self.policies,
            permissions: self.permissions,
            shared_namespaces: self.shared_namespaces.iter().cloned().collect(),
        }
    }
}

/// `None` stands for the default. Rates are per second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicateSettings {
    /// Globs for full topic names. They replace the request's topics.
    pub(crate) patterns: Globs,
    pub(crate) start: InitialPosition,
    pub(crate) restore: bool,
    pub(crate) forward: bool,
    pub(crate) ttl: Option<Duration>,
    pub(crate) byte_rate: Option<u64>,
    pub(crate) remote_rate: Option<u64>,
    pub(crate) remote_byte_rate: Option<u64>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) memory_budget: Option<u64>,
    pub(crate) map: Renames,
    /// Globs for subscription names.
    pub(crate) subscriptions: Vec<String>,
    pub(crate) policies: PolicyFlags,
}

/// Where a replication without a cursor starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum InitialPosition {
    #[default]
    Earliest,
    Latest,
    Time(SystemTime),
    Replicator,
}

impl From<InitialPosition> for manager::Start {
    fn from(position: InitialPosition) -> Self {
        match position {
            InitialPosition::Earliest => Self::Earliest,
            InitialPosition::Latest => Self::Latest,
            InitialPosition::Replicator => Self::Replicator,
            InitialPosition::Time(time) => Self::Time(time),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verified {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) topics: Vec<VerifiedTopic>,
}

/// Has either a report or an error.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VerifiedTopic {
    pub(crate) topic: String,
    #[serde(flatten)]
    pub(crate) report: Option<Report>,
    pub(crate) error: Option<String>,
}

/// Opens a replication session from another cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionRequest {
    pub(crate) cluster: String,
    pub(crate) topic: String,
    pub(crate) owner: u64,
    pub(crate) counter: u64,
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
    pub(crate) failback: Properties,
}

/// A missing password means that of the region's own ledgers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LedgerRequest {
    List,
    Metadata {
        ledger: u64,
    },
    /// The entries come back as data frames.
    Entries {
        ledger: u64,
        first: u64,
        last: Option<u64>,
        password: Option<Secret>,
    },
    /// The entries follow as data frames.
    Write {
        quorums: Option<Quorums>,
        digest: Digest,
        password: Option<Secret>,
    },
    Check {
        ledgers: Vec<u64>,
    },
    Recover {
        ledger: u64,
        password: Option<Secret>,
        /// Bookies that kept their data although their cookie is new.
        intact: Vec<String>,
        consent: Consent,
    },
    Delete {
        ledger: u64,
        consent: Consent,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Start {
    Earliest,
    Latest,
    Position {
        ledger: u64,
        entry: u64,
    },
    /// After an entry that may have been deleted since.
    After {
        ledger: u64,
        entry: u64,
    },
}

/// When a streaming command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Until {
    /// At the topic's current end.
    End,
    /// When the client stops it: `--follow`.
    Stopped,
}

/// Whether `--yes` was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Consent {
    Given,
    Missing,
}

/// Whether `--dry-run` was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Run {
    Real,
    Dry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Move {
    Seek(Start),
    SeekTime(SystemTime),
    Skip(u64),
    Clear,
}

/// A retention limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Bound {
    None,
    AtMost(u64),
}

/// What to do with a quarantined entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Settle {
    Release,
    Discard,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Digest {
    #[default]
    Crc32c,
    Crc32,
    Hmac,
    Dummy,
}

/// Why a process owns a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Purpose {
    /// For one command. It serves other processes meanwhile.
    Command,
    /// For `georepl serve`.
    Serve,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reply {
    /// The first reply, unless the request is refused.
    Accepted,
    Progress(Value),
    Done(Value),
    Failed(Failure),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OwnerInfo {
    pub(crate) region: String,
    pub(crate) process: u32,
    pub(crate) purpose: Purpose,
}

/// The messages that are durable so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Published {
    pub(crate) topic: String,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first: Option<String>,
    pub(crate) last: Option<String>,
    /// Why the rest was not published.
    pub(crate) failed: Option<String>,
    /// Only for `ledger write`: whether the closed ledger may lack replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) under_replicated: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Consumed {
    pub(crate) topic: String,
    pub(crate) entries: u64,
    pub(crate) last: Option<String>,
    /// Requested entries that were not sent because the client cancelled.
    pub(crate) left: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replicated {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) topics: Vec<Progress>,
    /// Only the last report has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) policies: Vec<georepl::admin::PolicyFinding>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StatsOrError {
    Stats(Box<InternalStats>),
    Error { error: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LedgerEnd {
    pub(crate) ledger: u64,
    pub(crate) entries: u64,
}

/// A topic's retention, and what it deletes. `None` means unlimited.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Retained {
    pub(crate) topic: String,
    pub(crate) seconds: Option<u64>,
    pub(crate) bytes: Option<u64>,
    /// The topic has none of its own, so this is the default of the process that owns the region.
    pub(crate) default: bool,
    /// Whether it was changed.
    pub(crate) done: bool,
    pub(crate) deleted_ledgers: u64,
    pub(crate) deleted_entries: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Renewed {
    pub(crate) bookie: String,
    /// The command to run next.
    pub(crate) next: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settled {
    pub(crate) topic: String,
    pub(crate) remote: String,
    pub(crate) position: String,
    pub(crate) how: Settle,
    pub(crate) done: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Changed {
    pub(crate) topic: String,
    pub(crate) what: String,
}

/// What happened to the remaining lines when publishing failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rest {
    NotWritten,
    /// None was written, and the line with this number is too long.
    TooLong(u64),
    /// The next ones may be in the topic.
    InDoubt,
}

impl Published {
    pub(crate) fn durable(&self) -> String {
        match &self.last {
            None => "no line was published".to_owned(),
            Some(last) => {
                format!("{} lines are in the topic and durable, the last at {last}", self.messages)
            }
        }
    }

    /// How to resume after a failure.
    pub(crate) fn remedy(&self, rest: Rest) -> String {
        let (durable, next) = (self.durable(), self.messages + 1);
        match (&self.last, rest) {
            (None, Rest::InDoubt) => "the first lines may or may not be in the topic; check with \
                                      georepl consume before publishing again"
                .into(),
            (Some(last), Rest::InDoubt) => format!(
                "{durable}, and later ones may be too; check with georepl consume --from {last} \
                 before you resume at line {next}"
            ),
            (_, Rest::NotWritten) => format!("{durable}; resume at line {next}"),
            (_, Rest::TooLong(line)) => {
                format!("{durable}; split or remove line {line}, and resume at line {next}")
            }
        }
    }
}

impl Replicated {
    /// Adds what earlier owners of the source have replicated.
    pub(crate) fn include(&mut self, earlier: &Self) {
        let earlier: HashMap<_, _> = earlier.topics.iter().map(|it| (&it.topic, it)).collect();
        for progress in &mut self.topics {
            if let Some(earlier) = earlier.get(&progress.topic) {
                progress.include(earlier);
            }
        }
    }
}

impl Consent {
    pub(super) fn mode(self) -> Mode {
        match self {
            Self::Given => Mode::Force,
            Self::Missing => Mode::Guarded,
        }
    }
}

impl Run {
    pub(crate) fn mode(self, consent: Consent) -> Mode {
        match self {
            Self::Real => consent.mode(),
            Self::Dry => Mode::DryRun,
        }
    }
}

impl Bound {
    pub(crate) fn limit(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::AtMost(limit) => Some(limit),
        }
    }
}

impl From<Digest> for DigestType {
    fn from(digest: Digest) -> Self {
        match digest {
            Digest::Crc32c => Self::Crc32c,
            Digest::Crc32 => Self::Crc32,
            Digest::Hmac => Self::Hmac,
            Digest::Dummy => Self::Dummy,
        }
    }
}

impl Start {
    pub(crate) fn after(Position { ledger, entry }: Position) -> Self {
        Self::After { ledger: ledger.get(), entry: entry.get() }
    }

    pub(super) fn at(self) -> StartAt {
        match self {
            Self::Earliest => StartAt::Earliest,
            Self::Latest => StartAt::Latest,
            Self::Position { ledger, entry } => StartAt::Position(position(ledger, entry)),
            Self::After { ledger, entry } => StartAt::Position(position(ledger, entry + 1)),
        }
    }
}

impl std::str::FromStr for Start {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            position => {
                let Position { ledger, entry } = position.parse()?;
                Ok(Self::Position { ledger: ledger.get(), entry: entry.get() })
            }
        }
    }
}

pub(super) fn position(ledger: u64, entry: u64) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RecoveryRequest {
    Run {
        once: bool,
        check: bool,
        repair_placement: bool,
        limits: RepairLimits,
    },
    Status,
    List,
    Enable(bool),
    Delay {
        seconds: u64,
    },
    Trigger {
        check: bool,
    },
    Bookies,
    Decommission {
        bookie: String,
        dry_run: bool,
        drain: bool,
        delete_cookie: bool,
        limits: RepairLimits,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RepairLimits {
    pub(crate) bytes_per_second: Option<NonZeroU64>,
    pub(crate) concurrency: NonZeroUsize,
    pub(crate) grace_seconds: u64,
}
