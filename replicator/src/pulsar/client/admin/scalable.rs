//! Finds the scalable topics of Pulsar 5. One can have the name of an ordinary topic, and then replaces it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Admin;
use super::error::AdminError;
use crate::partition::root;
use crate::pulsar::client::address::topic_parts;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::wire::ServerError;

/// The topics of a namespace share one request for so long.
const LIFETIME: Duration = Duration::from_secs(4);

type Listing = Arc<tokio::sync::Mutex<Option<(Instant, Option<BTreeSet<String>>)>>>;

/// The latest listing of each namespace.
#[derive(Default)]
struct Listings(Mutex<HashMap<String, Listing>>);

impl Admin<'_> {
    /// A namespace's scalable topics, named as persistent ones. It is empty before Pulsar 5. `None` if
    /// the admin API refuses the request, or is not configured.
    pub(crate) async fn scalable_topics(
        self,
        namespace: &str,
    ) -> Result<Option<BTreeSet<String>>, AdminError> {
        if !self.is_configured() {
            return Ok(None);
        }
        let listing =
            self.config.cache::<Listings>().0.lock().entry(namespace.into()).or_default().clone();
        let mut listing = listing.lock().await;
        if let Some((_, names)) = listing.as_ref().filter(|it| it.0.elapsed() < LIFETIME) {
            return Ok(names.clone());
        }
        let names = match self.get(&format!("scalable/{namespace}")).await {
            Ok(listed) => serde_json::from_value::<Vec<String>>(listed).ok(),
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => Some(Vec::new()),
            // A broker that fails this listing counts as unreachable, whatever the server error.
            Err(AdminError::Rejected(it)) if it.status.is_server_error() => {
                let message = it.to_string();
                return Err(
                    PulsarError::Server { code: ServerError::ServiceNotReady, message }.into()
                );
            }
            Err(AdminError::Rejected(it)) if !it.is_transient() => None,
            Err(error) => return Err(error),
        };
        let as_persistent = |name: &String| name.replacen("topic://", "persistent://", 1);
        let names = names.map(|names| names.iter().map(as_persistent).collect());
        Ok(listing.insert((Instant::now(), names)).1.clone())
    }

    /// The name of the scalable topic that has this topic's name, if there is one.
    pub(crate) async fn scalable_namesake(self, topic: &str) -> Result<Option<String>, AdminError> {
        let [tenant, namespace, _] = topic_parts(topic)?;
        let names =
            self.scalable_topics(&format!("{tenant}/{namespace}")).await?.unwrap_or_default();
        Ok(names.get(root(topic)).map(|it| it.replacen("persistent://", "topic://", 1)))
    }
}
