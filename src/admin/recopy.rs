//! Copies the topics of a Pulsar source again from the start, in place of the remote's spoiled copies.
//!
//! The replication is paused from before the last check until after the deletion. Each step can be repeated, so an
//! interrupted run is finished by the next one.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, TryStreamExt};
use georepl_cursor::{Place, StartAt};
use georepl_replicator::pulsar::__private::{
    Applications, Contents, PartitionSync, Purpose, Readings, Replacement, delete_topic,
};
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::source::TopicState;
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource};
use georepl_replicator::verify::Digest;

use super::Admin;
use super::remotes::RemoteChange;
use crate::error::Error;
use crate::finding::{counted, root};
use crate::manager::Remote;
use crate::manager::assess::mapped_elsewhere;
use crate::manager::pulsar::HandoverPlan;
use crate::source::pulsar::ORIGIN;
use crate::source::{Mode, RunOptions, select};

struct Recopy<'a> {
    admin: &'a Admin,
    source: &'a PulsarSource,
    client: &'a PulsarRemote,
    remote: &'a Remote,
}

/// One topic whose copy can be replaced.
#[derive(Default)]
struct Plan {
    /// Its partitions that have an anchor.
    partitions: Vec<String>,
    entries: u64,
    /// By partition of the remote: where that ended, and where its original began.
    examined: BTreeMap<String, (Option<Place>, Option<Place>)>,
}

impl Admin {
    /// [`resend`](Self::resend) for a Pulsar source.
    pub(super) async fn recopy(
        &self,
        name: &str,
        topics: &[String],
        mode: Mode,
    ) -> Result<RemoteChange, Error> {
        let remote = self.remote.as_deref();
        let client = remote.and_then(|remote| remote.pulsar()).filter(|client| client.has_admin());
        let (Some(source), Some(client), Some(remote)) = (self.source().pulsar(), client, remote)
        else {
            return Err(Error::invalid(format!(
                "for a Pulsar source, resend needs the address of the Pulsar cluster {name} with admin=URL; \
                 give it with --to"
            )));
        };
        if topics.is_empty() && self.patterns.is_empty() {
            return Err(Error::invalid(
                "resend replaces the remote's topics; name them, or use --match",
            ));
        }
        let recopy = &Recopy { admin: self, source, client, remote };
        let (selected, _) = self.plan_change(name, topics).await?;
        let roots =
            BTreeSet::from_iter(selected.changed.iter().map(|topic| root(topic).to_owned()));
        let roots = Vec::from_iter(roots);
        let mut report =
            RemoteChange { remote: name.into(), failed: selected.failed, ..<_>::default() };
        // A partition that no client has used has no anchor.
        report.failed.retain(|topic, _| !roots.iter().any(|selected| selected == root(topic)));

        let plan = |topic: String| async move { recopy.plan(&topic).await }.boxed();
        let mut plans = BTreeMap::new();
        for (topic, plan) in roots.iter().zip(self.for_topics(&roots, plan).await?) {
            match plan {
                Ok(plan) => drop(plans.insert(topic.clone(), plan)),
                Err(error) => drop(report.failed.insert(topic.clone(), error.to_string())),
            }
        }
        let Some(first) = plans.keys().next() else { return Ok(report) };
        mode.guard(format!(
            "{} such as {} would be deleted in {name}, with the schemas, subscriptions and topic policies \
             there, and copied again",
            counted(plans.len(), "topic"),
            remote.topic_name(first)
        ))?;

        let (roots, plans) = (Vec::from_iter(plans.keys().cloned()), &plans);
        let replace = |topic: String| {
            async move {
                if mode.applies() { recopy.replace(&topic, &plans[&topic]).await } else { Ok(()) }
            }
            .boxed()
        };
        for ((topic, plan), replaced) in plans.iter().zip(self.for_topics(&roots, replace).await?) {
            match replaced {
                Ok(()) => {
                    report.changed.extend_from_slice(&plan.partitions);
                    report.backlog += plan.entries;
                }
                Err(error) => drop(report.failed.insert(topic.clone(), error.to_string())),
            }
        }
        Ok(RemoteChange { done: mode.applies(), ..report })
    }
}

impl Recopy<'_> {
    /// Fails if the remote's topic has to stay. It changes nothing.
    async fn plan(&self, topic: &str) -> Result<Plan, Error> {
        let (mut plan, name) = (Plan::default(), self.remote.name());
        let mut states = BTreeMap::new();
        for partition in self.admin.partitions_of(&[topic.into()]).await? {
            let (state, there) =
                (self.source.inspect(&partition).await?, self.remote.topic_name(&partition));
            if let Some(anchor) = state.anchors.get(name) {
                if let Some(earlier) = RunOptions::other_topic(&anchor.progress, &there) {
                    return Err(Error::found(mapped_elsewhere(&earlier, &there)));
                }
                plan.entries += self
                    .admin
                    .seek(&partition, name, StartAt::Earliest, Mode::DryRun)
                    .await?
                    .backlog;
                plan.partitions.push(partition.clone());
            }
            states.insert(there, (partition, state));
        }
        let there = self.remote.topic_name(topic);
        if there == topic {
            self.client
                .refuse_source(plan.partitions.first().map_or(topic, String::as_str), self.source)
                .await?;
        }
        let partitions = match self.client.partitions(&there).await? {
            None => Vec::new(),
            Some(0) => vec![there],
            Some(count) => (0..count).map(|index| format!("{there}-partition-{index}")).collect(),
        };
        for there in partitions {
            let original = states.get(&there).filter(|(_, state)| state.anchors.contains_key(name));
            let start = original.map(|(_, state)| state.ledgers.start());
            let contents = self.examine(&there, None, start).await?;
            plan.examined.insert(there.clone(), (contents.end, start));
            match original {
                Some((partition, state)) => {
                    Box::pin(self.compare(partition, state, contents)).await?
                }
                None if contents.unplaced.is_empty() => {}
                None => return Err(self.refusal(&there, "it has messages that the source lacks")),
            }
        }
        Ok(plan)
    }

    async fn examine(
        &self,
        there: &str,
        from: Option<Place>,
        source_start: Option<Place>,
    ) -> Result<Contents, Error> {
        let replacement = Replacement::new(self.client, there, self.source.name());
        Box::pin(replacement.examine(from, source_start))
            .await?
            .map_err(|cause| self.refusal(there, &cause))
    }

    /// Fails if the remote's partition has a message, a subscription or an acknowledgement that the source lacks.
    async fn compare(
        &self,
        partition: &str,
        state: &TopicState,
        contents: Contents,
    ) -> Result<(), Error> {
        let Contents { end: Some(_), subscriptions, mut unplaced } = contents else {
            return Ok(());
        };
        let (name, there) = (self.remote.name(), &self.remote.topic_name(partition));
        let mut at_source = Subscriptions::beside(self.source, partition, name);
        let clients = at_source.clients().await?.unwrap_or_default();
        if let Some(own) = subscriptions.iter().find(|own| !clients.subscriptions.contains(own)) {
            return Err(self.refusal(there, &format!("the source lacks its subscription {own}")));
        }
        let sync = Purpose::REHEARSAL.sync(self.client, there, self.source.name());
        let (mut sync, readings) =
            (PartitionSync(sync.two_way(self.source, partition, name)), Readings::default());
        let handover = HandoverPlan {
            globs: &["*".into()],
            left_out: Vec::new(),
            anchor: state.anchors.get(name),
            at_source: &clients,
            at_remote: sync.clients(&readings.remote).await?,
            is_dry: true,
            applications: Applications::Running,
            readings: &readings,
        };
        let costs = Box::pin(handover.run(&mut sync, &mut at_source)).await?.costs;
        if let Some((_, ahead)) = costs.iter().find(|(_, cost)| cost.would_skip > 0) {
            let cause =
                format!("its subscription {} has acknowledged messages there", ahead.subscription);
            return Err(self.refusal(there, &cause));
        }

        if !unplaced.is_empty() {
            let scan = self.source.scan_backlog(partition, ORIGIN).await?;
            let mut originals = select(scan, |_, facts| Some(Digest::of_send(facts)));
            while let Some((_, digest)) = originals.try_next().await? {
                unplaced.remove(&digest);
            }
        }
        let reader =
            self.remote.names.copies(self.remote.pulsar().expect("it has a client").clone());
        let report = self.admin.verify(partition, name, &*reader, || {}).await?;
        match unplaced.len() as u64 + report.different + report.unexpected + report.unreadable {
            0 => Ok(()),
            lacking => {
                Err(self.refusal(there, &format!("the source lacks {}", counted(lacking, "entry"))))
            }
        }
    }

    async fn replace(&self, topic: &str, plan: &Plan) -> Result<(), Error> {
        let (admin, name) = (self.admin, self.remote.name());
        let mut paused = Vec::new();
        let checked = async {
            for partition in &plan.partitions {
                paused.extend(admin.pause(partition, name).await?.then_some(partition));
            }
            self.require_unchanged(plan).await
        };
        if let Err(error) = checked.await {
            for partition in paused {
                admin.resume(partition, name).await?;
            }
            return Err(error);
        }
        let replace = async {
            // From here on, the anchors retain everything.
            for partition in &plan.partitions {
                admin.seek(partition, name, StartAt::Earliest, Mode::Force).await?;
            }
            delete_topic(self.client, &self.remote.topic_name(topic)).await?;
            for partition in &plan.partitions {
                admin.resume(partition, name).await?;
            }
            Ok(())
        };
        replace
            .await
            .map_err(|error: Error| error.context("it stays paused until resend has run again"))
    }

    /// A comparison can take long. Fails if an application has used the remote since, or the source has trimmed.
    async fn require_unchanged(&self, plan: &Plan) -> Result<(), Error> {
        for (there, (end, start)) in &plan.examined {
            let has_new = !self.examine(there, *end, *start).await?.unplaced.is_empty();
            let has_trimmed = match start {
                Some(start) => !self
                    .source
                    .inspect(&self.remote.names.revert(there))
                    .await?
                    .ledgers
                    .retains(*start),
                None => false,
            };
            if has_new || has_trimmed {
                return Err(Error::other("it has changed during the comparison; run this again"));
            }
        }
        Ok(())
    }

    fn refusal(&self, there: &str, cause: &str) -> Error {
        Error::refusal(format!(
            "{there} in {} has to stay, because {cause}; to copy the topic under another name, run georepl remote \
             remove for it, and add --map",
            self.remote.name()
        ))
    }
}
