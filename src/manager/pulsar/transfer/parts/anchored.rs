//! The steps of a transfer from a Pulsar source.

use std::sync::Arc;

use async_trait::async_trait;
use georepl_cursor::Progress;
use georepl_replicator::RemoteProducer;
use georepl_replicator::filter::Scope;
use georepl_replicator::pulsar::__private::note_predecessor;
use georepl_replicator::pulsar::source::{CursorError, Gap, Omissions};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;

use super::follower::Follower;
use super::policies;
use super::schemas::Schemas;
use crate::error::{Error, ErrorKind};
use crate::manager::job::Job;
use crate::manager::pulsar::destination::Destination;
use crate::source::pulsar::{Anchor, Notes};

/// The supervisor calls the methods in this order, and again after a failure.
#[async_trait]
pub(crate) trait PulsarTransfer: Send + Sync {
    /// Fails if another cluster has taken the source's place.
    async fn verify_source(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Fails if the topic has no anchor, and the remote shows that it must not get one.
    async fn admit(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Runs once the anchor is open, also for a replication that is paused.
    async fn announce(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Creates what the remote lacks.
    async fn prepare_remote(&self, _cursor: &PulsarCursor) -> Result<(), Error> {
        Ok(())
    }

    /// Fails if the remote must not get the backlog. For a new anchor, it returns whether the source
    /// has sent copies before.
    async fn check(&self, cursor: &PulsarCursor, anchor: &Anchor) -> Result<bool, Error>;

    /// Accepts a gap that the remote explains, which closes the cursor. Returns whether it has.
    async fn close_gap(&self, _cursor: &PulsarCursor, _gap: Gap) -> Result<bool, Error> {
        Ok(false)
    }

    /// Runs before the first entry is sent.
    async fn prepare<'a>(&'a self, cursor: &PulsarCursor)
    -> Result<Box<dyn Following + 'a>, Error>;

    /// Learns why no entries flow.
    async fn fail(&self, _failure: Failure<'_>) {}
}

/// A transfer whose entries flow.
#[async_trait]
pub(crate) trait Following: Send + Sync {
    /// The producer that the replicator gets in place of this one.
    fn producer(&self, producer: Arc<dyn RemoteProducer>) -> Arc<dyn RemoteProducer> {
        producer
    }

    /// Runs beside the replicator, until the remote has to be checked again. Cancel-safe.
    async fn follow(&mut self, cursor: &PulsarCursor);

    /// Runs once the backlog is drained, in a run that ends then.
    async fn finish(&mut self, cursor: &PulsarCursor) -> Result<(), Error>;

    /// Runs before the replicator is shut down, for whatever reason.
    async fn stop(&mut self, _cursor: &PulsarCursor) {}
}

pub(crate) enum Failure<'a> {
    NotOpened(&'a CursorError),
    /// The replication keeps the anchor, and waits for an operator.
    Held {
        cause: &'a str,
        cursor: &'a PulsarCursor,
    },
    /// The remote has refused the run, and is unchanged.
    Refused,
}

/// The subscriptions, the schemas and the policies of one topic.
pub(crate) struct Metadata<'a> {
    job: &'a Job,
    source: &'a PulsarSource,
    /// `None` if the remote selects no subscriptions.
    pub(crate) follower: Option<Follower<'a>>,
    pub(crate) schemas: Schemas<'a>,
}

impl<'a> Metadata<'a> {
    /// Records with the anchor what this run leaves out.
    pub(crate) async fn begin(
        job: &'a Job,
        source: &'a PulsarSource,
        cursor: &PulsarCursor,
        omissions: Omissions,
    ) -> Result<Self, Error> {
        Notes::update(cursor, |notes| {
            notes.is_backed_up = false;
            if job.remote.carry.subscriptions.is_empty() {
                notes.add_unsynced(cursor.place());
                if !job.options.until_drained {
                    notes.forget_subscription_problems();
                }
            }
        })
        .await?;
        cursor.record_omissions(omissions).await?;
        Ok(Self { job, source, follower: None, schemas: Schemas::new(job) })
    }
}

#[async_trait]
impl Following for Metadata<'_> {
    async fn follow(&mut self, cursor: &PulsarCursor) {
        let subscriptions = async {
            match &mut self.follower {
                Some(follower) => Box::pin(follower.run(cursor)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            never = subscriptions => match never {},
            never = self.schemas.follow(self.source, cursor) => match never {},
            never = Box::pin(policies::follow(self.job, self.source, cursor)) => match never {},
        }
    }

    /// Call it after the last sync of the subscriptions.
    async fn finish(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        let Job { remote, replication, .. } = self.job;
        // This records the entries that the replicator has left out.
        cursor.store(&|_| {}).await.map_err(Error::other)?;
        policies::finish(self.job, cursor).await?;
        let notes = Notes::of(cursor).await;
        if notes.has_filtered {
            replication.add_notice(match remote.pulsar() {
                Some(_) => "the entries that came from other clusters were not copied; only a copy with \
                     --forward has them",
                None => "some entries were filtered, so this copy is no complete backup; they came from \
                     other clusters, or were published with replication disabled",
            });
        }
        if self.follower.is_none() && !notes.subscriptions.is_empty() {
            replication.add_notice(
                "an earlier run had --subscriptions, and this one has not updated them; run it again \
                 with that option",
            );
        }
        Ok(())
    }
}

/// A replication that follows its topic starts unless a cluster is unreachable, and reports the
/// other problems later.
pub(crate) fn defer_problem(job: &Job, prepared: Result<(), Error>) -> Result<(), Error> {
    match prepared {
        Err(error) if job.options.until_drained || error.kind() == ErrorKind::Unreachable => {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Lets a new anchor's entries pass the loop guard if the remote cannot have sent them.
/// A new standby also gets the messages of the source's `predecessor`.
pub(crate) async fn note_new_remote(
    job: &Job,
    cursor: &PulsarCursor,
    predecessor: Option<&str>,
) -> Result<(), Error> {
    let Job { remote, options, replication, .. } = job;
    let may_forward = options.forward || !remote.carry.subscriptions.is_empty();
    let Some(destination) = remote.destination().filter(|_| may_forward) else {
        return Ok(());
    };
    let unavailable = |error| Error::new(ErrorKind::Unreachable, error);
    let last = cursor.last_position().await.map_err(unavailable)?;
    if last.is_none() && predecessor.is_none() && !matches!(destination, Destination::Store(_)) {
        return Ok(());
    }
    let first_ms = cursor.timestamp_ms(cursor.acknowledged()).await.unwrap_or(0);
    if destination.is_unused(&remote.topic_name(replication.topic()), first_ms).await? {
        let note = |progress: &mut Progress| {
            Scope::note_new_remote(progress, last);
            predecessor.inspect(|cluster| note_predecessor(progress, cluster));
        };
        cursor.store(&note).await.map_err(unavailable)?;
    }
    Ok(())
}
