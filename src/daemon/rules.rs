//! Checks the configuration's plans, and turns them into the manager's rules.

use std::collections::BTreeMap;

use georepl::manager::{Options, Pattern, Rule, Rules};
use georepl::{Error, Region};

use crate::config::file::{Config, RemoteTable, is_name};
use crate::config::plan::{Invalid, Plan};
use crate::config::{self, Location};
use crate::control::{Owner, Target};

/// The clients of the configured remotes. A reload keeps those whose address is unchanged, so that
/// their replications are not restarted.
#[derive(Default)]
pub(super) struct Remotes(BTreeMap<Identity, Target>);

/// The name, the address, `create_topics` and `map`.
type Identity = (String, String, bool, Vec<String>);

fn identity(name: &str, plan: &Plan) -> Identity {
    (
        name.to_owned(),
        serde_json::json!(plan.to).to_string(),
        plan.create_topics,
        plan.map.0.clone(),
    )
}

impl Remotes {
    /// Creates the missing clients. No remote is contacted.
    pub(super) async fn rules(&mut self, config: &Config, owner: &Owner) -> Result<Rules, Error> {
        let mut rules = Rules::new();
        for (name, plan) in config.plans() {
            let failed =
                |error: &dyn std::fmt::Display| config.error(&format!("remote.{name}"), error);
            owner.admin().manager().check_remote_name(name).map_err(|error| failed(&error))?;
            let key = identity(name, &plan);
            if !self.0.contains_key(&key) {
                let target =
                    Target::named(owner, name, &plan.to, plan.map.parse()?, plan.create_topics)
                        .await;
                self.0.insert(key.clone(), target.map_err(|error| failed(&error))?);
            }
            rules = rules.remote(plan.apply(self.0[&key].remote.clone()));
        }
        for (planned, remotes) in config.numbered_rules() {
            for glob in &planned.globs.matching {
                let rule = Rule::new(glob).options(planned.options(Options::new()));
                let rule = remotes.iter().fold(rule, Rule::to);
                rules = rules
                    .rule(planned.globs.except.iter().fold(rule, |rule, glob| rule.except(glob)));
            }
        }
        Ok(rules)
    }

    /// Closes the clients that this configuration does not use, or all of them.
    pub(super) async fn close_unused(&mut self, config: Option<&Config>) {
        let plans = config.into_iter().flat_map(Config::plans);
        let used: Vec<_> = plans.map(|(name, plan)| identity(name, &plan)).collect();
        let unused: Vec<_> = self.0.extract_if(.., |key, _| !used.contains(key)).collect();
        for ((remote, ..), target) in unused {
            if let Err(error) = target.close().await {
                tracing::warn!(remote, "cannot close the remote region: {error}");
            }
        }
    }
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
    }
    config.check_rule_targets()?;
    for (name, plan) in config.plans() {
        let invalid = |Invalid { field, why }| config.error(&field.key(name), why);
        plan.validate(&config.region.0).map_err(invalid)?;
    }
    Ok(())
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
    Ok(())
}
