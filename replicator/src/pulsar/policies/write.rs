//! Gives one resource of the remote the source's settings.

use std::collections::BTreeMap;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::hazards::{NO_TOPIC_POLICIES, exceeds_retention};
use super::plan::{Claim, Marker, Plan, plan};
use super::read::{State, tenant_path};
use super::table::{self, Kind, SUBSCRIPTION_PROPERTIES, TENANT_ADMIN, UNREADABLE, digest, split};
use super::{OWN, Policies, PolicyFinding, PolicyOutcome, Resource, Rules, Settings, with_remedy};
use crate::pulsar::PulsarError;
use crate::pulsar::admin::{Reply, permitted};
use crate::pulsar::wire::ServerError;

impl Policies {
    /// Returns the differences, and what was done about each. It creates a missing namespace and its
    /// tenant for the cluster `name`.
    ///
    /// # Errors
    /// The resource cannot be read or created, or a write may succeed later.
    pub async fn apply(
        &self,
        (name, resource): (&str, &Resource),
        source: &Settings,
        rules: &Rules<'_>,
    ) -> Result<Vec<PolicyFinding>, PulsarError> {
        let read = async || {
            let state = self.state(resource, rules.permissions, None).await.map_err(with_remedy)?;
            let is_wanted = |name: &str, value: &Value| source.get(name) == Some(value);
            Ok::<_, PulsarError>(
                state.map(|it| State { settings: it.with_defaults(is_wanted), ..it }),
            )
        };
        let (mut found, mut findings) = (read().await?, Vec::new());
        if let (None, Resource::Namespace(namespace)) = (&found, resource) {
            let outcome = if rules.writes { PolicyOutcome::Copied } else { PolicyOutcome::Pending };
            findings.push(PolicyFinding::new(resource, "namespace", outcome));
            if rules.writes {
                self.create(namespace, name).await?;
                found = read().await?;
            }
        }
        let missing = || PulsarError::Unfit(format!("{} does not exist", resource.name()));
        let (is_new, is_partition) =
            (found.is_none() && !rules.writes, matches!(resource, Resource::Partition(_)));
        let State { settings: remote, own, subscriptions, defaults } =
            found.or_else(|| (is_new || is_partition).then(State::default)).ok_or_else(missing)?;
        let mut source = source.clone();
        source.retain(|name, _| match split(name) {
            (SUBSCRIPTION_PROPERTIES, subscription) => {
                is_new || subscriptions.contains(subscription)
            }
            _ => true,
        });
        let scope = if is_partition { "partition" } else { "policies" };
        let key = format!("{OWN}{scope}.{}", rules.origin);
        let stored: Marker =
            own.get(&key).and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
        let mut claims = stored.clone();
        claims.retain(|name, _| !defaults.contains_key(name));
        let own_retention = remote.get("retention").filter(|it| {
            !claims.contains_key("retention")
                && source.get("retention").map(digest) != Some(digest(it))
        });
        let (mut released, mut obstacles) = (rules.released.to_vec(), BTreeMap::new());
        let waiting = plan(&source, &remote, &claims, rules)
            .left
            .into_iter()
            .filter(|it| it.1 == PolicyOutcome::Waiting);
        for (name, _) in waiting.filter(|_| !is_new) {
            let setting = (&*name, &source[&name]);
            match self.obstacle(resource, setting).await? {
                Some(why) => drop(obstacles.insert(name, why)),
                None if own_retention.is_some_and(|it| exceeds_retention(setting, it)) => {
                    obstacles
                        .insert(name, "the remote's own retention is below it; raise that".into());
                }
                None if self.is_relief(resource, setting, remote.get(&name)).await? => {
                    released.push(name)
                }
                None => {}
            }
        }
        let Plan { writes, left, mut marker } =
            plan(&source, &remote, &claims, &Rules { released: &released, ..*rules });
        marker.retain(|name, _| !defaults.contains_key(name));
        let finding = |name: &str, outcome| {
            let is_opaque = split(name).0 == UNREADABLE
                || matches!(table::kind(name), Kind::ClusterSpecific | Kind::Unsupported);
            let [source, remote] =
                [&source, &remote].map(|it| it.get(name).filter(|_| !is_opaque).cloned());
            PolicyFinding { source, remote, ..PolicyFinding::new(resource, name, outcome) }
        };
        findings.extend(left.iter().map(|(name, outcome)| match obstacles.get(name) {
            Some(why) => finding(name, *outcome).held(why),
            None => finding(name, *outcome),
        }));
        let (mut results, mut now) =
            (Vec::from_iter(writes.into_iter().map(|name| (name, None))), None);
        // A retention and a backlog quota can each be refused until the other has changed.
        for _ in 0..2 {
            for (name, result) in results.iter_mut().filter(|it| it.1 != Some(Ok(()))) {
                *result =
                    Some(self.write(resource, name, (remote.get(name), source.get(name))).await);
            }
        }
        if !results.is_empty() {
            now = read().await?;
        }
        let mut transient = None;
        for (name, result) in results {
            let (wanted, stored) =
                (source.get(&name), now.as_ref().and_then(|it| it.settings.get(&name)));
            // A topic's `schemaValidationEnforced` cannot be removed.
            let is_stored = stored.map(digest) == wanted.map(digest)
                || (wanted.is_none() && stored == Some(&false.into()));
            let detail = match result.unwrap_or(Ok(())) {
                _ if is_stored => {
                    marker.remove(&name);
                    let claim = wanted.filter(|_| table::kind(&name) != Kind::OneWay);
                    marker.extend(claim.map(|it| (name.clone(), Claim::Copied(digest(it)))));
                    findings.push(finding(&name, PolicyOutcome::Copied));
                    continue;
                }
                Err(error) if error.is_transient() => transient.insert(error).to_string(),
                Err(error) => with_remedy(error).to_string(),
                Ok(()) => "the remote accepted it, but does not show it".into(),
            };
            findings.push(PolicyFinding { detail, ..finding(&name, PolicyOutcome::Failed) });
        }
        if rules.writes && marker != stored {
            let value = (!marker.is_empty()).then(|| json!(marker).to_string().into());
            let name = format!("{}/{key}", table::PROPERTY);
            self.write(resource, &name, (None, value.as_ref())).await.map_err(with_remedy)?;
        }
        transient.map_or(Ok(findings), Err)
    }

    pub(super) async fn write(
        &self,
        resource: &Resource,
        name: &str,
        change @ (_, new): (Option<&Value>, Option<&Value>),
    ) -> Result<(), PulsarError> {
        let namespace = resource.namespace()?;
        // All grants of a namespace are one record, and so are the roles of a tenant.
        let _turn = match table::kind(name) {
            Kind::Permission => Some(self.0.policies.records.lock().await),
            _ => None,
        };
        match (split(name), new) {
            ((TENANT_ADMIN, role), _) => {
                return self.set_admin(&namespace, role, new.is_some()).await;
            }
            (("persistence", _), Some(policy)) => self.require_bookies(resource, policy).await?,
            _ => {}
        }
        for (method, path, body) in table::requests(resource, name, change) {
            let reply =
                self.request(method, &format!("{}/{path}", resource.path()?), &body).await?;
            if reply.status == StatusCode::METHOD_NOT_ALLOWED && table::kind(name) == Kind::Policy {
                return Err(PulsarError::Unfit(NO_TOPIC_POLICIES.into()));
            }
            reply.ok()?;
        }
        Ok(())
    }

    async fn set_admin(
        &self,
        namespace: &str,
        role: &str,
        is_admin: bool,
    ) -> Result<(), PulsarError> {
        let mut tenant = self.get(&tenant_path(namespace)).await?;
        let mut roles = tenant["adminRoles"].as_array().cloned().unwrap_or_default();
        roles.retain(|it| it != role);
        roles.extend(is_admin.then(|| role.into()));
        tenant["adminRoles"] = roles.into();
        self.request(Method::POST, &tenant_path(namespace), &tenant).await?.ok().map(drop)
    }

    async fn create(&self, namespace: &str, cluster: &str) -> Result<(), PulsarError> {
        let _turn = self.0.policies.records.lock().await;
        let create = async |path: &str, body: Value| {
            match self.request(Method::PUT, path, &body).await? {
                // Another process is changing the tenant.
                reply
                    if reply.body["reason"]
                        .as_str()
                        .is_some_and(|it| it.contains("BadVersion")) =>
                {
                    Err(PulsarError::Server {
                        code: ServerError::ServiceNotReady,
                        message: format!("{path} was not created"),
                    })
                }
                // Another process has created it.
                Reply { status: StatusCode::CONFLICT, .. } => Ok(Value::Null),
                reply => reply.ok(),
            }
        };
        let created = async {
            // A role that may not read the tenant cannot create it either.
            if permitted(self.find(&tenant_path(namespace)).await)? == Some(None) {
                create(
                    &tenant_path(namespace),
                    json!({ "allowedClusters": [cluster], "adminRoles": [] }),
                )
                .await?;
            }
            create(&format!("namespaces/{namespace}"), json!({ "replication_clusters": [cluster] }))
                .await
        };
        created.await.map(drop).map_err(|error| match error {
            PulsarError::Unfit(why) => PulsarError::Unfit(format!(
                "cannot create the namespace {namespace} in the cluster {cluster}: {why}; check the \
                 cluster's name, and create a missing tenant unless the role is a superuser"
            )),
            error => error,
        })
    }
}
