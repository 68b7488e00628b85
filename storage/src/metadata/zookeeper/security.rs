//! Authentication and TLS for ZooKeeper sessions.

use std::time::Duration;

use futures::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;
use zookeeper_client as zk;

use super::ConnectError;
use super::session::{DigestAuth, ZooKeeperConfig};
use crate::net::{TlsError, TlsIdentity, permits_plaintext};

/// A slow name server must not delay the servers whose names are known.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The client library gives each server one timeout, which a name's first address can use up. The name
/// stays in the list, because its addresses may change.
async fn with_addresses(servers: &[String]) -> String {
    let expand = async |server: &String| {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(server)).await.ok().and_then(Result::ok);
        let mut all = Vec::from_iter(found.into_iter().flatten().map(|it| it.to_string()));
        all.truncate(if all.len() > 1 { all.len() } else { 0 });
        all.push(server.clone());
        all.join(",")
    };
    join_all(servers.iter().map(expand)).await.join(",")
}

/// The credentials of a session.
#[derive(Clone, Default)]
pub(crate) struct Security {
    /// Identities in the `digest` scheme.
    pub(crate) digests: Vec<DigestAuth>,
    /// The login for SASL DIGEST-MD5.
    pub(crate) sasl: Option<DigestAuth>,
    #[cfg(feature = "zookeeper-tls")]
    tls: Option<zk::TlsOptions>,
}

impl Security {
    pub(super) const fn has_login(&self) -> bool {
        !self.digests.is_empty() || self.sasl.is_some()
    }

    /// Fails if a `digest` login would send its password across a network in clear text.
    pub(crate) fn check(&self, config: &ZooKeeperConfig) -> Result<(), ConnectError> {
        if self.digests.is_empty() && config.digest_auth.is_none() {
            return Ok(());
        }
        self.check_transport(config)
    }

    /// Fails if a password that is written to ZooKeeper would cross a network in clear text.
    pub(crate) fn check_transport(&self, config: &ZooKeeperConfig) -> Result<(), ConnectError> {
        let is_exposed = |server: &&String| {
            let host = server.rsplit_once(':').map_or(server.as_str(), |(host, _)| host);
            !self.has_tls() && !permits_plaintext(host, config.allow_plaintext)
        };
        match config.uri.servers().iter().find(is_exposed) {
            Some(server) => Err(ConnectError::Plaintext { server: server.clone() }),
            None => Ok(()),
        }
    }

    const fn has_tls(&self) -> bool {
        #[cfg(feature = "zookeeper-tls")]
        if self.tls.is_some() {
            return true;
        }
        false
    }

    pub(super) async fn connect(
        &self,
        mut connector: zk::Connector,
        servers: &[String],
    ) -> Result<zk::Client, zk::Error> {
        for DigestAuth { user, password } in &self.digests {
            connector = connector.with_auth("digest", format!("{user}:{password}").as_bytes());
        }
        if let Some(DigestAuth { user, password }) = self.sasl.clone() {
            connector = connector.with_sasl(zk::SaslOptions::digest_md5(user, password));
        }
        #[cfg(feature = "zookeeper-tls")]
        if let Some(tls) = self.tls.clone() {
            return Box::pin(connector.with_tls(tls).secure_connect(&servers.join(","))).await;
        }
        Box::pin(connector.connect(&with_addresses(servers).await)).await
    }

    /// The client library retries a failed handshake, so the caller sees only a timeout.
    pub(super) const fn timeout_hint(&self) -> &'static str {
        if self.has_tls() {
            return "; if it is running, check that this is its TLS port and that each side \
                    trusts the other's certificate";
        }
        ""
    }

    #[cfg(feature = "zookeeper-tls")]
    pub(crate) fn with_tls(
        self,
        roots_pem: &[u8],
        identity: Option<TlsIdentity<'_>>,
    ) -> Result<Self, TlsError> {
        // The client library would report unusable certificates only on each connection attempt.
        crate::net::TlsClient::new(roots_pem, identity)?;
        let text = crate::net::pem::normalized;
        let mut tls = zk::TlsOptions::new().with_pem_ca(&text(roots_pem));
        if let Some(identity) = identity {
            identity.require_version_3()?;
            let (chain, key) = (text(identity.chain_pem), text(identity.key_pem));
            tls = tls.and_then(|tls| tls.with_pem_identity(&chain, &key));
        }
        let tls = tls.map_err(|error| TlsError::Unusable(error.to_string()))?;
        // The client library takes no provider, and panics without a default one. An error means that there is one.
        let _ = tokio_rustls::rustls::crypto::aws_lc_rs::default_provider().install_default();
        Ok(Self { tls: Some(tls), ..self })
    }

    #[cfg(not(feature = "zookeeper-tls"))]
    pub(crate) fn with_tls(self, _: &[u8], _: Option<TlsIdentity<'_>>) -> Result<Self, TlsError> {
        let reason = "this build has no TLS for ZooKeeper; rebuild with --features zookeeper-tls";
        Err(TlsError::Unusable(reason.into()))
    }
}
