//! Checks the tokens and certificates that the clients and listeners read again for each connection.
//!
//! Most keep the previous content of a file that has become unusable, so the daemon seems healthy until its next
//! restart. Every reload therefore checks all of them, whichever file has changed.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use georepl::Error;

use super::certificates::{self, Configured};
use crate::config::file::Config;
use crate::config::{Reference, Remote};

/// The token files that have been empty since the daemon's start. A cluster without authentication accepts those.
#[derive(Default)]
pub(super) struct EmptyTokens(Vec<PathBuf>);

impl EmptyTokens {
    pub(super) fn of(config: &Config) -> Self {
        Self(config.replaceable_secrets().filter(|path| is_empty(path)).collect())
    }

    pub(super) fn paths(&self) -> &[PathBuf] {
        &self.0
    }

    /// Call it when any file may have changed. A file that has had a token needs one from then on.
    pub(super) fn forget_filled(&mut self) {
        self.0.retain(|path| is_empty(path));
    }
}

fn is_empty(path: &Path) -> bool {
    let text = Reference::File(path.into()).fetch("secret");
    text.is_ok_and(|text| text.expose().trim().is_empty())
}

/// Fails for the first token or certificate that no connection could use. It makes no connection, so it cannot tell
/// whether the other side accepts them.
pub(super) fn check(config: &Config, allowed: &EmptyTokens) -> Result<(), Error> {
    for certificate in certificates::configured(config) {
        check_certificate(&certificate).map_err(|why| config.error(&certificate.key, why))?;
    }
    if let Some(path) = EmptyTokens::of(config).0.iter().find(|path| !allowed.0.contains(path)) {
        return Err(Error::invalid(format!("{} is empty; replace it", path.display())));
    }
    for (key, address) in config.addresses() {
        if let Remote::Pulsar(address) = address {
            address.check_credentials().map_err(|why| config.error(&key, why))?;
        }
    }
    Ok(())
}

fn check_certificate(certificate: &Configured) -> Result<(), String> {
    let Configured { key, reference, private_key, is_rotating } = certificate;
    if !is_rotating {
        return Ok(());
    }
    let expiry = certificates::expiry_of_pair(key, reference, private_key.as_ref())?;
    certificates::check_unexpired(expiry, SystemTime::now())
}
