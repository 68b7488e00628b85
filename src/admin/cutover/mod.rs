//! Finishes a migration between Pulsar clusters, and decides whether the applications can move.

mod attendance;
mod driver;
mod estimate;
mod facts;
mod found;
mod growth;
mod implied;
mod machine;
mod mode;
mod own_acks;
mod partition;
mod report;
mod step;
#[allow(missing_docs, reason = "only `__private` exports it")]
pub(crate) mod undo;
mod verdict;

use futures::FutureExt;
use futures::future::BoxFuture;

use self::driver::Run;
use self::machine::Machine;
use self::mode::{Mode, Request, Scope};
pub use self::report::{
    Blocker, BlockerReason, Cutover, CutoverOptions, CutoverProgress, DowntimeEstimate,
    PartitionEvidence, SubscriptionEvidence,
};
use self::verdict::decide;
use super::Admin;
use crate::error::Error;
use crate::manager::Remote;
use crate::source::Carry;

const NOT_CARRIED: [&str; 4] = [
    "message IDs",
    "producers' sequence IDs",
    "redelivery counts",
    "non-persistent topics, functions and connectors",
];

impl Admin {
    /// Copies the rest of these topics, or of [all](Self::matching) if none is given, from a Pulsar
    /// source to a Pulsar remote. It carries the remote's [subscriptions](Remote::subscriptions), or
    /// all of them, with their individual acknowledgements, and compares both sides. If the remote or
    /// an earlier replication has [policies](Remote::policies), GO also applies those that have waited.
    ///
    /// Another process may be replicating the topics. If the future is dropped, call it again.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) unless both sides are Pulsar clusters with an admin API and
    /// different names. Any other failure is a [`Blocker`].
    pub fn cutover<'a>(
        &'a self,
        remote: &'a Remote,
        topics: &'a [String],
        options: &'a CutoverOptions,
    ) -> BoxFuture<'a, Result<Cutover, Error>> {
        async move {
            let is_selection_explicit = !remote.carry.subscriptions.is_empty();
            let remote = self.for_selection(remote, topics);
            let remote = &match is_selection_explicit {
                true => remote,
                false => remote.subscriptions(vec!["*".into()]),
            };
            let request = Request {
                mode: Mode::of(options),
                scope: if options.consumers_only { Scope::Consumers } else { Scope::All },
                source: self.manager.name(),
                remote: remote.name(),
                selection: &remote.carry.subscriptions,
                is_selection_explicit,
                accepted: &options.accept,
                is_full: options.full,
                needs_history: options.history,
            };
            let run = Run::new(self, remote, topics, options, request)?;
            self.manager.check_remote_name(remote.name())?;
            if options.consumers_only && options.terminate {
                return Err(Error::invalid(
                    "the source cannot be terminated while its producers stay",
                ));
            }
            options.progress.send_modify(|it| (it.ready, it.estimate) = (false, None));
            let mut machine = Machine::new(request);
            run.drive(&mut machine).await;
            Ok(answer(&run, request, &machine))
        }
        .boxed()
    }
}

fn answer(run: &Run<'_>, request: Request<'_>, machine: &Machine<'_>) -> Cutover {
    let (found, blockers) = (&machine.found, machine.blockers());
    let is_clear = blockers.iter().all(|it| it.accepted);
    let not_carried = NOT_CARRIED.into_iter().chain(omitted(&run.all_flags()));
    Cutover {
        go: is_clear && request.mode != Mode::Rehearse,
        ready: match request.mode {
            Mode::Rehearse => Some(is_clear),
            mode => mode.waits().then(|| run.was_ready()),
        },
        downtime_seconds: run.downtime().map(|time| time.as_secs_f64()),
        estimate: run.estimate(),
        stop_inferred: machine.is_stop_inferred(),
        consumers_only: request.scope == Scope::Consumers,
        dry_run: !request.mode.writes(),
        from: request.source.into(),
        to: request.remote.into(),
        accepted: request.accepted.into(),
        blockers,
        policies: found.policies.done().cloned().unwrap_or_default(),
        warnings: found.warnings.clone(),
        unseen: found.unseen.clone(),
        partitions: found.partitions.iter().map(|facts| decide(facts, request).evidence).collect(),
        not_carried: not_carried.map(String::from).collect(),
    }
}

fn omitted(flags: &[Carry]) -> Option<&'static str> {
    let flags = || flags.iter();
    match (flags().any(|it| it.policies), flags().all(|it| it.policies)) {
        (false, _) => Some("policies, properties and permissions"),
        (_, false) => Some("the policies, properties and permissions of some topics"),
        _ if flags().all(|it| it.permissions) => None,
        _ if flags().any(|it| it.permissions) => Some("the permissions of some topics"),
        _ => Some("permissions"),
    }
}
