//! The verdict of `run --check` and of a reload: finds what a valid file refers to that cannot work.

use std::path::{Component, Path, PathBuf};

use georepl::__private::never_matching;
use georepl::manager::Pattern;
use georepl::{Error, Region};

use super::settings::{Settings, SettingsFile};
use crate::config::file::Config;
use crate::config::{Location, Remote, full_pattern, is_unused};
use crate::control::say;

/// Validates the file and its secrets, warns of what is doubtful, and returns a summary.
pub(crate) fn check(file: SettingsFile<'_>) -> Result<String, Error> {
    let (settings, warnings) = load_checked(file)?;
    warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    let config = settings.config;
    let count = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (remotes, rules) =
        (count(config.remotes.len(), "remote"), count(config.rules.len(), "rule"));
    Ok(format!("{} is valid: region {}, {remotes}, {rules}", file.path.display(), config.region.0))
}

/// The settings and their warnings, if the file and everything that it refers to can work.
pub(super) fn load_checked(file: SettingsFile<'_>) -> Result<(Settings, Vec<String>), Error> {
    let settings = Settings::load(file)?;
    warnings(&settings).map(|warnings| (settings, warnings))
}

/// Fails for what cannot work.
pub(super) fn warnings(settings: &Settings) -> Result<Vec<String>, Error> {
    let Settings { config, http, credentials, .. } = settings;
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
    if let Some(path) = std::env::var_os("SSL_CERT_FILE").filter(|it| !it.is_empty())
        && let Err(error) = std::fs::File::open(&path)
    {
        let path = path.display();
        warnings.push(format!("cannot read SSL_CERT_FILE {path}, so TLS needs `ca=`: {error}"));
    }
    for (key, address) in config.addresses() {
        warnings.extend(check_address(config, &key, &address)?);
    }
    warnings.extend(credentials.check(config)?);
    Ok(warnings)
}

/// Fails for a region that cannot work, and returns a warning for a doubtful one.
fn check_address(config: &Config, key: &str, address: &Remote) -> Result<Option<String>, Error> {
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

fn enclosing_region(path: &Path) -> Option<PathBuf> {
    let existing = std::path::absolute(path)
        .ok()?
        .ancestors()
        .skip(1)
        .find_map(|it| it.canonicalize().ok())?;
    existing.ancestors().find(|it| Region::name_in(it).is_some()).map(Into::into)
}

fn check_region(location: &Location, remote: Option<&str>) -> Result<Option<String>, String> {
    if let Some(name) = remote.map(String::from).or_else(|| location.likely_name()) {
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
