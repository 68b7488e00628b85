//! The options after the `?` in a cluster's address.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use georepl::storage::wire::{TlsClient, TlsError, TlsIdentity};
use georepl::storage::{BookKeeperConfig, BookKeeperConnector, DigestAuth, MetadataServiceUri};

use super::reference::Reference;
use georepl::Error;

const LOGIN: &str = "login";
const SASL: &str = "sasl";
/// CA certificates, client certificate and client key.
const ZOOKEEPER_TLS: [&str; 3] = ["zk-ca", "zk-cert", "zk-key"];
const BOOKIE_TLS: [&str; 3] = ["bookie-ca", "bookie-cert", "bookie-key"];
const BOOKIE_NAME: &str = "bookie-name";
const FRAME_SIZE: &str = "bookie-frame-size";

/// The upper bound keeps an entry within one message on the control socket.
const FRAME_SIZES: RangeInclusive<usize> = 1 << 10..=120 << 20;

/// The options whose values are secret references.
fn secret_options() -> impl Iterator<Item = &'static str> {
    [LOGIN, SASL].into_iter().chain(ZOOKEEPER_TLS).chain(BOOKIE_TLS)
}

/// How to connect to a cluster. The process that connects reads the secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    secrets: BTreeMap<&'static str, Reference>,
    /// The name in every bookie's certificate, if it is not the host name.
    bookie_name: Option<String>,
    pub(super) frame_bytes_max: Option<usize>,
}

impl Access {
    /// Reads `name=value&name=value`. Errors omit the value, which may be a secret.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let mut access = Self::default();
        text.split('&').try_for_each(|option| access.set(option))?;
        access.check().map(|()| access)
    }

    fn set(&mut self, option: &str) -> Result<(), String> {
        match option.split_once('=').unwrap_or((option, "")) {
            (BOOKIE_NAME, "") => return Err(format!("{BOOKIE_NAME} in the address has no name")),
            (BOOKIE_NAME, name) => self.bookie_name = Some(name.to_owned()),
            (FRAME_SIZE, bytes) => {
                let Some(bytes) = bytes.parse().ok().filter(|n| FRAME_SIZES.contains(n)) else {
                    let (min, max) = FRAME_SIZES.into_inner();
                    return Err(format!("{FRAME_SIZE} must be a number of bytes, {min} to {max}"));
                };
                self.frame_bytes_max = Some(bytes);
            }
            (name, value) => {
                let Some(name) = secret_options().find(|known| *known == name) else {
                    return Err(format!(
                        "the address has no option of this name; use {}, {BOOKIE_NAME} or {FRAME_SIZE}",
                        secret_options().collect::<Vec<_>>().join(", ")
                    ));
                };
                let value = value.parse().map_err(|why| format!("{name} in the address: {why}"))?;
                if self.secrets.insert(name, value).is_some() {
                    return Err(format!("{name} is twice in the address"));
                }
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let has = |name| self.secrets.contains_key(name);
        for ([ca, cert, key], name) in [(ZOOKEEPER_TLS, &None), (BOOKIE_TLS, &self.bookie_name)] {
            if has(cert) != has(key) {
                return Err(format!("{cert} and {key} in the address need each other"));
            }
            if (has(cert) || name.is_some()) && !has(ca) {
                return Err(format!("the address has no {ca}; TLS needs the CA certificates"));
            }
        }
        Ok(())
    }

    /// Reads the secrets and applies all options.
    pub(super) fn connector(&self, uri: MetadataServiceUri) -> Result<BookKeeperConnector, Error> {
        let config = self.config(uri)?;
        // Existing ACLs may name the login with its file's byte order mark and `\r`.
        let verbatim = self.login(LOGIN, Reference::fetch_verbatim)?;
        let verbatim = verbatim.filter(|login| Some(login) != config.metadata.digest_auth.as_ref());
        let mut connector = BookKeeperConnector::new(config);
        if let Some(login) = verbatim {
            connector = connector.digest_auth(login);
        }
        if let Some(login) = self.login(SASL, Reference::fetch)? {
            connector = connector.sasl_digest(login);
        }
        if let Some(pem) = self.pem(ZOOKEEPER_TLS)? {
            connector =
                connector.zookeeper_tls(pem.ca.as_bytes(), pem.identity()).map_err(usage)?;
        }
        if let Some(bytes) = self.frame_bytes_max {
            connector = connector.frame_bytes_max(bytes);
        }
        Ok(connector)
    }

    fn config(&self, uri: MetadataServiceUri) -> Result<BookKeeperConfig, Error> {
        let mut config = BookKeeperConfig::new(uri);
        config.metadata.digest_auth = self.login(LOGIN, Reference::fetch)?;
        if let Some(pem) = self.pem(BOOKIE_TLS)? {
            let client = TlsClient::new(pem.ca.as_bytes(), pem.identity()).map_err(usage)?;
            config.bookies.tls = Some(match &self.bookie_name {
                Some(name) => client.with_server_name(name).map_err(usage)?,
                None => client,
            });
        }
        Ok(config)
    }

    fn login(
        &self,
        option: &str,
        fetch: fn(&Reference, &str) -> Result<String, Error>,
    ) -> Result<Option<DigestAuth>, Error> {
        let Some(reference) = self.secrets.get(option) else { return Ok(None) };
        let login = fetch(reference, "login")?;
        let (user, password) = login.split_once(':').ok_or_else(|| {
            Error::invalid(format!("the login in {reference} is not user:password"))
        })?;
        Ok(Some(DigestAuth { user: user.to_owned(), password: password.to_owned() }))
    }

    fn pem(&self, [ca, cert, key]: [&str; 3]) -> Result<Option<Pem>, Error> {
        let fetch = |name| self.secrets.get(name).map(|secret| secret.fetch(name)).transpose();
        let Some(ca) = fetch(ca)? else { return Ok(None) };
        Ok(Some(Pem { ca, identity: fetch(cert)?.zip(fetch(key)?) }))
    }

    /// Makes file paths absolute, for a process with another working directory.
    pub(super) fn absolute(self) -> Self {
        let secrets = self.secrets.into_iter().map(|(name, secret)| (name, secret.absolute()));
        Self { secrets: secrets.collect(), ..self }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = secret_options()
            .filter_map(|name| Some(format!("{name}={}", self.secrets.get(name)?)))
            .chain(self.bookie_name.iter().map(|name| format!("{BOOKIE_NAME}={name}")))
            .chain(self.frame_bytes_max.map(|bytes| format!("{FRAME_SIZE}={bytes}")));
        for (index, option) in options.enumerate() {
            write!(f, "{}{option}", if index == 0 { '?' } else { '&' })?;
        }
        Ok(())
    }
}

/// The contents of one set of TLS files.
struct Pem {
    ca: String,
    identity: Option<(String, String)>,
}

impl Pem {
    fn identity(&self) -> Option<TlsIdentity<'_>> {
        let (chain, key) = self.identity.as_ref()?;
        Some(TlsIdentity { chain_pem: chain.as_bytes(), key_pem: key.as_bytes() })
    }
}

fn usage(error: TlsError) -> Error {
    Error::invalid(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_shown_as_they_are_read() {
        for text in [
            "login=env:LOGIN",
            "sasl=env:S&zk-ca=env:A&zk-cert=env:C&zk-key=env:K&bookie-frame-size=8388608",
            "bookie-ca=file:/a/ca.pem",
            "login=file:/l&bookie-ca=env:CA&bookie-cert=file:/c&bookie-key=file:/k&bookie-name=bk",
        ] {
            assert_eq!(Access::read(text).unwrap().to_string(), format!("?{text}"));
        }
        assert_eq!(Access::default().to_string(), "");
    }

    #[test]
    fn what_cannot_be_meant_is_refused_and_no_secret_repeated() {
        for (text, because) in [
            ("", "no option of this name"),
            ("user=env:USER", "no option of this name"),
            ("login=bk:s3cret", "login in the address: write file:PATH or env:NAME"),
            ("s3cret", "no option of this name"),
            ("login=env:A&login=env:B", "twice"),
            ("bookie-ca=env:A&bookie-key=env:K", "need each other"),
            ("bookie-cert=env:A&bookie-key=env:K", "no bookie-ca"),
            ("sasl=bk:s3cret", "sasl in the address: write file:PATH or env:NAME"),
            ("zk-ca=env:A&zk-cert=env:C", "need each other"),
            ("zk-cert=env:C&zk-key=env:K", "no zk-ca"),
            ("bookie-frame-size=8", "number of bytes, 1024 to 125829120"),
            ("bookie-frame-size=8MB", "number of bytes"),
            ("bookie-name=bk", "no bookie-ca"),
            ("bookie-ca=env:A&bookie-name=", "has no name"),
        ] {
            let refused = Access::read(text).unwrap_err();
            assert!(refused.contains(because), "{text}: {refused}");
            assert!(!refused.contains("s3cret"), "{refused}");
        }
    }

    #[test]
    fn login_and_certificates_are_fetched_when_they_are_needed() {
        let uri: MetadataServiceUri = "zk://a/ledgers".parse().unwrap();
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("login");
        let login = Access::read(&format!("login=file:{}", path.display())).unwrap();
        let refused = login.config(uri.clone()).unwrap_err();
        assert!(refused.to_string().contains("the login in"), "{refused}");
        std::fs::write(&path, "s3cret").unwrap();
        let refused = login.config(uri.clone()).unwrap_err();
        assert_eq!(refused.kind(), georepl::ErrorKind::InvalidInput);
        assert!(refused.to_string().contains("is not user:password"), "{refused}");
        assert!(!refused.to_string().contains("s3cret"), "{refused}");
        std::fs::write(&path, "bk:s3:cret\n").unwrap();
        let auth = login.config(uri.clone()).unwrap().metadata.digest_auth;
        assert_eq!(auth, Some(DigestAuth { user: "bk".into(), password: "s3:cret".into() }));
        let tls = Access::read(&format!("bookie-ca=file:{}", path.display())).unwrap();
        let refused = tls.config(uri).unwrap_err().to_string();
        assert!(refused.contains("the CA bundle contains no certificate"), "{refused}");
    }
}
