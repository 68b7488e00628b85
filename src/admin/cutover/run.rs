//! What the passes and the partitions of one cut-over share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use georepl_cursor::{Place, Position};
use georepl_replicator::pulsar::failover::SubscriptionSync;
use georepl_replicator::pulsar::source::AnchorState;
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource, partition_of};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::attendance::Attendance;
use super::facts::Facts;
use super::implied::Flags;
use super::report::CutoverOptions;
use super::verdict::{Request, Verdict, decide};
use crate::admin::Admin;
use crate::error::Error;
use crate::manager::{Remote, Replication, Retries};
use crate::source::RunOptions;

pub(super) struct Run<'a> {
    pub(super) admin: &'a Admin,
    pub(super) source: &'a Arc<PulsarSource>,
    pub(super) client: &'a Arc<PulsarRemote>,
    pub(super) remote: &'a Remote,
    pub(super) options: &'a CutoverOptions,
    pub(super) comparisons: Semaphore,
    /// The caller has selected subscriptions.
    pub(super) has_selection: bool,
    /// A partition was replicated under another name than this run gives it.
    pub(super) has_other_map: AtomicBool,
    /// By partition.
    pub(super) flags: Mutex<BTreeMap<String, Flags>>,
    pub(super) progress: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Progress>>>>,
    /// The replications that this cut-over has started, by partition.
    pub(super) replications: Mutex<BTreeMap<String, Started>>,
    pub(super) attendance: Mutex<Attendance>,
}

/// What the earlier passes have read of a partition. Stored entries do not change, so a pass reads only the new ones.
/// It fetches every other fact again.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) sync: Option<SubscriptionSync>,
    pub(super) compared: Option<Compared>,
    /// A full comparison holds only until the remote trims.
    pub(super) remote_start: Option<Place>,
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

impl Run<'_> {
    /// The flags of the earlier runs. The examination reports an anchor that cannot be read.
    pub(super) async fn earlier(&self, topic: String) -> Option<Flags> {
        let mut retries = Retries::default();
        loop {
            let anchor = self.anchor(&topic).await;
            if !retries.follow(anchor.as_ref().err()).await {
                let anchor = anchor.ok()??;
                // An interrupted run may have left an anchor without its options.
                let differs =
                    RunOptions::of(&anchor.progress).topic? != self.remote.topic_name(&topic);
                self.has_other_map.fetch_or(differs, Ordering::Relaxed);
                return Some(recorded_flags(&anchor));
            }
        }
    }

    pub(super) fn show_problem(&self, problem: Option<String>) {
        self.options.progress.send_modify(|it| it.problem = problem.filter(|_| it.ready));
    }

    pub(super) fn flags_of(&self, topic: &str) -> Flags {
        self.flags.lock().get(topic).copied().unwrap_or_default()
    }

    pub(super) fn decide(&self, facts: &Facts) -> Verdict {
        decide(facts, self.request(&facts.topic))
    }

    pub(super) fn request(&self, topic: &str) -> Request<'_> {
        Request {
            source: self.source.name(),
            remote: self.remote.name(),
            selection: &self.remote.subscriptions,
            is_selection_explicit: self.has_selection,
            accepted: &self.options.accept,
            is_dry: self.options.dry_run,
            is_full: self.options.full,
            carries_policies: self.flags_of(topic).policies,
            is_consumers_only: self.options.consumers_only,
        }
    }

    pub(super) async fn anchor(&self, topic: &str) -> Result<Option<AnchorState>, Error> {
        Ok(self.source.inspect(topic).await?.anchors.remove(self.remote.name()))
    }

    /// Of the source's topic that has this partition, or 0.
    pub(super) async fn partition_count(&self, topic: &str) -> Result<u32, Error> {
        let root = partition_of(topic).map_or(topic, |(root, _)| root);
        Ok(self.source.partitions(root).await?.unwrap_or(0))
    }
}

pub(super) fn recorded_flags(anchor: &AnchorState) -> Flags {
    let RunOptions { policies, permissions, .. } = RunOptions::of(&anchor.progress);
    Flags { policies, permissions }
}
