//! Lists the certificates that a configuration refers to, and judges their content.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl::storage::net::{TlsClient, TlsError, TlsIdentity, pem};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

use crate::config::file::Config;
use crate::config::{Location, Reference, Remote, Secret};

/// The threshold of the shipped alert.
pub(super) const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);

#[derive(Clone)]
pub(super) struct Configured {
    /// Such as `listener.cert` or `remote.east.ca`.
    pub(super) key: String,
    pub(super) reference: Reference,
    pub(super) private_key: Option<Reference>,
    /// Whether each connection reads it again.
    pub(super) is_rotating: bool,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A CA bundle.
    Authorities,
    PeerClient,
    PeerListener,
    Http,
    /// For Pulsar, ZooKeeper or the bookies.
    Client,
}

/// The names of the regions that a peer certificate can be issued to.
#[derive(Clone)]
pub(super) struct Regions {
    /// `None` if only a connection would show it.
    own: Option<String>,
    others: Vec<String>,
}

impl Regions {
    pub(super) fn of(config: &Config) -> Self {
        let allowed = config.listener.iter().flat_map(|table| table.allow.iter().flatten());
        let others = config.remotes.keys().chain(allowed.map(|(peer, _)| peer));
        Self { own: config.region.0.likely_name(), others: others.cloned().collect() }
    }
}

pub(super) fn configured(config: &Config) -> Vec<Configured> {
    let bookies = config.from_bookies.iter().map(|bookies| {
        ("from_bookies".to_owned(), Remote::Region(Location::Cluster(bookies.0.0.clone())))
    });
    let mut all = Vec::new();
    for (table, address) in config.addresses().chain(bookies) {
        let role = if matches!(address, Remote::Peer(_)) { Role::PeerClient } else { Role::Client };
        all.extend(address.certificates().into_iter().map(|(option, reference, key)| Configured {
            key: format!("{table}.{option}"),
            reference: reference.clone(),
            private_key: key.cloned(),
            is_rotating: !matches!(address, Remote::Region(_)),
            role: if key.is_some() { role } else { Role::Authorities },
        }));
    }
    let listener = config.listener.iter().flat_map(|table| {
        [
            ("listener.ca", Role::Authorities, &table.ca, &None),
            ("listener.cert", Role::PeerListener, &table.cert, &table.key),
        ]
    });
    let http = config.http.iter().map(|table| ("http.cert", Role::Http, &table.cert, &table.key));
    all.extend(listener.chain(http).filter_map(|(key, role, cert, private_key)| {
        let (reference, private_key) = (cert.clone()?.0, private_key.clone().map(|key| key.0));
        Some(Configured { key: key.into(), reference, private_key, is_rotating: true, role })
    }));
    all
}

impl Configured {
    /// The certificates, and then the private key if there is one.
    pub(super) fn read(&self) -> Result<Vec<Secret>, String> {
        let key = self.private_key.iter().map(|key| key.fetch("key"));
        let contents = [self.reference.fetch("certificate")].into_iter().chain(key);
        contents.collect::<Result<_, _>>().map_err(|error| error.to_string())
    }

    /// Fails for `contents` that no connection could use, and returns a warning for doubtful ones.
    pub(super) fn judge(
        &self,
        contents: &[Secret],
        regions: &Regions,
    ) -> Result<Option<String>, String> {
        let (expiry, now) = (self.expiry(contents)?, SystemTime::now());
        let time = humantime::format_rfc3339(expiry);
        if expiry <= now {
            return Err(format!("the certificate expired at {time}; replace it"));
        }
        if self.role != Role::Authorities
            && let Some(doubt) =
                self.parse(&contents[0], |own| check_own(regions, own, self.role))?.remove(0)?
        {
            return Ok(Some(doubt));
        }
        Ok((expiry <= now + EXPIRY_WARNING).then(|| format!("the certificate expires at {time}")))
    }

    /// When `contents` expire, if the TLS library accepts them. A chain expires with its first certificate. A CA
    /// bundle expires with its last, because it may hold a retired CA beside the new one.
    pub(super) fn expiry(&self, contents: &[Secret]) -> Result<SystemTime, String> {
        let times = self.parse(&contents[0], |each| each.validity().not_after.timestamp())?;
        let pem = contents[0].expose().as_bytes();
        let seconds = match contents.get(1) {
            Some(key) => {
                check_pair(TlsIdentity { chain_pem: pem, key_pem: key.expose().as_bytes() })?;
                times.into_iter().min()
            }
            None => {
                TlsClient::new(pem, None).map_err(|why| format!("{}: {why}", self.reference))?;
                times.into_iter().max()
            }
        };
        let seconds = seconds.and_then(|seconds| seconds.try_into().ok()).unwrap_or(0);
        Ok(UNIX_EPOCH + Duration::from_secs(seconds))
    }

    /// Maps each certificate of a text, of which there is at least one.
    fn parse<T>(
        &self,
        text: &Secret,
        map: impl Fn(&X509Certificate<'_>) -> T,
    ) -> Result<Vec<T>, String> {
        let reference = &self.reference;
        let all = pem::certificates("file", text.expose().as_bytes()).map_err(|why| match why {
            TlsError::Empty(_) => format!("{reference} contains no certificate"),
            why => format!("{reference}: {why}"),
        })?;
        let parsed = all.iter().map(|der| Some(map(&X509Certificate::from_der(der).ok()?.1)));
        let damaged = || format!("{reference} contains a damaged certificate; replace it");
        parsed.collect::<Option<_>>().ok_or_else(damaged)
    }
}

fn check_pair(identity: TlsIdentity<'_>) -> Result<(), String> {
    pem::private_key(identity.key_pem).map_err(|error| error.to_string())?;
    let checked = TlsClient::new(identity.chain_pem, Some(identity));
    checked
        .map(drop)
        .map_err(|_| "its key is unusable or belongs to another certificate".to_owned())
}

/// Checks a certificate that this daemon presents.
fn check_own(
    regions: &Regions,
    certificate: &X509Certificate<'_>,
    role: Role,
) -> Result<Option<String>, String> {
    let start = certificate.validity().not_before;
    if start > ASN1Time::now() {
        return Err(format!("the certificate is not valid before {start}; check the clock"));
    }
    if matches!(role, Role::Authorities | Role::Client) {
        return Ok(None);
    }
    if certificate.is_ca() && role != Role::Http {
        return Err(
            "peers refuse a CA's certificate; issue one with basicConstraints=CA:FALSE".into()
        );
    }
    let usage = certificate.extended_key_usage().ok().flatten().map(|extension| extension.value);
    let (is_usable, needed) = match role {
        Role::PeerClient => (usage.is_none_or(|usage| usage.client_auth), "clientAuth"),
        _ => (usage.is_none_or(|usage| usage.server_auth), "serverAuth"),
    };
    if !is_usable {
        return Err(format!("the certificate lacks extendedKeyUsage={needed}; issue one with it"));
    }
    if role == Role::Http {
        return Ok(None);
    }
    let Some(alternatives) = certificate.subject_alternative_name().ok().flatten() else {
        return Err(
            "the certificate has no subject alternative name, and peers ignore its common name"
                .into(),
        );
    };
    let names =
        Vec::from_iter(alternatives.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            GeneralName::URI(uri) => uri.strip_prefix("urn:georepl:"),
            _ => None,
        }));
    let Some(own) = regions.own.as_deref().filter(|own| !names.contains(own)) else {
        return Ok(None);
    };
    let mistake = format!(
        "the certificate is for [{}], not for region {own}",
        names.join(", ").escape_debug()
    );
    if role == Role::PeerClient {
        return Err(format!("{mistake}; issue one with the subject alternative name DNS:{own}"));
    }
    // A listener's certificate names its host, which may be anything but another region.
    Ok(regions.others.iter().any(|other| names.contains(&&**other)).then_some(mistake))
}
