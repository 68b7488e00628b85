//! An Apache Pulsar cluster as a remote.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_replicator::pulsar::__private::{
    check_limits, check_listed_name, check_schema_definitions,
};
use georepl_replicator::pulsar::source::Checked;
use georepl_replicator::pulsar::{
    Grade, Needs, PulsarError, PulsarRemote, PulsarSource, Remedy, partition_of,
};
use georepl_replicator::{OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents};

use super::backup::{SubscriptionPositions, partition_count};
use super::destination::Destination;
use super::transfer::Pair;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::manager::Retries;
use crate::manager::names::NameMap;
use crate::manager::remote::{Diagnostics, Remote};
use crate::region::Region;

/// Builds a [`Remote`] for a Pulsar cluster.
#[derive(Debug)]
pub struct PulsarTarget {
    client: Arc<PulsarRemote>,
    /// Set if missing topics are created.
    create_from: Option<Template>,
    names: NameMap,
}

/// What gives a created topic its partition count.
#[derive(Debug)]
enum Template {
    /// With the topics that the region may not have yet.
    Region(Arc<Region>, Vec<String>),
    Pulsar(Arc<PulsarSource>),
}

impl PulsarTarget {
    /// A target that uses this client and creates no topics.
    pub fn new(client: PulsarRemote) -> Self {
        Self { client: Arc::new(client), create_from: None, names: NameMap::default() }
    }

    /// Creates missing topics through the admin API. A partitioned topic gets as many partitions as
    /// the topics of `source` and the `expected` topics indicate.
    #[must_use]
    pub fn create_topics(self, source: Arc<Region>, expected: Vec<String>) -> Self {
        Self { create_from: Some(Template::Region(source, expected)), ..self }
    }

    /// Creates missing topics with the partition counts of `source`, and adds the partitions that
    /// it gains.
    #[must_use]
    pub fn create_topics_like(self, source: Arc<PulsarSource>) -> Self {
        Self { create_from: Some(Template::Pulsar(source)), ..self }
    }

    /// Gives topics other names in this cluster. The client's schemas must come from
    /// [`NameMap::schemas`].
    #[must_use]
    pub fn map(self, names: NameMap) -> Self {
        Self { names, ..self }
    }

    /// Asks the broker that serves `topic` for the cluster's name. This may create the topic.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub async fn cluster_name(&self, topic: &str) -> Result<Arc<str>, Error> {
        let topic = &self.names.apply(topic);
        self.create(topic).await?;
        Ok(self.client.name(topic).await?)
    }

    /// The remote, with the cluster's name.
    pub fn named(self, name: impl Into<Arc<str>>) -> Remote {
        let (limits, target) = (self.client.limits(), Arc::new(self));
        let mut remote = Remote::new(name, target.clone()).limits(limits).map(target.names.clone());
        remote = remote.with_destination(Destination::Pulsar(target.client.clone()));
        remote.diagnostics = Some(target);
        remote
    }

    /// `topic` is the name in this cluster.
    async fn create(&self, topic: &str) -> Result<(), PulsarError> {
        let Some((root, count)) = self.plan(topic).await? else { return Ok(()) };
        self.client.create_topic(root, count).await?;
        match &self.create_from {
            Some(Template::Pulsar(_)) if count > 0 => self.client.grow_topic(root, count).await,
            _ => Ok(()),
        }
    }

    /// The topic that has to be created or grown for `topic`, and its partition count.
    async fn plan<'a>(&self, topic: &'a str) -> Result<Option<(&'a str, u32)>, PulsarError> {
        let Some(template) = &self.create_from else { return Ok(None) };
        let (root, index) =
            partition_of(topic).map_or((topic, None), |(root, it)| (root, Some(it)));
        let there = self.client.partitions(root).await?;
        let Some(index) = index.filter(|index| there.is_none_or(|it| (1..=*index).contains(&it)))
        else {
            return Ok(there.is_none().then_some((root, 0)));
        };
        let at_source = self.names.revert(root);
        let count = match template {
            Template::Region(source, expected) => {
                let mut topics = source.topics().await.map_err(|error| {
                    PulsarError::Unfit(format!("cannot count the source's partitions: {error}"))
                })?;
                topics.extend_from_slice(expected);
                topics.push(self.names.revert(topic));
                let stored = SubscriptionPositions::load(source, &self.names.revert(topic)).await;
                let stored = stored.map_err(|error| PulsarError::Unfit(error.to_string()))?;
                partition_counts(&topics)
                    .get(&*at_source)
                    .copied()
                    .max(Some(partition_count(&stored)))
            }
            Template::Pulsar(source) => source.partitions(&at_source).await?,
        };
        Ok(Some((root, count.unwrap_or(0).max(index + 1))))
    }

    /// What would fail if a Pulsar source's topics were replicated. It changes nothing.
    #[doc(hidden)]
    pub async fn check(
        &self,
        source: &PulsarSource,
        name: Option<&str>,
        topics: &[String],
    ) -> Vec<Checked> {
        self.check_boxed(source, name, topics).await.0
    }

    /// For a topic whose namespace `replicate` will create. That starts with the brokers' defaults.
    #[doc(hidden)]
    pub async fn check_planned(&self, source: &PulsarSource, topic: &str) -> Vec<Checked> {
        let (client, there) = (&self.client, &self.names.apply(topic));
        let mut findings = check_limits(client, there).await;
        findings.extend(deferred(there));
        findings.push(client.check_inactivity(there).await);
        findings.push(Box::pin(client.check_subscriptions(there, (source, topic))).await);
        findings.extend(client.check_delivery_delay(there).await);
        findings.extend(self.check_schemas(there).await);
        for finding in &mut findings {
            finding.topic = Some(topic.into());
        }
        findings
    }

    fn check_boxed<'a>(
        &'a self,
        source: &'a PulsarSource,
        name: Option<&'a str>,
        topics: &'a [String],
    ) -> BoxFuture<'a, (Vec<Checked>, BTreeMap<String, Finding>)> {
        Box::pin(async move {
            let (mut needs, mut refusals) = (Vec::new(), BTreeMap::new());
            for topic in topics {
                let count = async { source.partitions(partition_of(topic)?.0).await.ok()? };
                let (topic, partitions) = (self.names.apply(topic), count.await);
                // The remote can judge only the next version.
                let next = self
                    .client
                    .missing_schemas(&topic)
                    .await
                    .unwrap_or_default()
                    .into_iter()
                    .take(1);
                let schema_versions =
                    next.map(|version| version.to_be_bytes().to_vec().into()).collect();
                needs.push(Needs { topic, partitions, schema_versions, ..Needs::default() });
            }
            let mut findings =
                Vec::from_iter(self.client.check(&needs).await.into_iter().map(Checked::from));
            findings.extend(check_listed_name(&self.client).await);
            findings.extend(self.client.check_seek_by_time().await);
            findings.push(self.client.check_defaults(source).await);
            findings.extend(self.client.check_message_size(source, None).await);
            let mut plans = Vec::new();
            for Needs { topic, .. } in &needs {
                plans.push(self.plan(topic).await);
            }
            let planned = BTreeMap::from_iter(plans.iter().flatten().flatten().copied());
            for ((at_source, needs), plan) in topics.iter().zip(&needs).zip(plans) {
                let (Needs { topic, schema_versions, .. }, Ok(plan)) = (needs, plan) else {
                    continue;
                };
                if let Some((_, count)) = plan {
                    let needs_topic = |it: &Checked| {
                        it.aspect == "partitions"
                            || (it.aspect == "produce" && it.grade == Grade::Warning)
                    };
                    findings.retain(|it| it.topic.as_ref() != Some(topic) || !needs_topic(it));
                    findings.extend(deferred(topic));
                    findings.push(self.client.check_creation(topic, count, &planned).await);
                    findings.extend(self.client.check_encryption(topic).await);
                }
                let mut retries = Retries::default();
                let repeats = loop {
                    match self.check_repeats(source, name, at_source).await {
                        Ok(warning) => break warning.map(|it| (Grade::Warning, it)),
                        Err(error) if retries.follow(Some(&error)).await => {}
                        Err(error) => {
                            refusals.extend(
                                name.map(|it| (at_source.clone(), error.finding().remote(it))),
                            );
                            break Some((Grade::Failed, error.to_string()));
                        }
                    }
                };
                findings.extend(repeats.map(|it| Checked::new(Some(topic), "repeats", it)));
                if !schema_versions.is_empty() {
                    findings
                        .push(self.client.check_compatibility(topic, (source, at_source)).await);
                }
                findings.extend(self.check_schemas(topic).await);
                if self.client.lacks_first_schema(topic).await == Ok(true) {
                    let detail = "the remote has a newer schema version and lacks the first one, which \
                                  becomes its latest if a message uses it; delete the schema there before the copy";
                    findings.push(Checked::new(
                        Some(topic),
                        "schema",
                        (Grade::Warning, detail.into()),
                    ));
                }
                findings.push(self.client.check_subscriptions(topic, (source, at_source)).await);
                findings.push(self.client.check_retention(topic).await);
                findings.extend(check_limits(&self.client, topic).await);
                findings
                    .extend(self.client.check_message_size(source, Some((at_source, topic))).await);
                findings.extend(self.client.check_delivery_delay(topic).await);

                findings.push(self.client.check_inactivity(topic).await);

                if plan.is_none() {
                    findings.push(self.client.check_message_ids(topic, source, at_source).await);
                }
            }
            for finding in &mut findings {
                finding.topic = finding.topic.as_deref().map(|it| self.names.revert(it));
            }
            (findings, refusals)
        })
    }

    /// The partitions share their schemas, so only the first one is checked.
    async fn check_schemas(&self, topic: &str) -> Option<Checked> {
        match partition_of(topic) {
            Some((_, 1..)) => None,
            _ => check_schema_definitions(&self.client, topic).await,
        }
    }

    /// Fails as the start of a replication would, and returns a warning if that cannot be known.
    async fn check_repeats(
        &self,
        source: &PulsarSource,
        name: Option<&str>,
        topic: &str,
    ) -> Result<Option<String>, Error> {
        self.names.check(topic)?;
        let unchecked = |error: Error| Error::new(error.kind(), format!("cannot check: {error}"));
        let state = source.inspect(topic).await.map_err(|it| unchecked(it.into()))?;
        let (client, there) = (&*self.client, &self.names.apply(topic));
        let name = match name {
            // Asking for the name would create a missing topic.
            None if client.partitions(there).await?.is_some() && client.look_up(there).await? => {
                client.name(there).await.ok()
            }
            name => name.map(Arc::from),
        };
        if name.is_none()
            && let Some((remote, it)) =
                state.anchors.iter().find(|it| it.1.progress.incarnation > 0)
        {
            source.check_sender(&it.notes, &it.progress)?;
            return Ok(Some(format!(
                "the topic was replicated to {remote}; add #NAME to the remote's address, so that \
                 check can compare it with that replication"
            )));
        }
        let link = (topic, name.as_deref().unwrap_or("REMOTE"));
        Box::pin(Pair { source, client, link, there }.rehearse(&state)).await
    }
}

#[async_trait]
impl Diagnostics for PulsarTarget {
    async fn preflight(&self, topic: &str) -> Result<(), Error> {
        let topic = &self.names.apply(topic);
        let ready = async {
            self.create(topic).await?;
            self.client.look_up(topic).await
        };
        match ready.await {
            Err(error) if self.client.admin_has_only_failed() => Err(Error::new(
                ErrorKind::of_failure(error.is_transient()),
                format!(
                    "cannot reach the remote's admin API: {error}; check admin=URL, or raise timeout=; \
                     a broker that lacks bookies also fails to respond, and logs that"
                ),
            )),
            // The replicator retries transient errors.
            Err(error) if error.remedy() != Remedy::Reconnect => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn read_back_problem(&self, topic: &str) -> Option<String> {
        self.client.read_back_problem(&self.names.apply(topic))
    }
}

#[async_trait]
impl RemoteProducer for PulsarTarget {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        self.create(&opening.source.topic).await?;
        self.client.open(opening, events).await
    }

    fn keeps_watermark(&self) -> bool {
        self.client.keeps_watermark()
    }
}

impl From<PulsarError> for Error {
    fn from(error: PulsarError) -> Self {
        match error {
            PulsarError::Config(_) => Self::invalid(error),
            PulsarError::Link { .. } => {
                Self::new(ErrorKind::Unreachable, format!("Pulsar at {error}"))
            }
            PulsarError::Server { .. } => {
                let kind = ErrorKind::of_failure(error.is_transient());
                Self::new(kind, format!("Pulsar returned an error: {error}"))
            }
            PulsarError::Tls { .. } | PulsarError::Unfit(_) => Self::other(error),
        }
    }
}

/// As [`PulsarTarget::check`]. It also returns, by topic, the finding behind a failed aspect `repeats`.
pub async fn check_with_refusals(
    target: &PulsarTarget,
    source: &PulsarSource,
    name: Option<&str>,
    topics: &[String],
) -> (Vec<Checked>, BTreeMap<String, Finding>) {
    target.check_boxed(source, name, topics).await
}

/// What later commands check for a topic that `replicate` will create.
fn deferred(topic: &str) -> [Checked; 2] {
    [
        ("produce", "replicate creates the topic, and then checks its access"),
        ("message-ids", "the copies have no IDs yet; cutover compares them"),
    ]
    .map(|(aspect, detail)| Checked::new(Some(topic), aspect, (Grade::Ok, detail.into())))
}

/// A region stores no partition count, so the highest partition index determines it.
pub(crate) fn partition_counts(topics: &[String]) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for (root, index) in topics.iter().filter_map(|topic| partition_of(topic)) {
        let count = counts.entry(root).or_insert(0);
        *count = index.saturating_add(1).max(*count);
    }
    counts
}
