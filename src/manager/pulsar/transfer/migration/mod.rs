//! From Pulsar to Pulsar.

mod activity;
mod handover;
mod mirror;
mod preconditions;
mod restart;
mod sink;
mod standby;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use georepl_cursor::{Place, StartAt};
use georepl_replicator::pulsar::__private::{
    Origins, PartitionSync, Records, bound_read_backs, known_creation_ms,
};
use georepl_replicator::pulsar::failover::{Compaction, Positions, SubscriptionSync};
use georepl_replicator::pulsar::policies::{Origin, Policies, Resource};
use georepl_replicator::pulsar::source::{Gap, GapKind, Omissions};
use georepl_replicator::pulsar::{
    PulsarCursor, PulsarError, PulsarRemote, PulsarSource, partition_of,
};
use georepl_replicator::source::LogSource;
use georepl_replicator::verify::Unsearched;
use georepl_replicator::{Change, RemoteProducer, Source};

use self::activity::{ActivityWatch, Unswitched};
pub(crate) use self::handover::{Handover, HandoverPlan};
use self::mirror::Mirror;
pub(crate) use self::preconditions::Pair;
use self::preconditions::{Copies, Found};
use self::restart::Restart;
use self::sink::SyncSink;
use self::standby::{StandbyWatch, Surveyor};
use super::parts::anchored::{Following, Metadata, PulsarTransfer, defer_problem, note_new_remote};
use super::parts::follower::Follower;
use super::parts::merges::Original;
use super::parts::repeats::warn_unsearched;
use super::parts::schemas::Schemas;
use super::parts::target;
use crate::error::{Error, ErrorKind};
use crate::finding::root;
use crate::manager::job::Job;
use crate::manager::pulsar::take_over::admit_take_over;
use crate::manager::{Retries, Start};
use crate::source::has_sent;
use crate::source::pulsar::{Anchor, Notes};

const SECOND_MIGRATION: &str = "it continues after an earlier migration's copies; the remote does \
    not get what the source has trimmed since the move back";
const MORE_PARTITIONS: &str = "the remote has more partitions than the source, so a key maps to \
    another partition there; add partitions at the source, or migrate it to a new topic with --map";

pub(super) struct Migration<'a> {
    pub(super) job: &'a Job,
    pub(super) source: &'a PulsarSource,
    pub(super) client: &'a PulsarRemote,
    /// Whether the latest check has confirmed the source's name.
    pub(super) has_checked_name: AtomicBool,
}

#[async_trait]
impl PulsarTransfer for Migration<'_> {
    async fn verify_source(&self) -> Result<(), Error> {
        self.has_checked_name.store(false, Ordering::Relaxed);
        match Box::pin(self.refuse_renamed()).await {
            // The anchor has to retain the messages during the remote's outage. `prepare_remote` repeats the check.
            Err(error) if error.kind() == ErrorKind::Unreachable => Ok(()),
            checked => checked,
        }
    }

    async fn admit(&self) -> Result<(), Error> {
        let (name, remote) = (self.source.name(), self.job.remote.name());
        if self.job.options.start == Start::Replicator
            && !self.job.remote.carry.subscriptions.is_empty()
        {
            admit_take_over(self.source, &[self.job.topic().into()]).await?;
        }
        // The anchor reports a source that fails. During the remote's outage it has to retain the messages.
        let Ok(Some(round_trip)) = self.pair(&self.job.remote_topic()).round_trip().await else {
            return Ok(());
        };
        let Ok(true) = round_trip.would_fill_quota().await else { return Ok(()) };
        Err(Error::refusal(format!(
            "{remote} still has georepl's subscription for {name}, which would retain every copy until \
             the backlog quota blocks producers; delete it there with georepl remote remove, or keep \
             replicating in that direction too"
        )))
    }

    async fn prepare_remote(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        Box::pin(self.refuse_renamed()).await?;
        Box::pin(self.refuse_retired(cursor)).await?;
        target::prepare(self.job).await
    }

    async fn check(&self, cursor: &PulsarCursor, anchor: &Anchor) -> Result<bool, Error> {
        let anchor = match Box::pin(self.start_over(cursor)).await? {
            true => &Anchor::of(cursor).await,
            false => anchor,
        };
        let copies = match self.pair(&self.job.remote_topic()).check(anchor).await? {
            Found::Clear(copies) => copies,
            Found::Overlap { refusal, seed } => {
                if seed.is_some() {
                    Notes::update(cursor, |notes| notes.seed = seed).await?;
                }
                return Err(refusal);
            }
        };
        if let Copies::Unknown(cause) = copies {
            warn_unsearched(self.job, cause);
        }
        if matches!(copies, Copies::BeforeMoveBack | Copies::Continuable) {
            Notes::update(cursor, |notes| notes.must_resume = true).await?;
        }
        if copies == Copies::BeforeMoveBack {
            self.job.replication.add_notice(SECOND_MIGRATION);
        }
        if anchor.has_sent() {
            Notes::update(cursor, |notes| notes.seed = None).await?;
        } else if anchor.is_new || anchor.has_backlog {
            // The topic may have been restored since the anchor was created.
            let has_sync = !self.job.remote.carry.subscriptions.is_empty();
            let predecessor =
                if has_sync { Box::pin(self.records().predecessor()).await? } else { None };
            note_new_remote(self.job, cursor, predecessor.as_deref()).await?;
        }
        let is_rebuilt = anchor.is_new && copies != Copies::None && self.record_rebuild().await?;
        Ok(copies == Copies::Direct && !is_rebuilt)
    }

    async fn close_gap(&self, cursor: &PulsarCursor, gap: Gap) -> Result<bool, Error> {
        // This process remembers the anchor of the lost cluster.
        if gap.kind != GapKind::AnchorLost || !self.record_rebuild().await? {
            return Ok(false);
        }
        cursor.skip(0).await.map_err(|error| Error::new(ErrorKind::Unreachable, error))?;
        Ok(true)
    }

    async fn prepare<'a>(
        &'a self,
        cursor: &PulsarCursor,
    ) -> Result<Box<dyn Following + 'a>, Error> {
        let Self { job, source, client, .. } = *self;
        let (topic, remote) = job.link();
        if Notes::of(cursor).await.must_resume {
            self.skip_copied(cursor).await?;
            Notes::update(cursor, |notes| notes.must_resume = false).await?;
        }
        bound_read_backs(client, self.sender(), cursor);
        let omissions = match job.options.forward {
            true => Omissions::Earlier,
            false => Omissions::Forwardable(job.remote.name.clone()),
        };
        let mut metadata = Metadata::begin(job, source, cursor, omissions).await?;
        if self.has_more_partitions().await {
            tracing::warn!(topic, remote, "{MORE_PARTITIONS}");
            job.replication.add_notice(MORE_PARTITIONS);
        }
        let mut mirror =
            Mirror::new(job, source, Compaction::new(source, topic, client, &job.remote_topic()));
        let unswitched = Unswitched::default();
        let surveyor = Surveyor::new(job, source, client);
        let restart = Arc::new(Restart::default());
        if !job.remote.carry.subscriptions.is_empty() {
            let mut sink = Box::new(SyncSink {
                sync: PartitionSync(self.sync()),
                unswitched: unswitched.clone(),
                standby: StandbyWatch::new(&surveyor),
                restart: restart.clone(),
                remote_name: remote,
            });
            sink.sync.follow_replicator(cursor, Notes::of(cursor).await.copies).await;
            let follower = metadata.follower.insert(Follower::new(job, source, cursor, sink));
            let prepared = async {
                target::create_topic(job).await?;
                self.mark_topic().await?;
                let positions = follower.positions(cursor).await?;
                self.create_subscriptions(&positions).await?;
                if positions.published.is_none() {
                    let is_selected = |topic: &str| job.remote.selected.contains(topic);
                    Box::pin(self.records().join_failover(&positions, is_selected)).await?;
                }
                mirror.plan(&positions, cursor).await
            };
            defer_problem(job, prepared.await)?;
        }
        mirror.announce_pause(cursor).await?;
        Ok(Box::new(Running {
            job,
            client,
            metadata,
            mirror,
            surveyor,
            restart,
            activity: ActivityWatch { job, source, client, unswitched },
        }))
    }
}

/// A check that an outage has prevented has to run again. A later step handles a refusal, such as a missing namespace.
fn fail_on_outage(checked: Result<bool, PulsarError>) -> Result<bool, PulsarError> {
    checked.or_else(|error| if error.is_transient() { Err(error) } else { Ok(false) })
}

impl Migration<'_> {
    fn pair<'a>(&'a self, there: &'a str) -> Pair<'a> {
        Pair { source: self.source, client: self.client, link: self.job.link(), there }
    }

    fn records(&self) -> Records {
        let (topic, remote) = self.job.link();
        Records::new(self.source, topic, self.client, &self.job.remote_topic(), remote)
    }

    /// Fails if the source was rebuilt under another name after a failover. Its messages would pass for the old cluster's.
    async fn refuse_renamed(&self) -> Result<(), Error> {
        if self.job.remote.carry.subscriptions.is_empty()
            || self.has_checked_name.load(Ordering::Relaxed)
        {
            return Ok(());
        }
        if fail_on_outage(self.records().is_source_renamed().await)? {
            return Err(Error::refusal(format!(
                "the source was rebuilt after the failover, and is not named {} any more; stop this replication, and \
                 start one whose source's address ends with the new name",
                self.source.name()
            )));
        }
        self.has_checked_name.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if the topic was deleted at the remote after a failover. Copying it again would send processed messages to
    /// the live cluster.
    async fn refuse_retired(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        let Self { job, source, .. } = *self;
        if job.remote.carry.subscriptions.is_empty()
            || !fail_on_outage(Box::pin(self.is_deleted_at_remote(cursor)).await)?
        {
            return Ok(());
        }
        let is_selected = |topic: &str| job.remote.selected.contains(topic);
        if !self.records().is_in_failover(self.is_copy().await?, is_selected).await? {
            return Ok(());
        }
        // A stored loss would advise a seek. A session finds the loss again, if the failover is called off.
        let stored = cursor.store(&|progress| progress.loss = None).await;
        stored.map_err(|error| Error::new(ErrorKind::Unreachable, error))?;
        Err(Error::refusal(format!(
            "the topic was deleted in {} after the failover; delete it in {} too, or leave it out of the replication",
            job.remote.name(),
            source.name()
        )))
    }

    /// Whether the remote has had the topic, and has none or another one now. A broker's deletion of an inactive topic
    /// does not count once that has had copies.
    async fn is_deleted_at_remote(&self, cursor: &PulsarCursor) -> Result<bool, PulsarError> {
        let Self { job, source, client, .. } = *self;
        let (there, progress) = (job.remote_topic(), cursor.progress());
        let is_missing = client.partitions(root(&there)).await?.is_none();
        let Some(known_ms) = known_creation_ms(&progress) else {
            return Ok(is_missing && self.is_copy().await?);
        };
        if !is_missing && client.usage(&there).await?.0 == known_ms {
            return Ok(false);
        }
        match client.require_copies(&there, (source, job.topic()), &progress).await {
            Err(PulsarError::Unfit(_)) => Ok(true),
            checked => checked.map(|()| !has_sent(&progress)),
        }
    }

    /// Whether a replication from the remote has written to the source's topic.
    async fn is_copy(&self) -> Result<bool, PulsarError> {
        let topic = Resource::Topic(root(self.job.topic()).into());
        match Origins::read(&Policies::of_source(self.source), &topic).await {
            Ok(origins) => Ok(!origins.originals(self.job.remote.name()).is_empty()),
            Err(error) if error.is_transient() => Err(error),
            // A role that may not read the mark could not have written it.
            Err(_) => Ok(false),
        }
    }

    /// Moves the anchor to the start if the old primary has returned empty, and returns whether it has.
    async fn start_over(&self, cursor: &PulsarCursor) -> Result<bool, Error> {
        let Job { remote, options, .. } = self.job;
        let Some(created_ms) = known_creation_ms(&cursor.progress()) else { return Ok(false) };
        if remote.carry.subscriptions.is_empty()
            || options.start != Start::Earliest
            || !self.records().has_empty_standby(self.client, created_ms).await?
        {
            return Ok(false);
        }
        let (topic, remote) = self.job.link();
        tracing::info!(
            topic,
            remote,
            "the remote is empty since the failover; copying the topic from the start"
        );
        Notes::update(cursor, Notes::forget_remote).await?;
        let seek = Change::seek(StartAt::Earliest, &cursor.progress());
        let moved = cursor.seek(StartAt::Earliest, &|progress| seek.apply(progress)).await;
        moved.map(|()| true).map_err(|error| Error::new(ErrorKind::Unreachable, error))
    }

    /// Returns whether the source has been rebuilt since a failover, so that the remote's copies are of a lost topic.
    async fn record_rebuild(&self) -> Result<bool, Error> {
        if !self.client.has_admin() {
            return Ok(false);
        }
        match Box::pin(self.records().record_rebuild()).await {
            Err(error) if error.is_transient() => Err(error.into()),
            Err(error) => {
                let (topic, remote) = self.job.link();
                tracing::warn!(
                    topic,
                    remote,
                    "cannot tell whether the source was rebuilt after a failover, so a gap waits for an operator: {error}"
                );
                Ok(false)
            }
            Ok(is_rebuilt) => Ok(is_rebuilt),
        }
    }

    /// As the remote's sessions know it.
    fn sender(&self) -> Source {
        Source { cluster: self.source.name().clone(), topic: self.job.remote_topic().into() }
    }

    fn sync(&self) -> SubscriptionSync {
        let (topic, remote) = self.job.link();
        SubscriptionSync::new(self.client, &self.job.remote_topic(), self.source.name()).two_way(
            self.source,
            topic,
            remote,
        )
    }

    /// Moves an anchor that replaces a lost one to the remote's last copy, because a read-back has too
    /// little time for a whole topic.
    async fn skip_copied(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        let (topic, remote) = self.job.link();
        let there = self.job.remote_topic();
        let copies = self.pair(&there).search().await?.copies;
        if !matches!(copies, Copies::Direct | Copies::Unknown(Unsearched::TooLarge)) {
            return Ok(());
        }
        let Some(last) = self.client.last_copy(&self.sender()).await? else { return Ok(()) };
        let original = Original { position: last.source, digest: last.digest };
        if cursor.place() < Place::before(last.source)
            && original.read(self.source, topic).await?.is_some()
        {
            cursor.seek(StartAt::Position(last.source), &|_| {}).await.map_err(Error::other)?;
            tracing::info!(topic, remote, entry = %last.source, "continuing at the remote's last copy");
        }
        Ok(())
    }

    /// Lets a failover tell the topic from those of others. A sync of its policies does that too.
    async fn mark_topic(&self) -> Result<(), Error> {
        let (root, index) = partition_of(self.job.topic()).unwrap_or_else(|| (self.job.topic(), 0));
        if self.job.remote.carry.policies || index > 0 {
            return Ok(());
        }
        let [here, there] = [root.into(), self.job.remote.topic_name(root)].map(Resource::Topic);
        let origin = Origin::new(self.source.name(), &here, &there);
        Ok(Box::pin(Origins::mark(&Policies::of_remote(self.client), &there, origin)).await?)
    }

    /// Only a topic's first partition asks. The replicator reports a cluster that does not respond.
    async fn has_more_partitions(&self) -> bool {
        let Some((root, 0)) = partition_of(self.job.topic()) else { return false };
        let there = self.job.remote.topic_name(root);
        let counts = tokio::try_join!(self.source.partitions(root), self.client.partitions(&there));
        matches!(counts, Ok((Some(ours), Some(theirs))) if theirs > ours)
    }

    /// They precede the first copy, because Pulsar deletes messages that no subscription needs.
    async fn create_subscriptions(&self, positions: &Positions) -> Result<(), Error> {
        let names = Vec::from_iter(positions.mark_deletes.keys().map(String::as_str));
        if names.is_empty() {
            return Ok(());
        }
        let created = self.sync().create_all(&names).await.map_err(Error::from);
        created.map_err(|error| error.context("cannot create the subscriptions at the remote"))
    }
}

struct Running<'a> {
    job: &'a Job,
    client: &'a PulsarRemote,
    metadata: Metadata<'a>,
    mirror: Mirror<'a>,
    surveyor: Surveyor<'a>,
    restart: Arc<Restart>,
    activity: ActivityWatch<'a>,
}

#[async_trait]
impl Following for Running<'_> {
    fn producer(&self, producer: Arc<dyn RemoteProducer>) -> Arc<dyn RemoteProducer> {
        self.restart.producer(producer)
    }

    async fn follow(&mut self, cursor: &PulsarCursor) {
        loop {
            tokio::select! {
                () = self.metadata.follow(cursor) => return,
                never = self.activity.follow(cursor) => match never {},
                never = self.surveyor.follow(cursor) => match never {},
                () = self.restart.due() => return,
                () = self.mirror.paused(cursor) => {}
            }
            if let Some(follower) = &mut self.metadata.follower {
                self.mirror.resume(follower, cursor).await;
            }
        }
    }

    async fn finish(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        while let (Some(_), Some(follower)) =
            (self.mirror.next_pause(), &mut self.metadata.follower)
        {
            self.mirror.resume(follower, cursor).await;
        }
        let mut retries = Retries::default();
        while let Err(error) = self.last_sync(cursor).await {
            retries.wait_or_fail(error).await?;
        }
        self.activity.check(cursor).await;
        self.job.replication.keep_advice();
        self.metadata.finish(cursor).await
    }

    async fn stop(&mut self, cursor: &PulsarCursor) {
        self.activity.stop(cursor).await;
    }
}

impl Running<'_> {
    async fn last_sync(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        let Self { job, client, .. } = *self;
        let subscriptions = match &mut self.metadata.follower {
            Some(follower) => follower.finish(cursor).await?,
            None => Vec::new(),
        };
        let mut schemas = Schemas::new(job);
        schemas.sync(cursor).await?;
        if schemas.copied > Some(0)
            && Box::pin(client.schema_difference(&job.remote_topic(), &BTreeMap::new()))
                .await?
                .is_some()
        {
            job.replication
                .add_notice("the remote's latest schema is not the source's; see georepl verify");
        }
        target::check_kept(job, client, &subscriptions).await
    }
}
