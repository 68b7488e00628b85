//! Decides a replication's state, and whether an operator has to act. It is free of I/O.
//!
//! Every report copies from [`assess`]. A running replicator's state is its [`Diagnosis::state`],
//! which its gauges show as well.

use std::time::Duration;

use georepl_replicator::metrics::ReplicationState as State;
use georepl_replicator::{Diagnosis, Reason as Stall, TextCause, Why};

use crate::error::{Error, ErrorKind};
use crate::source::{Link, ReplicationRecord, Stop};

/// A start that has failed this often in a row will not succeed by itself. That takes about 7 s.
const FAILURES_UNTIL_BLOCKED: u32 = 4;

/// The reasons that a replicator records for other processes, and the state that each implies.
const RECORDED: [(&str, State); 15] = [
    ("connecting", State::Retrying),
    ("read-failed", State::Retrying),
    ("storing", State::Retrying),
    ("transaction-open", State::Replicating),
    ("refused", State::Blocked),
    ("remote-not-writable", State::Blocked),
    ("remote-behind", State::Blocked),
    ("remote-ahead", State::Blocked),
    ("cursor-behind", State::Blocked),
    ("unreadable", State::Blocked),
    ("quarantine-full", State::Blocked),
    ("stopped", State::Blocked),
    ("not-opened", State::Blocked),
    ("source-refused", State::Blocked),
    ("sync-failed", State::Blocked),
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
        detail: String,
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
    /// The cause and the remedy.
    pub(crate) detail: String,
}

impl Reason {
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
        let known = RECORDED.into_iter().find(|(known, _)| *known == name);
        let (name, state) = known.unwrap_or(("other", State::Blocked));
        Self::OfReplicator(name, state)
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
        let behind = match self.backlog {
            None => return self.detail.clone(),
            Some(1) => "1 entry behind: ".to_owned(),
            Some(entries) => format!("{entries} entries behind: "),
        };
        format!("{behind}{}", self.detail.strip_prefix(&behind).unwrap_or(&self.detail))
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
    let (mut reason, since, mut detail) = cause(subject, record, activity);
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
        _ if record.is_unchecked => Some(format!(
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
    let problems = Vec::from_iter(problems.map(Error::to_string));
    let is_replicating = match reason {
        Reason::Idle | Reason::OfReplicator(..) => true,
        Reason::OwnedElsewhere => record.owner.is_some(),
        _ => false,
    };
    if !problems.is_empty() && is_replicating && reason.state() != State::Blocked {
        (reason, detail) = (Reason::SyncFailed, String::new());
    } else if record.gap.is_some()
        && matches!(reason.state(), State::Replicating | State::Idle | State::OwnedElsewhere)
    {
        reason = Reason::Gap;
    }
    let state = if is_blocked { State::Blocked } else { reason.state() };
    let gap = record.gap.as_ref().map(|gap| format!("{}{}", gap.text, subject.region_option()));
    for note in
        gap.iter().chain(&unfinished).chain(&record.loss).chain(&problems).chain(&record.notes)
    {
        if !detail.contains(note) {
            detail += &format!("{}{note}", if detail.is_empty() { "" } else { "; " });
        }
    }
    if record.can_resend && (is_unattended || record.owner.is_some()) {
        detail += &format!(
            "; georepl resend --remote {}{} seeks all topics",
            subject.remote,
            subject.region_option()
        );
    }
    let needs_operator = state == State::Blocked || is_left_behind;
    Assessment { state, reason, needs_operator, is_replicating, since, backlog, detail }
}

/// The first reason that applies.
fn cause(
    subject: Subject<'_>,
    record: &ReplicationRecord,
    activity: Option<&Activity>,
) -> (Reason, Duration, String) {
    let now = Duration::ZERO;
    match (activity, &record.owner, &record.stop) {
        _ if let Some(error) = &record.cursor.error => (Reason::NotOpened, now, error.to_string()),
        _ if record.gap.as_ref().is_some_and(|gap| gap.blocks) => (Reason::Gap, now, String::new()),
        _ if let Some(since) = record.paused_for => (Reason::Paused, since, subject.paused()),
        // The supervisor starts it in a moment.
        (Some(Activity::Running(it)), ..) if can_start(&it.why) && it.state() != State::Blocked => {
            (Reason::Starting, now, "starting the replicator".to_owned())
        }
        (Some(Activity::Running(it)), ..) => {
            (Reason::OfReplicator(it.name(), it.state()), it.why.since, describe(it))
        }
        (Some(Activity::Waiting { reason, since, detail }), ..) => {
            (*reason, *since, detail.clone())
        }
        (Some(Activity::Failing { error, since, .. }), ..) => {
            (Reason::NotOpened, *since, error.to_string())
        }
        (None, Some(owner), Some(Stop { ago, reason, why })) => {
            let reason = Reason::recorded(reason.as_deref().unwrap_or_default());
            (reason, *ago, format!("the process at {owner} reports: {why}"))
        }
        (None, Some(owner), None) => {
            let detail = format!("the process at {owner} is replicating, and reports no stall");
            (Reason::OwnedElsewhere, now, detail)
        }
        (None, None, stop) => (
            Reason::NotRunning,
            stop.as_ref().map_or(now, |it| it.ago),
            subject.not_running(record),
        ),
    }
}

impl Subject<'_> {
    fn region_option(&self) -> String {
        self.address.map(|address| format!(" --region {address}")).unwrap_or_default()
    }

    fn paused(&self) -> String {
        describe_pause((self.topic, self.remote)) + &self.region_option()
    }

    fn not_running(&self, record: &ReplicationRecord) -> String {
        let (Self { topic, remote, .. }, region) = (self, self.region_option());
        let mut text = "no replicator is running".to_owned();
        if record.lacks_position && record.cursor.mark_delete.is_some() {
            text += ", and no position is stored";
        }
        if let Some(Stop { ago, reason, why }) = &record.stop {
            let reason = reason.as_ref().map(|it| format!("with reason {it} ")).unwrap_or_default();
            text += &format!("; the last one stopped {reason}{} ago: {why}", approximate(*ago));
        }
        let quoted = shlex::try_quote(topic).unwrap_or_default();
        let remove = format!("georepl remote remove {remote} {quoted}{region} --yes");
        if let Some(shard) = record.shard().filter(|_| !self.has_rules) {
            return format!("{text}; start the process of shard {shard}, or run {remove}");
        }
        if self.has_rules {
            return format!(
                "{text}; no rule sends this topic to {remote}, so add one, or run {remove}"
            );
        }
        let from = self.address.unwrap_or("<region>");
        text += &format!(
            "; run georepl replicate --from {from} --to <address of {remote}> {quoted}{}",
            record.options.arguments(topic)
        );
        match (record.lacks_position, &record.stop) {
            (false, _) => text,
            (true, None) => format!("{text}, or dismiss this with {remove}"),
            (true, Some(_)) => {
                format!(
                    "{text}, or dismiss this with georepl clear {quoted} --remote {remote}{region} --yes"
                )
            }
        }
    }
}

/// Whether the replicator is stopped and can be started again.
pub(super) fn can_start(why: &Why) -> bool {
    matches!(&why.reason, Stall::Stopped(reason) if reason.may_restart())
}

pub(super) fn describe_pause((topic, remote): Link<'_>) -> String {
    let topic = shlex::try_quote(topic).unwrap_or_default();
    format!(
        "an operator paused the replication; resume it with georepl resume --remote {remote} {topic}"
    )
}

pub(super) fn describe_mapping(earlier: &str, remote_topic: &str) -> String {
    format!(
        "earlier runs have sent this topic to {earlier}, and this one would continue in \
         {remote_topic}; use the same mapping, or start over with georepl seek --to earliest"
    )
}

/// A replicator's reason, with the command that helps.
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
            "; from a region, georepl resend seeks all topics, and replicate --restore refills an empty remote"
        }
        Stall::RemoteBehind { .. } => "; from a region, georepl resend seeks all topics",
        Stall::Refused { .. } if diagnosis.state() == State::Blocked => {
            "; allow the entry at the remote, or skip it; in a region you can also quarantine it, and \
             one that was released needs georepl quarantine discard instead of a skip"
        }
        _ => "",
    };
    format!("{diagnosis}{hint}")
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
