//! The requests that change one setting, or create a namespace.

use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::hazards::{NEEDS_SUPERUSER, NO_TOPIC_POLICIES};
use super::read::tenant_path;
use super::table::{self, COMPACTED, Kind, TENANT_ADMIN, split};
use super::{Policies, Resource};
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::permitted;
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::wire::ServerError;

const BELOW_QUOTA: &str = "it is below a backlog quota of the remote, which can be the brokers' \
    default; set a larger retention on it there";

impl Policies {
    pub(super) async fn write(
        &self,
        resource: &Resource,
        name: &str,
        change @ (_, new): (Option<&Value>, Option<&Value>),
    ) -> Result<(), PulsarError> {
        let namespace = resource.namespace()?;
        // All grants of a namespace are one record, and so are the roles of a tenant.
        let _turn = match table::kind(name) {
            Kind::Permission => Some(self.shared.records.lock().await),
            _ => None,
        };
        match (split(name), new) {
            ((TENANT_ADMIN, role), _) => {
                return self.set_admin(&namespace, role, new.is_some()).await;
            }
            ((COMPACTED, _), _) if let Resource::Partition(topic) = resource => {
                return Box::pin(self.cluster.keep_for_compaction(topic)).await;
            }
            (("persistence", _), Some(policy)) => {
                if let Some(shortage) = self.bookie_shortage(resource, policy).await? {
                    return Err(PulsarError::Unfit(shortage));
                }
            }
            _ => {}
        }
        for (method, path, body) in table::requests(resource, name, change) {
            // The role has read the policies, so it administers the tenant already.
            let reply = self
                .admin()
                .if_denied(Some(NEEDS_SUPERUSER))
                .request(method, &format!("{}/{path}", resource.path()?), &body)
                .await?;
            if reply.status == StatusCode::METHOD_NOT_ALLOWED && table::kind(name) == Kind::Policy {
                return Err(PulsarError::Unfit(NO_TOPIC_POLICIES.into()));
            }
            match reply.ok() {
                Err(error) if error.says(Phrase::RetentionBelowQuota) => {
                    return Err(PulsarError::Unfit(BELOW_QUOTA.into()));
                }
                written => drop(written?),
            }
        }
        Ok(())
    }

    async fn set_admin(
        &self,
        namespace: &str,
        role: &str,
        is_admin: bool,
    ) -> Result<(), PulsarError> {
        let mut tenant = self.admin().get(&tenant_path(namespace)).await?;
        let mut roles = tenant["adminRoles"].as_array().cloned().unwrap_or_default();
        roles.retain(|it| it != role);
        roles.extend(is_admin.then(|| role.into()));
        tenant["adminRoles"] = roles.into();
        self.admin()
            .if_denied(Some(NEEDS_SUPERUSER))
            .call(Method::POST, &tenant_path(namespace), &tenant)
            .await?;
        Ok(())
    }

    pub(super) async fn create(&self, namespace: &str, cluster: &str) -> Result<(), PulsarError> {
        let _turn = self.shared.records.lock().await;
        let create = async |path: &str, body: Value| {
            match self.admin().if_denied(None).call(Method::PUT, path, &body).await {
                // Another process is changing the tenant.
                Err(error) if error.says(Phrase::ConcurrentUpdate) => Err(PulsarError::Server {
                    code: ServerError::ServiceNotReady,
                    message: format!("{path} was not created"),
                }),
                // Another process has created it.
                Err(error) if error.has_status(StatusCode::CONFLICT) => Ok(Value::Null),
                created => Ok(created?),
            }
        };
        let created = async {
            // A role that may not read the tenant cannot create it either.
            if permitted(self.admin().find(&tenant_path(namespace)).await)? == Some(None) {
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

    /// Why [`create`](Self::create) would fail. It changes nothing.
    pub(super) async fn creation_refusal(
        &self,
        namespace: &str,
        cluster: &str,
    ) -> Result<Option<String>, PulsarError> {
        let tenant = namespace.split('/').next().unwrap_or_default();
        // Only a superuser can read a tenant, or create it.
        if let Some(stored) = permitted(self.admin().find(&tenant_path(namespace)).await)? {
            let allowed = stored.as_ref().and_then(|stored| stored["allowedClusters"].as_array());
            let is_allowed = allowed.is_none_or(|names| names.iter().any(|name| name == cluster));
            return Ok((!is_allowed).then(|| {
                format!(
                    "the remote's tenant {tenant} lacks {cluster} in its allowedClusters; add it"
                )
            }));
        }
        Ok(match permitted(self.admin().find(&format!("namespaces/{tenant}")).await)? {
            Some(Some(_)) => None,
            _ => Some(format!(
                "the remote has no tenant {tenant} that this role administers; have a superuser create \
                 the tenant in {cluster}, with the role among its admin roles"
            )),
        })
    }
}
