//! Passes an operator's request to the daemon that owns the topic, through the metadata store.
//!
//! The requester creates an ephemeral key, the owner adds its response, and the requester deletes the key.
//! Every action can be repeated safely.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::key_name;
use georepl_storage::Expected;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::handle::Region;
use super::owners::TopicHeld;
use crate::error::{Error, ErrorKind};

const FOLDER: &str = "requests";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A pause waits up to 10 s for the entries in flight.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    Pause,
    Resume,
    Resend,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) action: Action,
    pub(crate) topic: String,
    pub(crate) remote: String,
    /// Whether the action has changed anything.
    response: Option<Result<bool, String>>,
}

/// A request for a topic of this process.
pub(crate) struct Received {
    pub(crate) request: Request,
    key: String,
    version: Expected,
}

/// The part of a daemon's key that identifies it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Daemon {
    process: u32,
    host: String,
}

impl Request {
    pub(crate) fn new(action: Action, topic: &str, remote: &str) -> Self {
        Self { action, topic: topic.into(), remote: remote.into(), response: None }
    }

    fn encode(&self) -> bytes::Bytes {
        serde_json::to_vec(self).expect("it consists of text").into()
    }
}

impl Region {
    /// The [`other_owner`](Self::other_owner), if that is known to be a daemon.
    pub(crate) async fn other_daemon(&self, topic: &str) -> Option<TopicHeld> {
        let owner = self.other_owner(topic).await?;
        for id in self.in_time(self.store.children("daemons")).await.ok()? {
            let (daemon, _) = self.read_json::<Daemon>(&format!("daemons/{id}")).await.ok()?;
            if daemon.process == owner.process && daemon.host == owner.host {
                return Some(owner);
            }
        }
        None
    }

    /// Returns whether the action has changed anything.
    pub(crate) async fn request(&self, owner: &TopicHeld, request: Request) -> Result<bool, Error> {
        let key = format!("{FOLDER}/{:016x}", fastrand::u64(..));
        self.in_time(self.store.create_ephemeral(&key, request.encode()))
            .await
            .map_err(Error::other)?;
        let response = timeout(TIMEOUT, self.response(&key)).await;
        // A key that stays ends with the session.
        if let Ok(Some(found)) = self.in_time(self.store.get(&key)).await {
            let _ = self.in_time(self.store.delete(&key, found.version)).await;
        }
        let silent =
            |_| Error::new(ErrorKind::Unreachable, format!("the owner has not responded: {owner}"));
        response.map_err(silent)?.map_err(Error::other)
    }

    async fn response(&self, key: &str) -> Result<bool, Arc<str>> {
        loop {
            sleep(POLL_INTERVAL).await;
            let (request, _) = self.read_json::<Option<Request>>(key).await?;
            if let Some(response) = request.and_then(|request| request.response) {
                return Ok(response?);
            }
        }
    }

    pub(crate) async fn received_requests(&self) -> Result<Vec<Received>, Arc<str>> {
        let ids = self.in_time(self.store.children(FOLDER)).await?;
        let mut received = Vec::new();
        if ids.is_empty() {
            return Ok(received);
        }
        let owned =
            BTreeSet::from_iter(self.leased_topics().iter().flat_map(|topic| key_name(topic)));
        for id in ids {
            let key = format!("{FOLDER}/{id}");
            // A later release may request an action that this one does not know.
            if let Ok((Some(request), version)) = self.read_json::<Option<Request>>(&key).await
                && request.response.is_none()
                && key_name(&request.topic).is_ok_and(|name| owned.contains(&name))
            {
                received.push(Received { request, key, version });
            }
        }
        Ok(received)
    }

    pub(crate) async fn respond(&self, received: Received, response: Result<bool, Error>) {
        let Received { mut request, key, version } = received;
        request.response = Some(response.map_err(|error| error.to_string()));
        if let Err(error) = self.in_time(self.store.put(&key, request.encode(), version)).await {
            tracing::debug!(topic = request.topic, "cannot respond to a request: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Daemons of later releases must understand it.
    const STORED: &str =
        r#"{"action":"resend","topic":"t","remote":"east","response":{"Ok":true}}"#;

    #[test]
    fn request_keeps_its_format() {
        let request =
            Request { response: Some(Ok(true)), ..Request::new(Action::Resend, "t", "east") };
        assert_eq!(request.encode(), STORED);
        assert_eq!(serde_json::from_str::<Request>(STORED).unwrap().encode(), STORED);
    }
}
