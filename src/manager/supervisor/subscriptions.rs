//! When a supervisor passes subscription positions on.

use std::convert::Infallible;
use std::sync::Arc;

use georepl_cursor::ManagedLedger;
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};

use super::{Outcome, Supervisor};
use crate::error::Error;
use crate::manager::subscriptions::{Follower, Restore};

impl Supervisor {
    /// `None` if the remote selects no subscriptions.
    pub(super) fn follower(&self, source: &Arc<PulsarSource>) -> Option<Box<Follower>> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let destination =
            remote.destination.as_ref().filter(|_| !remote.subscriptions.is_empty())?;
        let names = (remote.name(), remote.topic_name(topic));
        Some(Box::new(Follower::new(source, topic, &remote.subscriptions, destination, names)))
    }

    /// The sync after a backlog is drained.
    pub(super) async fn last_sync(
        &self,
        follower: &mut Follower,
        cursor: &PulsarCursor,
    ) -> Outcome {
        tokio::select! {
            synced = Box::pin(follower.sync(cursor)) => {
                synced.map_or_else(|error| Outcome::Blocked(error.to_string()), |()| Outcome::Drained)
            }
            () = self.replication.stop_requested() => {
                Outcome::Blocked("stopped before the subscriptions were synced; run it again".into())
            }
        }
    }

    /// `None` unless this replication restores subscriptions.
    pub(super) async fn subscription_restore(&self) -> Result<Option<Restore>, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let destination = remote.destination.as_ref().filter(|_| self.options.restore);
        let Some(region) = self.source.region() else { return Ok(None) };
        Restore::of(region, topic, destination, &remote.topic_name(topic)).await
    }

    pub(super) async fn restore_subscriptions(&self, backup: &ManagedLedger) -> Result<(), Error> {
        let Some(restore) = self.subscription_restore().await? else { return Ok(()) };
        restore.advance(backup).await
    }
}

pub(super) async fn follow(follower: Option<&mut Follower>, cursor: &PulsarCursor) -> Infallible {
    match follower {
        Some(follower) => Box::pin(follower.run(cursor)).await,
        None => std::future::pending().await,
    }
}
