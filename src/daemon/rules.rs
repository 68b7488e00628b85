//! Turns the `[remote.NAME]` and `[[rule]]` tables into the manager's rules.

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroU64};

use georepl::manager::{Options, Pattern, Remote, Rule, Rules};
use georepl::replicator::{Poison, Rate};
use georepl::{Error, Region};

use crate::config::file::{ByteRate, Config, RemoteTable, RuleTable, Text};
use crate::config::{self, Location, full_pattern};
use crate::control::protocol::Renames;
use crate::control::{Owner, Target};

/// The clients of the configured remotes. A reload keeps those whose address is unchanged, so that
/// their replications are not restarted.
#[derive(Default)]
pub(super) struct Remotes(BTreeMap<Identity, Target>);

/// The name, the address, `create_topics` and `map`.
type Identity = (String, String, bool, Vec<String>);

fn identity(name: &str, table: &RemoteTable) -> Identity {
    (
        name.to_owned(),
        serde_json::json!(table.url.0).to_string(),
        table.create_topics,
        table.map.0.clone(),
    )
}

impl Remotes {
    /// Creates the missing clients. No remote is contacted.
    pub(super) async fn rules(&mut self, config: &Config, owner: &Owner) -> Result<Rules, Error> {
        let mut rules = Rules::new();
        for (name, table) in &config.remotes {
            let failed =
                |error: &dyn std::fmt::Display| config.error(&format!("remote.{name}"), error);
            owner.admin().manager().check_remote_name(name).map_err(|error| failed(&error))?;
            let key = identity(name, table);
            if !self.0.contains_key(&key) {
                let names = Renames(table.map.0.clone()).parse()?;
                let target =
                    Target::named(owner, name, &table.url.0, names, table.create_topics).await;
                self.0.insert(key.clone(), target.map_err(|error| failed(&error))?);
            }
            rules = rules.remote(tuned(self.0[&key].remote.clone(), table));
        }
        for table in &config.rules {
            for pattern in &table.patterns.0 {
                let rule = Rule::new(&full_pattern(pattern)).options(options(table));
                let rule = table.to.0.iter().fold(rule, |rule, remote| rule.to(remote.as_str()));
                let except = table.except.0.iter().map(|pattern| full_pattern(pattern));
                rules = rules.rule(except.fold(rule, |rule, pattern| rule.except(&pattern)));
            }
        }
        Ok(rules)
    }

    /// Closes the clients that this configuration does not use, or all of them.
    pub(super) async fn close_unused(&mut self, config: Option<&Config>) {
        let tables = config.iter().flat_map(|config| &config.remotes);
        let used: Vec<_> = tables.map(|(name, table)| identity(name, table)).collect();
        let unused: Vec<_> = self.0.extract_if(.., |key, _| !used.contains(key)).collect();
        for ((remote, ..), target) in unused {
            if let Err(error) = target.close().await {
                tracing::warn!(remote, "cannot close the remote region: {error}");
            }
        }
    }
}

fn tuned(remote: Remote, table: &RemoteTable) -> Remote {
    let mut limits = remote.current_limits().clone();
    limits.window_entries = table.window_entries.map_or(limits.window_entries, NonZeroU32::get);
    limits.window_bytes = table.window_size.map_or(limits.window_bytes, |it| it.bytes().get());
    limits.receipt_timeout = table.receipt_timeout.map_or(limits.receipt_timeout, |it| it.0);
    if let Some(delay) = table.max_retry_delay {
        for backoff in [&mut limits.open_backoff, &mut limits.refused_backoff] {
            (backoff.first, backoff.longest) = (backoff.first.min(delay.0), delay.0);
        }
    }
    let remote = remote.subscriptions(table.subscriptions.0.clone());
    let remote = remote.policies(table.policies).permissions(table.permissions);
    remote.limits(limits).rate(rate(table.messages_per_second, table.bytes_per_second))
}

fn rate(messages: Option<NonZeroU64>, bytes: Option<Text<ByteRate>>) -> Rate {
    let bytes = bytes.map_or(0, |it| it.bytes().get());
    Rate::UNLIMITED.messages(messages.map_or(0, NonZeroU64::get)).bytes(bytes)
}

fn options(table: &RuleTable) -> Options {
    let mut options = Options::new().rate(rate(table.messages_per_second, table.bytes_per_second));
    if table.forward {
        options = options.forward();
    }
    if let Some(start) = table.start {
        options = options.start(start.0);
    }
    if let Some(ttl) = table.ttl {
        options = options.ttl(ttl.0);
    }
    if let Some(after) = table.quarantine_after {
        options = options.poison(Poison::Quarantine { after: after.get() });
    }
    if let Some(timeout) = table.idle_timeout {
        options = options.idle_timeout(Some(timeout.0));
    }
    options
}

/// Checks the remotes with their secrets, and the rules.
pub(super) fn check(config: &Config) -> Result<(), Error> {
    for (name, table) in &config.remotes {
        check_remote(config, name, table)?;
    }
    for (number, rule) in (1..).zip(&config.rules) {
        let error = |key, why: String| Err(config.error(&format!("rule[{number}].{key}"), why));
        let is_pattern = |it: &String| {
            Pattern::new(it).is_ok() && (!it.contains("://") || it.starts_with("persistent://"))
        };
        let pattern = "expected a pattern such as \"persistent://public/default/*\"";
        if rule.patterns.0.is_empty() || !rule.patterns.0.iter().all(is_pattern) {
            return error("match", pattern.to_owned());
        }
        if !rule.except.0.iter().all(is_pattern) {
            return error("except", pattern.to_owned());
        }
        let is_pulsar = matches!(config.region.0, Location::Pulsar(_));
        if let Err(why) = options(rule).check(is_pulsar) {
            return error(if is_pulsar { "quarantine_after" } else { "start" }, why.to_string());
        }
        if rule.to.0.is_empty() {
            return error("to", "expected the name of at least one remote".to_owned());
        }
        match rule.to.0.iter().find(|name| !config.remotes.contains_key(*name)) {
            Some(name) if is_name(name) => {
                return error("to", format!("unknown remote {name}; add a [remote.{name}] table"));
            }
            Some(_) => return error("to", "expected the NAME of a [remote.NAME] table".to_owned()),
            None => {}
        }
    }
    Ok(())
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-:._".contains(c))
}

fn check_remote(config: &Config, name: &str, table: &RemoteTable) -> Result<(), Error> {
    let error =
        |key, why: &dyn std::fmt::Display| config.error(&format!("remote.{name}{key}"), why);
    if !is_name(name) {
        return Err(error("", &"a cluster name consists of letters, digits and `-:._`"));
    }
    let is_own_name = match &config.region.0 {
        // The directory of an existing region may have been renamed.
        Location::Directory(path) => match Region::name_in(path) {
            Some(stored) => stored == name,
            None => path.ends_with(name),
        },
        Location::Cluster(cluster) => cluster.name() == Some(name),
        Location::Pulsar(pulsar) => pulsar.name() == Some(name),
    };
    if is_own_name {
        return Err(error("", &"the region has this name too; cluster names must differ"));
    }
    let client = match &table.url.0 {
        config::Remote::Peer(peer) => peer.client().map(drop),
        config::Remote::Pulsar(to) => to.remote(None).map(drop),
        config::Remote::Region(_) => Ok(()),
    };
    client.map_err(|why| error(".url", &why))?;
    if let Some(other) = table.url.0.name().filter(|other| *other != name) {
        return Err(error(".url", &format!("the address names the cluster {other}, not {name}")));
    }
    table.url.0.check_shard(&config.region.0).map_err(|why| error(".url", &why))?;
    Renames(table.map.0.clone()).parse().map_err(|why| error(".map", &why))?;
    if !table.subscriptions.0.is_empty() {
        table
            .url
            .0
            .check_subscriptions(&config.region.0)
            .map_err(|why| error(".subscriptions", &why))?;
    }
    if table.policies {
        let is_pulsar = matches!(config.region.0, config::Location::Pulsar(_));
        let named = match &table.url.0 {
            config::Remote::Pulsar(to) => config::Remote::Pulsar(to.with_name(name)),
            other => other.clone(),
        };
        named.check_policies(is_pulsar).map_err(|why| error(".policies", &why))?;
    } else if table.permissions {
        return Err(error(".permissions", &"it needs policies = true"));
    }
    if table.create_topics && !table.url.0.has_admin() {
        return Err(error(".create_topics", &"it needs a Pulsar address with ?admin=URL"));
    }
    Ok(())
}
