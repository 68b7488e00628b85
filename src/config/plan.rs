//! What is replicated to one remote, and how. Flags and the configuration file both become a [`Plan`].

use std::num::NonZeroU32;
use std::time::Duration;

use georepl::__private::{Carry, with_carry};
use georepl::Error;
use georepl::manager::{self, Options, Pattern, Rate, Start};
use georepl::replicator::Poison;

use super::{Globs, Location, Planned, Remote, Renames};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) to: Remote,
    pub(crate) rules: Vec<Rule>,
    pub(crate) map: Renames,
    pub(crate) carry: Carry,
    pub(crate) create_topics: bool,
    pub(crate) tuning: Tuning,
}

/// Some topics, and the options of their replications. A command has one rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Its position in the file, from 1.
    pub(crate) number: usize,
    pub(crate) globs: Globs,
    pub(crate) restore: bool,
    pub(crate) forward: bool,
    pub(crate) start: Start,
    pub(crate) ttl: Option<Duration>,
    pub(crate) quarantine_after: Option<u32>,
    /// The limits of each topic.
    pub(crate) entry_rate: Option<NonZeroU32>,
    pub(crate) rate: Rate,
    pub(crate) idle_timeout: Option<Duration>,
}

/// The limits of the remote. `None` keeps the default of its kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tuning {
    /// For all topics together.
    pub(crate) rate: Option<Rate>,
    pub(crate) window_entries: Option<u32>,
    pub(crate) window_bytes: Option<u64>,
    pub(crate) receipt_timeout: Option<Duration>,
    pub(crate) max_retry_delay: Option<Duration>,
}

/// What an error is about. Each front end has its own name for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Address,
    Map,
    Subscriptions,
    Policies,
    Permissions,
    SharedNamespaces,
    CreateTopics,
    /// With the rule's number.
    Start(usize),
    QuarantineAfter(usize),
    Restore,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Invalid {
    pub(crate) field: Field,
    pub(crate) why: String,
}

impl Field {
    pub(crate) const fn flag(self) -> &'static str {
        match self {
            Self::Address => "--to",
            Self::Map => "--map",
            Self::Subscriptions => "--subscriptions",
            Self::Policies => "--policies",
            Self::Permissions => "--permissions",
            Self::SharedNamespaces => "--shared-namespace",
            Self::CreateTopics => "--create-topics",
            Self::Start(_) => "--start",
            Self::QuarantineAfter(_) => "--quarantine-after",
            Self::Restore => "--restore",
        }
    }

    pub(crate) fn key(self, remote: &str) -> String {
        let key = match self {
            Self::Start(rule) => return format!("rule[{rule}].start"),
            Self::QuarantineAfter(rule) => return format!("rule[{rule}].quarantine_after"),
            Self::Address | Self::Restore => "url",
            Self::Map => "map",
            Self::Subscriptions => "subscriptions",
            Self::Policies => "policies",
            Self::Permissions => "permissions",
            Self::SharedNamespaces => "shared_namespaces",
            Self::CreateTopics => "create_topics",
        };
        format!("remote.{remote}.{key}")
    }

    fn check<T>(self, result: Result<T, impl ToString>) -> Result<T, Invalid> {
        result.map_err(|why| Invalid { field: self, why: why.to_string() })
    }

    fn require(self, holds: bool, why: &str) -> Result<(), Invalid> {
        self.check(holds.then_some(()).ok_or(why))
    }
}

impl Plan {
    /// Checks all that needs no connection.
    pub(crate) fn validate(&self, source: &Location) -> Result<(), Invalid> {
        let Self { to, rules, map, carry, create_topics, .. } = self;
        let is_pulsar = matches!(source, Location::Pulsar(_));
        Field::Address.check(to.check_shard(source))?;
        Field::Map.check(map.parse())?;
        Field::CreateTopics.require(
            !create_topics || to.has_admin(),
            "it needs a Pulsar address with ?admin=http://host:8080",
        )?;
        if !carry.subscriptions.is_empty() {
            Field::Subscriptions.check(to.check_subscriptions(source))?;
        }
        if carry.policies {
            let relays =
                |rule: &Rule| rule.restore || (rule.forward && matches!(to, Remote::Region(_)));
            let is_relay = !rules.is_empty() && rules.iter().all(relays);
            Field::Policies.check(to.check_policies(is_pulsar || is_relay))?;
        }
        let needs_policies = "it has no effect unless the policies are copied too";
        Field::Permissions.require(carry.policies || !carry.permissions, needs_policies)?;
        for namespace in &carry.shared_namespaces {
            Field::SharedNamespaces.require(carry.policies, needs_policies)?;
            Field::SharedNamespaces.check(shared_namespace(namespace))?;
        }
        for rule in rules {
            let field = match (is_pulsar, rule.quarantine_after) {
                (false, _) => Field::Start(rule.number),
                (true, Some(_)) => Field::QuarantineAfter(rule.number),
                (true, None) => Field::Restore,
            };
            field.check(rule.options(Options::new()).check(is_pulsar))?;
        }
        Ok(())
    }

    /// Those of all rules, each with its exceptions.
    pub(crate) fn patterns(&self) -> Result<Vec<Pattern>, Error> {
        let by_rule: Result<Vec<_>, _> = self.rules.iter().map(|rule| rule.globs.parse()).collect();
        Ok(by_rule?.concat())
    }

    /// What a command needs to select the same topics.
    pub(crate) fn selection(&self) -> Planned {
        Planned {
            rules: self.rules.iter().map(|rule| rule.globs.clone()).collect(),
            map: self.map.clone(),
            subscriptions: self.carry.subscriptions.clone(),
        }
    }

    /// Gives the remote's client what the plan carries, and the plan's limits.
    pub(crate) fn apply(&self, remote: manager::Remote) -> manager::Remote {
        let Tuning { rate, window_entries, window_bytes, receipt_timeout, max_retry_delay } =
            self.tuning;
        let mut limits = remote.current_limits().clone();
        limits.window_entries = window_entries.unwrap_or(limits.window_entries);
        limits.window_bytes = window_bytes.unwrap_or(limits.window_bytes);
        limits.receipt_timeout = receipt_timeout.unwrap_or(limits.receipt_timeout);
        if let Some(delay) = max_retry_delay {
            for backoff in [&mut limits.open_backoff, &mut limits.refused_backoff] {
                (backoff.first, backoff.longest) = (backoff.first.min(delay), delay);
            }
        }
        let remote = with_carry(remote, self.carry.clone()).limits(limits);
        rate.into_iter().fold(remote, manager::Remote::rate)
    }
}

impl Rule {
    /// The scheduler's `options` say when a replication ends. This adds all others.
    pub(crate) fn options(&self, mut options: Options) -> Options {
        if self.restore {
            options = options.restore();
        }
        if self.forward {
            options = options.forward();
        }
        if let Some(rate) = self.entry_rate {
            options = options.entry_rate(rate);
        }
        if let Some(timeout) = self.idle_timeout {
            options = options.idle_timeout(Some(timeout));
        }
        let poison =
            self.quarantine_after.map_or(Poison::Block, |after| Poison::Quarantine { after });
        options.poison(poison).start(self.start).ttl(self.ttl.unwrap_or_default()).rate(self.rate)
    }
}

/// The operator has to name each namespace, so it takes no glob.
pub(crate) fn shared_namespace(text: &str) -> Result<String, &'static str> {
    let is_name = |part: &str| !part.is_empty() && !part.contains(['*', '?', ',', ' ', '/']);
    match text.split_once('/') {
        Some((tenant, namespace)) if is_name(tenant) && is_name(namespace) => Ok(text.into()),
        _ => Err("expected one namespace by its name at the remote, such as store/europe"),
    }
}
