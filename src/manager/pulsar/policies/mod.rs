//! Carries policies, properties and grants from Pulsar or a backup, to Pulsar or a backup.

mod log;
mod move_back;
mod ownership;
mod release;
mod source;
mod stored;
mod switched;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};
use georepl_replicator::pulsar::__private::{Questions, Reading, Readings, apply_unless};
use georepl_replicator::pulsar::policies::{
    COMPACTED, Live, Origin, Policies, PolicyFinding, PolicyOutcome, Resource, Rules,
    SCHEMA_STRATEGY, Settings, TERMINATED,
};
use georepl_replicator::pulsar::wire::ServerError;
use georepl_replicator::pulsar::{PulsarError, PulsarRemote};
use tokio::time::{Instant, sleep};

use self::log::Pair;
pub(super) use self::log::PolicyLog;
pub(crate) use self::ownership::{Occupants, Ownership};
use self::source::PolicySource;
use super::backup::{PolicyRecord, resources};
use super::destination::Destination;
use crate::error::{Cause, Error, ErrorKind};
use crate::manager::Retries;
use crate::manager::remote::Remote;
use crate::pattern::Pattern;
use crate::source::{Depth, ReplicationRecord, TopicSource};

const ADMISSIONS: usize = 10;
const ADMISSION_DELAY: Duration = Duration::from_millis(200);

/// A sync of some topics' policies. Each namespace and each partitioned topic is synced once.
pub(crate) struct PolicySync<'a> {
    source: PolicySource<'a>,
    remote: Remote,
    log: Arc<PolicyLog>,
    writes: bool,
    /// It leaves a resource alone whose applications live at the remote.
    yields: bool,
    /// These get their permissions although the remote has none.
    permitted: BTreeSet<Resource>,
    /// The partitions that the caller has just compared.
    equal: BTreeSet<String>,
    /// What the caller has just read of the remote's backlogs, by partition there.
    backlogs: BTreeMap<String, Reading>,
    /// A sync that has started since then need not be repeated.
    since: Instant,
    /// Only for the comparison of one partition.
    readings: Option<Readings>,
}

impl<'a> PolicySync<'a> {
    /// A sync with its own findings. It only compares unless it `writes`.
    pub(crate) fn new(source: &'a dyn TopicSource, remote: Remote, writes: bool) -> Self {
        Self::of(PolicySource::Running(source), remote, writes)
    }

    fn of(source: PolicySource<'a>, remote: Remote, writes: bool) -> Self {
        Self {
            source,
            remote,
            log: Arc::default(),
            writes,
            yields: false,
            permitted: BTreeSet::new(),
            equal: BTreeSet::new(),
            backlogs: BTreeMap::new(),
            since: Instant::now(),
            readings: None,
        }
    }

    /// A replication's sync, which shares its work with the others to the remote.
    pub(crate) fn shared(source: &'a dyn TopicSource, remote: &Remote, since: Instant) -> Self {
        Self {
            log: remote.policy_log(),
            since,
            yields: true,
            ..Self::new(source, remote.clone(), true)
        }
    }

    /// Makes it leave a resource alone whose applications live at the remote, as a replication's sync does.
    pub(crate) const fn yield_to_remote(&mut self) {
        self.yields = true;
    }

    /// Includes the permissions of a topic and of its namespace.
    pub(crate) fn permit(&mut self, topic: &str) {
        self.permitted.extend(resources(topic).into_iter().flatten());
    }

    /// Whether a partition's own settings were read in both clusters, and do not differ.
    pub(crate) async fn finds_partition_equal(mut self, topic: &str, readings: &Readings) -> bool {
        self.readings = Some(readings.clone());
        let Ok(pairs) = self.pairs(topic) else { return false };
        self.try_copy(&pairs[2], &Settings::new(), self.since)
            .await
            .is_ok_and(|found| found.is_empty())
    }

    /// Makes [`examine`](Self::examine) cover only the partition's topic and namespace.
    pub(crate) fn skip_partition(&mut self, topic: &str) {
        self.equal.insert(topic.into());
    }

    /// Makes [`hold`](Self::hold) judge these backlogs without reading them again.
    pub(crate) fn use_backlogs(&mut self, backlogs: BTreeMap<String, Reading>) {
        self.backlogs = backlogs;
    }

    fn has_permissions(&self, resource: &Resource) -> bool {
        self.remote.carry.permissions || self.permitted.contains(resource)
    }

    pub(crate) fn findings(&self) -> Vec<PolicyFinding> {
        self.log.all()
    }

    /// Creates the namespace and the topic. It fails if the remote refuses what retains the copies.
    pub(super) async fn prepare(&self, topic: &str) -> Result<(), Error> {
        let pairs = self.pairs(topic)?;
        for pair in &pairs[..2] {
            self.sync(pair, topic).await?;
            let is_retention = |it: &PolicyFinding| it.setting == "retention" && is_failed(it);
            if let Some(finding) = self.log.of(pair).into_iter().find(is_retention) {
                return Err(failure(&finding));
            }
        }
        // Most roles see the brokers' defaults only through a topic, and a looser policy must not wait.
        let namespace = &pairs[0];
        if self.log.of(namespace).iter().any(|it| it.outcome == PolicyOutcome::Waiting) {
            let since = self
                .log
                .populated
                .get(namespace.clone(), self.since, async |_| Instant::now())
                .await;
            let again = async |_| self.copy(namespace, &Settings::new()).await;
            Box::pin(self.log.syncs.get(namespace.clone(), since, again)).await?;
        }
        // A partition's other settings follow its subscriptions and its entries.
        let (here, there) = &pairs[2];
        match self.remote.pulsar() {
            Some(client) if self.read(here, self.since).await?.settings.contains_key(COMPACTED) => {
                Ok(Policies::of_remote(client).keep_for_compaction(there).await?)
            }
            _ => Ok(()),
        }
    }

    /// Syncs all that a topic or a partition has, and fails if the remote refuses any of it.
    pub(super) async fn require(&self, topic: &str) -> Result<(), Error> {
        let pairs = self.pairs(topic)?;
        for pair in &pairs {
            self.sync(pair, topic).await?;
        }
        let refused = pairs.iter().flat_map(|it| self.log.of(it)).find(is_failed);
        refused.map_or(Ok(()), |it| Err(failure(&it)))
    }

    /// Why the last sync has left a topic's namespace without its policies, if other topics share that.
    pub(super) fn shared_namespace(&self, topic: &str) -> Option<String> {
        let findings = self.log.of(&self.pairs(topic).ok()?[0]);
        findings
            .iter()
            .find(|finding| !finding.shared_with.is_empty())
            .map(|finding| format!("the policies of {}: {}", finding.resource, finding.detail))
    }

    /// As [`require`](Self::require), with each failure as a finding.
    pub(crate) async fn examine(&self, topic: &str) {
        match self.pairs(topic) {
            Ok(pairs) if self.equal.contains(topic) => self.examine_each(&pairs[..2], topic).await,
            Ok(pairs) => self.examine_each(&pairs, topic).await,
            Err(error) => {
                self.note(&[(); 2].map(|()| Resource::Partition(topic.into())).into(), &error)
            }
        }
    }

    /// Examines the namespaces that a pattern selects as a whole, also those without a topic.
    pub(crate) async fn examine_namespaces(&self, patterns: &[Pattern]) -> Result<(), Error> {
        let namespaces = match (self.source.pulsar(), self.source.region()) {
            (Some(source), _) => {
                Vec::from_iter(crate::source::pulsar::namespaces(source, patterns).await?)
            }
            (_, Some(region)) => PolicyRecord::namespaces(region).await?,
            _ => Vec::new(),
        };
        for topic in namespaces.iter().map(|it| any_topic(it)) {
            if let Ok(pairs) = self.pairs(&topic)
                && patterns.iter().any(|it| it.matches(&topic))
            {
                match self.sync(&pairs[0], &topic).await {
                    // The pattern names a namespace that does not exist.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    synced => synced.err().iter().for_each(|it| self.note(&pairs[0], it)),
                }
            }
        }
        Ok(())
    }

    async fn examine_each(&self, pairs: &[Pair], topic: &str) {
        for pair in pairs {
            if let Err(error) = self.sync(pair, topic).await {
                return self.note(pair, &error);
            }
        }
    }

    fn note(&self, pair: &Pair, error: &Error) {
        let mut finding = PolicyFinding::new(&pair.0, "policies", PolicyOutcome::Failed);
        finding.detail = error.to_string();
        self.log.record(pair, self.remote.name(), vec![finding]);
    }

    fn pairs(&self, topic: &str) -> Result<Vec<Pair>, Error> {
        Ok(resources(topic)?.into_iter().zip(resources(&self.remote.topic_name(topic))?).collect())
    }

    /// `topic` is one that the resource applies to.
    async fn sync(&self, pair: &Pair, topic: &str) -> Result<(), Error> {
        if let Resource::Partition(_) = pair.0 {
            return self.copy(pair, &Settings::new()).await;
        }
        let sync = async |_| {
            Retries::run(|| self.refuse_namesake(pair, topic)).await?;
            let mut retries = Retries::default();
            while matches!(pair.0, Resource::Topic(_))
                && self.writes
                && let Err(error) = self.create(topic, pair).await
            {
                if !retries.follow(Some(&error)).await {
                    return Err(error);
                }
            }
            self.copy(pair, &Settings::new()).await
        };
        Box::pin(self.log.syncs.get(pair.clone(), self.since, sync)).await
    }

    /// A replication asks once for each topic, before it creates or changes that.
    async fn refuse_namesake(&self, pair: &Pair, topic: &str) -> Result<(), Error> {
        if let (Resource::Topic(root), Some(client)) = (&pair.0, self.remote.pulsar())
            && !self.log.admitted.lock().contains(pair)
        {
            let namespace = &self.pairs(topic)?[0];
            let cluster = match self.source.region() {
                Some(_) => self.read(&namespace.0, self.since).await?.cluster,
                None => self.source.name().into(),
            };
            self.ownership(client, &cluster).refuse_namesake(namespace, root).await?;
            self.log.admitted.lock().insert(pair.clone());
        }
        Ok(())
    }

    /// Why a sync would refuse a topic as another team's. A run without policies merges the two.
    pub(crate) async fn find_namesake(&self, topic: &str) -> Option<Error> {
        let refusal = self.refuse_namesake(&self.pairs(topic).ok()?[1], topic).await.err();
        refusal.filter(|error| error.known_cause() == Some(Cause::RemoteNamesake))
    }

    /// The preflight leaves a transient failure to its caller.
    async fn create(&self, topic: &str, pair @ (_, there): &Pair) -> Result<(), Error> {
        let Some((remote, client)) = self.remote.diagnostics.as_ref().zip(self.remote.pulsar())
        else {
            return Ok(());
        };
        remote.preflight(topic).await?;
        let missing = || {
            Error::new(
                ErrorKind::Unreachable,
                format!("the remote has not created {}", there.name()),
            )
        };
        client.partitions(there.name()).await?.ok_or_else(missing)?;
        match Box::pin(self.admit_schemas(client, topic, pair)).await {
            // The replication reports it.
            Err(error) if error.kind() != ErrorKind::Unreachable => Ok(()),
            admitted => admitted,
        }
    }

    /// The source may have accepted a schema under a looser strategy than it has now. The next
    /// [`copy`](Self::copy) gives the topic the source's strategy again.
    async fn admit_schemas(
        &self,
        client: &PulsarRemote,
        topic: &str,
        pair: &Pair,
    ) -> Result<(), Error> {
        let is_operators = |it: &PolicyFinding| {
            it.outcome == PolicyOutcome::Kept && it.setting.ends_with("CompatibilityStrategy")
        };
        let there = &self.remote.topic_name(topic);
        if self.log.of(&self.pairs(topic)?[0]).iter().any(is_operators)
            || !client.refuses_history(there).await?
        {
            return Ok(());
        }
        let loose = [(SCHEMA_STRATEGY.into(), "ALWAYS_COMPATIBLE".into())].into();
        let found = self.try_copy(pair, &loose, Instant::now()).await?;
        let is_set = found
            .iter()
            .all(|it| it.setting != SCHEMA_STRATEGY || it.outcome == PolicyOutcome::Copied);
        // A broker learns of a topic's policy a moment later.
        for _ in 0..ADMISSIONS {
            if !(is_set && client.refuses_history(there).await?) {
                break;
            }
            sleep(ADMISSION_DELAY).await;
        }
        Ok(())
    }

    /// The `released` values replace the source's, and do not wait.
    async fn copy(&self, pair: &Pair, released: &Settings) -> Result<(), Error> {
        let (mut retries, mut since) = (Retries::default(), self.since);
        loop {
            let copied = Box::pin(self.try_copy(pair, released, since)).await;
            since = Instant::now();
            if !retries.follow(copied.as_ref().err()).await {
                return copied.map(|found| self.log.record(pair, self.remote.name(), found));
            }
        }
    }

    async fn try_copy(
        &self,
        pair @ (here, there): &Pair,
        released: &Settings,
        since: Instant,
    ) -> Result<Vec<PolicyFinding>, Error> {
        let context = |verb: &str, error: Error| {
            Error::new(
                error.kind(),
                format!("cannot {verb} the policies of {}: {error}", here.name()),
            )
        };

        let (mut record, live) =
            self.read_pair(pair, since).await.map_err(|it| context("read", it))?;
        record.settings.extend(released.clone());
        let mut found = Vec::new();
        if record.settings.contains_key(TERMINATED) && !self.is_replicated(here.name()).await? {
            record.settings.remove(TERMINATED);
            found.push(PolicyFinding::new(here, TERMINATED, PolicyOutcome::Waiting));
            found[0].detail = "waits until the topic's last entry is replicated".into();
        }
        let rules = Rules {
            origin: Origin::new(&record.cluster, here, there),
            writes: self.writes,
            permissions: self.has_permissions(here),
            released: &Vec::from_iter(released.keys().cloned()),
            live: live.as_ref(),
        };
        let copied = match self.remote.destination() {
            Some(Destination::Pulsar(client)) => {
                let (mut policies, target) =
                    (Policies::of_remote(client), (self.remote.name(), there));
                if let Some(readings) = &self.readings {
                    policies = readings.remote.policies(policies);
                }
                let ownership = self.ownership(client, &record.cluster);
                let questions = self.questions(&ownership, pair);
                match self.is_guest(pair, since).await? {
                    true => {
                        Box::pin(compare_with_host(
                            &policies,
                            target,
                            &record.settings,
                            rules,
                            questions,
                        ))
                        .await
                    }
                    false => apply_unless(
                        &policies,
                        target.0,
                        there,
                        &record.settings,
                        &rules,
                        questions,
                    )
                    .await
                    .map_err(Error::from),
                }
            }
            Some(Destination::Store(store)) if self.writes => {
                let omitted = Policies::unsupported(here, &record.settings, &rules);
                record.resource = there.clone();
                store.store_policies(record).await.map(|()| omitted)
            }
            _ => Err(Error::invalid("the remote is no Pulsar cluster")),
        };
        found.extend(copied.map_err(|it| context("copy", it))?);
        Ok(found)
    }

    fn ownership<'b>(&'b self, client: &'b PulsarRemote, cluster: &'b str) -> Ownership<'b> {
        Ownership {
            source: self.source,
            cluster,
            remote: &self.remote,
            client,
            expects_marks: false,
        }
    }

    fn questions<'b>(&'b self, ownership: &'b Ownership<'b>, pair: &'b Pair) -> Questions<'b> {
        let failed = |error: Error| {
            let message = format!("cannot tell who else uses the namespace: {error}");
            match error.kind() {
                ErrorKind::Unreachable => {
                    PulsarError::Server { code: ServerError::ServiceNotReady, message }
                }
                _ => PulsarError::Unfit(message),
            }
        };
        Questions {
            is_switched: self.is_switched(ownership.client, &pair.1).boxed(),
            other_topics: ownership.other_topics(pair).map_err(failed).boxed(),
            other_namespaces: ownership.other_namespaces(&pair.1).map_err(failed).boxed(),
            source_topics: ownership.others_in_source(pair).map_err(failed).boxed(),
            source_namespaces: ownership.others_beside_source(pair).map_err(failed).boxed(),
            is_shared: ownership.is_allowed(&pair.1),
        }
    }

    async fn read_pair(
        &self,
        pair: &Pair,
        since: Instant,
    ) -> Result<(PolicyRecord, Option<Live>), Error> {
        let (here, there) = pair;
        let PolicySource::Lost { name, .. } = self.source else {
            return self
                .read_beside(here, Some(Origin::new(self.remote.name(), there, here)), since)
                .await;
        };
        Ok((
            PolicyRecord::new(name, here.clone(), self.stored(pair).await?.source_settings()),
            None,
        ))
    }

    async fn read(&self, resource: &Resource, since: Instant) -> Result<PolicyRecord, Error> {
        Ok(self.read_beside(resource, None, since).await?.0)
    }

    /// With what a sync to `origin` needs of a running source.
    async fn read_beside(
        &self,
        resource: &Resource,
        origin: Option<Origin<'_>>,
        since: Instant,
    ) -> Result<(PolicyRecord, Option<Live>), Error> {
        let missing = |why| Error::new(ErrorKind::NotFound, why);

        let Some(source) = self.source.pulsar() else {
            let region = self.source.region().expect("a source is Pulsar or a region");
            let record = PolicyRecord::load(region, resource).await?;
            return record.map(|it| (it, None)).ok_or_else(|| {
                missing("the backup has none; only one that was made with --policies does")
            });
        };
        // A backup has the grants, so that the restore can decide.
        let permissions = self.has_permissions(resource) || self.remote.pulsar().is_none();
        let mut policies = Policies::of_source(source);
        if let Some(readings) = &self.readings {
            policies = readings.source.policies(policies);
        }
        let found = policies.read(resource, (permissions, origin), since).await?;
        let (settings, live) = found.ok_or_else(|| missing("it does not exist at the source"))?;
        Ok((PolicyRecord::new(source.name(), resource.clone(), settings), live))
    }

    /// Whether a topic's own mapping leads into a namespace that gets another one's policies.
    async fn is_guest(&self, (here, there): &Pair, since: Instant) -> Result<bool, Error> {
        let Resource::Namespace(name) = there else { return Ok(false) };
        let [host, ..] = resources(&self.remote.names.revert(&any_topic(name)))?;
        // A guest has stored no waiting policy.
        if host == *here || self.source.running().is_none() {
            return Ok(false);
        }
        match self.read(&host, since).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            read => read.map(|_| true),
        }
    }

    async fn replication(&self, topic: &str) -> Result<Option<ReplicationRecord>, Error> {
        let Some(source) = self.source.running() else { return Ok(None) };
        let mut record = source.inspect(topic, Depth::Replications).await?;
        Ok(record.replications.remove(self.remote.name()))
    }

    async fn is_replicated(&self, topic: &str) -> Result<bool, Error> {
        // The anchor may not know yet that the remote has lost the copies.
        if let Some((source, client)) = self.source.pulsar().zip(self.remote.pulsar())
            && let Some(anchor) = source.inspect(topic).await?.anchors.get(self.remote.name())
        {
            client
                .require_copies(&self.remote.topic_name(topic), (source, topic), &anchor.progress)
                .await?;
        }
        Ok(self.replication(topic).await?.is_some_and(|it| {
            it.cursor.backlog == Some(0) && it.gap.is_none() && it.loss.is_none()
        }))
    }
}

/// Creates the namespace, and reports the settings that a guest topic does not get there.
async fn compare_with_host(
    policies: &Policies,
    target: (&str, &Resource),
    settings: &Settings,
    rules: Rules<'_>,
    questions: Questions<'_>,
) -> Result<Vec<PolicyFinding>, Error> {
    apply_unless(policies, target.0, target.1, &Settings::new(), &rules, questions).await?;
    let mut found = policies.apply(target, settings, &Rules { writes: false, ..rules }).await?;
    for it in found.iter_mut().filter(|it| it.source.is_some() || it.remote.is_some()) {
        it.outcome = PolicyOutcome::Kept;
        it.detail = format!(
            "not copied, because {} has its own source; set it on the topics that are mapped there",
            target.1.name()
        );
    }
    Ok(found)
}

/// Only a pattern for the whole namespace matches this topic.
pub(crate) fn any_topic(namespace: &str) -> String {
    format!("persistent://{namespace}/\u{1}any topic\u{1}")
}

fn is_failed(finding: &PolicyFinding) -> bool {
    finding.outcome == PolicyOutcome::Failed
}

fn failure(finding: &PolicyFinding) -> Error {
    Error::other(format!("cannot copy {finding}"))
}
