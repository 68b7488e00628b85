//! The result of a failover. `docs/reference/reports.md` describes its JSON.

use std::collections::BTreeMap;

use georepl_replicator::pulsar::policies::PolicyFinding;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FailoverReport {
    pub from: String,
    pub to: String,
    pub dry_run: bool,
    /// No partition and no policy has failed.
    pub complete: bool,
    /// The publish time of the newest copy in any partition. The source's later messages are unknown.
    pub newest_copy_ms: Option<u64>,
    /// The partition whose newest copy is the oldest.
    pub most_behind: Option<String>,
    pub partitions: Vec<FailoverPartition>,
    pub policies: Vec<PolicyFinding>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FailoverPartition {
    pub topic: String,
    pub remote_topic: String,
    pub newest_copy_ms: Option<u64>,
    /// The entries that each subscription has not acknowledged.
    pub backlogs: BTreeMap<String, u64>,
    /// The source's replicator is connected.
    pub replicating: bool,
    pub warnings: Vec<String>,
    /// Why the failover is not recorded.
    pub error: Option<String>,
}
