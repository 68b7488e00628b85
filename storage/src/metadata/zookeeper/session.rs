//! A session with ZooKeeper, and the next one when it has expired.

use std::fmt;
use std::time::Duration;

use tokio::sync::Mutex;
use zookeeper_client as zk;

use super::security::Security;
use crate::metadata::service_uri::MetadataServiceUri;
use crate::metadata::store::MetadataError;

/// The address, timeouts and login for a cluster's ZooKeeper.
#[derive(Clone, Debug)]
pub struct ZooKeeperConfig {
    /// The address of the metadata.
    pub uri: MetadataServiceUri,
    /// The session timeout, within the server's bounds. With a longer one, a dead process keeps its
    /// ephemeral keys for longer. With a shorter one, a stall of this process or the network ends
    /// the session.
    pub session_timeout: Duration,
    /// The timeout of one operation, including retries after a lost connection. Keep it a little
    /// below [`ClientConfig::metadata_timeout`](crate::ClientConfig::metadata_timeout), so that
    /// errors name their cause.
    pub operation_timeout: Duration,
    /// A login in the `digest` scheme. With it, only this user has access to new region, topic and
    /// cursor records. Znodes below the ledgers root always take their parent's ACL.
    pub digest_auth: Option<DigestAuth>,
    /// Allows a `digest` login to a server other than loopback without TLS. That scheme sends the
    /// password itself, which SASL does not.
    pub allow_plaintext: bool,
}

impl ZooKeeperConfig {
    /// The default settings for this address.
    #[must_use]
    pub const fn new(uri: MetadataServiceUri) -> Self {
        Self {
            uri,
            session_timeout: Duration::from_secs(10),
            operation_timeout: Duration::from_secs(8),
            digest_auth: None,
            allow_plaintext: false,
        }
    }
}

/// A user and a password for ZooKeeper's `digest` scheme or for SASL. `Debug` does not show the
/// password.
#[derive(Clone, PartialEq, Eq)]
pub struct DigestAuth {
    /// The user.
    pub user: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for DigestAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DigestAuth").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Whoever needs a session at all gets one from here; there is one at a time.
pub(crate) struct Session {
    config: ZooKeeperConfig,
    pub(super) security: Security,
    current: Mutex<Option<zk::Client>>,
}

impl Session {
    pub(crate) fn new(config: ZooKeeperConfig, mut security: Security) -> Self {
        security.digests.extend(config.digest_auth.clone());
        Self { config, security, current: Mutex::new(None) }
    }

    pub(crate) const fn config(&self) -> &ZooKeeperConfig {
        &self.config
    }

    /// The session, a new one if the last one has ended. Cancel-safe.
    pub(crate) async fn connect(&self) -> Result<zk::Client, zk::Error> {
        let mut current = self.current.lock().await;
        if let Some(client) = current.as_ref().filter(|client| !client.state().is_terminated()) {
            return Ok(client.clone());
        }
        let connector = zk::Client::connector().with_session_timeout(self.config.session_timeout);
        let client = self.security.connect(connector, self.config.uri.servers()).await?;
        if current.is_some() {
            tracing::warn!(session = %client.session_id(), "the ZooKeeper session expired; opened a new one");
        }
        *current = Some(client.clone());
        Ok(client)
    }

    /// The same, for as long as it takes. Whoever calls this has a timeout around it.
    pub(super) async fn client(&self, key: &str) -> Result<zk::Client, MetadataError> {
        loop {
            match self.connect().await {
                Ok(client) => return Ok(client),
                Err(error) => self.after(key, &error).await?,
            }
        }
    }

    /// What to do after a request failed: nothing, when it may be made again, and to give up otherwise.
    pub(super) async fn after(&self, key: &str, error: &zk::Error) -> Result<(), MetadataError> {
        if !is_lost(error) {
            return Err(match error {
                zk::Error::NoAuth | zk::Error::AuthFailed => {
                    MetadataError::NotAuthorized { key: key.into() }
                }
                other => unavailable(key, other),
            });
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Bounds an operation in time.
    pub(super) async fn in_time<T>(
        &self,
        key: &str,
        operation: impl Future<Output = Result<T, MetadataError>>,
    ) -> Result<T, MetadataError> {
        let timeout = self.config.operation_timeout;
        tokio::time::timeout(timeout, operation).await.unwrap_or_else(|_| {
            Err(unavailable(key, format!("the ZooKeeper request timed out after {timeout:?}")))
        })
    }

    /// Ends the session, and with it what is ephemeral, if ZooKeeper can be told so in time.
    pub(super) async fn close(&self) {
        let Some(client) = self.current.lock().await.take() else { return };
        let mut states = client.state_watcher();
        let mut state = client.state();
        drop(client);
        let ended = async {
            while !state.is_terminated() {
                state = states.changed().await;
            }
        };
        // If it does not end in time, it expires.
        let _ = tokio::time::timeout(self.config.operation_timeout, ended).await;
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("uri", &self.config.uri).finish_non_exhaustive()
    }
}

/// Whether nobody knows what came of the request, so that it may have been carried out. All that ZooKeeper itself
/// answers is certain; what is left are connections and sessions that ended.
pub(super) const fn is_lost(error: &zk::Error) -> bool {
    !matches!(
        error,
        zk::Error::NoNode
            | zk::Error::NodeExists
            | zk::Error::BadVersion
            | zk::Error::NotEmpty
            | zk::Error::NoAuth
            | zk::Error::AuthFailed
            | zk::Error::InvalidAcl
            | zk::Error::NoChildrenForEphemerals
            | zk::Error::BadArguments(_)
            | zk::Error::QuotaExceeded
            | zk::Error::NotReadOnly
            | zk::Error::Unimplemented
            | zk::Error::MarshallingError
    )
}

pub(super) fn unavailable(key: &str, reason: impl ToString) -> MetadataError {
    MetadataError::Unavailable { key: key.into(), reason: reason.to_string() }
}

/// How long to wait before a request is made again. The client itself waits until it is connected; this keeps failures
/// that come at once from making a processor busy.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
