//! Checks whether a topic can be created at the remote.

use std::collections::BTreeMap;

use super::judge::{Outcome, checked, failed, ok, unknown, warning};
use crate::partition::root;
use crate::pulsar::client::admin::{AdminError, namespace_path};
use crate::pulsar::client::finding::Checked;
use crate::pulsar::remote::{OTHER_ADMIN, PARTITION, PulsarRemote, RESERVED_NAME};

impl PulsarRemote {
    /// Fails if the namespace requires encryption, because a broker then refuses every replicator.
    #[doc(hidden)]
    pub async fn check_encryption(&self, topic: &str) -> Option<Checked> {
        let path = format!("{}/encryptionRequired", namespace_path(topic));
        let is_required = self.cluster.admin().get(&path).await.ok()? == true;
        let detail = "the remote's namespace has encryptionRequired, which refuses replicators; set it only after the migration";
        is_required.then(|| checked(Some(topic), "produce", failed(detail)))
    }

    /// Checks whether the role may create the topic with so many partitions, or raise its count.
    #[doc(hidden)]
    pub async fn check_creation(
        &self,
        topic: &str,
        partitions: u32,
        planned: &BTreeMap<&str, u32>,
    ) -> Checked {
        // Pulsar asks for a tenant administrator for both.
        let path = format!("{}/autoTopicCreation", namespace_path(topic));
        let outcome = match self.cluster.admin().get(&path).await {
            _ if partitions > 0 && root(topic).contains(PARTITION) => failed(RESERVED_NAME),
            _ if self.is_known_only_to_admin(root(topic)).await => failed(OTHER_ADMIN),
            Err(error) if error.is_denial() && partitions == 0 => warning(
                "the role may not create the topic, so the broker must create it automatically",
            ),
            Err(error) if error.is_denial() => failed(format!(
                "the role may not create topics; create it with {partitions} partitions, or make the role an administrator of the tenant"
            )),
            Ok(_) => self.judge_room(topic, planned).await.unwrap_or_else(unknown),
            Err(error) => failed(format!("cannot create the topic: {error}")),
        };
        checked(Some(topic), "partitions", outcome)
    }

    async fn is_known_only_to_admin(&self, topic: &str) -> bool {
        let admin = self.cluster.admin();
        // In this order, a topic that is being created is no difference.
        matches!(admin.partitions(topic).await, Ok(Some(1..)))
            && self.partitions(topic).await == Ok(None)
    }

    /// `planned` has the partition count of each topic that is created or grown.
    async fn judge_room(
        &self,
        topic: &str,
        planned: &BTreeMap<&str, u32>,
    ) -> Result<Outcome, AdminError> {
        let (admin, namespace) = (self.cluster.admin(), namespace_path(topic));
        let limit = admin.get(&format!("{namespace}/maxTopicsPerNamespace")).await?;
        let Some(limit @ 1..) = limit.as_u64() else {
            return Ok(ok("georepl creates the missing topic or partitions"));
        };
        let listed = admin.names(&format!("{namespace}/topics")).await?;
        let others = listed
            .iter()
            .filter(|it| !planned.contains_key(root(it)) && !it.contains("/__"))
            .count() as u64;
        let here = planned.iter().filter(|it| namespace_path(it.0) == namespace);
        let needed: u64 = here.map(|it| u64::from(*it.1).max(1)).sum();
        let grade = if others + needed > limit { failed } else { warning };
        Ok(grade(format!(
            "the remote's namespace has {others} topics, and maxTopicsPerNamespace is {limit}; it \
             needs room for {needed} more, one for each partition that is copied"
        )))
    }
}
