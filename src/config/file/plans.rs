//! Turns the `[remote.NAME]` and `[[rule]]` tables into plans.

use std::num::{NonZeroU32, NonZeroU64};

use georepl::__private::Carry;
use georepl::Error;
use georepl::manager::{Rate, Start};

use super::values::{ByteRate, List, Text};
use super::{Config, RemoteTable, RuleTable};
use crate::config::plan::{Plan, Rule, Tuning};
use crate::config::{Globs, Remote, Renames, full_pattern};

impl Config {
    /// One for each remote, with its name.
    pub(crate) fn plans(&self) -> impl Iterator<Item = (&str, Plan)> {
        self.remotes.iter().map(|(name, table)| (name.as_str(), self.plan_of(name, table)))
    }

    pub(crate) fn plan(&self, remote: &str) -> Option<Plan> {
        Some(self.plan_of(remote, self.remotes.get(remote)?))
    }

    /// Each rule, with the names of its remotes.
    pub(crate) fn numbered_rules(&self) -> impl Iterator<Item = (Rule, &[String])> {
        (1..).zip(&self.rules).map(|(number, table)| (rule(number, table), &table.to.0[..]))
    }

    /// A rule for an unknown remote belongs to no plan, so its topics would be left out.
    pub(crate) fn check_rule_targets(&self) -> Result<(), Error> {
        for (rule, remotes) in self.numbered_rules() {
            let why = match remotes.iter().find(|name| !self.remotes.contains_key(*name)) {
                Some(name) if is_name(name) => {
                    format!("unknown remote {name}; add a [remote.{name}] table")
                }
                Some(_) => "expected the NAME of a [remote.NAME] table".into(),
                None if remotes.is_empty() => "expected the name of at least one remote".into(),
                None => continue,
            };
            return Err(self.error(&format!("rule[{}].to", rule.number), why));
        }
        Ok(())
    }

    fn plan_of(&self, name: &str, table: &RemoteTable) -> Plan {
        let rules = self.numbered_rules().filter(|(_, to)| to.iter().any(|remote| remote == name));
        let is_limited = table.messages_per_second.is_some() || table.bytes_per_second.is_some();
        Plan {
            to: match &table.url.0 {
                Remote::Pulsar(to) => Remote::Pulsar(to.with_name(name)),
                other => other.clone(),
            },
            rules: rules.map(|(rule, _)| rule).collect(),
            map: Renames(table.map.0.clone()),
            carry: Carry {
                subscriptions: table.subscriptions.0.clone(),
                policies: table.policies,
                permissions: table.permissions,
                shared_namespaces: table.shared_namespaces.0.iter().cloned().collect(),
            },
            create_topics: table.create_topics,
            tuning: Tuning {
                rate: is_limited.then(|| rate(table.messages_per_second, table.bytes_per_second)),
                window_entries: table.window_entries.map(NonZeroU32::get),
                window_bytes: table.window_size.map(|size| size.bytes().get()),
                receipt_timeout: table.receipt_timeout.map(|timeout| timeout.0),
                max_retry_delay: table.max_retry_delay.map(|delay| delay.0),
            },
        }
    }
}

/// Whether a cluster can have this name.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-:._".contains(c))
}

fn rule(number: usize, table: &RuleTable) -> Rule {
    let full = |globs: &List| globs.0.iter().map(|glob| full_pattern(glob)).collect();
    Rule {
        number,
        globs: Globs::new(full(&table.patterns), full(&table.except)),
        restore: false,
        forward: table.forward,
        start: table.start.map_or(Start::Earliest, |start| start.0),
        ttl: table.ttl.map(|ttl| ttl.0),
        quarantine_after: table.quarantine_after.map(NonZeroU32::get),
        entry_rate: None,
        rate: rate(table.messages_per_second, table.bytes_per_second),
        idle_timeout: table.idle_timeout.map(|timeout| timeout.0),
    }
}

fn rate(messages: Option<NonZeroU64>, bytes: Option<Text<ByteRate>>) -> Rate {
    let bytes = bytes.map_or(0, |rate| rate.bytes().get());
    Rate::UNLIMITED.messages(messages.map_or(0, NonZeroU64::get)).bytes(bytes)
}
