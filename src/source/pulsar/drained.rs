//! Checks that deleting an anchor keeps no message from its remote.

use futures::TryStreamExt;
use georepl_cursor::{Place, Position};
use georepl_replicator::filter::{self, Scope, Verdict};
use georepl_replicator::message::Facts;
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::pulsar::failover::Subscriptions;

use super::anchor::Anchor;
use crate::error::Error;
use crate::source::{RunOptions, select};

impl Anchor {
    /// Says whether it would send an entry from the cluster `local`.
    pub(crate) fn sends(
        &self,
        local: &str,
        remote: &str,
    ) -> impl Fn(Position, &Facts<'_>) -> bool + Send + use<> {
        let scope = Scope::of(&self.progress, RunOptions::of(&self.progress).forwards);
        let (local, remote, place) = (local.to_owned(), remote.to_owned(), self.place);
        move |position, facts| {
            Place::before(position) >= place
                && (filter::decide(facts, &remote) == Verdict::Send
                    || scope.relay(facts, position, &local, &remote).is_some())
        }
    }
}

/// What the remote would not get, with the remedy. The copies of its own messages are no such backlog.
pub(super) async fn find_undelivered(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
) -> Result<Option<String>, Error> {
    let clients = Subscriptions::of(source, topic).clients().await?.unwrap_or_default();
    if let Some(producer) = clients.producers.first() {
        return Ok(Some(format!(
            "the producer {producer} is connected; move it, and run replicate again"
        )));
    }
    if clients.transactions > 0 {
        return Ok(Some("a transaction is open; run replicate again once it has ended".into()));
    }
    let Some(anchor) = source.inspect(topic).await?.anchors.get(remote).map(Anchor::stored) else {
        return Ok(None);
    };
    if anchor.gap.is_some() || anchor.progress.loss.is_some() {
        return Ok(Some(format!("{remote} may lack messages; see georepl why")));
    }
    let first = first_unsent(source, topic, remote, &anchor).await?;
    Ok(first.map(|at| {
        format!(
            "{remote} lacks its messages from {at} on; move their producer, and run replicate again"
        )
    }))
}

pub(super) async fn first_unsent(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
    anchor: &Anchor,
) -> Result<Option<Position>, Error> {
    if !anchor.has_backlog {
        return Ok(None);
    }
    let sends = anchor.sends(source.name(), remote);
    let mut backlog = select(source.scan_backlog(topic, anchor.place).await?, move |at, facts| {
        sends(at, facts).then_some(())
    });
    Ok(backlog.try_next().await?.map(|(at, ())| at))
}
