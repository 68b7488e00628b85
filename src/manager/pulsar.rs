//! An Apache Pulsar cluster as a remote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::source::{AnchorState, Checked, Gap};
use georepl_replicator::pulsar::wire::ServerError;
use georepl_replicator::pulsar::{
    Grade, Needs, PulsarError, PulsarRemote, PulsarSource, Remedy, partition_of,
};
use georepl_replicator::verify::{self, Digest, Item, Scan, Series, Stored};
use georepl_replicator::{
    OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents, Source,
};
use parking_lot::Mutex;

use super::assess::describe_pause;
use super::names::NameMap;
use super::remote::{Copies, Diagnostics, Remote};
use super::subscriptions::{Destination, SubscriptionPositions, partition_count};
use super::{Retries, repeats};
use crate::error::{Error, ErrorKind};
use crate::region::Region;
use crate::source::pulsar::{describe_gap, paused_for};

/// How long the start of a remote topic is searched for earlier copies.
const COPY_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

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
        remote.destination = Some(Destination::Pulsar(target.client.clone()));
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
        let mut needs = Vec::new();
        for topic in topics {
            let count = async { source.partitions(partition_of(topic)?.0).await.ok()? };
            let (topic, partitions) = (self.names.apply(topic), count.await);
            // The remote can judge only the next version.
            let next =
                self.client.missing_schemas(&topic).await.unwrap_or_default().into_iter().take(1);
            let schema_versions =
                next.map(|version| version.to_be_bytes().to_vec().into()).collect();
            needs.push(Needs { topic, partitions, schema_versions, ..Needs::default() });
        }
        let mut findings =
            Vec::from_iter(self.client.check(&needs).await.into_iter().map(Checked::from));
        findings.extend(self.client.check_seek_by_time().await);
        for (at_source, Needs { topic, schema_versions, .. }) in topics.iter().zip(&needs) {
            let Ok(plan) = self.plan(topic).await else { continue };
            if let Some((_, count)) = plan {
                findings.retain(|it| it.topic.as_ref() != Some(topic) || it.aspect != "partitions");
                findings.push(self.client.check_creation(topic, count).await);
                findings.extend(self.client.check_encryption(topic).await);
            }
            let mut retries = Retries::default();
            while let Err(error) = self.check_repeats(source, name, at_source).await {
                if retries.follow(Some(&error)).await {
                    continue;
                }
                findings.push(Checked::new(
                    Some(topic),
                    "repeats",
                    (Grade::Failed, error.to_string()),
                ));
                break;
            }
            if !schema_versions.is_empty() {
                findings.push(self.client.check_compatibility(topic, (source, at_source)).await);
            }
            findings.push(self.client.check_subscriptions(topic, (source, at_source)).await);
            findings.push(self.client.check_retention(topic).await);
            findings.push(self.client.check_ttl(topic).await);
            findings.push(self.client.check_quota(topic).await);
            findings.push(self.client.check_inactivity(topic).await);
        }
        findings
            .iter_mut()
            .for_each(|it| it.topic = it.topic.as_deref().map(|it| self.names.revert(it)));
        findings
    }

    /// Fails as the start of a replication would.
    async fn check_repeats(
        &self,
        source: &PulsarSource,
        name: Option<&str>,
        topic: &str,
    ) -> Result<(), Error> {
        let unchecked = |error: Error| Error::new(error.kind(), format!("cannot check: {error}"));
        let state = source.inspect(topic).await.map_err(|it| unchecked(it.into()))?;
        let anchor =
            state.anchors.iter().find(|it| name.is_none_or(|name| name == it.0)).map(|it| it.1);
        let (there, link) = (self.names.apply(topic), (topic, name.unwrap_or("REMOTE")));
        let is_checked = |it: &&AnchorState| name.is_some() || it.progress.incarnation > 0;
        if let Some(AnchorState { notes, progress, gap, .. }) = anchor.filter(is_checked) {
            source.check_sender(notes, progress)?;
            if name.is_none() {
                // The anchor may belong to another remote.
                return Ok(());
            }
            if paused_for(notes).is_some() {
                return Err(Error::other(describe_pause(link.1)));
            }
            repeats::check_mapping(progress, &there)?;
            if let Some(gap) = gap.filter(Gap::blocks) {
                return Err(Error::other(describe_gap(gap, link).text));
            }
            self.client.require_copies(&there, (source, topic), progress).await?;
            if repeats::has_sent(progress) {
                return Ok(());
            }
        }
        if there == topic {
            self.client.refuse_source(topic, source).await?;
        }
        let of = Source { cluster: source.name().clone(), topic: topic.into() };
        let copies = self.copies(of).await.map_err(unchecked)?;
        if anchor.is_none() && copies == Copies::Direct && !state.has_replicator {
            return Err(Error::other(
                "the remote has copies, but the source has no anchor for it, so replicate reports a gap; \
                 delete the topic at the remote, or accept that gap to continue after the copies",
            ));
        }
        let place = anchor.map_or_else(|| state.ledgers.start(), |it| it.place);
        repeats::check_migration((source, place), &copies, link).await
    }
}

/// Whether a failed read says nothing of the topic's contents, as while a broker unloads it.
fn may_pass(error: &PulsarError) -> bool {
    match error {
        PulsarError::Server { code: ServerError::MetadataError, .. } => true,
        // The topic allows no further consumer.
        PulsarError::Server { code: ServerError::ConsumerBusy, .. } => false,
        _ => error.remedy() == Remedy::Reconnect,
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
                    "cannot reach the remote's admin API: {error}; check admin=URL, or raise timeout="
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

    async fn scan(&self, topic: &str) -> Result<Option<Scan<Stored>>, Error> {
        match self.client.scan(&self.names.apply(topic)).await {
            Err(error) if may_pass(&error) => Err(error.into()),
            scan => Ok(scan.ok()),
        }
    }

    async fn copies(&self, Source { cluster, topic }: Source) -> Result<Copies, Error> {
        let topic = self.names.apply(&topic);
        self.client.log_in().await?;
        let scan = async {
            if self.client.look_up(&topic).await? {
                self.client.scan(&topic).await.map(Some)
            } else {
                Ok(None)
            }
        };
        let foreign = Arc::new(Mutex::new(None));
        let last = foreign.clone();
        let note_foreign = move |batch: &Vec<Item<Stored>>| {
            if let Some(copy) = batch.iter().rev().find_map(as_foreign) {
                *last.lock() = Some(copy);
            }
        };
        let mut copies = match scan.await {
            Ok(Some(scan)) => verify::copies(scan.inspect_ok(note_foreign).boxed(), cluster),
            Err(error) if error.remedy() == Remedy::Reconnect || may_pass(&error) => {
                return Err(error.into());
            }
            // The topic is missing, or the role may not read it.
            Ok(None) | Err(_) => return Ok(Copies::None),
        };
        let (start, mut found) = (tokio::time::Instant::now(), Copies::None);
        while found != Copies::None || start.elapsed() < COPY_SEARCH_TIMEOUT {
            let batch =
                copies.try_next().await.map_err(|it| Error::new(ErrorKind::Unreachable, it))?;
            let Some(batch) = batch else { break };
            for item in batch {
                match item {
                    Item::Entry(_) => return Ok(Copies::Direct),
                    Item::Other(Series::Own(0), copy) => found = Copies::Relayed(copy),
                    _ => {}
                }
            }
        }
        Ok(foreign.lock().take().filter(|_| found == Copies::None).unwrap_or(found))
    }
}

fn as_foreign(item: &Item<Stored>) -> Option<Copies> {
    let Item::Entry((_, entry)) = item else { return None };
    let frame = Frame::parse(entry.clone()).ok()?;
    let facts = frame.facts().ok()?;
    Some(Copies::Foreign(
        facts.sender()?.to_owned(),
        (facts.source_position()?, Digest::of(&facts)),
    ))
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

/// A region stores no partition count, so the highest partition index determines it.
pub(crate) fn partition_counts(topics: &[String]) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for (root, index) in topics.iter().filter_map(|topic| partition_of(topic)) {
        let count = counts.entry(root).or_insert(0);
        *count = index.saturating_add(1).max(*count);
    }
    counts
}
