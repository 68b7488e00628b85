//! The address of a Pulsar cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use georepl::Error;
use georepl::replicator::pulsar::{
    OAuth2, Order, PulsarConfig, PulsarOptions, PulsarRemote, PulsarSource, SchemaSource, Secret,
    Tls,
};
use serde::{Deserialize, Serialize};

use super::address::{
    ALLOW_PLAINTEXT, Address, Malformed, SecretOptions, boolean, check_name, normalized, scheme,
    seconds, write_suffix,
};
use super::reading::Reading;
use super::secret::Reference;

/// Such as `pulsar+ssl://host:6651?ca=file:ca.pem&token=env:TOKEN#east`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Pulsar {
    url: String,
    pub(super) secrets: SecretOptions,
    admin: Option<String>,
    /// The values of [`OAUTH2`] that are set.
    oauth2: BTreeMap<String, String>,
    allow_plaintext: bool,
    order: Order,
    timeout_seconds: Option<NonZeroU16>,
    options: Box<PulsarOptions>,
    name: Option<String>,
    /// Set by flags or keys, so it is not part of the text.
    pub(crate) reading: Box<Reading>,
}

impl Pulsar {
    /// The cluster's name, if the address has one.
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

    pub(crate) fn has_admin(&self) -> bool {
        self.admin.is_some()
    }

    pub(crate) fn absolute(self) -> Self {
        Self { secrets: self.secrets.absolute(), ..self }
    }

    /// A client for this address. It connects on first use.
    pub(crate) fn remote(
        &self,
        schemas: Option<Arc<dyn SchemaSource>>,
    ) -> Result<PulsarRemote, Error> {
        let config = PulsarConfig { schemas, ..self.config()? };
        Ok(PulsarRemote::with_options(config, self.options()?)?)
    }

    pub(crate) fn token(&self) -> Option<&Reference> {
        self.secrets.get(TOKEN)
    }

    pub(crate) fn oauth2_credentials(&self) -> Option<&Reference> {
        self.secrets.get(OAUTH2_CREDENTIALS)
    }

    fn options(&self) -> Result<PulsarOptions, Error> {
        let secret = |name| self.secrets.get(name).map(|at| at.rotating(name)).transpose();
        let [issuer, audience, scope] = OAUTH2.map(|name| self.oauth2.get(name).cloned());
        let mut options = (*self.options).clone();
        if let Some((issuer, credentials)) = issuer.zip(secret(OAUTH2_CREDENTIALS)?) {
            let oauth2 = options.oauth2.insert(OAuth2::new(issuer, credentials));
            // A `+` separates scopes, as in a URL.
            oauth2.scope = scope.map(|scope| scope.replace('+', " "));
            (oauth2.audience, oauth2.authorities) = (audience, secret(OAUTH2_CA)?);
        }
        Ok(options)
    }

    /// The cluster as a source. It connects on first use.
    pub(crate) fn source(&self) -> Result<Arc<PulsarSource>, Error> {
        let source = PulsarSource::new(self.config()?, self.options()?)?;
        self.reading.apply_to_source(&source).map(|()| source)
    }

    fn config(&self) -> Result<PulsarConfig, Error> {
        let secret = |name| self.secrets.get(name).map(|at| at.rotating(name)).transpose();
        if secret(CA)? == Some(Secret::Text("".into())) {
            return Err(Error::invalid(
                "ca is empty; leave it out to use the system's CA certificates",
            ));
        }
        let identity = secret(CERT)?.zip(secret(KEY)?);
        // An empty text stands for the system's CA certificates.
        let authorities =
            secret(CA)?.or_else(|| identity.as_ref().map(|_| Secret::Text("".into())));
        let mut config = PulsarConfig {
            admin_url: self.admin.clone(),
            cluster: self.name().map(Into::into),
            token: secret(TOKEN)?,
            tls: authorities.map(|authorities| Tls { authorities, identity }),
            allow_plaintext: self.allow_plaintext,
            order: self.order,
            ..PulsarConfig::new(&self.url)
        };
        if let Some(seconds) = self.timeout_seconds {
            config.request_timeout = Duration::from_secs(seconds.get().into());
            config.read_back_timeout = 3 * config.request_timeout;
        }
        Ok(config)
    }

    fn set(&mut self, option: (&str, &str)) -> Result<(), String> {
        match option {
            ("admin", url) => self.admin = Some(normalized(url)),
            ("order", "strict") => self.order = Order::Strict,
            ("order", "pipelined") => self.order = Order::Pipelined,
            ("order", _) => return Err("order in the address must be strict or pipelined".into()),
            ("timeout", _) => self.timeout_seconds = Some(seconds(option)?),
            ("replicator-prefix", prefix) => self.options.replicator_prefix = prefix.into(),
            ("subscription-prefix", prefix) => {
                self.options.subscription_prefix = Some(prefix.into())
            }
            ("listener", name) => self.options.listener = Some(name.into()),
            (ALLOW_PLAINTEXT, _) => self.allow_plaintext = boolean(option)?,
            ("trust-name", _) => self.options.trust_name = boolean(option)?,
            ("accept-filtered", _) => self.options.accept_filtered = boolean(option)?,
            ("accept-quota", _) => self.options.accept_quota = boolean(option)?,
            ("payload-processors", "none") => self.options.assume_no_payload_processors = true,
            ("payload-processors", _) => {
                return Err("payload-processors in the address can only be none".into());
            }
            ("connections", count) => {
                self.options.connections =
                    count.parse().map_err(|_| "connections in the address must be 1 to 65535")?;
            }
            ("admin-rate", rate) => {
                let invalid = |_| "admin-rate in the address must be 1 or more requests per second";
                self.options.admin_rate = Some(rate.parse().map_err(invalid)?);
            }
            (name, value) if OAUTH2.contains(&name) => {
                let value = if name == OAUTH2[0] { normalized(value) } else { value.into() };
                self.oauth2.insert(name.into(), value);
            }
            _ => self.secrets.set(option, &SECRETS, OTHER_OPTIONS)?,
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let forms = "use pulsar://host:6650 or pulsar+ssl://host:6651";
        match scheme(&self.url) {
            Some("pulsar" | "pulsar+ssl") => {}
            Some(other) => return Err(format!("unknown scheme {other:?} for Pulsar; {forms}")),
            None => return Err(forms.into()),
        }
        self.secrets.check_pair(CERT, KEY)?;
        let has = |name| self.oauth2.contains_key(name) || self.secrets.get(name).is_some();
        let uses_oauth2 = !self.oauth2.is_empty() || has(OAUTH2_CREDENTIALS) || has(OAUTH2_CA);
        if uses_oauth2 && !(has(OAUTH2[0]) && has(OAUTH2_CREDENTIALS)) {
            return Err("OAuth2 needs oauth2-issuer=URL and oauth2-credentials=file:PATH".into());
        }
        check_name(self.name())
    }
}

impl FromStr for Pulsar {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let Address { url, mut options, name } = Address::split(text);
        // Pulsar addresses have always allowed a trailing `?` or `&`.
        options.pop_if(|option| *option == ("", ""));
        let (secrets, order) = Default::default();
        let mut pulsar = Self {
            url: normalized(url),
            secrets,
            admin: None,
            allow_plaintext: false,
            oauth2: BTreeMap::new(),
            timeout_seconds: None,
            options: Box::default(),
            reading: Box::default(),
            order,
            name,
        };
        options.into_iter().try_for_each(|option| pulsar.set(option)).map_err(Malformed)?;
        pulsar.check().map_err(Malformed)?;
        Ok(pulsar)
    }
}

impl fmt::Display for Pulsar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        let admin = self.admin.iter().map(|url| format!("admin={url}"));
        let order = (self.order == Order::Strict).then(|| "order=strict".to_owned());
        let timeout = self.timeout_seconds.map(|seconds| format!("timeout={seconds}"));
        let (options, default) = (&self.options, PulsarOptions::default());
        let others = [
            order,
            timeout,
            options.listener.as_ref().map(|name| format!("listener={name}")),
            (options.replicator_prefix != default.replicator_prefix)
                .then(|| format!("replicator-prefix={}", options.replicator_prefix)),
            options
                .subscription_prefix
                .as_ref()
                .map(|prefix| format!("subscription-prefix={prefix}")),
            options.accept_filtered.then(|| "accept-filtered=true".to_owned()),
            options.accept_quota.then(|| "accept-quota=true".to_owned()),
            options.assume_no_payload_processors.then(|| "payload-processors=none".to_owned()),
            options.trust_name.then(|| "trust-name=true".to_owned()),
            (options.connections != default.connections)
                .then(|| format!("connections={}", options.connections)),
            options.admin_rate.map(|rate| format!("admin-rate={rate}")),
            self.allow_plaintext.then(|| format!("{ALLOW_PLAINTEXT}=true")),
        ];
        let oauth2 = self.oauth2.iter().map(|(name, value)| format!("{name}={value}"));
        let options = self.secrets.written(&SECRETS).chain(oauth2).chain(admin);
        let options = options.chain(others.into_iter().flatten());
        write_suffix(f, options, self.name())
    }
}

impl TryFrom<String> for Pulsar {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        text.parse()
    }
}

impl From<Pulsar> for String {
    fn from(pulsar: Pulsar) -> Self {
        pulsar.to_string()
    }
}

const TOKEN: &str = "token";
const CA: &str = "ca";
const CERT: &str = "cert";
const KEY: &str = "key";
const OAUTH2_CREDENTIALS: &str = "oauth2-credentials";
const OAUTH2_CA: &str = "oauth2-ca";
const OAUTH2: [&str; 3] = ["oauth2-issuer", "oauth2-audience", "oauth2-scope"];
const SECRETS: [&str; 6] = [CA, CERT, KEY, TOKEN, OAUTH2_CREDENTIALS, OAUTH2_CA];
const OTHER_OPTIONS: &str = "oauth2-issuer, oauth2-audience, oauth2-scope, admin, admin-rate, allow-plaintext, order, timeout, listener, replicator-prefix, subscription-prefix, accept-filtered, accept-quota, payload-processors, trust-name or connections";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Remote;

    #[test]
    fn remote_in_a_request_is_the_text_that_was_written() {
        for text in [
            "/data/east",
            "zk://a:2181/ledgers#east",
            "pulsar://a:6650,b:6650",
            "pulsar://a?token=env:T&allow-plaintext=true#east",
            "pulsar://a?oauth2-credentials=file:/k&oauth2-ca=env:C&oauth2-issuer=https://i/r&oauth2-scope=a+b",
            "pulsar://a?listener=l&replicator-prefix=r&subscription-prefix=s&accept-quota=true&payload-processors=none&trust-name=true&connections=2&admin-rate=50#east",
            "pulsar+ssl://a?ca=file:/ca&cert=env:C&key=env:K&token=file:/t&admin=https://a:8443&order=strict&timeout=9#east",
        ] {
            let remote = Remote::read(text.into()).unwrap();
            assert_eq!(matches!(remote, Remote::Pulsar(_)), text.starts_with("pulsar"));
            let sent = serde_json::to_string(&remote).unwrap();
            assert_eq!(sent, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<Remote>(&sent).unwrap(), remote);
        }
    }

    #[test]
    fn schemes_and_units_are_normalized() {
        for (text, expected) in [
            (
                "PULSAR+SSL://A?admin=HTTPS://B&timeout=1m#East",
                "pulsar+ssl://A?admin=https://B&timeout=60#East",
            ),
            ("pulsar://a?token=FILE:/T", "pulsar://a?token=file:/T"),
            (
                "GeoRepl://localhost?timeout=5s&keepalive=9",
                "georepl://localhost?timeout=5&keepalive=9",
            ),
            ("ZK://a:2181/Ledgers#west", "zk://a:2181/Ledgers#west"),
        ] {
            assert_eq!(serde_json::json!(Remote::read(text.into()).unwrap()), expected);
        }
    }

    #[test]
    fn trailing_separator_is_allowed() {
        for text in ["pulsar://a", "pulsar://a?order=strict"] {
            let separator = if text.contains('?') { '&' } else { '?' };
            assert_eq!(format!("{text}{separator}").parse::<Pulsar>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn what_cannot_be_meant_is_refused_and_no_secret_repeated() {
        for (text, because) in [
            ("pulsar://a?token=s3cret", "token in the address: use file:PATH or env:NAME"),
            ("pulsar://a?s3cret", "unknown option"),
            ("pulsar://a?token=env:A&token=env:B", "twice"),
            ("pulsar://a?order=s3cret", "strict or pipelined"),
            ("pulsar://a?timeout=500ms", "whole seconds"),
            ("pulsar+ssl://a?ca=env:A&key=env:K", "given together"),
            ("pulsar://a#east?token=s3cret", "put options before it"),
            ("pulsar://a?trust-name=s3cret", "true or false"),
            ("pulsar://a?payload-processors=s3cret", "can only be none"),
            ("pulsar://a?allow-plaintext=s3cret", "true or false"),
            ("pulsar://a?connections=0", "1 to 65535"),
            ("pulsar://a?admin-rate=0", "requests per second"),
            ("pulsar://a?oauth2-credentials=s3cret", "use file:PATH or env:NAME"),
            ("pulsar://a?oauth2-audience=s3cret", "needs oauth2-issuer"),
            ("pulsar://a#", "invalid cluster name"),
        ] {
            let refused = Remote::read(text.into()).unwrap_err().to_string();
            assert!(refused.contains(because) && !refused.contains("s3cret"), "{text}: {refused}");
        }
    }
}
