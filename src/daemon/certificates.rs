//! Lists and reads the certificates that a configuration refers to.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl::storage::net::{TlsClient, TlsIdentity, pem};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::config::file::Config;
use crate::config::{Reference, Remote};

pub(super) struct Configured {
    /// Such as `listener.cert` or `remote.east.ca`.
    pub(super) key: String,
    pub(super) reference: Reference,
    pub(super) private_key: Option<Reference>,
    /// Whether each connection reads it again.
    pub(super) is_rotating: bool,
}

pub(super) fn configured(config: &Config) -> Vec<Configured> {
    let mut all = Vec::new();
    for (table, address) in config.addresses() {
        all.extend(address.certificates().into_iter().map(|(option, reference, key)| Configured {
            key: format!("{table}.{option}"),
            reference: reference.clone(),
            private_key: key.cloned(),
            is_rotating: !matches!(address, Remote::Region(_)),
        }));
    }
    let listener = config.listener.iter();
    let listener = listener
        .flat_map(|it| [("listener.ca", &it.ca, &None), ("listener.cert", &it.cert, &it.key)]);
    let own = listener.chain(config.http.iter().map(|it| ("http.cert", &it.cert, &it.key)));
    all.extend(own.filter_map(|(key, cert, private_key)| {
        let (reference, private_key) = (cert.clone()?.0, private_key.clone().map(|it| it.0));
        Some(Configured { key: key.into(), reference, private_key, is_rotating: true })
    }));
    all
}

/// Maps each certificate of a file, of which there is at least one.
pub(super) fn read<T>(
    reference: &Reference,
    map: impl Fn(&X509Certificate<'_>) -> T,
) -> Result<Vec<T>, String> {
    let text = reference.fetch("certificate").map_err(|error| error.to_string())?;
    let all = pem::certificates("file", text.expose().as_bytes()).unwrap_or_default();
    let all = Vec::from_iter(
        all.iter().filter_map(|it| Some(map(&X509Certificate::from_der(it).ok()?.1))),
    );
    if all.is_empty() { Err(format!("{reference} contains no certificate")) } else { Ok(all) }
}

pub(super) fn check_pair(cert: &Reference, key: &Reference) -> Result<(), String> {
    let [cert, key] = [(cert, "certificate"), (key, "key")].map(|(it, what)| it.fetch(what));
    let (cert, key) = (cert.map_err(|it| it.to_string())?, key.map_err(|it| it.to_string())?);
    let identity =
        TlsIdentity { chain_pem: cert.expose().as_bytes(), key_pem: key.expose().as_bytes() };
    pem::private_key(identity.key_pem).map_err(|it| it.to_string())?;
    let checked = TlsClient::new(identity.chain_pem, Some(identity));
    checked
        .map(drop)
        .map_err(|_| "its key is unusable or belongs to another certificate".to_owned())
}

pub(super) fn check_unexpired(expiry: SystemTime, now: SystemTime) -> Result<(), String> {
    match expiry <= now {
        true => {
            let time = humantime::format_rfc3339(expiry);
            Err(format!("the certificate expired at {time}; replace it"))
        }
        false => Ok(()),
    }
}

/// The [`expiry`] of a certificate that fits its private key, if it has one.
pub(super) fn expiry_of_pair(
    key: &str,
    cert: &Reference,
    private_key: Option<&Reference>,
) -> Result<SystemTime, String> {
    let time = expiry(key, cert)?;
    private_key.into_iter().try_for_each(|it| check_pair(cert, it)).map(|()| time)
}

/// A chain expires with its first certificate. A CA bundle expires with its last, because it may
/// hold a retired CA beside the new one.
pub(super) fn expiry(key: &str, reference: &Reference) -> Result<SystemTime, String> {
    let times = read(reference, |it| it.validity().not_after.timestamp())?.into_iter();
    let seconds = if key.ends_with("ca") { times.max() } else { times.min() };
    Ok(UNIX_EPOCH + Duration::from_secs(seconds.and_then(|it| it.try_into().ok()).unwrap_or(0)))
}
