//! The options after the `?` in a cluster's address.

use std::ops::RangeInclusive;

use georepl::Error;
use georepl::storage::net::{TlsClient, TlsIdentity};
use georepl::storage::{
    BookKeeperConfig, BookKeeperConnector, DigestAuth, MetadataServiceUri, Placement,
};

use super::address::{ALLOW_PLAINTEXT, SecretOptions, boolean};
use super::secret::{Reference, Secret};

const LOGIN: &str = "login";
const SASL: &str = "sasl";
/// CA certificates, client certificate and client key.
const ZOOKEEPER_TLS: [&str; 3] = ["zk-ca", "zk-cert", "zk-key"];
const BOOKIE_TLS: [&str; 3] = ["bookie-ca", "bookie-cert", "bookie-key"];
const BOOKIE_NAME: &str = "bookie-name";
const RACKS: &str = "racks";
const FRAME_SIZE: &str = "bookie-frame-size";

/// The upper bound keeps an entry within one message on the control socket.
const FRAME_SIZES: RangeInclusive<usize> = 1 << 10..=120 << 20;

/// The options whose values are read from a file or an environment variable.
const SECRETS: [&str; 9] = {
    let ([a, b, c], [d, e, f]) = (ZOOKEEPER_TLS, BOOKIE_TLS);
    [LOGIN, SASL, a, b, c, d, e, f, RACKS]
};

/// How to connect to a cluster. The process that connects reads the secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) secrets: SecretOptions,
    /// The name in every bookie's certificate, if it is not the host name.
    bookie_name: Option<String>,
    pub(super) frame_bytes_max: Option<usize>,
    allow_plaintext: bool,
}

impl Access {
    pub(super) fn read(options: Vec<(&str, &str)>) -> Result<Self, String> {
        let mut access = Self::default();
        options.into_iter().try_for_each(|option| access.set(option))?;
        access.secrets.check_tls(ZOOKEEPER_TLS, false)?;
        access.secrets.check_tls(BOOKIE_TLS, access.bookie_name.is_some())?;
        Ok(access)
    }

    fn set(&mut self, option: (&str, &str)) -> Result<(), String> {
        match option {
            (BOOKIE_NAME, "") => return Err(format!("{BOOKIE_NAME} in the address is empty")),
            (BOOKIE_NAME, name) => self.bookie_name = Some(name.to_owned()),
            (FRAME_SIZE, bytes) => {
                let Some(bytes) = bytes.parse().ok().filter(|n| FRAME_SIZES.contains(n)) else {
                    let (min, max) = FRAME_SIZES.into_inner();
                    return Err(format!("{FRAME_SIZE} must be a number of bytes, {min} to {max}"));
                };
                self.frame_bytes_max = Some(bytes);
            }
            (ALLOW_PLAINTEXT, _) => self.allow_plaintext = boolean(option)?,
            _ => {
                let others = format!("{BOOKIE_NAME}, {FRAME_SIZE} or {ALLOW_PLAINTEXT}");
                self.secrets.set(option, &SECRETS, &others)?;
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
            connector = connector
                .zookeeper_tls(pem.ca.expose().as_bytes(), pem.identity())
                .map_err(Error::invalid)?;
        }
        if let Some(reference) = self.secrets.get(RACKS) {
            let placement =
                Placement::from_pulsar_json(reference.fetch(RACKS)?.expose().as_bytes());
            connector = connector.placement(
                placement.map_err(|error| Error::invalid(format!("{reference}: {error}")))?,
            );
        }
        if let Some(bytes) = self.frame_bytes_max {
            connector = connector.frame_bytes_max(bytes);
        }
        connector.validate().map_err(Error::invalid)?;
        Ok(connector)
    }

    fn config(&self, uri: MetadataServiceUri) -> Result<BookKeeperConfig, Error> {
        let mut config = BookKeeperConfig::new(uri);
        config.metadata.allow_plaintext = self.allow_plaintext;
        config.metadata.digest_auth = self.login(LOGIN, Reference::fetch)?;
        if let Some(pem) = self.pem(BOOKIE_TLS)? {
            let client = TlsClient::new(pem.ca.expose().as_bytes(), pem.identity())
                .map_err(Error::invalid)?;
            config.bookies.tls = Some(match &self.bookie_name {
                Some(name) => client.with_server_name(name).map_err(Error::invalid)?,
                None => client,
            });
        }
        Ok(config)
    }

    fn login(
        &self,
        option: &str,
        fetch: fn(&Reference, &str) -> Result<Secret, Error>,
    ) -> Result<Option<DigestAuth>, Error> {
        let Some(reference) = self.secrets.get(option) else { return Ok(None) };
        let login = fetch(reference, "login")?;
        let (user, password) = login.expose().split_once(':').ok_or_else(|| {
            Error::invalid(format!("the login in {reference} must have the form user:password"))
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
        Self { secrets: self.secrets.absolute(), ..self }
    }

    /// `name=value` for each option that is set.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        self.secrets
            .written(&SECRETS)
            .chain(self.bookie_name.iter().map(|name| format!("{BOOKIE_NAME}={name}")))
            .chain(self.frame_bytes_max.map(|bytes| format!("{FRAME_SIZE}={bytes}")))
            .chain(self.allow_plaintext.then(|| format!("{ALLOW_PLAINTEXT}=true")))
    }
}

/// The contents of one set of TLS files.
struct Pem {
    ca: Secret,
    identity: Option<(Secret, Secret)>,
}

impl Pem {
    fn identity(&self) -> Option<TlsIdentity<'_>> {
        let (chain, key) = self.identity.as_ref()?;
        Some(TlsIdentity { chain_pem: chain.expose().as_bytes(), key_pem: key.expose().as_bytes() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::address::Address;

    fn read(options: &str) -> Result<Access, String> {
        Access::read(Address::split(&format!("?{options}")).options)
    }

    #[test]
    fn options_are_shown_as_they_are_read() {
        for text in [
            "login=env:LOGIN",
            "login=env:LOGIN&allow-plaintext=true",
            "sasl=env:S&zk-ca=env:A&zk-cert=env:C&zk-key=env:K&bookie-frame-size=8388608",
            "bookie-ca=file:/a/ca.pem",
            "login=file:/l&bookie-ca=env:CA&bookie-cert=file:/c&bookie-key=file:/k&bookie-name=bk",
        ] {
            assert_eq!(read(text).unwrap().options().collect::<Vec<_>>().join("&"), text);
        }
        assert_eq!(Access::default().options().count(), 0);
    }

    #[test]
    fn what_cannot_be_meant_is_refused_and_no_secret_repeated() {
        for (text, because) in [
            ("", "unknown option"),
            ("user=env:USER", "unknown option"),
            ("login=bk:s3cret", "login in the address: use file:PATH or env:NAME"),
            ("s3cret", "unknown option"),
            ("login=env:A&login=env:B", "twice"),
            ("bookie-ca=env:A&bookie-key=env:K", "given together"),
            ("bookie-cert=env:A&bookie-key=env:K", "add bookie-ca="),
            ("sasl=bk:s3cret", "sasl in the address: use file:PATH or env:NAME"),
            ("zk-ca=env:A&zk-cert=env:C", "given together"),
            ("zk-cert=env:C&zk-key=env:K", "add zk-ca="),
            ("bookie-frame-size=8", "number of bytes, 1024 to 125829120"),
            ("bookie-frame-size=8MB", "number of bytes"),
            ("bookie-name=bk", "add bookie-ca="),
            ("bookie-ca=env:A&bookie-name=", "is empty"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.contains(because), "{text}: {refused}");
            assert!(!refused.contains("s3cret"), "{refused}");
        }
    }

    #[test]
    fn digest_login_beyond_loopback_needs_the_flag_and_sasl_does_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "bk:s3cret").unwrap();
        let refusal = |servers: &str, options: &str| {
            let options = options.replace("FILE", &format!("file:{}", file.path().display()));
            let uri = format!("zk://{servers}/ledgers").parse().unwrap();
            read(&options).unwrap().connector(uri).err().map(|error| error.to_string())
        };
        let refused = refusal("localhost,zk.example", "login=FILE").unwrap();
        assert!(refused.contains("without TLS to ZooKeeper at zk.example:2181"), "{refused}");
        assert!(refused.contains("allow-plaintext=true") && !refused.contains("s3cret"));
        assert_eq!(refusal("localhost,[::1]:7", "login=FILE"), None);
        assert_eq!(refusal("zk.example", "login=FILE&allow-plaintext=true"), None);
        assert_eq!(refusal("zk.example", "sasl=FILE"), None);
    }

    #[test]
    fn racks_file_must_be_in_pulsars_format() {
        let uri: MetadataServiceUri = "zk://a/ledgers".parse().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let access = read(&format!("racks=file:{}", file.path().display())).unwrap();
        std::fs::write(&file, "bk1:3181=/rack1").unwrap();
        let refused = access.connector(uri.clone()).unwrap_err().to_string();
        assert!(refused.contains("invalid rack metadata"), "{refused}");
        std::fs::write(&file, r#"{"default": {"bk1:3181": {"rack": "/rack1"}}}"#).unwrap();
        assert!(access.connector(uri).is_ok());
    }

    #[test]
    fn login_and_certificates_are_fetched_when_they_are_needed() {
        let uri: MetadataServiceUri = "zk://a/ledgers".parse().unwrap();
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("login");
        let login = read(&format!("login=file:{}", path.display())).unwrap();
        let refused = login.config(uri.clone()).unwrap_err();
        assert!(refused.to_string().contains("cannot read the login from"), "{refused}");
        std::fs::write(&path, "s3cret").unwrap();
        let refused = login.config(uri.clone()).unwrap_err();
        assert_eq!(refused.kind(), georepl::ErrorKind::InvalidInput);
        assert!(refused.to_string().contains("the form user:password"), "{refused}");
        assert!(!refused.to_string().contains("s3cret"), "{refused}");
        std::fs::write(&path, "bk:s3:cret\n").unwrap();
        let auth = login.config(uri.clone()).unwrap().metadata.digest_auth;
        assert_eq!(auth, Some(DigestAuth { user: "bk".into(), password: "s3:cret".into() }));
        let tls = read(&format!("bookie-ca=file:{}", path.display())).unwrap();
        let refused = tls.config(uri).unwrap_err().to_string();
        assert!(refused.contains("the CA bundle contains no certificate"), "{refused}");
    }
}
