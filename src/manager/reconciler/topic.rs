//! Starts, stops and restarts the replications of one topic.

use std::sync::Arc;
use std::time::Duration;

use georepl_replicator::callback;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::Applied;
use crate::error::Error;
use crate::manager::context::Context;
use crate::manager::options::Options;
use crate::manager::remote::Remote;
use crate::manager::replication::Replication;
use crate::manager::rules::{Route, Rules};
use crate::region::Round;

/// It includes the wait for a turn, so a policy that hangs delays `apply` only once.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The rules in force.
pub(super) struct Plan {
    pub(super) context: Arc<Context>,
    pub(super) rules: Rules,
    pub(super) lookups: Arc<Semaphore>,
    pub(super) round: Round,
}

/// A topic and the replications that the rules have started for it.
pub(super) struct Topic {
    pub(super) name: Arc<str>,
    /// Consecutive passes that failed.
    pub(super) failures: u32,
    pub(super) retry_at: Option<Instant>,
    /// It was created while rules were in force, and has not been reconciled yet.
    is_new: bool,
    running: Vec<Running>,
}

/// Stops its replication when dropped.
struct Running {
    replication: Replication,
    remote: Remote,
    options: Options,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.replication.stop();
    }
}

impl Topic {
    pub(super) fn new(name: Arc<str>, is_new: bool) -> Self {
        Self { name, failures: 0, retry_at: None, is_new, running: Vec::new() }
    }

    /// Whether a timer that was due at `due` has work to do.
    pub(super) fn needs_retry(&self, due: Instant) -> bool {
        (self.failures > 0 && self.retry_at == Some(due))
            || self.running.iter().any(|it| it.replication.has_finished())
    }

    pub(super) async fn reconcile(mut self, plan: Arc<Plan>, exists: bool) -> (Self, Applied) {
        let accepted = if exists { plan.context.accepts(&self.name) } else { Ok(false) };
        let is_ours = accepted == Ok(true);
        let targets =
            if is_ours { plan.targets(&self.name).await } else { accepted.map(|_| Vec::new()) };
        let decided = targets.as_ref().ok().filter(|_| is_ours);
        let remotes = || decided.map(|all| all.iter().map(|(remote, _)| remote.name().to_owned()));
        if let Some(region) = plan.context.source.region().filter(|_| plan.rules.policy.is_some()) {
            region.holds().set_routes(plan.round, &self.name, remotes().map(Iterator::collect));
        } else if let Some(logs) = plan.context.source.logs() {
            Box::pin(logs.set_routes(&self.name, remotes().map(Iterator::collect))).await;
        }
        self.running.retain(|it| !it.replication.has_finished());
        let is_obsolete = |running: &mut Running| match &targets {
            // It is started again below, if the rules require it.
            Ok(_) if running.replication.is_stop_requested() => true,
            Ok(targets) => !targets.iter().any(|(remote, options)| {
                remote.is_same(&running.remote) && !options.needs_restart(&running.options)
            }),
            // An unknown policy stops only the replications to a remote that was removed.
            Err(_) => plan.rules.find(running.remote.name()).is_none(),
        };
        let obsolete: Vec<_> = self.running.extract_if(.., is_obsolete).collect();
        obsolete.iter().for_each(|it| it.replication.stop());
        for stopping in &obsolete {
            stopping.replication.finished().await;
            // A Pulsar source also omits the topics that the rules no longer match.
            let is_listed = || plan.rules.patterns().iter().any(|it| it.matches(&self.name));
            if !exists && plan.context.source.is_pulsar() && is_listed() {
                stopping.replication.report_deleted();
            }
        }
        let (stopped, unchanged) = (obsolete.len(), self.running.len());
        let mut applied = Applied { stopped, unchanged, ..Applied::default() };
        let mut error = targets.as_ref().err().cloned();
        for (remote, options) in targets.unwrap_or_default() {
            let restarts = obsolete.iter().any(|it| it.remote.name() == remote.name());
            match self.run(&plan.context, remote, options) {
                Ok(false) => {}
                Ok(true) if restarts => {
                    applied.restarted += 1;
                    applied.stopped -= 1;
                }
                Ok(true) => applied.started += 1,
                Err(refused) => error = Some(refused),
            }
        }
        self.running.shrink_to_fit();
        self.is_new = !exists || (self.is_new && error.is_some());
        self.failures = error.as_ref().map_or(0, |_| self.failures.saturating_add(1));
        plan.context.set_rule_error(&self.name, error.clone());
        if let Some(error) = error {
            if self.failures == 1 {
                tracing::warn!(topic = &*self.name, "cannot apply the rules; will retry: {error}");
            }
            applied.errors.push((self.name.to_string(), error));
        }
        (self, applied)
    }

    /// Starts the replication, or updates its rate if it is running. Returns whether it started.
    fn run(
        &mut self,
        context: &Arc<Context>,
        remote: Remote,
        options: Options,
    ) -> Result<bool, Error> {
        if let Some(running) = self.running.iter_mut().find(|it| it.remote.is_same(&remote)) {
            if running.options.rate != options.rate {
                running.replication.set_rate(options.rate);
            }
            running.options = options;
            return Ok(false);
        }
        let initial = if self.is_new { options.for_new_topic() } else { options };
        let replication = context.start(self.name.clone(), &remote, initial)?;
        self.running.push(Running { replication, remote, options });
        Ok(true)
    }
}

impl Plan {
    async fn targets(&self, topic: &str) -> Result<Vec<(Remote, Options)>, Error> {
        let routes = self.look_up(topic).await;
        // The rules were validated, so any error is the policy's.
        let targets =
            routes.and_then(|it| self.rules.targets(self.context.source.name(), topic, &it));
        targets.map_err(|error| Error::new(error.kind(), format!("policy lookup failed: {error}")))
    }

    async fn look_up(&self, topic: &str) -> Result<Vec<Route>, Error> {
        let Some(policy) = &self.rules.policy else { return Ok(Vec::new()) };
        let lookup = || async {
            let _turn = self.lookups.acquire().await;
            policy.routes(topic).await
        };
        match timeout(LOOKUP_TIMEOUT, callback::run("Policy::routes", lookup)).await {
            Ok(routes) => routes.map_err(Error::other)?,
            Err(_) => Err(Error::other(format!("no response in {} s", LOOKUP_TIMEOUT.as_secs()))),
        }
    }
}
