//! Finds the remote's resources that the source no longer controls.

use futures::{StreamExt, TryStreamExt, future, stream};
use georepl_replicator::pulsar::__private::Records;
use georepl_replicator::pulsar::policies::{Policies, Resource};
use georepl_replicator::pulsar::{PulsarError, PulsarRemote};

use super::PolicySync;

const CONCURRENT_PARTITIONS: usize = 8;

impl PolicySync<'_> {
    /// Whether a change would reach a partition whose applications live at the remote, and this sync yields.
    pub(super) async fn is_switched(
        &self,
        client: &PulsarRemote,
        resource: &Resource,
    ) -> Result<bool, PulsarError> {
        let Some(source) = self.source.pulsar().filter(|_| self.yields) else { return Ok(false) };
        let is_switched = async |there: String| {
            let here = self.remote.names.revert(&there);
            Records::new(source, &here, client, &there, self.remote.name()).is_switched().await
        };
        let checks =
            Vec::from_iter(partitions(client, resource).await?.into_iter().map(is_switched));
        stream::iter(checks).buffer_unordered(CONCURRENT_PARTITIONS).try_any(future::ready).await
    }
}

/// Those to which a resource of the remote applies.
pub(super) async fn partitions(
    client: &PulsarRemote,
    resource: &Resource,
) -> Result<Vec<String>, PulsarError> {
    match resource {
        Resource::Namespace(name) => Policies::of_remote(client).partitions(name).await,
        Resource::Topic(root) if let Some(count @ 1..) = client.partitions(root).await? => {
            Ok((0..count).map(|it| format!("{root}-partition-{it}")).collect())
        }
        _ => Ok(vec![resource.name().into()]),
    }
}
