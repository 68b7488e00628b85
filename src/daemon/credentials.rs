//! Judges the certificates and tokens of a configuration, and keeps refused content from the connections.
//!
//! Connections read their secret files again, so that replacing a file rotates the secret. In the daemon they read
//! through a [`Credential`], which passes new content on only if `run --check` would accept it. A file that fails a
//! reload therefore changes nothing.

use std::sync::{Arc, Weak};

use georepl::Error;
use georepl::storage::net::LastUsable;

use super::certificates::{self, Configured, Regions};
use crate::config::file::Config;
use crate::config::{Reference, Remote, Secret};

/// The credentials of one configuration.
pub(super) struct Credentials(Vec<Arc<Credential>>);

/// The credentials that clients and listeners use. A client that a reload keeps also keeps its credentials.
#[derive(Default)]
pub(super) struct CredentialsInUse(Vec<Weak<Credential>>);

/// The files that are judged and replaced together: a CA bundle, a certificate with its key, or a token.
struct Credential {
    /// Such as `listener.cert` or `remote.east.token`.
    key: String,
    kind: Kind,
    /// One content for each file.
    accepted: LastUsable<Vec<Secret>>,
}

enum Kind {
    Certificate(Configured, Regions),
    Token(Reference),
    OAuth2(Reference),
}

impl Credentials {
    /// Makes the configuration's secret files supply only accepted content. Their present content counts as accepted,
    /// because the daemon also starts with an unusable secret.
    pub(super) fn attach_to(config: &mut Config) -> Self {
        let all = Vec::from_iter(listed(config).map(|(key, kind)| Credential::new(key, kind)));
        for credential in &all {
            for (index, key) in credential.keys().enumerate() {
                let Some(reference) = config.rotating_secret_mut(&key) else { continue };
                let credential = credential.clone();
                reference.supply_with(move || Ok(credential.current()?[index].expose().to_owned()));
            }
        }
        Self(all)
    }

    /// Fails for the first credential that no connection could use, and returns warnings. It makes no connection, so
    /// it cannot tell whether the other side accepts them.
    pub(super) fn check(&self, config: &Config) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        for Credential { key, kind, .. } in self.0.iter().map(Arc::as_ref) {
            let verdict = kind.read().and_then(|contents| kind.judge(&contents));
            let doubt = verdict.map_err(|why| config.error(key, why))?;
            warnings.extend(doubt.map(|doubt| format!("{key}: {doubt}")));
        }
        Ok(warnings)
    }
}

impl CredentialsInUse {
    pub(super) fn add(&mut self, credentials: &Credentials) {
        self.0.retain(|credential| credential.strong_count() > 0);
        self.0.extend(credentials.0.iter().map(Arc::downgrade));
    }

    /// Accepts the files as they are now. Without this, a client that has not reconnected since a rotation would fall
    /// back to the content from before it.
    pub(super) fn refresh(&self) {
        for credential in self.0.iter().filter_map(Weak::upgrade) {
            // A connection reports the error.
            let _ = credential.current();
        }
    }
}

fn listed(config: &Config) -> impl Iterator<Item = (String, Kind)> {
    let regions = Regions::of(config);
    let certificates = certificates::configured(config).into_iter().map(move |certificate| {
        (certificate.key.clone(), Kind::Certificate(certificate, regions.clone()))
    });
    let mut logins = Vec::new();
    for (table, address) in config.addresses() {
        let Remote::Pulsar(address) = address else { continue };
        if let Some(token) = address.token() {
            logins.push((format!("{table}.token"), Kind::Token(token.clone())));
        }
        if let Some(key_file) = address.oauth2_credentials() {
            logins.push((format!("{table}.oauth2-credentials"), Kind::OAuth2(key_file.clone())));
        }
    }
    certificates.chain(logins)
}

impl Credential {
    fn new(key: String, kind: Kind) -> Arc<Self> {
        let what = match kind {
            Kind::Certificate(..) => "certificates",
            Kind::Token(_) => "token",
            Kind::OAuth2(_) => "OAuth2 credentials",
        };
        Arc::new(Self { key, accepted: LastUsable::new(what, kind.read().ok()), kind })
    }

    /// The configuration's key for each of the files.
    fn keys(&self) -> impl Iterator<Item = String> {
        let private_key = match &self.kind {
            Kind::Certificate(Configured { private_key: Some(_), .. }, _) => {
                self.key.strip_suffix("cert").map(|start| format!("{start}key"))
            }
            _ => None,
        };
        [self.key.clone()].into_iter().chain(private_key)
    }

    /// The files' content if that is usable, and otherwise the previous content. Blocks on the file system.
    fn current(&self) -> Result<Vec<Secret>, String> {
        let read = self.kind.read().and_then(|contents| match self.accepted.is(&contents) {
            true => Ok(contents),
            false => self.kind.judge(&contents).map(|_| contents),
        });
        self.accepted.update(&self.key, read)
    }
}

impl Kind {
    fn read(&self) -> Result<Vec<Secret>, String> {
        let content = match self {
            Self::Certificate(certificate, _) => return certificate.read(),
            Self::Token(reference) => reference.fetch("token"),
            Self::OAuth2(reference) => reference.fetch("OAuth2 credentials"),
        };
        content.map(|content| vec![content]).map_err(|error| error.to_string())
    }

    /// Fails for unusable contents, and returns a warning for doubtful ones.
    fn judge(&self, contents: &[Secret]) -> Result<Option<String>, String> {
        let text = contents[0].expose().trim();
        match self {
            Self::Certificate(certificate, regions) => certificate.judge(contents, regions),
            Self::Token(at) if text.is_empty() => Err(format!(
                "{at} is empty; put the token there, or remove token= if the cluster has no authentication"
            )),
            Self::Token(at) if text.contains(char::is_control) => {
                Err(format!("{at} has more than one line, or binary data; it needs only the token"))
            }
            Self::OAuth2(at) if !is_key_file(text) => {
                Err(format!("{at} must be JSON with client_id and client_secret"))
            }
            Self::Token(_) | Self::OAuth2(_) => Ok(None),
        }
    }
}

fn is_key_file(text: &str) -> bool {
    let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    ["client_id", "client_secret"].iter().all(|name| json[name].is_string())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use georepl_tests::certificates::Authority;

    use super::*;

    #[test]
    fn connections_get_no_content_that_the_check_refuses() {
        let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let at = format!("file:{}/", directory.path().display());
        let text = "source = 'pulsar+ssl://w?admin=https://w&token=@token&ca=@ca#west'\n\
            remote.east.url = 'georepl+tls://e?ca=@ca&cert=@cert&key=@key'\n\
            remote.north.url = 'pulsar+ssl://n?cert=@cert&key=@key&oauth2-issuer=https://i&\
            oauth2-credentials=@json&oauth2-ca=@ca'\n\
            listener = { listen = '[::1]:1', ca = '@ca', cert = '@cert', key = '@key' }\n\
            http = { listen = '[::1]:2', cert = '@cert', key = '@key' }";
        let write = |files: &[(&str, &str)]| {
            files
                .iter()
                .for_each(|(name, text)| fs::write(directory.path().join(name), text).unwrap());
        };
        let (ca, (cert, key)) = (authority.pem(), authority.issue(&["west"]));
        let json = r#"{"client_id": "a", "client_secret": "b"}"#;
        let good = [("ca", &*ca), ("cert", &cert), ("key", &key), ("token", "t"), ("json", json)];
        write(&good);
        let text = text.replace('@', &at);
        let mut config = Config::parse(Path::new("g.toml"), text.as_bytes()).unwrap();
        let credentials = Credentials::attach_to(&mut config);
        let keys = Vec::from_iter(credentials.0.iter().flat_map(|each| each.keys()));
        assert_eq!(keys.len(), 14);
        let supplied = |config: &mut Config| {
            let current = |key: &String| config.rotating_secret_mut(key).unwrap().current("secret");
            Vec::from_iter(keys.iter().map(current).map(Result::unwrap))
        };
        let before = supplied(&mut config);

        let (expired, other) = (authority.issue_expired(&["west"]), authority.issue(&["west"]));
        let damaged = format!("{ca}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
        for (files, cause) in [
            (&[("ca", &ca[..300])][..], "cut off"),
            (&[("ca", &damaged)], "damaged certificate"),
            (&[("ca", &expired.0)], "expired"),
            (&[("cert", &expired.0), ("key", &expired.1)], "expired"),
            (&[("key", &other.1)], "belongs to another certificate"),
            (&[("token", "\n")], "is empty"),
            (&[("token", "two\nlines")], "more than one line"),
            (&[("json", &json[..20])], "must be JSON"),
        ] {
            write(files);
            let refusal = credentials.check(&config).unwrap_err().to_string();
            assert!(refusal.contains(cause), "{refusal}");
            assert!(supplied(&mut config) == before, "{cause}");
            write(&good);
        }

        let (new_ca, json) = (Authority::new().pem(), json.replace('b', "c"));
        write(&[("ca", &new_ca), ("cert", &other.0), ("key", &other.1)]);
        write(&[("token", "new"), ("json", &json)]);
        assert!(supplied(&mut config).iter().zip(&before).all(|(new, old)| new != old));
    }
}
