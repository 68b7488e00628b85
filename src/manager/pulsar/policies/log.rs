//! What the syncs of policies to one remote have found.

use std::collections::{BTreeMap, BTreeSet};

use georepl_replicator::pulsar::policies::{PolicyFinding, PolicyOutcome, Recent, Resource};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::Error;
use crate::manager::NOTICES;

/// A resource at the source, and at the remote.
pub(super) type Pair = (Resource, Resource);

#[derive(Default)]
pub(crate) struct PolicyLog {
    pub(super) syncs: Recent<Pair, Result<(), Error>>,
    /// By namespace, a time at which the remote had one of its topics.
    pub(super) populated: Recent<Pair, Instant>,
    /// The topics that were found not to be another team's at the remote.
    pub(super) admitted: Mutex<BTreeSet<Pair>>,
    findings: Mutex<BTreeMap<Pair, Vec<PolicyFinding>>>,
}

impl PolicyLog {
    /// Replaces a resource's findings, except for what was copied earlier. It logs the new ones.
    pub(super) fn record(&self, pair: &Pair, remote: &str, mut found: Vec<PolicyFinding>) {
        let mut all = self.findings.lock();
        let mut earlier = all.remove(pair).unwrap_or_default();
        for finding in &mut found {
            finding.resource = pair.0.name().into();
            match finding.outcome {
                _ if earlier.contains(finding) => {}
                PolicyOutcome::Copied if finding.source.is_none() && finding.remote.is_some() => {
                    tracing::warn!(target: NOTICES, remote, "{finding}");
                }
                PolicyOutcome::Copied | PolicyOutcome::Pending | PolicyOutcome::Waiting => {
                    tracing::info!(remote, "{finding}");
                }
                _ => tracing::warn!(target: NOTICES, remote, "{finding}"),
            }
        }
        earlier.retain(|it| {
            it.outcome == PolicyOutcome::Copied && found.iter().all(|new| new.setting != it.setting)
        });
        earlier.append(&mut found);
        all.extend((!earlier.is_empty()).then(|| (pair.clone(), earlier)));
    }

    pub(super) fn of(&self, pair: &Pair) -> Vec<PolicyFinding> {
        self.findings.lock().get(pair).cloned().unwrap_or_default()
    }

    pub(super) fn by_resource(&self) -> BTreeMap<Pair, Vec<PolicyFinding>> {
        self.findings.lock().clone()
    }

    pub(crate) fn all(&self) -> Vec<PolicyFinding> {
        self.findings.lock().values().flatten().cloned().collect()
    }
}
