//! The settings of a listener, and the access decisions that follow from them.

use std::net::SocketAddr;
use std::time::Duration;

use georepl_storage::net::{LastUsable, is_loopback_ip};

use crate::peer::access::Access;
use crate::peer::buffer::Buffer;
use crate::peer::error::PeerError;
use crate::peer::tls::{self, PeerTls, ServerTls};

/// The settings of a [`PeerListener`](super::PeerListener).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ListenerConfig {
    /// Port 0 picks a free port.
    pub address: SocketAddr,
    /// Enables mutual TLS. Without it, the listener believes the name that a client gives.
    pub tls: Option<PeerTls>,
    /// Allows listening without TLS. Loopback needs this too, because every local user can connect there.
    pub allow_plaintext: bool,
    /// The allow list. `None` lets every peer write every topic, and is valid only with TLS on loopback.
    pub access: Option<Access>,
    /// The resource limits.
    pub limits: ListenerLimits,
}

/// The limits of a listener. It refuses at once what exceeds them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerLimits {
    /// Established connections, up to an eighth of the process's limit on open files. Default 64.
    pub connections: u32,
    /// Open sessions of all connections together. Default 65,536.
    pub topics: u32,
    /// The largest frame after decompression, which bounds the largest entry. Default 20 MiB.
    pub frame_bytes: u32,
    /// Received entries per connection that are not durable yet. One topic gets up to 3/8 of it.
    /// Default 128 MiB.
    pub buffer_bytes: u32,
    /// The time from accepting a connection to the end of its handshake. Default 10 s.
    pub handshake_timeout: Duration,
}

impl Default for ListenerLimits {
    fn default() -> Self {
        Self {
            connections: 64,
            topics: 65_536,
            frame_bytes: 20 << 20,
            buffer_bytes: 128 << 20,
            handshake_timeout: Duration::from_secs(10),
        }
    }
}

impl ListenerConfig {
    /// The default limits. The settings are valid once they have [`access`](Self::access), and either
    /// [`tls`](Self::tls) or [`allow_plaintext`](Self::allow_plaintext).
    pub fn new(address: SocketAddr) -> Self {
        let limits = ListenerLimits::default();
        Self { address, tls: None, allow_plaintext: false, access: None, limits }
    }

    /// Checks the settings and the certificate files. Binds nothing.
    ///
    /// # Errors
    /// [`PeerError::Config`] names the first invalid setting.
    pub fn validate(&self) -> Result<(), PeerError> {
        Policy::new(self).map(drop)
    }

    fn check(&self) -> Result<(), String> {
        let Self { address, limits, .. } = self;
        if self.tls.is_none() && !self.allow_plaintext {
            return Err(format!(
                "without TLS, any client that reaches {address} can claim any peer's name, also another \
                 user of this machine; set ca, cert and key, or if all such clients are trusted, \
                 allow_plaintext = true (--allow-plaintext) and an allow list"
            ));
        }
        if self.access.is_none() && !(self.tls.is_some() && is_loopback_ip(address.ip())) {
            return Err(format!(
                "{address} needs an allow list, because it has no TLS or is beyond loopback; name \
                 each peer's topics, as in allow.west = \"orders\" (--allow west=orders)"
            ));
        }
        for (name, count) in [("connections", limits.connections), ("topics", limits.topics)] {
            if !(1..=1_000_000).contains(&count) {
                return Err(format!(
                    "the limit on {name} is {count}; set it to between 1 and 1000000"
                ));
            }
        }
        if limits.handshake_timeout.is_zero() {
            return Err("handshake_timeout is 0; set a positive duration".into());
        }
        Buffer::check(limits.frame_bytes, limits.buffer_bytes)
    }
}

/// The settings that a reload replaces.
pub(super) struct Policy {
    /// The files, and the last usable settings that they contained.
    tls: Option<(PeerTls, LastUsable<ServerTls>)>,
    access: Option<Access>,
}

impl Policy {
    pub(super) fn new(config: &ListenerConfig) -> Result<Self, PeerError> {
        config.check().map_err(PeerError::Config)?;
        let tls = match &config.tls {
            Some(files) => {
                Some((files.clone(), LastUsable::new("certificates", Some(files.server()?))))
            }
            None => None,
        };
        Ok(Self { tls, access: config.access.clone() })
    }

    /// Reads the certificate files again. During a rotation they may not match for a moment.
    pub(super) async fn tls(&self) -> Option<ServerTls> {
        let (files, last_usable) = self.tls.as_ref()?;
        let files = files.clone();
        let tls = last_usable.update("the peer listener", tls::load(move || files.server()).await);
        Some(tls.expect("the policy starts with usable certificates"))
    }

    pub(super) fn allows_peer(&self, cluster: &str) -> bool {
        self.access.as_ref().is_none_or(|access| access.allows_peer(cluster))
    }

    pub(super) fn allows_topic(&self, cluster: &str, topic: &str) -> bool {
        self.access.as_ref().is_none_or(|access| access.allows_topic(cluster, topic))
    }
}
