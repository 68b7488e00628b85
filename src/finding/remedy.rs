//! Turns remedies into commands that an operator can paste into a shell.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::selection::Selection;
use super::{Finding, counted};

/// A command names so many topics, even if the report's own selection would be shorter.
const NAMED_MAX: usize = 3;
/// Each partition takes a command of its own.
const REFILLED_MAX: usize = 4;

/// A command for a finding's topic and remote. The variants are in the order in which an operator runs
/// them, except that `Clear` and `Remove` are alternatives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum Remedy {
    Why,
    ListQuarantine,
    Resend,
    Rejoin,
    /// A seek to the start of a Pulsar source's partition, of which the remote has no copy left.
    Refill,
    /// `resend` for a Pulsar source.
    Recopy,
    Seek {
        to: String,
    },
    AcceptGap,
    Resume,
    Replicate {
        /// The remote's address, if it is known.
        to: Option<String>,
        options: Vec<String>,
    },
    Failover {
        options: Vec<String>,
    },
    Undo {
        options: Vec<String>,
    },
    /// Moves the remote's subscription to the earliest message. The unload resets the counters of its consumer.
    ResetAtRemote {
        subscription: String,
        rename: Option<Renamed>,
    },
    UnsubscribeAtRemote {
        subscription: String,
        rename: Option<Renamed>,
    },
    /// One run in the other direction.
    ReplicateBack {
        rename: Option<Renamed>,
        /// The source's name, if that run creates a cursor which has to be removed afterwards.
        removes: Option<String>,
    },
    Clear,
    Remove,
    RemoveIfDrained,
}

/// The start of a topic's name at the source, and at the remote.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Renamed {
    pub from: String,
    pub to: String,
}

/// What a command needs beside its findings.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The source's address. It refers to its secrets, and contains none.
    pub source: Option<String>,
    /// The remotes' addresses by name, in the same way. The key is `None` for a command that has only one remote.
    /// A command takes any other address from a shell variable.
    pub remotes: BTreeMap<Option<String>, String>,
    /// Without it, a command names each topic and partition.
    pub selection: Option<Selection>,
}

impl Scope {
    pub(crate) fn of_source(address: Option<&str>) -> Self {
        Self { source: address.map(Into::into), ..Self::default() }
    }
}

/// A remedy for a whole group.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    pub purpose: String,
    pub commands: Vec<String>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, run {}", self.purpose, self.commands.join("; "))
    }
}

/// The findings have the same remote and remedies. No step names more topics than `limit`.
pub(super) fn render(findings: &[&Finding], scope: &Scope, limit: usize) -> Vec<Step> {
    let Finding { subject, remedies, .. } = findings[0];
    let topics = BTreeSet::from_iter(findings.iter().filter_map(|it| it.subject.topic.as_deref()));
    // A command without a topic would apply to all.
    if topics.is_empty() {
        return Vec::new();
    }
    let remote = subject.remote.as_deref().unwrap_or_default();
    let target = Target { scope, remote, topics, limit: limit.max(NAMED_MAX) };
    let step = |remedy: &Remedy| {
        let purpose = target.purpose(remedy);
        Some(match target.commands(remedy) {
            Some(commands) => Step { purpose, commands },
            // `Recopy` follows it, and takes all partitions at once.
            None if *remedy == Remedy::Refill => return None,
            None if *remedy == Remedy::Why => Step { purpose, commands: vec![target.why(&[])] },
            None => Step {
                purpose: format!(
                    "the remedy names {}; to see it",
                    counted(target.topics.len(), "topic")
                ),
                commands: vec![target.why(&["--verbose"])],
            },
        })
    };
    remedies.iter().filter_map(step).collect()
}

struct Target<'a> {
    scope: &'a Scope,
    remote: &'a str,
    topics: BTreeSet<&'a str>,
    limit: usize,
}

impl Target<'_> {
    fn purpose(&self, remedy: &Remedy) -> String {
        let remote = self.remote;
        match remedy {
            Remedy::Why => "for the replication's state".into(),
            Remedy::ListQuarantine => "to list them".into(),
            Remedy::Resend => {
                "to send the lost entries again, unless the last run had a wrong address".into()
            }
            Remedy::Rejoin => {
                format!(
                    "if the source was restored from a backup, to continue after what {remote} has"
                )
            }
            Remedy::Refill => {
                format!("only if applications use the topic in {remote}, to refill it there")
            }
            Remedy::Recopy => format!("to copy it again from the start{}", self.address_hint()),
            Remedy::Seek { to } if to == "earliest" => {
                "to send all entries again, unless the last run had a wrong address".into()
            }
            Remedy::Seek { to } => format!("to continue from {to}"),
            Remedy::AcceptGap => "to do without these entries".into(),
            Remedy::Resume => "to resume".into(),
            Remedy::Replicate { to, .. } if to.is_some() || self.known_address().is_some() => {
                "to replicate".into()
            }
            Remedy::Replicate { .. } => {
                format!("to replicate to the address in ${}", self.variable())
            }
            Remedy::Failover { .. } => {
                format!("only if the applications have moved to {remote}{}", self.address_hint())
            }
            Remedy::Undo { .. } => {
                format!("only if the applications stay at the source{}", self.address_hint())
            }
            Remedy::ResetAtRemote { .. } => {
                format!("only if no consumer belongs in {remote}, to reset it there")
            }
            Remedy::UnsubscribeAtRemote { .. } => {
                format!("only if no application uses it in {remote}, to delete it there")
            }
            Remedy::ReplicateBack { .. } => {
                format!("to replicate once from {remote}{}", self.address_hint())
            }
            Remedy::Clear => "only if you want to skip the backlog".into(),
            Remedy::Remove => {
                format!(
                    "only if you want to delete the cursor for {remote} and give up its backlog"
                )
            }
            Remedy::RemoveIfDrained => format!("to delete the cursor for {remote}"),
        }
    }

    /// `None` if they would name too many topics.
    fn commands(&self, remedy: &Remedy) -> Option<Vec<String>> {
        let remote = self.remote;
        let for_all = |verb: &[&str], options: &[&str]| {
            Some(vec![self.on_source(verb, &self.selector(Some(remote))?, options)])
        };
        // These commands take one topic.
        let for_each = |verb: &[&str], options: &[&str]| {
            let options = [&["--remote", remote], options].concat();
            let command = |topic: &&str| self.on_source(verb, &[topic.to_string()], &options);
            (self.topics.len() <= self.limit).then(|| self.topics.iter().map(command).collect())
        };
        match remedy {
            Remedy::Why => for_all(&["why"], &[]),
            Remedy::ListQuarantine => for_each(&["quarantine", "list"], &[]),
            Remedy::Resend => for_all(&["resend", "--remote", remote], &["--yes"]),
            Remedy::Rejoin => for_all(&["rejoin", "--remote", remote], &["--yes"]),
            Remedy::Refill if self.topics.len() > REFILLED_MAX => None,
            Remedy::Refill => for_each(&["seek"], &["--to", "earliest", "--yes"]),
            Remedy::Recopy => {
                let mut topics = self.selector(Some(remote))?;
                topics.extend(topics.is_empty().then(|| "--match=*".into()));
                let command = self.on_source(&["resend", "--remote", remote], &topics, &["--yes"]);
                Some(vec![format!("{command} --to {}", self.address(None))])
            }
            Remedy::Seek { to } => for_each(&["seek"], &["--to", to, "--yes"]),
            Remedy::AcceptGap => for_each(&["skip"], &["--gap", "--yes"]),
            Remedy::Resume => for_all(&["resume", "--remote", remote], &[]),
            Remedy::Replicate { to, options } => {
                let topics = self.selector(None)?;
                Some(vec![self.to_remote(("replicate", "--all"), topics, to.as_deref(), options)])
            }
            Remedy::Failover { options } => {
                // A replication is connected, or nothing would have found the consumer.
                let options = [&options[..], &["--yes".into()]].concat();
                Some(vec![self.to_remote(
                    ("failover", "--match=*"),
                    self.whole_topics()?,
                    None,
                    &options,
                )])
            }
            Remedy::Undo { options } => {
                // A pattern also covers the policies of the namespaces without topics.
                let whole = self.scope.selection.as_ref().filter(|selection| {
                    !selection.matching.is_empty() && selection.is_only(&self.topics, None)
                });
                let topics = whole.map(Selection::arguments).or_else(|| self.whole_topics())?;
                Some(vec![self.to_remote(("cutover --undo", "--match=*"), topics, None, options)])
            }
            Remedy::ResetAtRemote { subscription, rename } => {
                let reset = format!("--subscription {} --messageId earliest", quote(subscription));
                self.pulsar_admin(rename.as_ref(), &[("reset-cursor", &reset), ("unload", "")])
            }
            Remedy::UnsubscribeAtRemote { subscription, rename } => {
                let options = format!("--subscription {}", quote(subscription));
                self.pulsar_admin(rename.as_ref(), &[("unsubscribe", &options)])
            }
            Remedy::ReplicateBack { rename, removes } => {
                self.replicate_back(rename.as_ref(), removes.as_deref())
            }
            Remedy::Clear => for_each(&["clear"], &["--yes"]),
            Remedy::Remove => for_all(&["remote", "remove", remote], &["--yes"]),
            Remedy::RemoveIfDrained => for_all(&["remote", "remove", remote], &["--if-drained"]),
        }
    }

    /// The arguments that select these topics and no other.
    fn selector(&self, remote: Option<&str>) -> Option<Vec<String>> {
        let selection = self.scope.selection.as_ref();
        let names = selection.map_or_else(|| self.topics.clone(), |it| it.shorten(&self.topics));
        match selection.filter(|_| names.len() > NAMED_MAX) {
            Some(it) if it.is_only(&self.topics, remote) => Some(it.arguments()),
            Some(it)
                if let Some(whole) = it.whole_namespaces(&self.topics, remote)
                    && whole.matching.len() <= self.limit =>
            {
                Some(whole.arguments())
            }
            _ => (names.len() <= self.limit).then(|| names.into_iter().map(Into::into).collect()),
        }
    }

    /// As [`selector`](Self::selector), for a switch. Applications move with all partitions of a topic.
    fn whole_topics(&self) -> Option<Vec<String>> {
        let mut arguments = self.selector(None)?;
        for argument in arguments.iter_mut().filter(|argument| self.topics.contains(&&***argument))
        {
            *argument = super::root(argument).into();
        }
        arguments.dedup();
        Some(arguments)
    }

    /// `all` is the option with which the command selects every topic.
    fn to_remote(
        &self,
        (verb, all): (&str, &str),
        mut topics: Vec<String>,
        to: Option<&str>,
        options: &[String],
    ) -> String {
        if topics.is_empty() {
            topics.push(all.into());
        }
        let from = self.scope.source.as_ref().map(|it| format!(" --from {}", quote(it)));
        let to = self.address(to);
        let rest = Vec::from_iter(topics.iter().chain(options).map(|it| quote(it))).join(" ");
        format!("georepl {verb}{} --to {to} {rest}", from.unwrap_or_default())
    }

    /// It changes nothing, so it may select more topics. Only a superuser can list all of a Pulsar cluster.
    fn why(&self, options: &[&str]) -> String {
        let wider = Selection::of_namespaces(&self.topics);
        let selection = self.scope.selection.as_ref().unwrap_or(&wider);
        self.on_source(&["why"], &selection.arguments(), options)
    }

    fn on_source(&self, verb: &[&str], topics: &[String], options: &[&str]) -> String {
        let mut words = [&["georepl"], verb].concat();
        words.extend(topics.iter().map(String::as_str));
        words.extend(options);
        words.extend(self.scope.source.iter().flat_map(|it| ["--region", it]));
        Vec::from_iter(words.into_iter().map(quote)).join(" ")
    }

    /// The remote's address as one word. The shell refuses a command while the variable is not set.
    fn address(&self, known: Option<&str>) -> String {
        let known = known.or_else(|| self.known_address());
        known.map_or_else(|| format!("\"${{{}:?}}\"", self.variable()), quote)
    }

    /// Pulsar's commands with their options, for each topic at the remote. Without the URL, the tool's own
    /// configuration could lead to the source.
    fn pulsar_admin(
        &self,
        rename: Option<&Renamed>,
        commands: &[(&str, &str)],
    ) -> Option<Vec<String>> {
        let mut options = self.known_address().unwrap_or_default().split(['?', '&', '#']);
        let url = options.find_map(|option| option.strip_prefix("admin="));
        let url = url.map_or_else(|| format!("\"${{{}_ADMIN:?}}\"", self.variable()), quote);
        let for_topic = |topic: &&str| {
            let topic = quote(&at_remote(topic, rename));
            let lines = commands.iter().map(|(verb, options)| {
                format!("pulsar-admin --admin-url {url} topics {verb} {topic} {options}")
                    .trim_end()
                    .to_owned()
            });
            Vec::from_iter(lines).join(" && ")
        };
        (self.topics.len() <= self.limit).then(|| self.topics.iter().map(for_topic).collect())
    }

    fn replicate_back(
        &self,
        rename: Option<&Renamed>,
        removes: Option<&str>,
    ) -> Option<Vec<String>> {
        let roots = BTreeSet::from_iter(self.topics.iter().map(|topic| super::root(topic)));
        let topics =
            Vec::from_iter(roots.iter().map(|topic| quote(&at_remote(topic, rename)))).join(" ");
        let map =
            rename.map(|Renamed { from, to }| format!(" --map {}", quote(&format!("{to}={from}"))));
        let (remote, map) = (self.address(None), map.unwrap_or_default());
        let source = self.scope.source.as_deref().map_or_else(|| "\"${SOURCE:?}\"".into(), quote);
        // A mere standby's acknowledgements can be from before a reset at the source, and would undo it.
        let sync = if removes.is_some() { "" } else { " --subscriptions" };
        let mut commands =
            vec![format!("georepl replicate --from {remote} --to {source} {topics}{map}{sync}")];
        commands.extend(removes.map(|name| {
            format!("georepl remote remove {} {topics} --region {remote} --if-drained", quote(name))
        }));
        (roots.len() <= self.limit).then_some(commands)
    }

    fn known_address(&self) -> Option<&str> {
        let remotes = &self.scope.remotes;
        remotes.get(&Some(self.remote.into())).or_else(|| remotes.get(&None)).map(String::as_str)
    }

    fn address_hint(&self) -> String {
        match self.known_address() {
            Some(_) => String::new(),
            None => format!(", with {}'s address in ${}", self.remote, self.variable()),
        }
    }

    /// The shell variable in which the manual keeps a cluster's address, such as `EAST`.
    fn variable(&self) -> String {
        let name = self.remote.replace(|it: char| !it.is_ascii_alphanumeric(), "_").to_uppercase();
        if name.starts_with(char::is_alphabetic) { name } else { format!("_{name}") }
    }
}

fn at_remote(topic: &str, rename: Option<&Renamed>) -> String {
    let renamed =
        |Renamed { from, to }: &Renamed| Some(format!("{to}{}", topic.strip_prefix(from)?));
    rename.and_then(renamed).unwrap_or_else(|| topic.into())
}

/// Makes a shell take the text as one word.
pub fn quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| "''".into(), Into::into)
}
