//! Server addresses and credentials, shared by the peer and Pulsar clients.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, fs};

use georepl_storage::net::permits_plaintext;
use http::uri::Authority;

/// A server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) tls: bool,
}

/// A protocol's scheme and default port, first without TLS and then with it.
pub(crate) struct Schemes(pub(crate) [(&'static str, u16); 2]);

#[derive(Debug, thiserror::Error)]
#[error("invalid address {shown}; use {plain}://host:port or {secure}://host:port")]
pub(crate) struct InvalidAddress {
    shown: String,
    plain: &'static str,
    secure: &'static str,
}

/// A URL with one of these characters is invalid and may contain credentials.
const CREDENTIAL_SEPARATORS: [char; 4] = ['@', '?', '&', '='];

impl Schemes {
    /// Parses `scheme://host:port,host:port`. Returns at least one server.
    pub(crate) fn read(&self, url: &str) -> Result<Vec<Address>, InvalidAddress> {
        let Self([(plain, _), (secure, _)]) = self;
        let read = || {
            let (scheme, hosts) =
                url.split_once("://").filter(|_| !url.contains(CREDENTIAL_SEPARATORS))?;
            let (_, default) = self.0.iter().find(|(known, _)| *known == scheme)?;
            let address = |text: &str| {
                let authority: Authority = text.parse().ok()?;
                let host = Some(authority.host()).filter(|host| !host.is_empty())?;
                let port = match text.strip_prefix(host)? {
                    "" => *default,
                    port => port.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?,
                };
                let host = host.trim_matches(['[', ']']).to_owned();
                Some(Address { host, port, tls: scheme == *secure })
            };
            hosts.trim_end_matches('/').split(',').map(address).collect::<Option<_>>()
        };
        read().ok_or_else(|| {
            let shown = if url.contains(CREDENTIAL_SEPARATORS) {
                "(hidden, because it may contain credentials)".into()
            } else {
                printable(url)
            };
            InvalidAddress { shown, plain, secure }
        })
    }
}

impl Address {
    /// Whether the connection has TLS, stays on loopback, or is allowed to be plaintext.
    pub(crate) fn may_carry_secrets(&self, allow_plaintext: bool) -> bool {
        self.tls || permits_plaintext(&self.host, allow_plaintext)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Makes untrusted text safe for a log line or a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(1000).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// A token, a certificate or a key. `Debug` hides the value.
#[derive(Clone)]
pub enum Secret {
    /// The value.
    Text(Arc<str>),
    /// A file with the value. It is read again for every connection and every new login, so
    /// replacing the file rotates the secret.
    File(PathBuf),
    /// A function that returns the value, or why there is none. It is called whenever a file would
    /// be read, and may block. Its error is logged, so it must not contain the secret.
    Callback(Arc<dyn Fn() -> Result<String, String> + Send + Sync>),
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Text(own), Self::Text(other)) => own == other,
            (Self::File(own), Self::File(other)) => own == other,
            (Self::Callback(own), Self::Callback(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

impl Eq for Secret {}

impl Secret {
    /// Blocks on the file system. `what` names the secret in an error.
    pub(crate) fn read(&self, what: &str) -> Result<String, String> {
        match self {
            Self::Text(text) => Ok(text.to_string()),
            Self::Callback(read) => read(),
            Self::File(path) => fs::read_to_string(path)
                .map(|text| text.trim_start_matches('\u{feff}').to_owned())
                .map_err(|error| {
                    format!("cannot read the {what} from {}: {error}", path.display())
                }),
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text(..)"),
            Self::Callback(_) => f.write_str("Callback(..)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}
