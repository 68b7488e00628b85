//! Binds a region to one BookKeeper cluster.
//!
//! Topic metadata is stored beside the ledgers root, so all clusters under one parent znode see the same topics. The
//! ledger IDs in that metadata are valid in only one of them.

use std::fmt;

use georepl_cursor::LedgerSample;
use georepl_storage::ClusterIdentity;
use serde::{Deserialize, Serialize};

/// The cluster that a region's metadata names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Binding {
    root: String,
    instance_id: Option<String>,
}

impl Binding {
    pub(super) fn to(cluster: &ClusterIdentity) -> Self {
        Self { root: cluster.root.clone(), instance_id: cluster.instance_id.clone() }
    }

    /// Refuses every other cluster, with cause and remedy.
    pub(super) fn check(&self, cluster: &ClusterIdentity) -> Result<(), String> {
        let found = Self::to(cluster);
        if found == *self {
            return Ok(());
        }
        let remedy = match found.root == self.root {
            true => {
                "the cluster was formatted again; restore its metadata, or delete the znodes georepl and \
                 managed-ledgers beside the root to start an empty region"
            }
            false => OTHER_ROOT,
        };
        Err(format!("it belongs to the BookKeeper cluster at {self}, not to {found}; {remedy}"))
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{} (instance ID {})", self.root, self.instance_id.as_deref().unwrap_or("none"))
    }
}

const OTHER_ROOT: &str =
    "use the region's own root in the address, or give this cluster its own parent znode";

/// Decides about a region that names no cluster yet. Returns its binding, or `None` if the evidence is mixed: then the
/// region stays unbound, and the owner check of each ledger protects it.
pub(super) fn migrate(
    cluster: &ClusterIdentity,
    sample: LedgerSample,
) -> Result<Option<Binding>, String> {
    let LedgerSample { owned, foreign, missing, .. } = sample;
    if foreign + missing == 0 {
        return Ok(Some(Binding::to(cluster)));
    }
    // With no other cluster in sight, ledgers that are only missing were deleted by an operator.
    if owned > 0 || (foreign == 0 && cluster.sibling_roots.is_empty()) {
        tracing::warn!(foreign, missing, "topics list ledgers that this cluster does not have");
        return Ok(None);
    }
    Err(format!(
        "its ledgers are not in the BookKeeper cluster at {} ({missing} missing, {foreign} with another owner); \
         {OTHER_ROOT}",
        Binding::to(cluster)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(root: &str, id: &str, siblings: &[&str]) -> ClusterIdentity {
        let mut cluster = ClusterIdentity::default();
        (cluster.root, cluster.instance_id) = (root.into(), Some(id.into()));
        cluster.sibling_roots = siblings.iter().map(|root| (*root).into()).collect();
        cluster
    }

    #[test]
    fn other_root_and_reformatted_cluster_are_refused() {
        let binding = Binding::to(&cluster("ledgers", "a", &[]));
        assert_eq!(binding.check(&cluster("ledgers", "a", &["new"])), Ok(()));
        let refused = binding.check(&cluster("copy", "a", &[])).unwrap_err();
        assert!(refused.contains("at /ledgers (instance ID a), not to /copy"), "{refused}");
        let refused = binding.check(&cluster("ledgers", "b", &[])).unwrap_err();
        assert!(refused.contains("formatted again"), "{refused}");
    }

    #[test]
    fn unbound_region_is_bound_only_if_every_sampled_ledger_is_its_own() {
        let (bound, unbound, refused) = (Some(true), Some(false), None);
        for (counts, siblings, expected) in [
            ((0, 0, 0), &["b"][..], bound),
            ((9, 0, 0), &["b"], bound),
            ((4, 0, 6), &["b"], unbound),
            ((1, 9, 0), &["b"], unbound),
            ((0, 0, 1), &[], unbound),
            ((0, 0, 1), &["b"], refused),
            ((0, 1, 0), &[], refused),
        ] {
            let mut sample = LedgerSample::default();
            (sample.owned, sample.foreign, sample.missing) = counts;
            let decided = migrate(&cluster("a", "1", siblings), sample);
            assert_eq!(decided.ok().map(|binding| binding.is_some()), expected, "{counts:?}");
        }
    }
}
