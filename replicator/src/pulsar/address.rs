//! Names of servers and of topics.

use std::fmt;

use hyper::http::uri::Authority;

use super::error::{PulsarError, one_line};

/// A server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) tls: bool,
}

/// The scheme and the usual port, without TLS and with it.
pub(super) struct Schemes([(&'static str, u16); 2]);

pub(super) const BROKER: Schemes = Schemes([("pulsar", 6650), ("pulsar+ssl", 6651)]);
pub(super) const ADMIN: Schemes = Schemes([("http", 80), ("https", 443)]);

/// No host has them, and what stands beside them is not repeated.
const BESIDE_SECRETS: [char; 4] = ['@', '?', '&', '='];

impl Schemes {
    /// The servers of `scheme://host:port,host:port`, at least one.
    pub(super) fn read(&self, url: &str) -> Result<Vec<Address>, PulsarError> {
        let Self([(plain, _), (secure, _)]) = self;
        let read = || {
            let (scheme, hosts) =
                url.split_once("://").filter(|_| !url.contains(BESIDE_SECRETS))?;
            let (_, usual) = self.0.iter().find(|(known, _)| *known == scheme)?;
            let address = |text: &str| {
                let authority: Authority = text.parse().ok()?;
                let host = Some(authority.host()).filter(|host| !host.is_empty())?;
                let port = match text.strip_prefix(host)? {
                    "" => *usual,
                    port => port.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?,
                };
                let host = host.trim_matches(['[', ']']).to_owned();
                Some(Address { host, port, tls: scheme == *secure })
            };
            hosts.trim_end_matches('/').split(',').map(address).collect::<Option<_>>()
        };
        read().ok_or_else(|| {
            let shown = if url.contains(BESIDE_SECRETS) {
                "(hidden, because it may contain credentials)".into()
            } else {
                one_line(url)
            };
            PulsarError::Config(format!(
                "invalid address {shown}; use {plain}://host:port or {secure}://host:port"
            ))
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The tenant, the namespace and the own name of a topic.
pub(super) fn topic_parts(topic: &str) -> Result<[&str; 3], PulsarError> {
    let is_name = |part: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-=:._".contains(c);
        !part.is_empty() && part.chars().all(allowed)
    };
    let path = topic.strip_prefix("persistent://").unwrap_or_default();
    match path.split('/').collect::<Vec<_>>()[..] {
        [tenant, namespace, own] if is_name(tenant) && is_name(namespace) && !own.is_empty() => {
            Ok([tenant, namespace, own])
        }
        _ => Err(PulsarError::Config(format!(
            "invalid Pulsar topic name {topic}; use persistent://tenant/namespace/topic"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_usual_ports_and_no_password_is_repeated() {
        let read = BROKER.read("pulsar+ssl://a,b:7,[::1]:8/").unwrap();
        assert!(read.iter().all(|address| address.tls));
        let shown: Vec<_> = read.iter().map(Address::to_string).collect();
        assert_eq!(shown, ["a:6651", "b:7", "[::1]:8"]);
        let hosts =
            ["", "a:0", "a:x", "a:70000", "a,", "a/b", ":1", "a:s3cret@a", "a&token=s3cret"];
        for bad in hosts.map(|hosts| format!("pulsar://{hosts}")).into_iter().chain(["a:1".into()])
        {
            let refused = BROKER.read(&bad).unwrap_err().to_string();
            assert!(refused.contains("use pulsar://") && !refused.contains("s3cret"), "{refused}");
        }
    }
}
