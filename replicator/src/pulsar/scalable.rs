//! Finds the scalable topics of Pulsar 5. One can have the name of an ordinary topic, and then replaces it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::address::topic_parts;
use super::admin::Admin;
use super::error::PulsarError;
use super::settings::Settings;
use super::wire::ServerError;
use crate::partition::root;

/// The topics of a namespace share one request for so long.
const LIFETIME: Duration = Duration::from_secs(4);

type Listing = Arc<tokio::sync::Mutex<Option<(Instant, Option<BTreeSet<String>>)>>>;

/// The latest listing of each namespace.
#[derive(Default)]
pub(super) struct Scalable(Mutex<HashMap<String, Listing>>);

impl Scalable {
    /// A namespace's scalable topics, named as persistent ones. It is empty before Pulsar 5. `None` if
    /// the admin API refuses the request, or is not configured.
    pub(super) async fn list(
        &self,
        config: &Settings,
        namespace: &str,
    ) -> Result<Option<BTreeSet<String>>, PulsarError> {
        let Ok(admin) = Admin::of(config) else { return Ok(None) };
        let listing = self.0.lock().entry(namespace.into()).or_default().clone();
        let mut listing = listing.lock().await;
        if let Some((_, names)) = listing.as_ref().filter(|it| it.0.elapsed() < LIFETIME) {
            return Ok(names.clone());
        }
        let path = format!("scalable/{namespace}");
        let reply = admin.request(Method::GET, &path, String::new()).await?;
        if reply.status.is_server_error() || reply.status == StatusCode::TOO_MANY_REQUESTS {
            let message = format!("the admin API returned {} for {path}", reply.status);
            return Err(PulsarError::Server { code: ServerError::ServiceNotReady, message });
        }
        let names = reply.body.as_array().into_iter().flatten().filter_map(|it| it.as_str());
        let names = names.map(|it| it.replacen("topic://", "persistent://", 1)).collect();
        let is_known = reply.body.is_array() || reply.status == StatusCode::NOT_FOUND;
        Ok(listing.insert((Instant::now(), is_known.then_some(names))).1.clone())
    }

    /// The name of the scalable topic that has this topic's name, if there is one.
    pub(super) async fn find(
        &self,
        config: &Settings,
        topic: &str,
    ) -> Result<Option<String>, PulsarError> {
        let [tenant, namespace, _] = topic_parts(topic)?;
        let names = Box::pin(self.list(config, &format!("{tenant}/{namespace}"))).await?;
        let names = names.unwrap_or_default();
        Ok(names.get(root(topic)).map(|it| it.replacen("persistent://", "topic://", 1)))
    }
}
