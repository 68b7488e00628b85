//! Keeps a sync from changing what others use at the remote.
//!
//! A namespace's TTL and grants apply to all its topics, and a tenant's admin roles to all its namespaces.

use futures::FutureExt;
use futures::future::{BoxFuture, ready};

use super::table::{self, Kind, TENANT_ADMIN, split};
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
    /// Before a move back, the topics of others that the source's namespace has.
    pub source_topics: Question<'a, Vec<String>>,
    /// The same for the namespaces of the source's tenant.
    pub source_namespaces: Question<'a, Vec<String>>,
    /// An operator has let the namespace's policies apply to other topics too.
    pub is_shared: bool,
}

impl Default for Questions<'_> {
    fn default() -> Self {
        Self {
            is_switched: ready(Ok(false)).boxed(),
            other_topics: ready(Ok(Vec::new())).boxed(),
            other_namespaces: ready(Ok(Vec::new())).boxed(),
            source_topics: ready(Ok(Vec::new())).boxed(),
            source_namespaces: ready(Ok(Vec::new())).boxed(),
            is_shared: false,
        }
    }
}

impl Questions<'_> {
    /// Keeps the changes of grants and admin roles that would give one team access to another's topics.
    pub(super) async fn keep_access_apart(
        &mut self,
        findings: &mut [PolicyFinding],
    ) -> Result<(), PulsarError> {
        let is_role = |finding: &PolicyFinding| split(&finding.setting).0 == TENANT_ADMIN;
        let adds = |finding: &PolicyFinding| {
            finding.source.is_some() && table::kind(&finding.setting) == Kind::Permission
        };
        keep(findings, &is_role, &mut self.other_namespaces, "the remote's tenant").await?;
        keep(
            findings,
            &|finding| is_role(finding) && adds(finding),
            &mut self.source_namespaces,
            "the source's tenant",
        )
        .await?;
        keep(
            findings,
            &|finding| !is_role(finding) && adds(finding),
            &mut self.source_topics,
            "the source's namespace",
        )
        .await
    }
}

/// Leaves the pending changes of one kind alone if the `place` has `others`.
async fn keep(
    findings: &mut [PolicyFinding],
    is_of_kind: &(dyn Fn(&PolicyFinding) -> bool + Sync),
    others: &mut Question<'_, Vec<String>>,
    place: &str,
) -> Result<(), PulsarError> {
    let is_change =
        |finding: &PolicyFinding| finding.outcome == PolicyOutcome::Pending && is_of_kind(finding);
    let others = if findings.iter().any(is_change) { others.await? } else { Vec::new() };
    for change in findings.iter_mut().filter(|finding| !others.is_empty() && is_change(finding)) {
        change.outcome = PolicyOutcome::Kept;
        change.detail = format!(
            "left alone, because {place} also has {}; if your applications use the role, grant it \
             their namespace at the remote",
            list(&others)
        );
    }
    Ok(())
}

/// Now or at a switch.
pub(super) fn changes_namespace(finding: &PolicyFinding) -> bool {
    use PolicyOutcome::{Held, Pending, Waiting};
    matches!(finding.outcome, Pending | Waiting | Held)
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
