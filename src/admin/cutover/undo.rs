//! Calls a GO or a failover off. It changes nothing unless every partition allows that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use georepl_replicator::pulsar::__private::{Objection, Records, Stage, Trace, UndoPlan};
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::policies::{Policies, PolicyFinding, Resource};
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource};
use serde::{Deserialize, Serialize};

use super::mode::selects;
use super::report::{Blocker, BlockerReason as Reason, CutoverOptions};
use crate::admin::Admin;
use crate::error::Error;
use crate::manager::pulsar::{PolicySync, any_topic};
use crate::manager::{Remote, Retries};
use crate::source::RunOptions;
use crate::source::pulsar::{forget_switch, namespaces};

const MOVE_BACK: &str =
    "the remote has been used, so move back: run georepl migrate with --from and --to swapped";

/// `docs/reference/reports.md` describes its JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UndoReport {
    pub from: String,
    pub to: String,
    pub dry_run: bool,
    /// Each blocker is accepted.
    pub undone: bool,
    /// Those that had a move to call off.
    pub partitions: Vec<String>,
    pub blockers: Vec<Blocker>,
    pub policies: Vec<PolicyFinding>,
    /// By partition.
    pub warnings: BTreeMap<String, Vec<String>>,
}

impl UndoReport {
    fn object(
        &mut self,
        topic: &str,
        objections: Vec<(Option<String>, Objection)>,
        accepted: &[Reason],
    ) {
        for (subscription, objection) in objections {
            let blocker = blocker(topic, &objection);
            let accepted = accepted.contains(&blocker.reason);
            self.blockers.push(Blocker { subscription, accepted, ..blocker });
        }
    }
}

struct Undo<'a> {
    admin: &'a Admin,
    source: &'a Arc<PulsarSource>,
    client: &'a PulsarRemote,
    remote: &'a Remote,
    stage: Stage<'a>,
}

/// Of the options, it uses `dry_run`, `consumers_only` and `accept`. If the future is dropped, call it again.
pub async fn undo(
    admin: &Admin,
    remote: &Remote,
    topics: &[String],
    options: &CutoverOptions,
) -> Result<UndoReport, Error> {
    let (source, client) = super::driver::clusters(admin, remote)?;
    admin.manager.check_remote_name(remote.name())?;
    if !options.consumers_only && !remote.carry.subscriptions.is_empty() {
        return Err(Error::invalid(
            "--undo calls a whole switch off; --subscription needs --consumers-only here",
        ));
    }
    let is_selected = |name: &str| {
        remote.carry.subscriptions.is_empty() || selects(&remote.carry.subscriptions, name)
    };
    let stage = if options.consumers_only { Stage::Consumers(&is_selected) } else { Stage::Switch };
    client.log_in().await.map_err(|it| Error::from(it).context("remote cluster"))?;
    let partitions = admin.selection(topics).await?;
    let remote = &admin.for_selection(remote, topics);
    Undo { admin, source, client, remote, stage }.run(&partitions, options).boxed().await
}

impl Undo<'_> {
    async fn run(
        &self,
        partitions: &[String],
        options: &CutoverOptions,
    ) -> Result<UndoReport, Error> {
        let mut report = UndoReport {
            from: self.source.name().to_string(),
            to: self.remote.name().into(),
            dry_run: options.dry_run,
            ..UndoReport::default()
        };
        let plan = |topic: String| async move { Retries::run(|| self.plan(&topic)).await }.boxed();
        let mut plans = BTreeMap::new();
        for (topic, planned) in
            partitions.iter().zip(self.admin.for_topics(partitions, plan).await?)
        {
            let (mut plan, warnings) =
                planned.map_err(|it| it.context(&format!("cannot examine {topic}")))?;
            report.object(topic, std::mem::take(&mut plan.objections), &options.accept);
            report.partitions.extend(plan.has_moves.then(|| topic.clone()));
            report.warnings.extend((!warnings.is_empty()).then(|| (topic.clone(), warnings)));
            plans.insert(topic.clone(), plan);
        }
        let deleted = if options.consumers_only {
            Vec::new()
        } else {
            Retries::run(|| self.deleted(partitions)).await?
        };
        for topic in &deleted {
            let (records, positions) = (self.records(topic), BTreeMap::new().into());
            let plan = Retries::run(|| records.plan_undo(self.stage, &positions)).await?;
            report.object(topic, plan.objections, &options.accept);
            report.partitions.extend(plan.has_moves.then(|| topic.clone()));
        }
        report.undone = report.blockers.iter().all(|it| it.accepted);
        if !report.undone {
            return Ok(report);
        }

        // The records keep a replication away from the policies, so they go last.
        if !options.consumers_only {
            report.policies =
                Box::pin(self.take_back_policies(partitions, !options.dry_run)).await?;
        }
        if !options.dry_run {
            let plans = &plans;
            let call_off = |topic: String| {
                async move {
                    let done = Retries::run(|| self.call_off(&topic, &plans[&topic])).await;
                    done.map_err(|it| {
                        it.context(&format!("the undo of {topic} is incomplete, so run it again"))
                    })
                }
                .boxed()
            };
            self.admin
                .for_topics(partitions, call_off)
                .await?
                .into_iter()
                .collect::<Result<(), _>>()?;
            for records in deleted.iter().map(|topic| self.records(topic)) {
                Retries::run(|| records.undo(self.stage)).await?;
            }
        }
        Ok(report)
    }

    /// The selected partitions that have failed over, and that the source has deleted. Their records would
    /// keep the policies of their namespaces from following the source again.
    async fn deleted(&self, existing: &[String]) -> Result<Vec<String>, Error> {
        let copies =
            BTreeSet::from_iter(existing.iter().map(|topic| self.remote.topic_name(topic)));
        let namespaces =
            copies.iter().filter_map(|copy| Resource::Topic(copy.clone()).namespace().ok());
        let mut deleted = Vec::new();
        for namespace in BTreeSet::from_iter(namespaces) {
            for there in Policies::of_remote(self.client).partitions(&namespace).await? {
                let topic = self.remote.names.revert(&there);
                if !copies.contains(&there)
                    && self.remote.topic_name(&topic) == there
                    && self.admin.patterns.iter().any(|pattern| pattern.matches(&topic))
                    && let Some(moved) =
                        Trace::at_remote(self.client, &there).moved_from(self.source.name()).await?
                    && moved.is_failover
                {
                    deleted.push(topic);
                }
            }
        }
        Ok(deleted)
    }

    fn records(&self, topic: &str) -> Records {
        Records::new(
            self.source,
            topic,
            self.client,
            &self.remote.topic_name(topic),
            self.remote.name(),
        )
    }

    /// With its warnings.
    async fn plan(&self, topic: &str) -> Result<(UndoPlan, Vec<String>), Error> {
        let anchor = self.source.inspect(topic).await?.anchors.remove(self.remote.name());
        let earlier = anchor.as_ref().and_then(|it| RunOptions::of(&it.progress).topic);
        if let Some(there) = earlier.filter(|it| *it != self.remote.topic_name(topic)) {
            return Err(Error::other(format!(
                "it was replicated to {there}; give cutover the same --map"
            )));
        }
        let mut subscriptions = Subscriptions::beside(self.source, topic, self.remote.name());
        if subscriptions.clients().await?.is_none() {
            return Ok(Default::default());
        }
        let plan =
            self.records(topic).plan_undo(self.stage, &subscriptions.positions().await?).await?;
        let other_stage = |name| {
            format!("the subscription {name} has moved in another stage, and stays at the remote")
        };
        let mut warnings = Vec::from_iter(plan.others.iter().map(other_stage));
        let next = match anchor {
            None => Some(
                "it was cleaned up, so the next replication may report a gap; accept that to continue after the copies",
            ),
            Some(anchor) => anchor
                .owner
                .is_none()
                .then_some("no replication is connected; the sync resumes once one is"),
        };
        warnings.extend(next.filter(|_| plan.has_moves).map(Into::into));
        Ok((plan, warnings))
    }

    async fn take_back_policies(
        &self,
        partitions: &[String],
        writes: bool,
    ) -> Result<Vec<PolicyFinding>, Error> {
        let patterns = &self.admin.patterns;
        let mut whole = Vec::from_iter(namespaces(self.source, patterns).await?);
        whole.retain(|name| patterns.iter().any(|it| it.matches(&any_topic(name))));
        PolicySync::new(self.admin.source(), self.remote.clone(), writes)
            .take_back(partitions, &whole)
            .await
    }

    async fn call_off(&self, topic: &str, plan: &UndoPlan) -> Result<(), Error> {
        let records = self.records(topic);
        records.undo(self.stage).await?;
        forget_switch(self.source, topic, self.remote.name(), plan).await?;
        // A replication may have been adding late copies to the record, or giving a new topic its first record.
        Ok(records.undo(self.stage).await?)
    }
}

fn blocker(topic: &str, objection: &Objection) -> Blocker {
    let connected = |client| format!("{client} is connected to the remote");
    let (reason, detail) = match objection {
        Objection::Producer(client) => (Reason::ProducerConnected, connected(client)),
        Objection::Consumer(client) => (Reason::ConsumerConnected, connected(client)),
        Objection::Published => {
            (Reason::WouldLose, "a producer has published at the remote since the switch".into())
        }
        Objection::Consumed => (
            Reason::WouldRepeat,
            "a consumer has acknowledged entries at the remote since the switch".into(),
        ),
        Objection::Received => (
            Reason::Unchecked,
            "a consumer has received messages at the remote since the switch".into(),
        ),
        Objection::Hidden => (
            Reason::Unchecked,
            "the remote no longer shows whether it has been used since the switch".into(),
        ),
        Objection::Cleared => (
            Reason::WouldLose,
            "only the remote has the backlog that the source has dropped since the switch".into(),
        ),
        Objection::Terminated => (Reason::Differs, "the source is terminated".into()),
    };
    let remedy = match objection {
        Objection::Producer(_) | Objection::Consumer(_) => {
            "stop it, and run this again; if it has done any work, move back instead"
        }
        Objection::Published | Objection::Consumed => MOVE_BACK,
        Objection::Received | Objection::Hidden => {
            "add --accept unchecked if no application has done any work there; otherwise move back"
        }
        Objection::Cleared => "add --accept would-lose only if no consumer needs those entries",
        Objection::Terminated => "start the applications at the remote",
    };
    let is_client = matches!(objection, Objection::Producer(_) | Objection::Consumer(_));
    Blocker {
        remedy: remedy.into(),
        variant: is_client.then(|| "remote".into()),
        ..Blocker::new(reason, Some(topic), detail)
    }
}
