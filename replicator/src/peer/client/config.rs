//! The settings of a client.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use crate::endpoint::{Address, Schemes};
use crate::peer::error::PeerError;
use crate::peer::heartbeat::KEEP_ALIVE_RANGE;
use crate::peer::tls::PeerTls;
use crate::peer::wire::Compression;

const SCHEMES: Schemes = Schemes([("georepl", 7650), ("georepl+tls", 7650)]);

/// The settings of a [`PeerRemote`](super::PeerRemote).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerConfig {
    /// `georepl://host:7650` or `georepl+tls://host:7650`. With several hosts, separated by commas,
    /// a session tries each in turn until one opens its topic.
    pub url: String,
    /// The remote region's name. The client sends nothing to a region with another name. Default:
    /// the name of the first region that responds.
    pub cluster: Option<Arc<str>>,
    /// Required for `georepl+tls://`.
    pub tls: Option<PeerTls>,
    /// The name to expect in the listener's certificate. Default: the host.
    pub server_name: Option<String>,
    /// Allows `georepl://` to a host other than loopback.
    pub allow_plaintext: bool,
    /// Default: none.
    pub compression: Compression,
    /// The number of connections per host. Each topic uses one of them. Default 1.
    pub connections: NonZeroU16,
    /// The time to connect and complete the handshake. Default 5 s.
    pub request_timeout: Duration,
    /// Either side closes a connection after receiving nothing for this long. From 100 ms to 5
    /// minutes; default 15 s.
    pub keep_alive: Duration,
}

impl PeerConfig {
    /// The defaults for this URL.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            cluster: None,
            tls: None,
            server_name: None,
            allow_plaintext: false,
            compression: Compression::None,
            connections: NonZeroU16::MIN,
            request_timeout: Duration::from_secs(5),
            keep_alive: Duration::from_secs(15),
        }
    }

    /// Checks the settings without reading a file or connecting.
    ///
    /// # Errors
    /// [`PeerError::Config`] names the first invalid setting.
    pub fn validate(&self) -> Result<(), PeerError> {
        self.hosts().map(drop)
    }

    pub(super) fn hosts(&self) -> Result<Vec<Address>, PeerError> {
        let invalid = |message: &str| Err(PeerError::Config(message.to_owned()));
        let hosts =
            SCHEMES.read(&self.url).map_err(|error| PeerError::Config(error.to_string()))?;
        match (hosts[0].tls, &self.tls) {
            (true, None) => return invalid("georepl+tls:// needs ca, cert and key"),
            (false, Some(_)) => return invalid("certificates need georepl+tls://, not georepl://"),
            (false, None) if self.server_name.is_some() => {
                return invalid("a server name needs georepl+tls://, not georepl://");
            }
            _ => {}
        }
        if let Some(host) = hosts.iter().find(|host| !host.may_carry_secrets(self.allow_plaintext))
        {
            return invalid(&format!(
                "{host} is not a loopback address; use georepl+tls://, or set allow-plaintext=true \
                 on a trusted network"
            ));
        }
        if !(KEEP_ALIVE_RANGE.0..=KEEP_ALIVE_RANGE.1).contains(&self.keep_alive) {
            return invalid("the keepalive timeout must be between 100 ms and 300 s");
        }
        if self.request_timeout.is_zero() {
            return invalid("request_timeout is 0; set a positive duration");
        }
        Ok(hosts)
    }
}
