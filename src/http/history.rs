//! Turns samples of the replications into rates, a ranking and each remote's recent history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use georepl::__private::{Finding, take_finding};
use georepl::manager::{Snapshot, State};
use serde::Serialize;

const HISTORY_MS: u64 = 5 * 60 * 1000;

/// A replication's health, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Condition {
    #[default]
    Ok,
    Paused,
    /// Its backlog is not known yet. The API has only the other four states.
    #[serde(rename = "retrying")]
    Opening,
    Retrying,
    /// An operator has to act.
    Stuck,
}

impl From<State> for Condition {
    fn from(state: State) -> Self {
        match state {
            State::Blocked => Self::Stuck,
            State::Retrying => Self::Retrying,
            State::Paused | State::Stopped => Self::Paused,
            _ => Self::Ok,
        }
    }
}

/// One replication at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) topic: Arc<str>,
    pub(crate) remote: Arc<str>,
    pub(crate) condition: Condition,
    pub(crate) reason: &'static str,
    pub(crate) why: String,
    pub(crate) finding: Option<Box<Finding>>,
    pub(crate) backlog: u64,
    pub(crate) is_backlog_unknown: bool,
    pub(crate) quarantine: usize,
    pub(crate) lag: Duration,
    /// The entries and bytes that the remote has confirmed so far.
    pub(crate) published: [u64; 2],
}

impl Sample {
    /// `None` if another process replicates the topic, unless this one stands by for it.
    pub(crate) fn of(mut snapshot: Snapshot) -> Option<Self> {
        let condition = match snapshot.state {
            State::OwnedElsewhere if snapshot.reason != "standby" => return None,
            _ if snapshot.needs_operator => Condition::Stuck,
            State::Starting if !snapshot.backlog_known => Condition::Opening,
            // It has no backlog.
            State::Stopped => Condition::Ok,
            state => state.into(),
        };
        let finding = take_finding(&mut snapshot).filter(|_| condition != Condition::Ok);
        let is_backlog_unknown = !snapshot.backlog_known;
        let Snapshot { topic, remote, reason, detail, backlog, quarantine, lag, counters, .. } =
            snapshot;
        let published = [counters.published, counters.published_bytes];
        let why = detail.unwrap_or_default();
        Some(Self {
            topic,
            remote,
            condition,
            reason,
            why,
            finding,
            backlog,
            is_backlog_unknown,
            quarantine,
            lag,
            published,
        })
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Load {
    backlog: u64,
    lag_seconds: f64,
    entries_per_second: f64,
    bytes_per_second: f64,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct ReplicationRow {
    #[serde(serialize_with = "text")]
    pub(super) topic: Arc<str>,
    #[serde(serialize_with = "text")]
    pub(super) remote: Arc<str>,
    state: Condition,
    pub(super) reason: &'static str,
    why: String,
    #[serde(skip)]
    pub(super) finding: Option<Box<Finding>>,
    opening: bool,
    quarantine: usize,
    #[serde(flatten)]
    load: Load,
    #[serde(rename = "backlog_unknown")]
    is_backlog_unknown: bool,
    #[serde(skip)]
    published: [u64; 2],
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct RemoteRow {
    #[serde(serialize_with = "text")]
    remote: Arc<str>,
    state: Condition,
    topics: u64,
    stuck: u64,
    retrying: u64,
    paused: u64,
    opening: u64,
    /// The topics that retry, and whose backlog is unknown.
    #[serde(skip)]
    unknown: u64,
    quarantine: usize,
    #[serde(flatten)]
    load: Load,
    history: VecDeque<Point>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Point {
    time: u64,
    #[serde(flatten)]
    load: Load,
}

/// The latest samples. Both lists have the worst first.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Unix milliseconds.
    pub(super) time: u64,
    pub(super) replications: Vec<ReplicationRow>,
    pub(super) remotes: Vec<RemoteRow>,
}

impl History {
    /// The history after samples that were taken `elapsed` after the previous ones.
    pub(super) fn next(&self, time: u64, elapsed: Duration, samples: Vec<Sample>) -> Self {
        let before: HashMap<_, _> =
            self.replications.iter().map(|it| ((&it.topic, &it.remote), it.published)).collect();
        let row = |sample: Sample| {
            let Sample {
                topic,
                remote,
                condition,
                reason,
                why,
                finding,
                backlog,
                is_backlog_unknown,
                quarantine,
                lag,
                published,
            } = sample;
            let before = before.get(&(&topic, &remote)).copied().unwrap_or_default();
            // A restarted replication counts from zero.
            let [entries_per_second, bytes_per_second] = [0, 1].map(|index| {
                let added = published[index].checked_sub(before[index]).unwrap_or(published[index]);
                (added as f64 / elapsed.as_secs_f64().max(0.1) * 10.).round() / 10.
            });
            let lag_seconds = lag.as_millis() as f64 / 1000.;
            let load = Load { backlog, lag_seconds, entries_per_second, bytes_per_second };
            let opening = condition == Condition::Opening;
            ReplicationRow {
                topic,
                remote,
                state: condition,
                reason,
                why,
                finding,
                opening,
                quarantine,
                load,
                is_backlog_unknown,
                published,
            }
        };
        let mut replications: Vec<_> = samples.into_iter().map(row).collect();
        let mut remotes = BTreeMap::<_, RemoteRow>::new();
        for replication in &replications {
            remotes.entry(replication.remote.clone()).or_default().add(replication);
        }
        let mut remotes: Vec<_> = remotes.into_values().collect();
        for remote in &mut remotes {
            let old = self.remotes.iter().filter(|old| old.remote == remote.remote);
            let points = old.flat_map(|old| &old.history).copied();
            let recent = points.filter(|it| it.time < time && time - it.time <= HISTORY_MS);
            remote.history = recent.chain([Point { time, load: remote.load }]).collect();
        }
        replications.sort_by_key(|it| rank(it.state, it.load));
        remotes.sort_by_key(|it| rank(it.state, it.load));
        Self { time, replications, remotes }
    }
}

fn text<S: serde::Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text)
}

/// Ignores a lag below one second, so that healthy rows keep their order.
fn rank(state: Condition, load: Load) -> impl Ord {
    let lag = load.lag_seconds as u64;
    let backlog = if lag > 0 || state != Condition::Ok { load.backlog } else { 0 };
    Reverse((state, lag, backlog))
}

impl RemoteRow {
    pub(super) fn warning(&self) -> Option<String> {
        let (remote, opening) = (&self.remote, self.opening + self.unknown);
        (opening > 0).then(|| {
            format!("Topics that are still opening, so that the backlog for {remote} lacks theirs: {opening}")
        })
    }

    fn add(&mut self, row: &ReplicationRow) {
        let ReplicationRow { remote, state, quarantine, load, is_backlog_unknown, .. } = row;
        self.remote.clone_from(remote);
        self.state = self.state.max(*state);
        self.topics += 1;
        self.stuck += u64::from(*state == Condition::Stuck);
        self.retrying += u64::from(*state == Condition::Retrying);
        self.paused += u64::from(*state == Condition::Paused);
        self.opening += u64::from(*state == Condition::Opening);
        self.unknown += u64::from(*state == Condition::Retrying && *is_backlog_unknown);
        self.quarantine += quarantine;
        self.load.backlog += load.backlog;
        self.load.lag_seconds = self.load.lag_seconds.max(load.lag_seconds);
        self.load.entries_per_second += load.entries_per_second;
        self.load.bytes_per_second += load.bytes_per_second;
    }
}
