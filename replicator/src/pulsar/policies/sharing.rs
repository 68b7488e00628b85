//! Keeps a sync from changing what others use at the remote.
//!
//! A namespace's TTL and grants apply to all its topics, and a tenant's admin roles to all its namespaces.

use futures::FutureExt;
use futures::future::{BoxFuture, ready};

use super::table::{TENANT_ADMIN, split};
use super::{PolicyFinding, PolicyOutcome};
use crate::pulsar::PulsarError;

/// A finding names at most so many topics or namespaces.
pub const NAMED_MAX: usize = 10;

type Question<'a, T> = BoxFuture<'a, Result<T, PulsarError>>;

/// What a sync asks its caller. It awaits a question only if a change depends on the answer.
pub struct Questions<'a> {
    /// Whether the resource's applications live at the remote.
    pub is_switched: Question<'a, bool>,
    /// The topics that keep a namespace from being changed.
    pub other_topics: Question<'a, Vec<String>>,
    /// The namespaces that keep the tenant's admin roles from being changed.
    pub other_namespaces: Question<'a, Vec<String>>,
    /// An operator has let the namespace's policies apply to other topics too.
    pub is_shared: bool,
}

impl Default for Questions<'_> {
    fn default() -> Self {
        Self {
            is_switched: ready(Ok(false)).boxed(),
            other_topics: ready(Ok(Vec::new())).boxed(),
            other_namespaces: ready(Ok(Vec::new())).boxed(),
            is_shared: false,
        }
    }
}

pub(super) fn changes_tenant(finding: &PolicyFinding) -> bool {
    finding.outcome == PolicyOutcome::Pending && split(&finding.setting).0 == TENANT_ADMIN
}

/// Now or at a switch.
pub(super) fn changes_namespace(finding: &PolicyFinding) -> bool {
    use PolicyOutcome::{Held, Pending, Waiting};
    matches!(finding.outcome, Pending | Waiting | Held)
}

pub(super) fn leave_tenant_alone(finding: &mut PolicyFinding, namespaces: &[String]) {
    finding.outcome = PolicyOutcome::Kept;
    finding.detail = format!(
        "left alone, because the remote's tenant also has {}; if applications use the role, grant it \
         their namespace there",
        list(namespaces)
    );
}

/// Marks a change of the remote's `namespace` as held, because it would reach these other topics.
pub fn hold_shared(finding: &mut PolicyFinding, namespace: &str, topics: &[String]) {
    finding.outcome = PolicyOutcome::Held;
    finding.shared_with = topics.to_vec();
    finding.detail = format!(
        "not changed, because the remote's {namespace} has topics that are no part of this replication: \
         {}; map to another namespace, or change it for those topics too with --shared-namespace \
         {namespace} (in a configuration: shared_namespaces)",
        list(topics)
    );
}

fn list(names: &[String]) -> String {
    let more = if names.len() < NAMED_MAX { "" } else { " and maybe more" };
    names.join(", ") + more
}
