//! Which topics are replicated to which remotes.

use std::fmt;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use async_trait::async_trait;

use super::options::Options;
use super::remote::Remote;
use super::start::Start;
use crate::error::Error;
use crate::pattern::Pattern;
use crate::region::{StoredRule, StoredRules};
use crate::source::now_ms;

/// The remotes and rules that [`Manager::apply`](super::Manager::apply) puts in force.
///
/// A topic is replicated to the remotes of all rules that match it. If several of them name the
/// same remote, the first one provides the options.
#[derive(Clone, Default)]
#[must_use]
pub struct Rules {
    pub(super) remotes: Vec<Remote>,
    rules: Vec<Rule>,
    pub(super) policy: Option<Arc<dyn Policy>>,
}

/// Replicates the topics that match a [`Pattern`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Rule {
    pattern: Pattern,
    except: Vec<Pattern>,
    to: Vec<String>,
    options: Options,
}

/// A broker's own replication policies, for example those of its namespaces.
#[async_trait]
pub trait Policy: Send + Sync {
    /// The remotes of a topic. The manager asks when it finds the topic, and again in
    /// [`apply`](super::Manager::apply) and [`refresh`](super::Manager::refresh).
    ///
    /// # Errors
    /// The policy is unknown. The topic's replications then stay as they are, the topic is not
    /// trimmed, and the manager retries. An empty list stops them, so never return one for a failed lookup.
    async fn routes(&self, topic: &str) -> Result<Vec<Route>, Error>;
}

/// One remote of a topic, as a [`Policy`] returns it.
#[derive(Clone, Debug)]
pub struct Route {
    remote: String,
    options: Options,
}

impl Route {
    /// A route to a remote that [`Rules::remote`] has defined.
    pub fn new(remote: &str, options: Options) -> Self {
        Self { remote: remote.to_owned(), options }
    }
}

impl Rule {
    /// A rule for the topics that match a [`Pattern`], such as `shop/eu/*`. Add its remotes with [`to`](Self::to).
    pub fn new(glob: &str) -> Self {
        let pattern = Pattern::unchecked(glob);
        Self { pattern, except: Vec::new(), to: Vec::new(), options: Options::new() }
    }

    /// Adds a remote, by name.
    pub fn to(mut self, remote: impl AsRef<str>) -> Self {
        self.to.push(remote.as_ref().to_owned());
        self
    }

    /// Excludes the topics that match this glob from this rule.
    pub fn except(mut self, glob: &str) -> Self {
        self.except.push(Pattern::unchecked(glob));
        self
    }

    /// Sets the options of the rule's replications.
    pub fn options(self, options: Options) -> Self {
        Self { options, ..self }
    }

    pub(super) fn matches(&self, topic: &str) -> bool {
        self.pattern.matches(topic) && !self.except.iter().any(|except| except.matches(topic))
    }
}

impl Rules {
    /// Rules that replicate nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Defines a remote.
    pub fn remote(mut self, remote: Remote) -> Self {
        self.remotes.push(remote);
        self
    }

    /// Appends a rule.
    pub fn rule(mut self, rule: Rule) -> Self {
        self.rules.push(rule);
        self
    }

    /// Sets a policy. Its routes take precedence over the rules for the same remote.
    pub fn policy(self, policy: Arc<dyn Policy>) -> Self {
        Self { policy: Some(policy), ..self }
    }

    /// Checks the rules for a region with this name.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput), naming the first invalid remote or rule.
    pub fn validate(&self, region: &str) -> Result<(), Error> {
        for (index, remote) in self.remotes.iter().enumerate() {
            let name = remote.name();
            let checked = match self.remotes[..index].iter().any(|other| other.name() == name) {
                true => Err(Error::invalid("it is defined twice; remove one definition")),
                false => remote.check(region, &Options::new()),
            };
            checked.map_err(|error| Error::invalid(format!("remote {name}: {error}")))?;
        }
        for (number, rule) in (1..).zip(&self.rules) {
            self.check_rule(region, rule).map_err(|error| {
                let pattern = rule.pattern.to_string();
                Error::invalid(format!("rule {number} ({}): {error}", pattern.escape_debug()))
            })?;
        }
        Ok(())
    }

    fn check_rule(&self, region: &str, rule: &Rule) -> Result<(), Error> {
        rule.except.iter().chain([&rule.pattern]).try_for_each(Pattern::check)?;
        if rule.to.is_empty() {
            return Err(Error::invalid("it names no remote; add one or remove the rule"));
        }
        rule.to.iter().try_for_each(|remote| self.resolve(region, remote, &rule.options).map(drop))
    }

    /// The remotes of a topic, given the policy's routes for it.
    pub(super) fn targets(
        &self,
        region: &str,
        topic: &str,
        policy: &[Route],
    ) -> Result<Vec<(Remote, Options)>, Error> {
        let rules = self.rules.iter().filter(|rule| rule.matches(topic));
        let of_rules = rules.flat_map(|rule| rule.to.iter().map(|remote| (remote, rule.options)));
        let mut targets: Vec<(Remote, Options)> = Vec::new();
        for (name, options) in policy.iter().map(|it| (&it.remote, it.options)).chain(of_rules) {
            if targets.iter().all(|(remote, _)| remote.name() != name) {
                let remote = self.resolve(region, name, &options)?;
                targets.push((remote.clone(), options.until_deleted()));
            }
        }
        Ok(targets)
    }

    /// For each remote of each rule: the rule's glob, and then its exceptions.
    pub(super) fn globs(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        self.rules.iter().flat_map(|rule| {
            let globs = || [&rule.pattern].into_iter().chain(&rule.except).map(Pattern::to_string);
            rule.to.iter().map(move |remote| (&**remote, globs().collect()))
        })
    }

    /// The patterns of the rules for one remote, each with its exceptions.
    pub(super) fn patterns_to(&self, remote: &str) -> Vec<Pattern> {
        let rules = self.rules.iter().filter(|rule| rule.to.iter().any(|name| name == remote));
        let with_exceptions =
            |rule: &Rule| rule.except.iter().cloned().fold(rule.pattern.clone(), Pattern::without);
        rules.map(with_exceptions).collect()
    }

    /// Patterns that cover every topic that the rules or the policy can select.
    pub(super) fn patterns(&self) -> Vec<Pattern> {
        match self.policy {
            Some(_) => vec![Pattern::unchecked("*")],
            None => self.rules.iter().map(|rule| rule.pattern.clone()).collect(),
        }
    }

    /// What other processes need to know of the rules.
    pub(super) fn to_stored(&self) -> StoredRules {
        let rules = self.rules.iter().flat_map(|rule| {
            rule.to.iter().map(|remote| StoredRule {
                pattern: rule.pattern.to_string(),
                except: rule.except.iter().map(Pattern::to_string).collect(),
                to: remote.clone(),
                since: (rule.options.start == Start::Latest).then(now_ms),
                after: match rule.options.start {
                    Start::Time(time) => {
                        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
                        u64::try_from(since.as_millis()).unwrap_or(u64::MAX).checked_sub(1)
                    }
                    _ => None,
                },
            })
        });
        StoredRules::new(self.policy.is_some(), rules.collect())
    }

    pub(super) fn options(&self) -> impl Iterator<Item = &Options> {
        self.rules.iter().map(|rule| &rule.options)
    }

    pub(super) fn find(&self, name: &str) -> Option<&Remote> {
        self.remotes.iter().find(|remote| remote.name() == name)
    }

    fn resolve(&self, region: &str, name: &str, options: &Options) -> Result<&Remote, Error> {
        Remote::check_name(region, name)?;
        let Some(remote) = self.find(name) else {
            return Err(Error::invalid(format!("there is no remote {name}; define it first")));
        };
        if options.stop_when_blocked {
            return Err(Error::invalid(
                "the manager restarts the replications of rules; use Manager::start for \
                 until_drained and stop_when_blocked",
            ));
        }
        remote.check(region, options).map(|()| remote)
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rules")
            .field("remotes", &self.remotes)
            .field("rules", &self.rules)
            .finish_non_exhaustive()
    }
}
