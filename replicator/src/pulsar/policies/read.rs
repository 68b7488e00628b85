//! Reads the settings of one resource.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::events::Events;
use super::table::{
    self, AUTO_UPDATE, COMPACTED, PERMISSION, PROPERTY, SUBSCRIPTION_PROPERTIES,
    SUBSCRIPTION_ROLES, TENANT_ADMIN, TERMINATED, UNREADABLE, entries, is_empty,
};
use super::{CUT_OVER, OWN, Policies, Resource, Settings};
use crate::partition::{partition_of, root};
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{
    COMPACTION_CURSOR, QUOTAS, Reply, escaped, found, listed_clusters, permitted, rules_out_policy,
};
use crate::pulsar::source::RECORD_PROPERTY;

/// What a resource has.
#[derive(Default)]
pub(super) struct State {
    pub(super) settings: Settings,
    /// Those of the settings that equal the brokers' default, so that nobody may have set them. A broker
    /// fills in [`AUTO_UPDATE`], and also its backlog quotas once it is asked for the applied ones.
    pub(super) defaults: Settings,
    /// georepl's own properties.
    pub(super) own: BTreeMap<String, String>,
    /// The durable subscriptions of a partition.
    pub(super) subscriptions: BTreeSet<String>,
    /// The clusters that may serve a namespace.
    pub(super) clusters: BTreeSet<String>,
}

impl State {
    /// The settings, with only those defaults that `is_wanted` accepts.
    pub(super) fn with_defaults(&self, is_wanted: impl Fn(&str, &Value) -> bool) -> Settings {
        let mut settings = self.settings.clone();
        settings.retain(|name, value| !self.defaults.contains_key(name) || is_wanted(name, value));
        settings
    }

    fn add(&mut self, head: &str, values: &Value) {
        let values = entries(values).filter(|it| !is_empty(it.1));
        self.settings.extend(values.map(|(name, it)| (format!("{head}/{name}"), it.clone())));
    }

    fn add_properties(&mut self, properties: &Value, is_topic: bool) {
        for (key, value) in entries(properties) {
            let text = value.as_str().unwrap_or_default();
            // A broker stores its entry index, migration flag and producer epoch among a topic's properties.
            let is_internal = (key == "index" && text.parse::<i64>().is_ok())
                || ["migrated", "pulsar.topic.epoch"].contains(&&**key);
            if key.starts_with(OWN) {
                self.own.insert(key.clone(), text.into());
            } else if is_topic && is_internal {
                // The remote's brokers write their own.
            } else if is_topic && key.starts_with("PULSAR.") {
                self.settings.insert(format!("local/{key}"), true.into());
            } else {
                self.settings.insert(format!("{PROPERTY}/{key}"), value.clone());
            }
        }
    }
}

impl Policies {
    /// `None` if the resource does not exist. No request that it shares has started before `since`.
    pub(super) fn state<'a>(
        &'a self,
        resource: &'a Resource,
        permissions: bool,
        since: Option<Instant>,
    ) -> BoxFuture<'a, Result<Option<State>, PulsarError>> {
        Box::pin(async move {
            let mut state = State::default();
            // Without `since`, the values are at least as new as the marker among the properties.
            let since = || since.unwrap_or_else(Instant::now);
            let (path, namespace) = (resource.path()?, resource.namespace()?);
            let topic = match resource {
                Resource::Namespace(_) => {
                    return self.namespace(&namespace, permissions, since()).await;
                }
                Resource::Topic(topic) => {
                    let Some(properties) = self.admin().find(&format!("{path}/properties")).await?
                    else {
                        return Ok(None);
                    };
                    state.add_properties(&properties, true);
                    state.settings.extend(self.topic_policies(resource, since()).await?);
                    topic
                }
                Resource::Partition(topic) => {
                    let Some(internals) = found(self.admin().internal_stats(topic).await)? else {
                        return Ok(None);
                    };
                    state.add_properties(&self.admin().properties(topic, &internals).await?, true);
                    if partition_of(topic).is_none() {
                        state.settings.clear();
                    }
                    if internals.cursors.contains_key(COMPACTION_CURSOR) {
                        state.settings.insert(COMPACTED.into(), true.into());
                    }
                    if internals.is_compacted {
                        state.settings.insert(table::HISTORY.into(), true.into());
                    }
                    if internals.is_terminated
                        && !self.admin().is_migrated(topic, &internals).await?
                        && !state.own.contains_key(CUT_OVER)
                    {
                        state.settings.insert(TERMINATED.into(), true.into());
                    }
                    let stats = self.admin().stats(topic).await?;
                    for (name, it) in stats.durable() {
                        let properties = it.properties.iter().filter(|(key, _)| {
                            *key != RECORD_PROPERTY
                                && !key.starts_with(OWN)
                                && !key.starts_with("#pulsar.internal.")
                        });
                        state.add(
                            SUBSCRIPTION_PROPERTIES,
                            &json!({ name: BTreeMap::from_iter(properties) }),
                        );
                        state.subscriptions.insert(name.clone());
                    }
                    topic
                }
            };
            if permissions && let Some(document) = self.document(&namespace, since()).await? {
                let grants = &document["auth_policies"]["destination_auth"];
                state.add(PERMISSION, &grants[topic]);
                // Older brokers repeat a topic's grants for each partition.
                if let Resource::Partition(_) = resource {
                    state.settings.retain(|name, actions| match table::split(name) {
                        (PERMISSION, role) => grants[root(topic)][role] != *actions,
                        _ => true,
                    });
                }
            }
            Ok(Some(state))
        })
    }

    async fn namespace(
        &self,
        name: &str,
        permissions: bool,
        since: Instant,
    ) -> Result<Option<State>, PulsarError> {
        let Some(document) = self.document(name, since).await? else { return Ok(None) };
        let mut state = State { settings: table::of_namespace(&document), ..State::default() };
        for rate in
            Vec::from_iter(state.settings.keys().filter(|it| table::is_per_cluster(it)).cloned())
        {
            match self.admin().find(&format!("namespaces/{name}/{rate}")).await? {
                None | Some(Value::Null) => state.settings.remove(&rate),
                Some(own) => state.settings.insert(rate, own),
            };
        }
        state.clusters = listed_clusters(&document).into_iter().map(Into::into).collect();
        let admin = self.admin();
        state.defaults = table::default_quotas(&admin.default_policy(QUOTAS).await?);
        let auto_update = admin.default_policy(AUTO_UPDATE).await?.as_bool().unwrap_or(true);
        state.defaults.insert(AUTO_UPDATE.into(), auto_update.into());
        state.defaults.retain(|name, value| state.settings.get(name) == Some(value));
        state.add_properties(&document["properties"], false);
        if permissions {
            state.add(PERMISSION, &document["auth_policies"]["namespace_auth"]);
            state.add(SUBSCRIPTION_ROLES, &document["auth_policies"]["subscription_auth_roles"]);
            state.settings.extend(self.tenant_admins(name).await?);
        }
        Ok(Some(state))
    }

    /// The settings that a namespace has from its tenant, also before it is created.
    pub(super) async fn tenant_admins(&self, namespace: &str) -> Result<Settings, PulsarError> {
        let Some(tenant) = permitted(self.admin().find(&tenant_path(namespace)).await)? else {
            return Ok([(format!("{UNREADABLE}/{TENANT_ADMIN}"), true.into())].into());
        };
        let tenant = tenant.unwrap_or_default();
        let roles = tenant["adminRoles"].as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(roles.map(|role| (format!("{TENANT_ADMIN}/{role}"), true.into())).collect())
    }

    async fn document(
        &self,
        namespace: &str,
        since: Instant,
    ) -> Result<Option<Arc<Value>>, PulsarError> {
        let read = async |_| match self.admin().find(&format!("namespaces/{namespace}")).await? {
            Some(document) if document["auth_policies"].is_null() => Err(PulsarError::Unfit(
                format!("the admin API returned no policies for {namespace}; check its URL"),
            )),
            found => Ok(found.map(Arc::new)),
        };
        self.shared.namespaces.get(namespace.into(), since, read).await
    }

    async fn topic_policies(
        &self,
        topic: &Resource,
        since: Instant,
    ) -> Result<Settings, PulsarError> {
        let (path, namespace) = (topic.path()?, topic.namespace()?);
        let logged = async |since| {
            let read = |previous: Option<Result<_, _>>| {
                Box::pin(Events::read(
                    &self.cluster,
                    &namespace,
                    previous.and_then(Result::ok).flatten(),
                ))
            };
            match self.shared.events.get(namespace.clone(), since, read).await {
                Err(error) if error.is_transient() => Err(error),
                Err(error) => {
                    tracing::debug!(namespace, "reading topic policies one by one: {error}");
                    Ok(None)
                }
                Ok(events) => Ok(events.map(|it| it.of(topic.name()))),
            }
        };
        let first = logged(since).await?;
        if first.as_ref().is_some_and(Settings::is_empty) {
            return Ok(Settings::new());
        }
        // This request also makes the broker create a missing `__change_events`.
        match self.admin().request(Method::GET, &format!("{path}/retention"), &Value::Null).await? {
            Reply { status: StatusCode::METHOD_NOT_ALLOWED, .. } => return Ok(Settings::new()),
            reply => drop(reply.ok()?),
        }
        match first {
            Some(settings) => Ok(settings),
            None if let Some(settings) = logged(Instant::now()).await? => Ok(settings),
            None => self.ask_for_each(&path).await,
        }
    }

    /// For a cluster that stores topic policies elsewhere, or whose `__change_events` is unreadable.
    async fn ask_for_each(&self, path: &str) -> Result<Settings, PulsarError> {
        let (subscriptions, mut settings) =
            (self.admin().get(&format!("{path}/subscriptions")).await?, Settings::new());
        for is_global in [true, false] {
            let get = async |policy: &str| match self
                .admin()
                .get(&format!("{path}/{policy}?isGlobal={is_global}"))
                .await
            {
                Err(error) if rules_out_policy(&error) => Ok(Value::Null),
                response => response,
            };
            let mut record = json!({});
            for (field, policy) in table::topic_policies() {
                record[field] = get(policy).await?;
            }
            // The admin API does not tell false from unset.
            if record["schemaValidationEnforced"] == false {
                record["schemaValidationEnforced"].take();
            }
            for name in subscriptions.as_array().into_iter().flatten().filter_map(Value::as_str) {
                record["subscriptionPolicies"][name]["dispatchRate"] =
                    get(&format!("{}/dispatchRate", escaped(name))).await?;
            }
            settings.extend(table::of_topic(&record));
        }
        Ok(settings)
    }
}

pub(super) fn tenant_path(namespace: &str) -> String {
    format!("tenants/{}", table::split(namespace).0)
}
