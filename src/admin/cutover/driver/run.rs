//! What the passes and the partitions of one cut-over share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use georepl_cursor::{Place, Position};
use georepl_replicator::pulsar::__private::{History, PartitionSync, Reading};
use georepl_replicator::pulsar::source::AnchorState;
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource, partition_of};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::super::attendance::Attendance;
use super::super::mode::Request;
use super::super::own_acks::OwnAcks;
use super::super::report::{CutoverOptions, DowntimeEstimate};
use crate::admin::Admin;
use crate::error::Error;
use crate::manager::pulsar::PolicySync;
use crate::manager::{Remote, Replication};
use crate::source::Carry;

/// Each comparison has its own window of entries in memory.
const CONCURRENT_COMPARISONS: usize = 4;

pub(crate) struct Run<'a> {
    pub(super) admin: &'a Admin,
    pub(super) source: &'a Arc<PulsarSource>,
    pub(super) client: &'a Arc<PulsarRemote>,
    pub(super) remote: &'a Remote,
    pub(super) options: &'a CutoverOptions,
    pub(super) comparisons: Semaphore,
    /// Those that the caller has named.
    pub(super) topics: &'a [String],
    pub(super) request: Request<'a>,
    pub(super) start: Instant,
    /// A partition was replicated under another name than this run gives it.
    pub(super) has_other_map: AtomicBool,
    /// The options that a restart of the replication has left out, and that this run lacks too.
    pub(super) dropped: Mutex<BTreeSet<String>>,
    /// By partition.
    pub(super) flags: Mutex<BTreeMap<String, Carry>>,
    pub(super) progress: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Progress>>>>,
    /// The replications that this cut-over has started, by partition.
    pub(super) replications: Mutex<BTreeMap<String, Started>>,
    pub(super) attendance: Mutex<Attendance>,
    /// What the current pass has read of the remote's backlogs, by partition there.
    pub(super) backlogs: Mutex<BTreeMap<String, Reading>>,
    pub(super) policies: Mutex<Option<Carried<'a>>>,
}

/// The policies of the latest pass.
pub(super) struct Carried<'a> {
    pub(super) sync: PolicySync<'a>,
    pub(super) partitions: Vec<String>,
}

/// What the earlier passes have read of a partition. Stored entries do not change, so a pass reads only the new ones.
/// It fetches every other fact again.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) sync: Option<PartitionSync>,
    pub(super) compared: Option<Compared>,
    /// A full comparison holds only until the remote trims.
    pub(super) remote_start: Option<Place>,
    /// So does this.
    pub(super) history: Option<History>,
    pub(super) own_acks: OwnAcks,
}

impl Progress {
    /// Forgets what was read. What the run has written stays written.
    pub(super) fn start_over(&mut self) {
        *self = Self { own_acks: std::mem::take(&mut self.own_acks), ..Self::default() };
    }
}

/// The same place at the source and at the remote.
pub(super) type Places = (Place, Place);

/// A part of the topic in which both clusters have the same entries.
#[derive(Clone)]
pub(super) struct Compared {
    pub(super) start: Places,
    pub(super) end: Places,
    pub(super) matched: u64,
    pub(super) trimmed_at_remote: u64,
    /// The schema versions that its copies name.
    pub(super) schemas: BTreeMap<u64, Position>,
}

/// Stops a replication when the cut-over ends or is cancelled.
pub(super) struct Started(pub(super) Replication);

impl Drop for Started {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl<'a> Run<'a> {
    pub(in super::super) fn new(
        admin: &'a Admin,
        remote: &'a Remote,
        topics: &'a [String],
        options: &'a CutoverOptions,
        request: Request<'a>,
    ) -> Result<Self, Error> {
        let (source, client) = clusters(admin, remote)?;
        Ok(Self {
            admin,
            source,
            client,
            remote,
            options,
            topics,
            request,
            comparisons: Semaphore::new(CONCURRENT_COMPARISONS),
            start: Instant::now(),
            has_other_map: false.into(),
            dropped: Mutex::default(),
            flags: Mutex::default(),
            progress: Mutex::default(),
            replications: Mutex::default(),
            attendance: Mutex::default(),
            backlogs: Mutex::default(),
            policies: Mutex::default(),
        })
    }

    pub(in super::super) fn all_flags(&self) -> Vec<Carry> {
        self.flags.lock().values().cloned().collect()
    }

    pub(in super::super) fn was_ready(&self) -> bool {
        self.options.progress.borrow().ready
    }

    pub(in super::super) fn estimate(&self) -> Option<DowntimeEstimate> {
        self.options.progress.borrow().estimate.clone()
    }

    /// `None` unless it has seen an application, and all have left.
    pub(in super::super) fn downtime(&self) -> Option<Duration> {
        let attendance = self.attendance.lock();
        Some(attendance.last_seen().filter(|_| attendance.awaited().is_empty())?.elapsed())
    }

    pub(super) fn time_left(&self) -> Duration {
        let timeout = self.options.timeout.filter(|_| self.request.mode.waits());
        timeout.unwrap_or(Duration::MAX).saturating_sub(self.start.elapsed())
    }

    /// Returns an admin that reports the step's progress.
    pub(super) fn show_step(&self, step: &'static str) -> Admin {
        let progress = self.options.progress.clone();
        progress.send_modify(|it| (it.step, it.done) = (step, 0));
        let report = move |done, of| progress.send_modify(|it| (it.done, it.of) = (done, of));
        self.admin.clone().on_progress(report)
    }

    pub(super) fn show_problem(&self, problem: Option<String>) {
        self.options.progress.send_modify(|it| it.problem = problem.filter(|_| it.ready));
    }

    pub(super) fn flags_of(&self, topic: &str) -> Carry {
        self.flags.lock().get(topic).cloned().unwrap_or_default()
    }

    pub(super) async fn anchor(
        &self,
        topic: &str,
        reading: &Reading,
    ) -> Result<Option<AnchorState>, Error> {
        Ok(reading.inspect(self.source, topic).await?.anchors.remove(self.remote.name()))
    }

    /// Of the source's topic that has this partition, or 0.
    pub(super) async fn partition_count(&self, topic: &str) -> Result<u32, Error> {
        let root = partition_of(topic).map_or(topic, |(root, _)| root);
        Ok(self.source.partitions(root).await?.unwrap_or(0))
    }
}

pub(crate) fn clusters<'a>(
    admin: &'a Admin,
    remote: &'a Remote,
) -> Result<(&'a Arc<PulsarSource>, &'a Arc<PulsarRemote>), Error> {
    let client = remote.pulsar().filter(|it| it.has_admin());
    admin.source().pulsar().zip(client).ok_or_else(|| {
        Error::invalid("cutover needs two Pulsar clusters, each with admin=URL in its address")
    })
}
