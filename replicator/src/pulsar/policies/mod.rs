//! Copies what a namespace or a topic has beside its messages: policies, properties and grants.

mod apply;
mod default_retention;
mod events;
mod hazards;
pub(super) mod origins;
mod plan;
mod provenance;
mod read;
mod relief;
pub(super) mod sharing;
mod table;
pub(super) mod waiting;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use self::events::Events;
pub use self::hazards::{EXPIRY, Exposure};
pub use self::provenance::Live;
pub use self::table::{COMPACTED, HISTORY, SCHEMA_STRATEGY, TERMINATED};
use super::client::address::topic_parts;
use super::client::admin::{Admin, Reading, found, permitted, topic_path};
use super::client::cluster::Cluster;
pub use super::client::recent::Recent;
use super::{PulsarError, PulsarRemote, PulsarSource};

/// How the keys of georepl's own properties start.
const OWN: &str = "georepl.";
/// A property of a partition that a cut-over terminates. That termination is not copied.
const CUT_OVER: &str = "georepl.cutover";

/// The values by name, each as the admin API takes it.
pub type Settings = BTreeMap<String, Value>;

/// What has settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    /// `tenant/namespace`. It includes the tenant's administrators.
    Namespace(String),
    /// A topic, with all its partitions.
    Topic(String),
    /// The termination and the subscriptions of a partition, or of a non-partitioned topic.
    Partition(String),
}

/// Tells the values of one source from those of another.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    cluster: &'a str,
    /// The resource's name in that cluster.
    name: &'a str,
    /// Two namespaces of one cluster can be mapped to the same one.
    namespace: Option<&'a str>,
}

/// What a sync may change.
#[derive(Clone, Copy, Debug)]
pub struct Rules<'a> {
    /// Where the values come from.
    pub origin: Origin<'a>,
    /// False for a comparison.
    pub writes: bool,
    /// Whether grants and tenant administrators count.
    pub permissions: bool,
    /// The settings that no longer wait for the cut-over.
    pub released: &'a [String],
    /// `None` for a backup.
    pub live: Option<&'a Live>,
}

/// A setting that differs, or has differed, between the source and the remote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyFinding {
    /// The namespace, topic or partition, by its name at the source.
    pub resource: String,
    /// Such as `retention`, `property/owner` or `permission/billing`.
    pub setting: String,
    /// What was done about it.
    pub outcome: PolicyOutcome,
    /// The source's value. `None` if it has none, or if georepl does not copy the setting.
    pub source: Option<Value>,
    /// The remote's value before this run.
    pub remote: Option<Value>,
    /// The explanation, with the remedy. It has no values.
    pub detail: String,
    /// If it is [held](PolicyOutcome::Held) because the remote's namespace has topics that are not
    /// replicated there: the first ten of those.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<String>,
}

/// What was done about a [`PolicyFinding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PolicyOutcome {
    /// The remote now has the source's value.
    Copied,
    /// A comparison has found it, and a run would copy it.
    Pending,
    /// It could delete or refuse the copies, so the cut-over applies it.
    Waiting,
    /// It describes the source's infrastructure.
    ClusterSpecific,
    /// The remote has an operator's value.
    Kept,
    /// The cut-over does not apply it, because it would do harm.
    Held,
    /// georepl does not know it, or may not read it.
    Unsupported,
    /// The remote has not taken it.
    Failed,
}

/// The settings in one cluster.
#[derive(Clone)]
pub struct Policies {
    cluster: Arc<Cluster>,
    shared: Arc<Shared>,
    reading: Option<Reading>,
}

/// `None` if the namespace, or its topic `__change_events`, does not exist.
type ByNamespace<T> = Recent<String, Result<Option<Arc<T>>, PulsarError>>;

/// What the topics of a cluster share.
#[derive(Default)]
struct Shared {
    namespaces: ByNamespace<Value>,
    events: ByNamespace<Events>,
    /// For the writes that change the record of a tenant, or a namespace's grants.
    records: tokio::sync::Mutex<()>,
}

impl Resource {
    /// Its name in the cluster.
    pub fn name(&self) -> &str {
        let (Self::Namespace(name) | Self::Topic(name) | Self::Partition(name)) = self;
        name
    }

    /// Its namespace, as `tenant/namespace`.
    ///
    /// # Errors
    /// [`PulsarError::Config`] for an invalid topic name.
    pub fn namespace(&self) -> Result<String, PulsarError> {
        match self {
            Self::Namespace(name) => Ok(name.clone()),
            _ => topic_parts(self.name()).map(|it| it[..2].join("/")),
        }
    }

    fn path(&self) -> Result<String, PulsarError> {
        Ok(match self {
            Self::Namespace(name) => format!("namespaces/{name}"),
            _ => format!("persistent/{}", topic_path(self.name())?),
        })
    }
}

impl<'a> Origin<'a> {
    /// That of the values which a cluster's resource gives to another resource.
    pub fn new(cluster: &'a str, from: &'a Resource, to: &Resource) -> Self {
        let is_mapped = matches!(from, Resource::Namespace(_)) && from != to;
        Self { cluster, name: from.name(), namespace: is_mapped.then(|| from.name()) }
    }

    /// The property of a resource that lists its values from this origin.
    fn key(&self, resource: &Resource) -> String {
        let scope = if let Resource::Partition(_) = resource { "partition" } else { "policies" };
        let namespace = self.namespace.map(|it| format!(".{}", it.replace('/', ".")));
        format!("{OWN}{scope}.{}{}", self.cluster, namespace.unwrap_or_default())
    }
}

impl PolicyFinding {
    /// A finding without values.
    #[doc(hidden)]
    pub fn new(resource: &Resource, setting: &str, outcome: PolicyOutcome) -> Self {
        let detail = match outcome {
            PolicyOutcome::Copied => "copied",
            PolicyOutcome::Pending => "not copied yet",
            PolicyOutcome::Waiting => {
                "waits for the cut-over, because it could delete or refuse the copies"
            }
            PolicyOutcome::ClusterSpecific => "not copied, because it is specific to the cluster",
            PolicyOutcome::Kept if table::split(setting).0 == table::UNREADABLE => {
                "the role may not read a tenant's admin roles, so the remote keeps its own; add those \
                 that applications use"
            }
            PolicyOutcome::Kept => {
                "differs at the remote, and is left alone; give it the source's value there to let it follow"
            }
            PolicyOutcome::Unsupported => {
                "not copied, because georepl does not know it; set it at the remote"
            }
            PolicyOutcome::Held | PolicyOutcome::Failed => "not copied",
        };
        let (resource, setting) = (resource.name().into(), setting.into());
        let (detail, shared_with) = (detail.into(), Vec::new());
        Self { resource, setting, outcome, source: None, remote: None, detail, shared_with }
    }

    /// What the role cannot see, if that is why the setting is not copied.
    #[doc(hidden)]
    pub fn unseen(&self) -> Option<&'static str> {
        let is_unread = self.outcome == PolicyOutcome::Kept
            && table::split(&self.setting).0 == table::UNREADABLE;
        is_unread.then_some("the tenant's admin roles, which are not copied")
    }

    /// The same setting, which the cut-over must not apply.
    #[doc(hidden)]
    #[must_use]
    pub fn held(self, why: &str) -> Self {
        Self { outcome: PolicyOutcome::Held, detail: format!("not applied, because {why}"), ..self }
    }
}

impl fmt::Display for PolicyFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}: {}", self.setting.escape_debug(), self.resource, self.detail)
    }
}

impl Policies {
    /// Those of a source.
    pub fn of_source(source: &PulsarSource) -> Self {
        Self {
            cluster: source.cluster.clone(),
            shared: source.cluster.config.cache(),
            reading: None,
        }
    }

    /// Those of a remote.
    pub fn of_remote(remote: &PulsarRemote) -> Self {
        Self {
            cluster: remote.cluster.clone(),
            shared: remote.cluster.config.cache(),
            reading: None,
        }
    }

    pub(crate) fn using(self, reading: &Reading) -> Self {
        Self { reading: Some(reading.clone()), ..self }
    }

    /// A resource's settings as of `since` or later. With a `remote`, also what a sync to that needs.
    /// `None` if it does not exist.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn read(
        &self,
        resource: &Resource,
        (permissions, remote): (bool, Option<Origin<'_>>),
        since: Instant,
    ) -> Result<Option<(Settings, Option<Live>)>, PulsarError> {
        let mut state = self.state(resource, permissions, Some(since)).await?;
        if let (Resource::Namespace(name), Some(state)) = (resource, &mut state)
            && !state.settings.contains_key(table::RETENTION)
        {
            state
                .settings
                .insert(table::DEFAULT_RETENTION.into(), self.default_retention(name).await?);
        }
        // A broker creates a partition when a client first uses it.
        let unused = matches!(resource, Resource::Partition(_)).then(Default::default);
        let unlimited = table::default_quotas(&Value::Null);
        Ok(state.or(unused).map(|it| {
            let settings = it.with_defaults(|name, value| unlimited.get(name) != Some(value));
            (settings, remote.map(|remote| Live::new(self, resource, &it, remote)))
        }))
    }

    /// The settings that no remote would get.
    pub fn unsupported(
        resource: &Resource,
        settings: &Settings,
        rules: &Rules<'_>,
    ) -> Vec<PolicyFinding> {
        let left =
            plan::plan(settings, &Settings::new(), &plan::Marker::new(), rules).steps.into_iter();
        let unsupported = left.filter(|it| it.1 == PolicyOutcome::Unsupported);
        unsupported.map(|(name, outcome)| PolicyFinding::new(resource, &name, outcome)).collect()
    }

    /// Keeps a partition's termination from being copied, unless it is terminated already.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn note_cut_over(&self, partition: &str) -> Result<(), PulsarError> {
        if self.is_terminated(partition).await? == Some(true) {
            return Ok(());
        }
        let (resource, name) =
            (&Resource::Partition(partition.into()), format!("{}/{CUT_OVER}", table::PROPERTY));
        self.write(resource, &name, (None, Some(&"true".into()))).await?;
        match self.state(resource, false, None).await? {
            Some(state) if state.own.contains_key(CUT_OVER) => Ok(()),
            _ => Err(PulsarError::Unfit(format!(
                "the source does not show the property {CUT_OVER}, so the termination would be copied; \
                 leave out --terminate"
            ))),
        }
    }

    /// Gives a partition the setting [`COMPACTED`].
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn keep_for_compaction(&self, partition: &Resource) -> Result<(), PulsarError> {
        self.write(partition, COMPACTED, (None, Some(&true.into()))).await
    }

    /// `None` if the topic does not exist, or is a partition that no client has used.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn is_terminated(&self, partition: &str) -> Result<Option<bool>, PulsarError> {
        let stats = found(self.admin().internal_stats(partition).await)?;
        Ok(stats.map(|it| it.is_terminated))
    }

    /// The topics and the used partitions of a namespace. A missing one has none.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn partitions(&self, namespace: &str) -> Result<Vec<String>, PulsarError> {
        self.list(&format!("persistent/{namespace}")).await
    }

    /// The namespaces of a tenant. A missing one has none.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn namespaces(&self, tenant: &str) -> Result<Vec<String>, PulsarError> {
        self.list(&format!("namespaces/{tenant}")).await
    }

    /// As [`namespaces`](Self::namespaces), but empty if the role may not list them.
    pub(super) async fn visible_namespaces(
        &self,
        tenant: &str,
    ) -> Result<Vec<String>, PulsarError> {
        let listed = found(self.admin().names(&format!("namespaces/{tenant}")).await);
        Ok(permitted(listed)?.flatten().unwrap_or_default())
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, PulsarError> {
        Ok(found(self.admin().names(path).await)?.unwrap_or_default())
    }

    fn admin(&self) -> Admin<'_> {
        let admin = self.cluster.admin().limited_by(&self.cluster.policy_requests);
        admin
            .using(self.reading.as_ref())
            .if_denied(Some("make the role an administrator of the tenant"))
    }
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policies").finish_non_exhaustive()
    }
}
