//! Decides a replication's state, and whether an operator has to act. It is free of I/O.
//!
//! Every report copies from [`assess`]. A running replicator's state is its [`Diagnosis::state`],
//! which its gauges show as well.

use std::time::Duration;

use georepl_replicator::metrics::ReplicationState as State;
use georepl_replicator::{Diagnosis, Reason as Stall, TextCause, Why};

use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy, counted};
use crate::source::region::stops::UNCHECKED;
use crate::source::{ReplicationRecord, Stop};

/// A start that has failed this often in a row will not succeed by itself. That takes about 7 s.
const FAILURES_UNTIL_BLOCKED: u32 = 4;

/// The reasons that a replicator records for other processes, and the state that each implies.
const RECORDED: [Reason; 15] = [
    Reason::CONNECTING,
    Reason::TRANSACTION_OPEN,
    Reason::REMOTE_NOT_WRITABLE,
    Reason::REMOTE_BEHIND,
    Reason::NOT_OPENED,
    Reason::OfReplicator("read-failed", State::Retrying),
    Reason::OfReplicator("storing", State::Retrying),
    Reason::OfReplicator("refused", State::Blocked),
    Reason::OfReplicator("remote-ahead", State::Blocked),
    Reason::OfReplicator("cursor-behind", State::Blocked),
    Reason::OfReplicator("unreadable", State::Blocked),
    Reason::OfReplicator("quarantine-full", State::Blocked),
    Reason::OfReplicator("stopped", State::Blocked),
    Reason::OfReplicator("source-refused", State::Blocked),
    Reason::OfReplicator("sync-failed", State::Blocked),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Starting,
    Idle,
    Paused,
    OwnedElsewhere,
    Standby,
    NotOpened,
    NotRunning,
    Gap,
    SourceUnavailable,
    SourceRefused,
    /// The entries flow, but the subscriptions, the schemas or the policies do not.
    SyncFailed,
    /// With its name and its state.
    OfReplicator(&'static str, State),
}

/// What this process does for a replication.
#[derive(Clone, Debug)]
pub(crate) enum Activity {
    Running(Diagnosis),
    Waiting {
        reason: Reason,
        since: Duration,
        finding: Finding,
    },
    /// The last attempts to start have failed, and the supervisor retries.
    Failing {
        error: Error,
        since: Duration,
        attempts: u32,
    },
}

/// The replication that is assessed.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) topic: &'a str,
    pub(crate) remote: &'a str,
    /// The source's address, for the commands that remedies suggest.
    pub(crate) address: Option<&'a str>,
    /// Whether rules are in force. A backlog then cannot be waiting for the next `replicate`.
    pub(crate) has_rules: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Assessment {
    /// It is `Blocked` if an operator has to act, unless nothing more is wrong than that no
    /// replicator was started.
    pub(crate) state: State,
    pub(crate) reason: Reason,
    pub(crate) needs_operator: bool,
    /// Whether a process replicates the topic, or will with its next entry.
    pub(crate) is_replicating: bool,
    pub(crate) since: Duration,
    /// `None` if it is unknown.
    pub(crate) backlog: Option<u64>,
    pub(crate) finding: Finding,
    /// The finding as text, with its commands.
    pub(crate) detail: String,
}

impl Reason {
    pub(crate) const CONNECTING: Self = Self::OfReplicator("connecting", State::Retrying);
    pub(crate) const TRANSACTION_OPEN: Self =
        Self::OfReplicator("transaction-open", State::Replicating);
    pub(crate) const REMOTE_NOT_WRITABLE: Self =
        Self::OfReplicator("remote-not-writable", State::Blocked);
    pub(crate) const REMOTE_BEHIND: Self = Self::OfReplicator("remote-behind", State::Blocked);
    /// Unlike `NotOpened`, it has lasted so long that an operator has to act.
    pub(crate) const NOT_OPENED: Self = Self::OfReplicator("not-opened", State::Blocked);

    pub(crate) fn finding(self, detail: impl ToString) -> Finding {
        Finding::new(self.name(), detail)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Idle => "idle",
            Self::Paused => "paused",
            Self::OwnedElsewhere => "owned-elsewhere",
            Self::Standby => "standby",
            Self::NotOpened => "not-opened",
            Self::NotRunning => "not-running",
            Self::Gap => "gap",
            Self::SourceUnavailable => "source-unavailable",
            Self::SourceRefused => "source-refused",
            Self::SyncFailed => "sync-failed",
            Self::OfReplicator(name, _) => name,
        }
    }

    /// A newer version may have stored a name that this one does not know.
    pub(crate) fn recorded(name: &str) -> Self {
        let known = RECORDED.into_iter().find(|known| known.name() == name);
        known.unwrap_or(Self::OfReplicator("other", State::Blocked))
    }

    const fn state(self) -> State {
        match self {
            Self::Starting => State::Starting,
            Self::Idle => State::Idle,
            Self::Paused => State::Paused,
            Self::OwnedElsewhere | Self::Standby => State::OwnedElsewhere,
            Self::NotRunning => State::Stopped,
            Self::NotOpened | Self::SourceUnavailable | Self::SyncFailed => State::Retrying,
            Self::Gap | Self::SourceRefused => State::Blocked,
            Self::OfReplicator(_, state) => state,
        }
    }
}

impl Assessment {
    /// The detail, after the backlog.
    pub(crate) fn explanation(&self) -> String {
        match self.backlog {
            Some(entries) => format!("{} behind: {}", counted(entries, "entry"), self.detail),
            None => self.detail.clone(),
        }
    }
}

pub(crate) fn assess(
    subject: Subject<'_>,
    record: &ReplicationRecord,
    activity: Option<&Activity>,
) -> Assessment {
    let awaits_backup = subject.has_rules && record.is_backed_up;
    let subject = Subject { has_rules: subject.has_rules && !awaits_backup, ..subject };
    // A standby knows less than the owner's record.
    let is_standby = matches!(activity, Some(Activity::Waiting { reason: Reason::Standby, .. }));
    let activity = activity.filter(|_| !is_standby || record.cursor.name.is_empty());
    let (mut reason, since, first) = cause(subject, record, activity);
    let mut findings = vec![first];
    let backlog = match activity {
        Some(Activity::Running(diagnosis)) => Some(diagnosis.why.backlog),
        _ => record.cursor.backlog,
    };
    let is_unattended = reason == Reason::NotRunning;
    let is_outage =
        record.cursor.error.as_ref().is_some_and(|it| it.kind() == ErrorKind::Unreachable);
    let has_failed = match activity {
        _ if record.was_healthy && is_outage => false,
        _ if record.cursor.error.is_some() || record.loss.is_some() || record.gap.is_some() => true,
        Some(Activity::Failing { error, attempts, .. }) if reason == Reason::NotOpened => {
            // A replication may wait for its topic to be created.
            error.is_permanent()
                || (*attempts >= FAILURES_UNTIL_BLOCKED && error.kind() != ErrorKind::NotFound)
        }
        _ => is_unattended && (record.stop.is_some() || record.lacks_position),
    };
    let has_released = record.quarantine.values().any(|it| it.is_released());
    let is_left_behind = is_unattended && !awaits_backup && (backlog != Some(0) || has_released);
    // No sync runs during an outage or a pause.
    let problems = record
        .sync_problems
        .iter()
        .filter(|_| !matches!(reason.state(), State::Retrying | State::Paused));
    let is_lasting = |problem: &Error| is_unattended || problem.kind() != ErrorKind::Unreachable;
    let unfinished = match reason.state() {
        State::Replicating => None,
        _ if record.is_unchecked && record.loss.is_none() => Some(format!(
            "{} has lost data, and this topic was not compared with it since",
            subject.remote
        )),
        _ => (record.is_restoring && is_unattended)
            .then(|| "the restore has not finished".to_owned()),
    };
    let is_blocked = unfinished.is_some()
        || has_failed
        || problems.clone().any(is_lasting)
        || (is_left_behind && subject.has_rules);
    let problems = Vec::from_iter(problems.map(Error::finding));
    let is_replicating = match reason {
        Reason::Idle | Reason::OfReplicator(..) => true,
        Reason::OwnedElsewhere => record.owner.is_some(),
        _ => false,
    };
    if !problems.is_empty() && is_replicating && reason.state() != State::Blocked {
        reason = Reason::SyncFailed;
        findings.clear();
    } else if record.gap.is_some()
        && matches!(reason.state(), State::Replicating | State::Idle | State::OwnedElsewhere)
    {
        reason = Reason::Gap;
    }
    let state = if is_blocked { State::Blocked } else { reason.state() };
    findings.extend(
        record
            .gap
            .clone()
            .filter(|gap| !gap.blocks || reason != Reason::Gap)
            .map(|gap| *gap.finding),
    );
    findings.extend(unfinished.map(|it| reason.finding(it)));
    findings.extend(record.loss.iter().chain(&problems).chain(&record.notes).cloned());
    let finding = findings.into_iter().reduce(Finding::and).expect("a reason has a finding");
    let mut finding = finding.topic(subject.topic).remote(subject.remote);
    finding.cause.kind = reason.name().into();
    let detail = finding.text(subject.address);
    let needs_operator = state == State::Blocked || is_left_behind;
    Assessment { state, reason, needs_operator, is_replicating, since, backlog, finding, detail }
}

/// The first reason that applies.
fn cause(
    subject: Subject<'_>,
    record: &ReplicationRecord,
    activity: Option<&Activity>,
) -> (Reason, Duration, Finding) {
    let now = Duration::ZERO;
    match (activity, &record.owner, &record.stop) {
        _ if let Some(error) = &record.cursor.error => (Reason::NotOpened, now, error.finding()),
        _ if let Some(gap) = record.gap.clone().filter(|gap| gap.blocks) => {
            (Reason::Gap, now, *gap.finding)
        }
        _ if let Some(since) = record.paused_for => (Reason::Paused, since, paused()),
        // The supervisor starts it in a moment.
        (Some(Activity::Running(it)), ..) if can_start(&it.why) && it.state() != State::Blocked => {
            (Reason::Starting, now, Reason::Starting.finding("starting the replicator"))
        }
        (Some(Activity::Running(it)), ..) => {
            (Reason::OfReplicator(it.name(), it.state()), it.why.since, diagnosed(it))
        }
        (Some(Activity::Waiting { reason, since, finding }), ..) => {
            (*reason, *since, finding.clone())
        }
        (Some(Activity::Failing { error, since, .. }), ..) => {
            (Reason::NotOpened, *since, error.finding())
        }
        (None, Some(owner), Some(stop @ Stop { ago, reason, why })) => {
            let reason = Reason::recorded(reason.as_deref().unwrap_or_default());
            let detail = format!("the process at {owner} reports: {why}");
            (reason, *ago, reason.finding(detail).variant(variant_of(stop)))
        }
        (None, Some(owner), None) => {
            let detail = format!("the process at {owner} is replicating, and reports no stall");
            (Reason::OwnedElsewhere, now, Finding::with_figures("owned-elsewhere", detail))
        }
        (None, None, stop) => (
            Reason::NotRunning,
            stop.as_ref().map_or(now, |it| it.ago),
            subject.not_running(record),
        ),
    }
}

impl Subject<'_> {
    fn not_running(&self, record: &ReplicationRecord) -> Finding {
        let note = |detail: String| Reason::NotRunning.finding(detail);
        let mut found = note("no replicator is running".into());
        if let Some(refusal) = &record.refusal {
            return found.and(refusal.clone());
        }
        if record.lacks_position && record.cursor.mark_delete.is_some() {
            found.detail += ", and no position is stored";
        }
        if let Some(stop) =
            record.stop.as_ref().filter(|it| it.reason.as_deref() == Some(UNCHECKED))
        {
            found = found.and(note(stop.why.clone()));
        } else if let Some(stop @ Stop { ago, reason, why }) = &record.stop {
            let reason = reason.as_ref().map(|it| format!("with reason {it} ")).unwrap_or_default();
            let detail = format!("the last one stopped {reason}{} ago: {why}", approximate(*ago));
            found = found.and(note(detail).variant(variant_of(stop)));
            found.detail += "; fix that first";
        }
        let advice = match self.has_rules {
            true => Some(format!("no rule sends this topic to {}, so add one", self.remote)),
            false => record.shard().map(|shard| format!("start the process of shard {shard}")),
        };
        if let Some(advice) = advice {
            return found.and(note(advice)).remedy(Remedy::Remove);
        }
        // A command without the intended --map or --start would send messages where they do not belong.
        if record.lacks_position || record.reached.is_none() && record.options.topic.is_none() {
            let advice =
                "its options are not stored, so start the daemon or your own replicate command";
            let dismissal = if record.stop.is_some() { Remedy::Clear } else { Remedy::Remove };
            return found
                .and(note(advice.into()))
                .remedy(record.lacks_position.then_some(dismissal));
        }
        let (to, options) = (record.remote_address.clone(), record.options.arguments(self.topic));
        found.remedy(Remedy::Replicate { to, options })
    }
}

/// A stored stop has a reason's name and a text. The texts of these reasons have attempts or positions.
pub(crate) fn variant_of(stop: &Stop) -> &str {
    const WITH_FIGURES: [&str; 6] = [
        "connecting",
        "remote-behind",
        "remote-ahead",
        "cursor-behind",
        "transaction-open",
        "sync-failed",
    ];
    match stop.reason.as_deref() {
        Some(reason) if WITH_FIGURES.contains(&reason) => reason,
        // The remote's or the storage's message follows the entry's position.
        Some("refused" | "unreadable") if let Some((_, message)) = stop.why.split_once(": ") => {
            message
        }
        _ => &stop.why,
    }
}

/// Whether the replicator is stopped and can be started again.
pub(super) fn can_start(why: &Why) -> bool {
    matches!(&why.reason, Stall::Stopped(reason) if reason.may_restart())
}

pub(crate) fn paused() -> Finding {
    Reason::Paused.finding("an operator paused the replication").remedy(Remedy::Resume)
}

pub(crate) fn mapped_elsewhere(earlier: &str, remote_topic: &str) -> Finding {
    let detail = format!(
        "earlier runs have sent this topic to {earlier}, and this one would continue in \
         {remote_topic}; use the same mapping, or start over with georepl seek, which sends all again"
    );
    Finding::with_figures("mapping", detail)
}

pub(super) fn diagnosed(diagnosis: &Diagnosis) -> Finding {
    let variant = match &diagnosis.why.reason {
        Stall::Connecting { last: Some(message), .. }
        | Stall::RemoteNotWritable { message }
        | Stall::Refused { message, .. }
        | Stall::Unreadable { message, .. }
        | Stall::QuarantineFull { message, .. }
        | Stall::ReadFailed { message }
        | Stall::Storing { failed: Some(message) } => message.to_string(),
        Stall::Stopped(reason) => reason.to_string(),
        Stall::TransactionOpen { end, .. } => end.to_string(),
        _ => diagnosis.name().to_owned(),
    };
    Finding::new(diagnosis.name(), describe(diagnosis)).variant(variant)
}

/// A replicator's reason, with what helps.
pub(super) fn describe(diagnosis: &Diagnosis) -> String {
    let Why { reason, .. } = &diagnosis.why;
    let hint = match reason {
        Stall::RemoteNotWritable { message } if TextCause::BrokerQuota.is_in(message) => {
            "; raise the remote's backlog quota, or let its consumers catch up"
        }
        Stall::RemoteNotWritable { message } if TextCause::RegionQuota.is_in(message) => {
            "; if the remote is a region, run georepl status there to see which cursors have a backlog"
        }
        Stall::RemoteBehind { watermark: None, .. } => {
            "; from a region, replicate --restore refills an empty remote"
        }

        Stall::Refused { .. } if diagnosis.state() == State::Blocked => {
            "; allow the entry at the remote, or skip it; unless the source is Pulsar, you can also quarantine \
             it, and one that was released needs georepl quarantine discard instead of a skip"
        }
        _ => "",
    };
    format!("{diagnosis:#}{hint}")
}

/// A duration in its largest unit.
fn approximate(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(86_400, "days"), (3_600, "h"), (60, "min")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}

#[cfg(test)]
mod tests;
