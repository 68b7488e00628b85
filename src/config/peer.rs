//! The address of a region behind a peer listener.

use std::fmt;
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use georepl::Error;
use georepl::manager::Remote;
use georepl::peer::{Compression, PeerConfig, PeerRemote, PeerTls, Secret};
use serde::{Deserialize, Serialize};

use super::address::{
    ALLOW_PLAINTEXT, Address, Malformed, SecretOptions, boolean, check_name, normalized, seconds,
    write_suffix,
};

const SECRETS: [&str; 3] = ["ca", "cert", "key"];
const OTHER_OPTIONS: &str =
    "server-name, timeout, keepalive, connections, compression or allow-plaintext";

/// Such as `georepl+tls://host:7650?ca=file:ca.pem&cert=file:west.pem&key=file:west.key#east`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Peer {
    url: String,
    pub(super) secrets: SecretOptions,
    server_name: Option<String>,
    timeout_seconds: Option<NonZeroU16>,
    keepalive_seconds: Option<NonZeroU16>,
    connections: Option<NonZeroU16>,
    compression: Compression,
    allow_plaintext: bool,
    name: Option<String>,
}

impl Peer {
    /// The region's name, if the address has one.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The same address with `#name`, which the client verifies.
    pub(crate) fn with_name(&self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self.clone() }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn absolute(self) -> Self {
        Self { secrets: self.secrets.absolute(), ..self }
    }

    /// A client for this address. It checks the certificates now, and connects on first use.
    pub(crate) fn client(&self) -> Result<PeerRemote, Error> {
        let secret = |name| self.secrets.get(name).map(|at| at.rotating(name)).transpose();
        let [ca, cert, key] = SECRETS.map(secret);
        Ok(PeerRemote::new(self.config([ca?, cert?, key?]))?)
    }

    /// The remote with this name. It connects on first use.
    pub(crate) fn named(&self, name: &str) -> Result<Remote, Error> {
        if let Some(own) = self.name().filter(|own| *own != name) {
            return Err(Error::invalid(format!("the address names region {own}, not {name}")));
        }
        let client = self.with_name(name).client()?;
        let limits = client.limits();
        Ok(Remote::new(name, Arc::new(client)).limits(limits))
    }

    fn config(&self, secrets: [Option<Secret>; 3]) -> PeerConfig {
        let seconds = |count: NonZeroU16| Duration::from_secs(count.get().into());
        let mut config = PeerConfig::new(&self.url);
        if let [Some(ca), Some(cert), Some(key)] = secrets {
            config.tls = Some(PeerTls::new(ca, cert, key));
        }
        config.cluster = self.name().map(Into::into);
        config.server_name = self.server_name.clone();
        config.request_timeout = self.timeout_seconds.map_or(config.request_timeout, seconds);
        config.keep_alive = self.keepalive_seconds.map_or(config.keep_alive, seconds);
        config.connections = self.connections.unwrap_or(config.connections);
        config.compression = self.compression;
        config.allow_plaintext = self.allow_plaintext;
        config
    }

    fn set(&mut self, option @ (name, value): (&str, &str)) -> Result<(), String> {
        let invalid = |valid| format!("{name} in the address must be {valid}");
        let number = || value.parse().map(Some).map_err(|_| invalid("a number from 1 to 65535"));
        match option {
            ("server-name", _) => self.server_name = Some(value.to_owned()),
            ("timeout", _) => self.timeout_seconds = Some(seconds(option)?),
            ("keepalive", _) => self.keepalive_seconds = Some(seconds(option)?),
            ("connections", _) => self.connections = number()?,
            ("compression", "lz4") => self.compression = Compression::Lz4,
            ("compression", "none") => self.compression = Compression::None,
            ("compression", _) => return Err(invalid("lz4 or none")),
            (ALLOW_PLAINTEXT, _) => self.allow_plaintext = boolean(option)?,
            _ => self.secrets.set(option, &SECRETS, OTHER_OPTIONS)?,
        }
        Ok(())
    }

    /// Reads no secret, because another process may be the one that connects.
    fn check(&self) -> Result<(), String> {
        check_name(self.name())?;
        let secrets = SECRETS.map(|name| self.secrets.get(name).map(|_| Secret::Text("".into())));
        if (1..SECRETS.len()).contains(&secrets.iter().flatten().count()) {
            return Err("ca, cert and key in the address must be given together".into());
        }
        self.config(secrets).validate().map_err(|error| error.to_string())
    }
}

impl FromStr for Peer {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let Address { url, mut options, name } = Address::split(text);
        options.pop_if(|option| *option == ("", ""));
        let mut peer = Self { url: normalized(url), name, ..Self::default() };
        options.into_iter().try_for_each(|option| peer.set(option)).map_err(Malformed)?;
        peer.check().map_err(Malformed)?;
        Ok(peer)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        let others = [
            self.server_name.as_ref().map(|name| format!("server-name={name}")),
            self.timeout_seconds.map(|seconds| format!("timeout={seconds}")),
            self.keepalive_seconds.map(|seconds| format!("keepalive={seconds}")),
            self.connections.map(|count| format!("connections={count}")),
            (self.compression == Compression::Lz4).then(|| "compression=lz4".to_owned()),
            self.allow_plaintext.then(|| format!("{ALLOW_PLAINTEXT}=true")),
        ];
        let options = self.secrets.written(&SECRETS).chain(others.into_iter().flatten());
        write_suffix(f, options, self.name())
    }
}

impl TryFrom<String> for Peer {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        text.parse()
    }
}

impl From<Peer> for String {
    fn from(peer: Peer) -> Self {
        peer.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Remote;

    #[test]
    fn address_in_a_request_is_the_text_that_was_written() {
        for text in [
            "georepl://127.0.0.1:7650#east",
            "georepl://localhost,[::1]:7651",
            "georepl://a:1?timeout=9&keepalive=3&connections=2&compression=lz4&allow-plaintext=true",
            "georepl+tls://a:1,b:2?ca=file:/ca&cert=env:C&key=env:K&server-name=east#east",
        ] {
            let remote = Remote::read(text.into()).unwrap();
            assert!(matches!(remote, Remote::Peer(_)));
            let sent = serde_json::to_string(&remote).unwrap();
            assert_eq!(sent, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<Remote>(&sent).unwrap(), remote);
        }
    }

    #[test]
    fn invalid_address_is_refused_without_repeating_a_secret() {
        for (text, because) in [
            ("georepl://10.0.0.1:7650", "10.0.0.1:7650 is not a loopback address"),
            ("georepl://localhost,east.example", "set allow-plaintext=true"),
            ("georepl+ssl://localhost", "use georepl://host:port or georepl+tls://"),
            ("georepl://me:s3cret@localhost", "hidden"),
            ("georepl+tls://a", "needs ca, cert and key"),
            ("georepl+tls://a?ca=env:A", "given together"),
            ("georepl://localhost?ca=env:A&cert=env:C&key=env:K", "need georepl+tls://"),
            ("georepl+tls://a?key=s3cret", "use file:PATH or env:NAME"),
            ("georepl://localhost?s3cret", "unknown option"),
            ("georepl://localhost?compression=s3cret", "lz4 or none"),
            ("georepl://localhost?keepalive=301", "300 s"),
            ("georepl://localhost?connections=0", "1 to 65535"),
            ("georepl://localhost#east?key=s3cret", "put options before it"),
        ] {
            let refused = Remote::read(text.into()).unwrap_err().to_string();
            assert!(refused.contains(because) && !refused.contains("s3cret"), "{text}: {refused}");
        }
    }

    #[test]
    fn name_must_agree_with_the_address() {
        let peer: Peer = "georepl://localhost#east".parse().unwrap();
        assert_eq!(peer.named("east").unwrap().name(), "east");
        assert!(peer.named("north").unwrap_err().to_string().contains("east, not north"));
    }
}
