//! What an anchor knows of a switch. The record is at the remote, which `status` cannot ask.

use std::sync::Arc;

use georepl_replicator::pulsar::__private::{Activity, UndoPlan};
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::source::{AnchorState, CursorError, CursorOptions};

use super::anchor::Anchor;
use super::drained::first_unsent;
use super::notes::Notes;
use super::{evict, evicted};
use crate::error::Error;

/// Tells an existing anchor of GO. A running replication finds that out by itself.
pub(crate) async fn note_go(
    source: &Arc<PulsarSource>,
    topic: &str,
    remote: &str,
    go: Activity,
) -> Result<(), Error> {
    let cursor = match source.open(topic, remote, &CursorOptions::default()).await {
        Err(CursorError::Standby(_)) => return Ok(()),
        opened => opened?,
    };
    Notes::update(&cursor, |notes| notes.after_switch = go).await?;
    Ok(cursor.close().await?)
}

/// Asks the source after GO, unless a replication does.
pub(super) async fn activity(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
    state: &AnchorState,
) -> Result<Activity, Error> {
    let mut anchor = Anchor::stored(state);
    let is_watched = state.owner.is_some()
        && anchor.notes.paused_for().is_none()
        && anchor.notes.stall().is_none();
    if anchor.notes.after_switch.has_go && !is_watched {
        let mut subscriptions = Subscriptions::beside(source, topic, remote);
        let clients = subscriptions.clients().await?.unwrap_or_default();
        let usages = subscriptions.positions().await?.usage().into_values();
        let has_consumer = anchor.notes.after_switch.was_consumed(usages);
        anchor.notes.after_switch.has_client = has_consumer || !clients.producers.is_empty();
        if first_unsent(source, topic, remote, &anchor).await?.is_some() {
            anchor.notes.after_switch.has_messages = true;
        }
    }
    Ok(anchor.notes.after_switch)
}

/// Makes an anchor forget a switch that was called off. Its replication restarts, and syncs at once.
pub(crate) async fn forget_switch(
    source: &Arc<PulsarSource>,
    topic: &str,
    remote: &str,
    plan: &UndoPlan,
) -> Result<(), Error> {
    let forget = |notes: &mut Notes| {
        notes.after_switch = <_>::default();
        for (name, synced) in &mut notes.subscriptions {
            plan.resume(name, synced);
        }
    };
    let Some(anchor) = source.inspect(topic).await?.anchors.remove(remote) else { return Ok(()) };
    let mut notes = Notes::parse(&anchor.notes);
    forget(&mut notes);
    // An owner that must not be disconnected notices it within a minute.
    if notes == Notes::parse(&anchor.notes) || evicted(&anchor) > 0 {
        return Ok(());
    }
    let cursor = evict(source, topic, remote).await?;
    Notes::update(&cursor, forget).await?;
    Ok(cursor.close().await?)
}
