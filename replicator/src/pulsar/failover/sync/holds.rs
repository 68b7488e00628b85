//! Reads what a [`Watch`](super::super::advance::Watch) needs of both clusters.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::future::BoxFuture;
use georepl_cursor::Place;

use super::super::advance::{Remote, Source};
use super::super::arrival::End;
use super::super::custody::Subject;
use super::super::machine::Machine;
use super::super::report::Synced;
use super::super::runs::entries_in;
use super::super::subscriptions::Positions;
use super::super::topic::Topic;
use super::super::usage::{Counters, Obstacle, Sample, Since, has_expired, since};
use super::SubscriptionSync;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::Reading;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::wire::ServerError;

/// Stores the results of a sync that has not finished, or says why it cannot.
pub type Journal<'a> =
    dyn Fn(BTreeMap<String, Synced>) -> BoxFuture<'a, Result<(), String>> + Send + Sync + 'a;

impl SubscriptionSync {
    /// Records each advance before its acknowledgements. If this sync ends early, the next one would otherwise
    /// take those for the work of a consumer.
    pub(super) async fn announce_advances(
        &self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
        journal: &Journal<'_>,
    ) -> Result<(), PulsarError> {
        let mut has_advance = false;
        for (name, Synced { through, watch, .. }) in synced.iter_mut() {
            if !self.ended.contains_key(name) {
                has_advance |= watch.announce(*through, positions.mark_deletes[name]);
            }
        }
        if !has_advance {
            return Ok(());
        }
        let stored = journal(synced.clone()).await;
        stored
            .map_err(|message| PulsarError::Server { code: ServerError::ServiceNotReady, message })
    }

    /// Call it after the scans, and before any acknowledgement. A standby costs one request.
    pub(super) async fn update_holds(
        &self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
    ) -> Result<(), PulsarError> {
        let (Some((source, _)), Some(view)) = (&self.echoes, &self.latest) else {
            return Ok(());
        };
        let back = self.custody(positions).reversed();
        let (here, there) =
            (source.using(&Reading::default()), self.remote.using(&Reading::default()));
        for (name, result) in synced {
            let (Some(machine), Some(acked)) = (self.machines.get(name), positions.acked.get(name))
            else {
                result.watch.hold = None;
                continue;
            };
            if Some(acked.mark_delete) <= result.through && result.watch.hold.is_none() {
                continue;
            }
            // With `lazyCursorRecovery`, the stats lack a subscription that has had no consumer.
            let stats = there.stats().await?.subscriptions.remove(name);
            // What its consumers did there before they moved to the source does not count.
            let left = back.moved(Subject::Subscription(name));
            let sample = stats.as_ref().map(Sample::of).filter(|now| {
                let since = left.map(|left| since(left.at_source(), *now, false));
                matches!(since, None | Some(Since::Received | Since::Hidden(Obstacle::Clock)))
            });
            let through = result
                .through
                .filter(|_| !result.has_moved)
                .max(left.and_then(|it| Some(it.remote?.end.place())));
            let remote = Remote {
                has_application: stats.as_ref().is_some_and(|it| it.has_application()),
                sample: sample.unwrap_or_default(),
                is_past_sync: result.watch.is_past_sync(through, machine.acked_through()),
                has_expired: stats.as_ref().is_some_and(has_expired),
                mark_delete: machine.acked().mark_delete,
                is_at_start: view.ledgers.count(ORIGIN, machine.acked().mark_delete) == 0,
            };
            let Some(remote_use) = result.watch.on_remote(remote, source.admin().now_ms()) else {
                continue;
            };
            let source = Source {
                synced: result.through.unwrap_or(ORIGIN),
                mark_delete: acked.mark_delete,
                counters: read_counters(&here, name).await?,
                unsent: positions.ledgers.next(positions.replicated).map(Place::before),
                is_two_way: view.sent_back.is_some(),
            };
            result.watch.on_source(source, remote, remote_use, |range| count_open(machine, &range));
        }
        Ok(())
    }
}

async fn read_counters(source: &Topic, name: &str) -> Result<Counters, PulsarError> {
    let (stats, internals) = (source.stats().await?, source.internal_stats().await?);
    let Some((stats, cursor)) = stats.subscriptions.get(name).zip(internals.cursors.get(name))
    else {
        let message = format!("the source no longer shows the subscription {name}");
        return Err(PulsarError::Server { code: ServerError::ServiceNotReady, message });
    };
    // A consumer that leaves moves the read position back.
    let acked = cursor.acked.ranges.last().map_or(cursor.acked.mark_delete, |it| it.end);
    let read = cursor.read_position.map_or(ORIGIN, Place::before).max(acked);
    Ok(Counters::new(
        stats,
        internals.ledgers.end().ledger,
        End::at(cursor.acked.mark_delete),
        End::at(read),
    ))
}

fn count_open(machine: &Machine, range: &Range<Place>) -> u64 {
    let runs = machine.open_runs(range.start).into_iter().map(|(_, run)| run);
    entries_in(
        runs.filter(|run| run.start < range.end).map(|run| run.start..run.end.min(range.end)),
    )
}
