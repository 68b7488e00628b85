//! Supplies the topics of a command that selects none, from the environment or from a configuration's rules.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use crate::config::{Planned, full_pattern};

/// The IDs of the arguments that select topics.
const SELECTORS: [&str; 3] = ["topics", "patterns", "all"];

/// The arguments that follow a command's name, as far as they parse. The real parse reports the errors.
pub(super) struct Given(Option<ArgMatches>);

impl Given {
    pub(super) fn parse(command: &Command, args: &[OsString]) -> Self {
        Self(
            command
                .clone()
                .no_binary_name(true)
                .ignore_errors(true)
                .try_get_matches_from(args)
                .ok(),
        )
    }

    pub(super) fn values(&self, id: &str) -> Vec<String> {
        let values = self.0.as_ref().and_then(|matches| matches.try_get_raw(id).ok()?);
        values.into_iter().flatten().map(|value| value.to_string_lossy().into()).collect()
    }

    pub(super) fn has_selection(&self) -> bool {
        let Some(given) = &self.0 else { return true };
        let mut selectors = given.ids().map(|id| id.as_str()).filter(|id| SELECTORS.contains(id));
        selectors.any(|id| given.value_source(id) == Some(ValueSource::CommandLine))
    }

    fn globs(&self, id: &str) -> BTreeSet<String> {
        self.values(id).iter().map(|glob| full_pattern(glob)).collect()
    }
}

/// The flags that `GEOREPL_MATCH` and `GEOREPL_EXCEPT` add.
pub(super) fn from_environment(command: &Command, given: &Given) -> Vec<OsString> {
    let flags = |flag: &str, variable: &str| {
        let text = std::env::var(variable).unwrap_or_default();
        let globs = text.lines().filter(|it| !it.trim().is_empty());
        Vec::from_iter(globs.map(|glob| OsString::from(format!("{flag}={glob}"))))
    };
    let patterns = flags("--match", "GEOREPL_MATCH");
    let takes_patterns = command.get_arguments().any(|it| it.get_long() == Some("match"));
    if patterns.is_empty() || !takes_patterns || given.has_selection() {
        return Vec::new();
    }
    [patterns, flags("--except", "GEOREPL_EXCEPT")].concat()
}

/// The flags that select the topics of these plans. A `given` selection outranks them, unless it repeats
/// their rules.
pub(super) fn from_rules(plans: &[Planned], given: &Given) -> Vec<OsString> {
    let rules = || plans.iter().flat_map(|plan| &plan.rules);
    let matching = BTreeSet::from_iter(rules().flat_map(|rule| rule.matching.clone()));
    let except = BTreeSet::from_iter(rules().flat_map(|rule| rule.except.clone()));
    let mut flags = Vec::new();
    if !given.has_selection() {
        let common = except.iter().filter(|glob| rules().all(|rule| rule.except.contains(glob)));
        flags.extend(matching.iter().map(|glob| format!("--match={glob}")));
        flags.extend(common.map(|glob| format!("--except={glob}")));
    } else if given.globs("patterns") != matching || given.globs("except") != except {
        return Vec::new();
    }
    let with_rules = plans.iter().filter(|plan| !plan.rules.is_empty());
    flags.extend(with_rules.map(|plan| format!("--planned={}", serde_json::json!(plan))));
    flags.into_iter().map(OsString::from).collect()
}
