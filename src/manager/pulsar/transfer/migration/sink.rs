//! Passes a follower's positions on to the subscriptions of a Pulsar remote.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{FutureExt, TryFutureExt};
use georepl_replicator::pulsar::__private::PartitionSync;
use georepl_replicator::pulsar::PulsarCursor;
use georepl_replicator::pulsar::failover::Positions;
use georepl_replicator::source::LogSource;

use super::super::parts::follower::{Poll, Results, Round, Sink};
use super::activity::Unswitched;
use super::restart::Restart;
use super::standby::StandbyWatch;
use crate::error::Error;
use crate::source::has_sent;
use crate::source::pulsar::{Anchor, Notes};

pub(super) struct SyncSink<'a> {
    pub(super) sync: PartitionSync,
    pub(super) unswitched: Unswitched,
    pub(super) standby: StandbyWatch<'a>,
    pub(super) restart: Arc<Restart>,
    pub(super) remote_name: &'a str,
}

#[async_trait]
impl Sink for SyncSink<'_> {
    async fn pass_on(
        &mut self,
        round: Round,
        cursor: &PulsarCursor,
        positions: &Positions,
        results: &mut Results,
    ) -> Result<(), Error> {
        let sync = &mut self.sync;
        if round == Round::Last {
            sync.examine_everything();
        }
        *sync.first_sync() = Anchor::of(cursor).await.first_sync();
        let journal = |unfinished: Results, copies| {
            let stored = Notes::update(cursor, |notes| {
                (notes.subscriptions, notes.copies) = (unfinished, copies);
            });
            stored.map_err(|error| error.to_string()).boxed()
        };
        sync.advance_with(positions, results, &journal).await;
        let has_succeeded = results.values().all(|result| result.problem.is_none());
        // A sync without subscriptions does not read the remote.
        self.unswitched.set(has_succeeded && !results.is_empty() && sync.has_found_no_record());
        Notes::update(cursor, |notes| notes.first_sync = *sync.first_sync()).await?;
        if round == Round::Last && has_succeeded {
            Box::pin(sync.find_partial_acks(results)).await?;
        }
        Ok(())
    }

    async fn on_poll(&mut self, cursor: &PulsarCursor, poll: Poll<'_>) {
        if !self.standby.is_wanted() {
            return;
        }
        if let Ok(positions) = poll.positions {
            self.restart.on_positions(positions, self.remote_name, has_sent(&cursor.progress()));
        }
        if poll.is_check {
            self.sync.renew();
        }
        let comparison = match poll.positions {
            Ok(positions) => {
                let (results, mark) =
                    (Notes::of(cursor).await.subscriptions, &mut self.standby.pursuit.mark);
                Box::pin(self.sync.compare(positions, &results, mark)).await.map_err(Error::from)
            }
            Err(error) => Err(error.clone()),
        };
        if let Ok(comparison) = &comparison {
            self.restart.set_switched(comparison.is_switched);
        }
        self.standby.on_poll(cursor, &comparison, poll.read);
    }

    fn update_notes(&self, notes: &mut Notes) {
        notes.copies = self.sync.checkpoint();
    }
}
