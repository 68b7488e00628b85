//! How a Pulsar cluster is reached, and what it is shown.

use std::sync::Arc;
use std::time::Duration;

use georepl_storage::net::{self, Stream, TlsClient, TlsIdentity};

use super::address::{Address, BROKER, admin_hosts};
use super::error::PulsarError;
use crate::endpoint::Secret;
use crate::schema::SchemaSource;

/// The kernel accepts a connection, however busy the broker is.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The trade-off between order and throughput at a Pulsar remote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Order {
    /// Many entries are in flight. If one is refused while later ones are in flight, it is stored
    /// after them and counts as out of order.
    #[default]
    Pipelined,
    /// One entry is in flight. The order is always kept, at one entry per round trip.
    Strict,
}

/// The settings of a [`PulsarRemote`](crate::pulsar::PulsarRemote).
#[derive(Clone, Debug)]
pub struct PulsarConfig {
    /// `pulsar://host:6650` or `pulsar+ssl://host:6651`, of a broker or a proxy. Several hosts,
    /// separated by commas, are tried in turn.
    pub service_url: String,
    /// The admin API: `http://host:8080` or `https://host:8443`. A remote needs it to create and
    /// check topics, but not to replicate.
    pub admin_url: Option<String>,
    /// The cluster's name. Nothing is sent to a cluster with another name. Default: the name that
    /// the cluster reports.
    pub cluster: Option<Arc<str>>,
    /// The authentication token. Without one, the client certificate in [`tls`](Self::tls)
    /// authenticates, if there is one.
    pub token: Option<Secret>,
    /// For `pulsar+ssl` and `https`. Default: the system's CA certificates.
    pub tls: Option<Tls>,
    /// Allows a token and OAuth2 credentials to reach a host other than loopback without TLS. That
    /// includes the hosts that a lookup, a redirect or an issuer names. Default: false.
    pub allow_plaintext: bool,
    /// Whether a refused entry may be stored after later ones.
    pub order: Order,
    /// The source's schemas. Without them, a message that has a schema is not sent.
    pub schemas: Option<Arc<dyn SchemaSource>>,
    /// The timeout for a login and for each request. Keep it below the replicator's
    /// `open_timeout`, so that errors name their cause. Default: 30 s, as in Pulsar's clients.
    pub request_timeout: Duration,
    /// The silence after which the client sends a ping. It closes the connection after the same
    /// time again. Default: 30 s.
    pub keep_alive: Duration,
    /// The timeout for reading the topic back to find entries that got no receipt. Those that are
    /// not found by then are sent again, and may be stored twice. Keep it below the replicator's
    /// `receipt_timeout`. Default: 15 s.
    pub read_back_timeout: Duration,
}

/// TLS settings, in PEM. The host name in a server's certificate is always verified.
#[derive(Clone, Debug)]
pub struct Tls {
    /// CA certificates for verifying the servers. An empty [`Secret::Text`] stands for the system's.
    pub authorities: Secret,
    /// The client certificate and its key, for servers that require one.
    pub identity: Option<(Secret, Secret)>,
}

impl PulsarConfig {
    /// The defaults, without authentication.
    pub fn new(service_url: impl Into<String>) -> Self {
        Self {
            service_url: service_url.into(),
            admin_url: None,
            cluster: None,
            token: None,
            tls: None,
            allow_plaintext: false,
            order: Order::default(),
            schemas: None,
            request_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(30),
            read_back_timeout: Duration::from_secs(15),
        }
    }

    /// Checks the settings without reading a file or connecting.
    ///
    /// # Errors
    /// [`PulsarError::Config`] for the first invalid setting.
    pub fn validate(&self) -> Result<(), PulsarError> {
        let servers = self.servers()?;
        if self.tls.is_some() && !servers.iter().any(|server| server.tls) {
            let words = "TLS certificates are configured, but no URL uses TLS; use pulsar+ssl://";
            return Err(PulsarError::Config(words.into()));
        }
        if self.token.is_some() {
            self.check_token_transport()?;
        }
        let spans = [
            ("request_timeout", self.request_timeout),
            ("keep_alive", self.keep_alive),
            ("read_back_timeout", self.read_back_timeout),
        ];
        match spans.iter().find(|(_, span)| span.is_zero()) {
            Some((name, _)) => {
                Err(PulsarError::Config(format!("{name} is 0; set a positive duration")))
            }
            None => Ok(()),
        }
    }

    /// The configured brokers and admin hosts.
    fn servers(&self) -> Result<Vec<Address>, PulsarError> {
        let mut servers = BROKER.read(&self.service_url)?;
        if let Some(url) = &self.admin_url {
            servers.extend(admin_hosts(url)?.0);
        }
        Ok(servers)
    }

    /// Fails if a configured server would get the token in clear text.
    pub(super) fn check_token_transport(&self) -> Result<(), PulsarError> {
        let check = |server| self.check_transport("the token", server);
        self.servers()?.iter().try_for_each(check).map_err(PulsarError::Config)
    }

    /// Fails if `secret` would cross a network in clear text on its way to `server`.
    pub(super) fn check_transport(&self, secret: &str, server: &Address) -> Result<(), String> {
        if server.may_carry_secrets(self.allow_plaintext) {
            return Ok(());
        }
        Err(format!(
            "{secret} would be sent without TLS to {server}, which is not a loopback address; use \
             pulsar+ssl:// and https://, or set allow-plaintext=true on a trusted network"
        ))
    }

    /// What a server answers within the time of a request.
    pub(crate) async fn in_time<T>(
        &self,
        address: &Address,
        answer: impl Future<Output = Result<T, PulsarError>>,
    ) -> Result<T, PulsarError> {
        let answer = tokio::time::timeout(self.request_timeout, answer).await;
        answer.unwrap_or_else(|_| Err(silent(address, self.request_timeout)))
    }
}

/// Its TLS handshake has no timeout. `client` is awaited only for an address with TLS.
pub(crate) async fn dial(
    address: &Address,
    client: impl Future<Output = Result<TlsClient, PulsarError>>,
) -> Result<Box<dyn Stream>, PulsarError> {
    let stream =
        tokio::time::timeout(CONNECT_TIMEOUT, net::connect((&*address.host, address.port)));
    let stream = stream.await.map_err(|_| silent(address, CONNECT_TIMEOUT))?;
    let stream = stream.map_err(|error| PulsarError::link(address, error))?;
    if !address.tls {
        return Ok(Box::new(stream));
    }
    let client = client.await?;
    client.connect(address.host.clone(), Box::new(stream)).await.map_err(|error| PulsarError::Tls {
        address: address.to_string(),
        reason: match error.to_string() {
            reason if reason.contains("CaUsedAsEndEntity") => {
                "the server uses a CA's certificate, \
                as a self-signed one usually is; give it one with basicConstraints=CA:FALSE"
                    .into()
            }
            reason if reason.contains("UnknownIssuer") => {
                format!("{reason}; give the server's CA certificate as ca=file:PATH, or as oauth2-ca for an issuer")
            }
            reason => reason,
        },
    })
}

pub(crate) fn silent(address: &Address, span: Duration) -> PulsarError {
    PulsarError::link(address, format_args!("timed out after {:.1} s", span.as_secs_f64()))
}

/// With `trusts_system`, the system's CA certificates count beside those of `tls`.
pub(crate) async fn read_tls(
    tls: Option<&Tls>,
    trusts_system: bool,
) -> Result<TlsClient, PulsarError> {
    let tls = tls.cloned();
    let client = tokio::task::spawn_blocking(move || client(tls.as_ref(), trusts_system)).await;
    client.unwrap_or_else(|error| Err(error.to_string())).map_err(PulsarError::Config)
}

/// Blocks on the file system.
fn client(tls: Option<&Tls>, trusts_system: bool) -> Result<TlsClient, String> {
    let authorities = tls.map(|it| &it.authorities).filter(|it| **it != Secret::Text("".into()));
    let authorities = authorities.map(|it| it.read("CA bundle")).transpose()?;
    let identity = match tls.and_then(|it| it.identity.as_ref()) {
        Some((chain, key)) => Some((chain.read("certificate")?, key.read("key")?)),
        None => None,
    };
    let identity = identity
        .as_ref()
        .map(|(chain, key)| TlsIdentity { chain_pem: chain.as_bytes(), key_pem: key.as_bytes() });
    let client = match authorities.as_deref().map(str::as_bytes) {
        Some(own) if !trusts_system => TlsClient::new(own, identity),
        own => TlsClient::with_system_roots(own, identity),
    };
    client.map_err(|error| error.to_string())
}

pub(crate) async fn read(secret: &Secret, what: &'static str) -> Result<String, PulsarError> {
    let secret = secret.clone();
    let text = tokio::task::spawn_blocking(move || secret.read(what)).await;
    text.unwrap_or_else(|error| Err(error.to_string())).map_err(PulsarError::Config)
}
