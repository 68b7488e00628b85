//! The start position and the limits of `replicate`, and the target of `seek`.

use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use georepl::manager::{self, Pattern};

use super::common::MapArg;
use crate::config::Planned;
use crate::config::file::{ByteRate, FromText};
use crate::config::plan::shared_namespace;
use crate::control::protocol::{Globs, InitialPosition, Move, PolicyFlags, ReplicateSettings};

#[derive(Args)]
pub(crate) struct SettingsArgs {
    /// Replicate all topics. With --follow, also those that are created later
    #[arg(long, group = "selection")]
    all: bool,
    /// Replicate the topics that match a glob with * and ?, such as 'orders-*' or 'shop/eu/*'. With
    /// --follow, also those that are created later. May be repeated
    #[arg(long = "match", value_name = "GLOB", value_parser = glob, group = "selection")]
    patterns: Vec<String>,
    #[command(flatten)]
    except: ExceptArg,
    /// Where to start in a topic that was never replicated to this remote: earliest, latest, a time
    /// such as 2026-03-01T12:00:00Z, or a duration such as '2h ago'. With a Pulsar source, `replicator`
    /// starts where Pulsar's own replicator is [default: earliest]
    #[arg(long, value_name = "WHEN")]
    start: Option<manager::Start>,
    /// Refill the remote's empty topics with all messages, also those of other clusters. They keep
    /// their origin
    #[arg(long, conflicts_with_all = ["follow", "start", "ttl", "quarantine_after"])]
    restore: bool,
    /// Also send messages that arrived from other clusters, for a chain A -> B -> C. This cannot loop
    #[arg(long)]
    forward: bool,
    /// With a Pulsar source, carry the subscriptions' positions to a Pulsar remote, so that consumers
    /// can move there, or into a backup for --restore
    #[arg(long)]
    subscriptions: bool,
    /// Like --subscriptions, but only for the subscriptions that match a glob. May be repeated
    #[arg(long = "subscription", value_name = "GLOB", conflicts_with = "subscriptions")]
    subscription_globs: Vec<String>,
    #[command(flatten)]
    policies: PolicyArgs,
    /// Skip messages that are older than this, such as 7d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
    /// Maximum bytes per second for each topic, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    byte_rate: Option<u64>,
    /// Maximum messages per second for all topics together
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    remote_rate: Option<u64>,
    /// Maximum bytes per second for all topics together
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    remote_byte_rate: Option<u64>,
    /// Close a topic's session and cursor after this time without messages; 0s keeps them open
    /// [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    idle_timeout: Option<Duration>,
    /// Memory for the entries in flight of all replications in the source's owner process
    /// [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    memory_budget: Option<u64>,
    #[command(flatten)]
    map: MapArg,
}

impl From<SettingsArgs> for ReplicateSettings {
    fn from(args: SettingsArgs) -> Self {
        Self {
            patterns: args.except.from(if args.all { vec!["*".to_owned()] } else { args.patterns }),
            start: match args.start {
                Some(manager::Start::Latest) => InitialPosition::Latest,
                Some(manager::Start::Time(time)) => InitialPosition::Time(time),
                Some(manager::Start::Replicator) => InitialPosition::Replicator,
                _ => InitialPosition::Earliest,
            },
            restore: args.restore,
            forward: args.forward,
            subscriptions: if args.subscriptions {
                vec!["*".to_owned()]
            } else {
                args.subscription_globs
            },
            policies: args.policies.into(),
            ttl: args.ttl,
            byte_rate: args.byte_rate,
            remote_rate: args.remote_rate,
            remote_byte_rate: args.remote_byte_rate,
            idle_timeout: args.idle_timeout,
            memory_budget: args.memory_budget,
            map: args.map.into(),
        }
    }
}

#[derive(Args)]
pub(crate) struct PolicyArgs {
    /// Include tenants, namespaces, policies, properties and a topic's termination. Those that could
    /// delete or refuse the copies, such as a TTL, wait for cutover
    #[arg(long)]
    pub(crate) policies: bool,
    /// With --policies, also include grants, and the admin roles of a tenant that has no other namespaces
    /// at the remote
    #[arg(long, requires = "policies")]
    pub(crate) permissions: bool,
    #[command(flatten)]
    shared: SharedArg,
}

#[derive(Args)]
pub(crate) struct SharedArg {
    /// Let the policies and grants change this namespace of the remote although it has other topics,
    /// which then get them too. May be repeated
    #[arg(long = "shared-namespace", value_name = "TENANT/NAMESPACE", value_parser = shared_namespace)]
    pub(crate) namespaces: Vec<String>,
}

impl From<PolicyArgs> for PolicyFlags {
    fn from(PolicyArgs { policies, permissions, shared }: PolicyArgs) -> Self {
        Self { policies, permissions, shared_namespaces: shared.namespaces, replaces_stored: false }
    }
}

/// `--match` beside a list of topics.
#[derive(Args, Clone)]
pub(crate) struct MatchArg {
    /// Only the topics that match a glob with * and ?, such as 'shop/eu/*'. May be repeated
    #[arg(long = "match", value_name = "GLOB", value_parser = glob, conflicts_with = "topics")]
    patterns: Vec<String>,
    #[command(flatten)]
    except: ExceptArg,
}

impl MatchArg {
    pub(crate) fn globs(self) -> Globs {
        self.except.from(self.patterns)
    }
}

/// [`MatchArg`] for a command that takes no topic names.
#[derive(Args)]
pub(crate) struct ListedArg {
    /// Only the topics that match a glob with * and ?, such as 'shop/eu/*'. May be repeated
    #[arg(long = "match", value_name = "GLOB", value_parser = glob)]
    patterns: Vec<String>,
    /// Leave out the topics that match a glob. May be repeated
    #[arg(long, value_name = "GLOB", value_parser = glob)]
    except: Vec<String>,
}

impl ListedArg {
    pub(crate) fn globs(self) -> Globs {
        Globs::new(self.patterns, self.except)
    }
}

#[derive(Args, Clone)]
pub(crate) struct ExceptArg {
    /// Leave out the topics that match a glob. May be repeated
    #[arg(long, value_name = "GLOB", value_parser = glob, conflicts_with = "topics")]
    except: Vec<String>,
    /// [`expand`](super::expand) adds one for each remote whose rules select the topics.
    #[arg(long, hide = true, value_parser = |text: &str| serde_json::from_str::<Planned>(text))]
    planned: Vec<Planned>,
}

impl ExceptArg {
    pub(crate) fn from(self, matching: Vec<String>) -> Globs {
        Globs { planned: self.planned, ..Globs::new(matching, self.except) }
    }
}

pub(super) fn seek_target(text: &str) -> Result<Move, String> {
    match (text.parse(), text.parse()) {
        (Ok(position), _) => Ok(Move::Seek(position)),
        (_, Ok(manager::Start::Time(time))) => Ok(Move::SeekTime(time)),
        (Err(error), _) => {
            Err(format!("{error}; or give a time such as 2026-03-01T12:00:00Z or '2h ago'"))
        }
    }
}

/// Completes a glob as a short topic name is completed.
pub(super) fn glob(text: &str) -> Result<String, georepl::Error> {
    Pattern::new(text)?;
    Ok(crate::config::full_pattern(text))
}

pub(super) fn byte_rate(text: &str) -> Result<u64, String> {
    size(text).or_else(|_| ByteRate::from_text(text).map(|it| it.0.get()))
}

fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = text.parse().map(|size: ByteSize| size.as_u64());
    bytes.ok().filter(|bytes| *bytes > 0).ok_or("expected a size above zero, such as 10MiB")
}
