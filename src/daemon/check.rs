//! `run --check`: finds what a valid file refers to that cannot work.

use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use georepl::__private::never_matching;
use georepl::manager::Pattern;
use georepl::{Error, Region};
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate};

use super::certificates::{self, Configured};
use super::credentials::{self, EmptyTokens};
use super::resources::EXPIRY_WARNING;
use super::settings::{Settings, SettingsFile};
use crate::config::file::Config;
use crate::config::{Location, Remote, full_pattern, is_unused};
use crate::control::say;

/// Validates the file and its secrets, warns of what is doubtful, and returns a summary.
pub(crate) fn check(file: SettingsFile<'_>) -> Result<String, Error> {
    let settings = Settings::load(file)?;
    warnings(&settings)?.iter().for_each(|it| say(format_args!("warning: {it}")));
    let config = settings.config;
    let count = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (remotes, rules) =
        (count(config.remotes.len(), "remote"), count(config.rules.len(), "rule"));
    Ok(format!("{} is valid: region {}, {remotes}, {rules}", file.path.display(), config.region.0))
}

/// Fails for what cannot work.
pub(super) fn warnings(Settings { config, http, .. }: &Settings) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    let of_rules = (1..).zip(&config.rules).flat_map(|(number, rule)| {
        rule.patterns
            .0
            .iter()
            .chain(&rule.except.0)
            .map(move |glob| (format!("rule[{number}]"), glob))
    });
    let allowed = config.listener.iter().flat_map(|it| it.allow.iter().flatten());
    let allowed = allowed.flat_map(|(peer, globs)| {
        globs.0.iter().map(move |it| (format!("listener.allow.{peer}"), it))
    });
    for (key, glob) in of_rules.chain(allowed) {
        if let Some(mistake) = Pattern::new(&full_pattern(glob))?.likely_mistake() {
            warnings.push(format!("{key}: {glob:?} may match no topic; {mistake}"));
        }
    }
    for (name, plan) in config.plans().filter(|(_, plan)| !plan.rules.is_empty()) {
        let findings = never_matching(&plan.patterns()?, &plan.map.parse()?);
        warnings
            .extend(findings.iter().map(|finding| format!("remote.{name}: {}", finding.detail)));
    }
    let revoked = http.iter().flat_map(|it| it.1.tokens.revoked());
    warnings
        .extend(revoked.map(|it| format!("http.{}: it has only comments, and no token", it.key())));
    // A cluster without authentication accepts an empty token.
    let empty = EmptyTokens::of(config);
    warnings.extend(empty.paths().iter().map(|path| format!("{} is empty", path.display())));
    if let Some(path) = std::env::var_os("SSL_CERT_FILE").filter(|it| !it.is_empty())
        && let Err(error) = std::fs::File::open(&path)
    {
        let path = path.display();
        warnings.push(format!("cannot read SSL_CERT_FILE {path}, so TLS needs `ca=`: {error}"));
    }
    for (key, address) in config.addresses() {
        warnings.extend(check_address(config, &key, &address)?);
    }
    for certificate in certificates::configured(config) {
        let key = &certificate.key;
        let doubt =
            check_certificate(config, &certificate).map_err(|why| config.error(key, why))?;
        warnings.extend(doubt.map(|it| format!("{key}: {it}")));
    }
    credentials::check(config, &empty)?;
    Ok(warnings)
}

/// Fails for a region that cannot work, and returns a warning for a doubtful one.
pub(super) fn check_address(
    config: &Config,
    key: &str,
    address: &Remote,
) -> Result<Option<String>, Error> {
    let Remote::Region(location) = address else { return Ok(None) };
    let remote = key.strip_prefix("remote.");
    if let (Some(_), Location::Directory(path), Location::Directory(own)) =
        (remote, location.clone().absolute(), config.region.0.clone().absolute())
        && path.starts_with(own)
        && !path.components().any(|it| it == Component::ParentDir)
    {
        let why = format!("{location} is or lies in the daemon's own region; put it beside that");
        return Err(config.error(key, why));
    }
    let doubt = check_region(location, remote).map_err(|why| config.error(key, why))?;
    Ok(doubt.map(|it| format!("{key}: {it}")))
}

/// The name that a region has or will get, if that shows without a connection.
fn name_of(location: &Location) -> Option<String> {
    match location {
        Location::Directory(path) => Region::name_in(path).or_else(|| {
            Some(std::path::absolute(path).ok()?.file_name()?.to_string_lossy().into())
        }),
        Location::Cluster(cluster) => cluster.name().map(Into::into),
        Location::Pulsar(pulsar) => pulsar.name().map(Into::into),
    }
}

fn enclosing_region(path: &Path) -> Option<PathBuf> {
    let existing = std::path::absolute(path)
        .ok()?
        .ancestors()
        .skip(1)
        .find_map(|it| it.canonicalize().ok())?;
    existing.ancestors().find(|it| Region::name_in(it).is_some()).map(Into::into)
}

fn check_region(location: &Location, remote: Option<&str>) -> Result<Option<String>, String> {
    if let Some(name) = remote.map(String::from).or_else(|| name_of(location)) {
        Region::check_name(&name).map_err(|error| error.to_string())?;
    }
    match location {
        Location::Cluster(cluster) => {
            cluster.check_secrets().map(|()| None).map_err(|it| it.to_string())
        }
        Location::Directory(path) => match (Region::name_in(path), remote) {
            (Some(stored), Some(name)) if stored != name => {
                Err(format!("the region in {location} is {stored}, not {name}"))
            }
            _ if path.ancestors().any(Path::is_file) => {
                Err(format!("{location} is a file or lies below one; name a directory"))
            }
            (None, _) if let Some(outer) = enclosing_region(path) => Err(format!(
                "{location} is inside the region in {}; put it beside that",
                outer.display()
            )),
            (None, _) if !is_unused(path) => Ok(Some(format!(
                "{location} is not empty and has no region that this user can read; a new region needs an empty directory"
            ))),
            _ => Ok(None),
        },
        Location::Pulsar(_) => Ok(None),
    }
}

fn check_certificate(config: &Config, certificate: &Configured) -> Result<Option<String>, String> {
    let Configured { key, reference, private_key, .. } = certificate;
    let (expiry, now) = (certificates::expiry(key, reference)?, SystemTime::now());
    certificates::check_unexpired(expiry, now)?;
    let time = humantime::format_rfc3339(expiry);
    if let Some(private_key) = private_key {
        certificates::check_pair(reference, private_key)?;
        let remote = key
            .strip_prefix("remote.")
            .and_then(|it| config.remotes.get(it.strip_suffix(".cert")?));
        let role = match remote.map(|it| &it.url.0) {
            Some(Remote::Peer(_)) => Role::PeerClient,
            _ if key == "listener.cert" => Role::PeerListener,
            _ if key == "http.cert" => Role::Http,
            _ => Role::Other,
        };
        if let Some(doubt) =
            certificates::read(reference, |it| check_own(config, it, role))?.remove(0)?
        {
            return Ok(Some(doubt));
        }
    }
    Ok((expiry <= now + EXPIRY_WARNING).then(|| format!("the certificate expires at {time}")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    PeerClient,
    PeerListener,
    Http,
    Other,
}

/// Checks a certificate that this daemon presents.
fn check_own(
    config: &Config,
    certificate: &X509Certificate<'_>,
    role: Role,
) -> Result<Option<String>, String> {
    let start = certificate.validity().not_before;
    if start > ASN1Time::now() {
        return Err(format!("the certificate is not valid before {start}; check the clock"));
    }
    if role == Role::Other {
        return Ok(None);
    }
    if certificate.is_ca() && role != Role::Http {
        return Err(
            "peers refuse a CA's certificate; issue one with basicConstraints=CA:FALSE".into()
        );
    }
    let usage = certificate.extended_key_usage().ok().flatten().map(|it| it.value);
    let (is_usable, needed) = match role {
        Role::PeerClient => (usage.is_none_or(|it| it.client_auth), "clientAuth"),
        _ => (usage.is_none_or(|it| it.server_auth), "serverAuth"),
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
    let names = Vec::from_iter(alternatives.value.general_names.iter().filter_map(|it| match it {
        GeneralName::DNSName(name) => Some(*name),
        GeneralName::URI(uri) => uri.strip_prefix("urn:georepl:"),
        _ => None,
    }));
    let Some(own) = name_of(&config.region.0).filter(|own| !names.contains(&&**own)) else {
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
    let allowed = config.listener.iter().flat_map(|it| it.allow.iter().flat_map(|it| it.keys()));
    Ok(config.remotes.keys().chain(allowed).any(|it| names.contains(&&**it)).then_some(mistake))
}
