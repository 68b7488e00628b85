//! What reports and operators need to know of a topic's restores.

use std::cmp::Ordering;

use georepl_cursor::{Position, Progress, Published};

use super::history::{History, LOG_STEP};
use super::marks::Mark;
use super::record::{Record, late_start};
use super::seeks::covered_by;

/// A topic's stored restore state. Each `progress` is that of one of its replication cursors.
#[derive(Clone, Debug, Default)]
pub struct RestoreState(pub(crate) History);

/// A region that has connected to a topic, as of its last accepted handshake.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sender {
    /// Its name.
    pub cluster: String,
    /// It changes when the region is replaced.
    pub instance: u64,
    /// The time of its topic's restore, or 0.
    pub log: u64,
    /// Whether the topic has messages that were published there.
    pub has_published: bool,
}

impl RestoreState {
    /// The regions that have connected to the topic.
    pub fn senders(&self) -> Vec<Sender> {
        let History { instances, sender_logs, marks, .. } = &self.0;
        let mut senders = Vec::new();
        for (cluster, &instance) in instances {
            senders.push(Sender {
                cluster: cluster.to_string(),
                instance,
                log: sender_logs.get(cluster).copied().unwrap_or(0),
                has_published: marks.of(cluster).next().is_some(),
            });
        }
        senders
    }

    /// The cluster whose restore of this topic has not finished.
    pub fn unfinished_from(&self) -> Option<&str> {
        self.0.restoring_from().map(|cluster| &**cluster)
    }

    /// Whether the topic has this cluster's own messages, or those that it has restored or returned.
    pub fn has_received_from(&self, cluster: &str) -> bool {
        let history = &self.0;
        let may_have_returned =
            history.first_returned.is_some() && history.knew_before(cluster, u64::MAX);
        history.marks.of(cluster).next().is_some()
            || history.restorer.as_deref() == Some(cluster)
            || may_have_returned
    }

    /// Whether the cursor's remote has messages of the lost cluster `local` that this topic lacks.
    pub fn is_behind(&self, progress: &Progress, local: &str) -> bool {
        is_restored(progress)
            && Record::had(progress).of(local).filter(|theirs| theirs.log != self.0.log).any(
                |theirs| {
                    self.0
                        .marks
                        .last(local, theirs.log)
                        .is_none_or(|own| own.position < theirs.position)
                },
            )
    }

    /// For a topic that was restored under a new name: a cluster that it stands in for, and of which the cursor's
    /// `remote` has more messages, or fewer.
    pub fn uneven_origin(&self, progress: &Progress, remote: &str) -> Option<(String, Ordering)> {
        let (own, theirs) = (&self.0, Record::others(progress));
        for Mark { origin, id, .. } in own.restored.iter() {
            let [theirs, ours] =
                [&theirs, &own.marks].map(|marks| marks.last(origin, id.log).map(|it| it.position));
            let is_gone = **origin != *remote && !own.knew_before(origin, u64::MAX);
            let will_get = theirs < ours && Record::of(progress).forwards;
            if is_gone && theirs.is_some() && theirs != ours && !will_get {
                return Some((origin.to_string(), theirs.cmp(&ours)));
            }
        }
        None
    }

    /// Whether the restored `remote` replaces no cluster that has replicated to this topic. No other
    /// region can then be expected to complete it.
    pub fn is_spare(&self, progress: &Progress, remote: &str) -> bool {
        remote_log(progress).is_some_and(|log| !self.0.knew_before(remote, log))
    }
}

/// Whether the cursor has had a handshake for a restored topic. No other one can [be behind](RestoreState::is_behind).
pub fn is_restored(progress: &Progress) -> bool {
    Record::of(progress).own_log != 0
}

/// The log ID of the cursor's remote, once a handshake has shown that it was restored.
pub fn remote_log(progress: &Progress) -> Option<u64> {
    Record::of(progress).remote_log.filter(|log| *log != 0)
}

/// The last entry of this topic that a remote has kept in its loss. The error says why only an
/// operator can choose where to continue.
pub fn last_kept(progress: &Progress) -> Result<Option<Position>, &'static str> {
    let Record { blocked, own_log, .. } = Record::of(progress);
    if let Some((cause, incarnation)) = blocked
        && incarnation == progress.incarnation
    {
        return Err(cause.describe());
    }
    let left = progress.loss.and_then(|loss| loss.left);
    let left = left.filter(|left| !(1..own_log).contains(&left.incarnation));
    let start = late_start(progress).map(|position| Published { incarnation: 1, position });
    Ok(left.or(start).and_then(|left| covered_by(left, progress)))
}

/// Whether an unused cursor of the log `log` can continue a removed one, whose incarnation the remote
/// knows as `newest`. The next handshake still compares the watermark with the log.
pub fn continues_removed(
    progress: &Progress,
    log: u64,
    newest: u64,
    watermark: Option<Published>,
) -> bool {
    let is_unused = progress.incarnation == log.max(1)
        && progress.last_published.is_none()
        && progress.noted() == 0;
    is_unused && newest < log + LOG_STEP && watermark.is_none_or(|it| it.incarnation == newest)
}
