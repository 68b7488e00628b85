//! Lists a source's tenants, namespaces and topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::error::CursorError;
use super::inspect::TopicState;
use super::{CONCURRENT_REQUESTS, PulsarSource};
use crate::partition::{partition_of, root};
use crate::pulsar::client::admin::AdminError;
use crate::pulsar::client::error::PulsarError;

/// The topics of one command, or of a daemon's start, share a listing of their tenant.
const TENANT_LISTING_LIFETIME: Duration = Duration::from_secs(10);

/// When a tenant was listed, and the topics of each namespace. A namespace that the role may not
/// list has `None`.
pub(super) type TenantListing = (Instant, Vec<(String, Option<BTreeSet<String>>)>);

/// When a namesake was first asked for, and its state.
pub(super) type Namesake = (Instant, Arc<OnceCell<Option<TopicState>>>);

impl PulsarSource {
    async fn list(&self, path: &str) -> Result<Vec<String>, AdminError> {
        let remedy = "grant the role consume on the namespace, and name the tenant and the \
                      namespace unless it is their administrator";
        self.admin().if_denied(Some(remedy)).names(path).await
    }

    /// The tenants. It needs a superuser.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn tenants(&self) -> Result<Vec<String>, CursorError> {
        let remedy = "only a superuser can list all topics, so select them by name or with --match, \
                      such as 'TENANT/*'";
        Ok(self.admin().if_denied(Some(remedy)).names("tenants").await?)
    }

    /// A tenant's namespaces, as `tenant/namespace`. It needs an administrator of the tenant.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn namespaces(&self, tenant: &str) -> Result<Vec<String>, CursorError> {
        let mut namespaces = self.list(&format!("namespaces/{tenant}")).await?;
        namespaces.retain(|namespace| namespace != "pulsar/system");
        Ok(namespaces)
    }

    /// The persistent topics and partitions of `tenant/namespace`, without system topics. It includes
    /// the partitions that no client has used yet, and the scalable topics of Pulsar 5, which do not open.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn topics(&self, namespace: &str) -> Result<Vec<String>, CursorError> {
        self.topics_boxed(namespace).await
    }

    fn topics_boxed<'a>(
        &'a self,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, CursorError>> {
        Box::pin(async move {
            // Only the first version of the admin API knows `tenant/cluster/namespace`.
            if namespace.matches('/').count() > 1 {
                let topics = self.list(&format!("/persistent/{namespace}")).await?;
                return Ok(topics.into_iter().filter(|topic| !is_system_topic(topic)).collect());
            }
            let listed =
                self.list(&format!("namespaces/{namespace}/topics?mode=PERSISTENT")).await?;
            let partitioned = self.list(&format!("persistent/{namespace}/partitioned")).await?;
            let mut used = BTreeMap::from_iter(partitioned.into_iter().map(|root| (root, 0)));
            for (root, _) in listed.iter().filter_map(|topic| partition_of(topic)) {
                used.get_mut(root).into_iter().for_each(|count| *count += 1);
            }
            let known = self.partition_counts.lock().remove(namespace).unwrap_or_default();
            let count = async |(root, used): (String, u32)| match known.get(&root) == Some(&used) {
                true => Ok((root, used)),
                false => self.partitions(&root).await.map(|count| (root, count.unwrap_or(0))),
            };
            let counts: BTreeMap<_, _> = stream::iter(used)
                .map(count)
                .buffer_unordered(CONCURRENT_REQUESTS)
                .try_collect()
                .await?;
            let mut topics = BTreeSet::from_iter(listed);
            let scalable = self.cluster.admin().scalable_topics(namespace).await?;
            let unlisted =
                || format!("the admin API does not list the scalable topics of {namespace}");
            topics.extend(scalable.ok_or_else(|| CursorError::Refused(unlisted()))?);
            for (root, count) in &counts {
                topics.extend((0..*count).map(|index| format!("{root}-partition-{index}")));
            }
            self.partition_counts.lock().insert(namespace.to_owned(), counts);
            Ok(topics.into_iter().filter(|topic| !is_system_topic(topic)).collect())
        })
    }

    /// The tenant's topics that may have this name within their namespace, as far as the role sees them.
    #[doc(hidden)]
    pub async fn namesakes(&self, tenant: &str, name: &str) -> Result<Vec<String>, CursorError> {
        let if_allowed = |names: Result<Vec<String>, _>| match names {
            Err(CursorError::NotFound(_) | CursorError::Refused(_)) => Ok(None),
            names => names.map(Some),
        };
        let mut listings = self.tenant_listings.lock().await;
        listings.retain(|_, (listed, _)| listed.elapsed() < TENANT_LISTING_LIFETIME);
        if !listings.contains_key(tenant) {
            let list = async |namespace: String| {
                let names =
                    self.list(&format!("persistent/{namespace}")).await.map_err(CursorError::from);
                Ok::<_, CursorError>((namespace, if_allowed(names)?.map(BTreeSet::from_iter)))
            };
            let namespaces = if_allowed(self.namespaces(tenant).await)?.unwrap_or_default();
            let listing = stream::iter(namespaces).map(list).buffered(CONCURRENT_REQUESTS);
            let listing = listing.try_collect().await?;
            listings.insert(tenant.to_owned(), (Instant::now(), listing));
        }
        let namesakes = listings[tenant].1.iter().filter_map(|(namespace, topics)| {
            let topic = format!("persistent://{namespace}/{name}");
            topics.as_ref().is_none_or(|it| it.contains(&topic)).then_some(topic)
        });
        Ok(namesakes.collect())
    }

    /// A namesake's state, if the role sees it. All topics of that name share one recent inspection.
    #[doc(hidden)]
    pub async fn inspect_namesake(&self, topic: &str) -> Result<Option<TopicState>, CursorError> {
        let state = {
            let mut known = self.namesakes.lock();
            if known.get(topic).is_none_or(|it| it.0.elapsed() >= TENANT_LISTING_LIFETIME) {
                known.retain(|_, it| it.0.elapsed() < TENANT_LISTING_LIFETIME);
            }
            known.entry(topic.into()).or_insert_with(|| (Instant::now(), Arc::default())).1.clone()
        };
        let inspect = || async {
            match self.inspect(topic).await {
                Err(CursorError::NotFound(_) | CursorError::Refused(_)) => Ok(None),
                state => state.map(Some),
            }
        };
        state.get_or_try_init(inspect).await.cloned()
    }

    /// Fails if the topic is a scalable one, or has been migrated to one.
    #[doc(hidden)]
    pub async fn refuse_scalable(&self, topic: &str) -> Result<(), CursorError> {
        match self.cluster.admin().scalable_namesake(topic).await? {
            None => Ok(()),
            Some(name) => Err(CursorError::Refused(format!(
                "{name} is a scalable topic, which georepl cannot replicate; select only the other topics"
            ))),
        }
    }

    /// Whether the topic is a partition of a partitioned topic. A broker creates it on first use.
    pub(super) async fn is_partition(&self, topic: &str) -> Result<bool, PulsarError> {
        let Some((root, index)) = partition_of(topic) else { return Ok(false) };
        Ok(self.partitions(root).await?.is_some_and(|count| index < count))
    }
}

pub(crate) fn is_system_topic(topic: &str) -> bool {
    let own = root(topic).rsplit('/').next().unwrap_or_default();
    let snapshot = own.strip_prefix("__transaction_buffer_snapshot");
    own == "__change_events"
        || matches!(snapshot, Some("" | "_segments" | "_indexes"))
        || topic.starts_with("persistent://pulsar/system/__transaction_log_")
        || own.ends_with("__transaction_pending_ack")
}
