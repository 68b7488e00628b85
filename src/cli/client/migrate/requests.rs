//! Turns the arguments of `migrate` into the requests of its three steps.

use std::time::{Duration, Instant};

use georepl::admin::BlockerReason;

use crate::cli::args::MigrateArgs;
use crate::cli::client::view::View;
use crate::config::plan::Invalid;
use crate::config::{Location, Pulsar, Remote};
use crate::control::protocol::{
    Command, CutoverRequest, Globs, LiveFlags, PolicyFlags, Renames, ReplicateRequest,
    ReplicateSettings, Run, Until,
};
use crate::control::{Exit, Failure};

pub(super) struct Migration {
    from: Location,
    to: Pulsar,
    topics: Vec<String>,
    globs: Globs,
    map: Renames,
    policies: PolicyFlags,
    forward: bool,
    remote_byte_rate: Option<u64>,
    accept: Vec<BlockerReason>,
    timeout: Option<Duration>,
    is_verbose: bool,
}

impl Migration {
    pub(super) fn new(args: MigrateArgs) -> Result<Self, Failure> {
        let usage = |why: &str| Failure::new(Exit::Usage, why);
        if !matches!(args.from, Location::Pulsar(_)) {
            return Err(usage(
                "migrate needs a Pulsar cluster as its source; georepl replicate copies a region",
            ));
        }
        if !args.to.has_admin() || args.to.name().is_none() {
            return Err(usage(
                "--to needs the admin API and the cluster's name, as in 'pulsar://host:6650?admin=http://host:8080#east'",
            ));
        }
        let shared_namespaces = args.shared.namespaces;
        let migration = Self {
            from: args.bookies.apply(args.from, None)?,
            to: args.to.absolute(),
            topics: args.topics,
            globs: args.except.from(args.patterns),
            map: args.map.into(),
            policies: PolicyFlags {
                policies: true,
                permissions: !args.no_permissions,
                shared_namespaces,
                replaces_stored: false,
            },
            forward: args.forward,
            remote_byte_rate: args.remote_byte_rate,
            accept: args.accept,
            timeout: args.timeout,
            is_verbose: args.verbose,
        };
        let invalid = |Invalid { field, why }| usage(&format!("{}: {why}", field.flag()));
        migration.replication().plan().validate(&migration.from).map_err(invalid)?;
        Ok(migration)
    }

    pub(super) fn check(&self) -> Command {
        Command::CheckSource {
            to: Some(self.to.clone()),
            policies: PolicyFlags { replaces_stored: true, ..self.policies.clone() },
            map: self.map.clone(),
            topics: self.topics.clone(),
            patterns: self.globs.clone(),
        }
    }

    pub(super) fn replicate(&self) -> Command {
        Command::Replicate(self.replication())
    }

    fn replication(&self) -> ReplicateRequest {
        let settings = ReplicateSettings {
            patterns: self.globs.clone(),
            forward: self.forward,
            remote_byte_rate: self.remote_byte_rate,
            map: self.map.clone(),
            subscriptions: vec!["*".into()],
            policies: self.policies.clone(),
            ..ReplicateSettings::default()
        };
        ReplicateRequest {
            to: Remote::Pulsar(self.to.clone()),
            topics: self.topics.clone(),
            until: Until::Stopped,
            quarantine_after: None,
            rate: None,
            create_topics: false,
            settings,
        }
    }

    /// The timeout counts from `start`.
    pub(super) fn cutover(&self, start: Instant) -> Command {
        let timeout = self.time_left(start);
        let request = CutoverRequest {
            to: self.to.clone(),
            map: self.map.clone(),
            topics: self.topics.clone(),
            subscriptions: Vec::new(),
            accept: self.accept.clone(),
            run: Run::Real,
            forward: self.forward,
            full: false,
            terminate: false,
            policies: self.policies.clone(),
            live: LiveFlags {
                wait: true,
                declares_stop: true,
                history: true,
                timeout,
                ..LiveFlags::default()
            },
            undo: false,
        };
        Command::Cutover(request).matching(self.globs.clone())
    }

    pub(super) fn time_left(&self, start: Instant) -> Option<Duration> {
        self.timeout.map(|timeout| timeout.saturating_sub(start.elapsed()))
    }

    pub(super) fn accepts(&self, reason: BlockerReason) -> bool {
        self.accept.contains(&reason)
    }

    pub(super) const fn source(&self) -> &Location {
        &self.from
    }

    pub(super) fn remote_name(&self) -> &str {
        self.to.name().unwrap_or_default()
    }

    pub(super) fn renames(&self) -> Vec<String> {
        self.map.0.clone()
    }

    /// With `partitions`, a remedy for all of them repeats the selection.
    pub(super) fn view<'a>(&self, partitions: impl Iterator<Item = &'a String>) -> View {
        let (view, mut partitions) =
            (View::new(Some(&self.from), self.is_verbose).to(&self.to), partitions.peekable());
        match partitions.peek() {
            Some(_) => view.selected(&self.topics, &self.globs, partitions),
            None => view,
        }
    }

    pub(super) fn title(&self) -> String {
        let selected = self.topics.iter().chain(&self.globs.matching);
        let selected =
            Vec::from_iter(selected.map(|name| name.trim_start_matches("persistent://")));
        let Location::Pulsar(from) = &self.from else {
            unreachable!("`new` has checked the source")
        };
        let [from, to] = [from, &self.to].map(|cluster| cluster.name().unwrap_or_default());
        format!("migrating from {from} to {to}: {}", selected.join(", "))
    }
}
