//! Reads and carries the acknowledgements of a part of a batch.
//!
//! Only a delivery shows them, so georepl receives a backlog without acknowledging it. It does that
//! as an Exclusive consumer, which gets delayed messages at once, has no limit of unacknowledged
//! messages, and raises no redelivery count.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::Place;
use georepl_storage::Mailbox;
use tokio::time::{Instant, timeout};

use super::runs::plus;
use super::topic::Topic;
use crate::message::Frame;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{InternalStats, Policy, SubscriptionStats};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::connection::Heard;
use crate::pulsar::client::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::client::ledgers::{ORIGIN, id_before, place_after};
use crate::pulsar::read::reader::{THROTTLED, throttled_time};
use crate::pulsar::source::Batch;
use crate::pulsar::wire::{AckSet, ServerError};

/// The default receiver queue of Pulsar's clients, in messages.
const PREFETCH: u32 = 1_000;
const QUIET: Duration = Duration::from_secs(1);

/// The open messages of the partly acknowledged batches, by the place after each.
pub(super) type Parts = BTreeMap<Place, AckSet>;

/// The entries that one subscription has in its backlog on both sides.
pub(super) struct Backlog<'a> {
    pub(super) name: &'a str,
    /// Each run's place at the remote, and its entries at the source.
    pub(super) runs: Vec<(Place, Range<Place>)>,
    /// Set if its position at the source is in the compacted history.
    pub(super) history_end: Option<Place>,
    pub(super) inspection: Option<Inspection>,
}

/// An earlier read of a source's whole backlog. It holds until a consumer asks for messages.
#[derive(Clone, Copy)]
pub(super) struct Inspection {
    flow_ms: u64,
    /// No later batch is partly acknowledged.
    partial_end: Place,
    /// The remote's `flow_ms`, if neither cluster had a partly acknowledged batch.
    remote_flow_ms: Option<u64>,
}

impl Inspection {
    /// Whether it has found no partly acknowledged batch, and no consumer has come since.
    pub(super) fn is_clean_at(&self, flow_ms: u64) -> bool {
        self.partial_end == ORIGIN && flow_ms <= self.flow_ms
    }
}

/// How the remote's batches differ from the source's.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Difference {
    /// The batches that it would deliver with acknowledged messages.
    pub(super) repeated: u64,
    /// The source place after the last batch of which it would skip messages.
    pub(super) ahead: Option<Place>,
}

impl Backlog<'_> {
    /// The source's partly acknowledged batches, by the places of their copies. `None` if an
    /// application is consuming there.
    pub(super) async fn read_source(&self, source: &Topic) -> Result<Option<Parts>, PulsarError> {
        let Some(stats) = self.unused(source).await? else { return Ok(None) };
        let originals = self.read_originals(source, &stats).await?;
        let mut copies = Parts::new();
        for (remote, source) in &self.runs {
            for (end, open) in originals.range(plus(source.start, 1)..=source.end) {
                copies.insert(plus(*remote, end.entries - source.start.entries), open.clone());
            }
        }
        Ok(Some(copies))
    }

    /// Reads the source's backlog ahead of the switch. `None` if a consumer has asked for messages after `flow_ms`.
    pub(super) async fn inspect(
        &self,
        source: &Topic,
        remote: &Topic,
        flow_ms: u64,
    ) -> Result<Option<Inspection>, PulsarError> {
        let Some(stats) = self.unused(source).await?.filter(|it| it.flow_ms == flow_ms) else {
            return Ok(None);
        };
        let partial_end =
            self.read_originals(source, &stats).await?.into_keys().next_back().unwrap_or(ORIGIN);
        let after = self.unused(source).await?.filter(|it| it.flow_ms > 0);
        let mut remote_flow_ms = None;
        if partial_end == ORIGIN && self.read_remote(remote, &Parts::new()).await?.is_empty() {
            remote_flow_ms = self.flow_ms(remote).await?;
        }
        Ok(after.map(|stats| Inspection { flow_ms: stats.flow_ms, partial_end, remote_flow_ms }))
    }

    /// Whether the inspection has found no partly acknowledged batch, and no consumer has come since.
    pub(super) async fn is_untouched(
        &self,
        source: &Topic,
        remote: &Topic,
    ) -> Result<bool, PulsarError> {
        let Some(Inspection { flow_ms, remote_flow_ms: Some(remote_flow_ms), .. }) =
            self.inspection
        else {
            return Ok(false);
        };
        Ok(self.flow_ms(source).await? == Some(flow_ms)
            && self.flow_ms(remote).await? == Some(remote_flow_ms))
    }

    async fn flow_ms(&self, topic: &Topic) -> Result<Option<u64>, PulsarError> {
        let stats = topic.stats().await?;
        Ok(stats.subscriptions.get(self.name).map(|it| it.flow_ms).filter(|time| *time > 0))
    }

    /// `None` if an application is consuming. Fails if georepl must not receive the backlog.
    pub(super) async fn unused(
        &self,
        source: &Topic,
    ) -> Result<Option<SubscriptionStats>, PulsarError> {
        let Some(stats) = source.stats().await?.subscriptions.remove(self.name) else {
            return Ok(None);
        };
        if source.keeps_partial_acks().await? != Some(false) {
            require_unfiltered(source, &stats).await?;
        }
        Ok(stats.consumers.iter().all(|consumer| consumer.is_georepl).then_some(stats))
    }

    async fn read_originals(
        &self,
        source: &Topic,
        stats: &SubscriptionStats,
    ) -> Result<Parts, PulsarError> {
        if source.keeps_partial_acks().await? == Some(false) {
            return Ok(Parts::new());
        }
        let mut end = self.runs.iter().map(|(_, source)| source.end).max().unwrap_or(ORIGIN);
        if let Some(inspection) = self.inspection.filter(|it| it.flow_ms == stats.flow_ms) {
            end = end.min(inspection.partial_end);
        }
        let mut originals = self.read_history(source).await?;
        let visit = |delivery: Delivery| {
            originals.extend(delivery.open.map(|open| (delivery.end, open)));
            ControlFlow::Continue(())
        };
        if end > self.history_end.unwrap_or(ORIGIN) {
            receive(source, Subscribe::durable(&source.name, self.name), end, visit).await?;
            // The stats show the last consumer's type.
            if stats.is_shared {
                source.attach(self.name).await?.leave().await?;
            }
        }
        Ok(originals)
    }

    /// The partly acknowledged batches that only `readCompacted` delivers, with their copies' indexes.
    async fn read_history(&self, source: &Topic) -> Result<Parts, PulsarError> {
        let mut parts = Parts::new();
        let Some(end) = self.history_end else { return Ok(parts) };
        let visit = |delivery: Delivery| {
            if delivery.end <= end {
                parts.extend(delivery.open_in_copy().map(|open| (delivery.end, open)));
            }
            ControlFlow::Continue(())
        };
        let subscribe =
            Subscribe { read_compacted: true, ..Subscribe::durable(&source.name, self.name) };
        match receive(source, subscribe, end, visit).await {
            // The topic allows no subscription type that can read it.
            Err(error) if error.says(Phrase::SubscriptionType) => {}
            received => received?,
        }
        let has_open_copy =
            |end: &Place| self.runs.iter().any(|(_, run)| run.start < *end && *end <= run.end);
        if !parts.keys().all(has_open_copy) {
            return Err(PulsarError::Unfit(
                "it has stopped inside a batch of the compacted history, which the remote would deliver \
                 whole; let it consume further at the source, or unload the topic there".into(),
            ));
        }
        Ok(parts)
    }

    pub(super) async fn carry(&self, remote: &Topic, wanted: &Parts) -> Result<(), PulsarError> {
        let seat = remote.attach(self.name).await?;
        for (end, open) in wanted {
            seat.ack_part(id_before(*end), open);
        }
        seat.leave().await
    }

    /// Receives the batches in `wanted`, and at least what a consumer at the remote has prefetched.
    pub(super) async fn read_remote(
        &self,
        remote: &Topic,
        wanted: &Parts,
    ) -> Result<Parts, PulsarError> {
        let ends = self
            .runs
            .iter()
            .map(|(start, source)| plus(*start, source.end.entries - source.start.entries));
        let end = ends.max().unwrap_or(ORIGIN);
        let last_wanted = wanted.keys().next_back().copied().unwrap_or(ORIGIN);
        // A batch that is not delivered has no open message.
        let mut found = Parts::from_iter(wanted.keys().map(|end| (*end, AckSet(Vec::new()))));
        let mut further = 0;
        let visit = |delivery: Delivery| {
            further =
                if delivery.open.is_some() { 0 } else { further + u64::from(delivery.messages) };
            match delivery.open {
                Some(open) => found.insert(delivery.end, open),
                None => found.remove(&delivery.end),
            };
            match delivery.end >= last_wanted && further >= u64::from(PREFETCH) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        if !self.runs.is_empty() {
            receive(remote, Subscribe::durable(&remote.name, self.name), end, visit).await?;
        }
        Ok(found)
    }

    pub(super) fn compare(&self, wanted: &Parts, found: &Parts) -> Difference {
        let repeats = wanted.iter().filter(|(end, open)| has_more(found.get(end), open));
        let mut difference = Difference { repeated: repeats.count() as u64, ahead: None };
        for (remote, source) in &self.runs {
            let last = plus(*remote, source.end.entries - source.start.entries);
            for (end, open) in found.range(plus(*remote, 1)..=last) {
                if has_more(wanted.get(end), open) {
                    let original = plus(source.start, end.entries - remote.entries);
                    difference.ahead = difference.ahead.max(Some(original));
                }
            }
        }
        difference
    }
}

async fn require_unfiltered(source: &Topic, stats: &SubscriptionStats) -> Result<(), PulsarError> {
    let filters = source.admin().policies(&source.name).entry_filters().await?;
    let Some(filtered) = source.admin().filtered(stats).await? else {
        let cause = "does not report what entry filters do, and one could consume the messages that it \
                     keeps from georepl; consume the backlog at the source, or use a superuser";
        return Err(source.admin().lacks(cause).await.into());
    };
    if filtered.examined > 0 || matches!(filters, Policy::Set(_)) {
        let cause = "the source has an entry filter, which could consume the messages that it keeps from georepl";
        return Err(PulsarError::Unfit(cause.into()));
    }
    Ok(())
}

/// Whether a batch has an open message that `other` lacks. Without a set, all its messages are open.
fn has_more(open: Option<&AckSet>, other: &AckSet) -> bool {
    let Some(AckSet(words)) = open else { return true };
    let others = other.0.iter().chain(std::iter::repeat(&0));
    words.iter().zip(others).any(|(word, other)| word & !other != 0)
}

struct Delivery {
    /// The place after the entry.
    end: Place,
    messages: u32,
    open: Option<AckSet>,
    frame: Option<Frame>,
}

impl Delivery {
    /// A copy of the compacted history has no placeholders for superseded messages.
    fn open_in_copy(&self) -> Option<AckSet> {
        let open = self.open.as_ref()?;
        let parse = |frame: &Frame| Batch::parse(&frame.metadata().ok()?, &frame.payload());
        match self.frame.as_ref().and_then(parse) {
            Some(Batch(kept)) => renumber(open, &Vec::from_iter(kept.iter().map(|it| it.index))),
            None => Some(open.clone()),
        }
    }
}

/// The open messages of a batch that has only the `kept` indexes. `None` if all are open.
fn renumber(open: &AckSet, kept: &[usize]) -> Option<AckSet> {
    let is_open =
        |index: usize| open.0.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1);
    let mut indexes = Vec::from_iter((0..kept.len()).filter(|new| is_open(kept[*new])));
    if indexes.len() == kept.len() {
        return None;
    }
    // Only a placeholder keeps the original in the backlog. An index past the end does that for the copy.
    if indexes.is_empty() {
        indexes.push(kept.len());
    }
    let mut words = vec![0; kept.len() / 64 + 1];
    for index in indexes {
        words[index / 64] |= 1 << (index % 64);
    }
    Some(AckSet(words))
}

/// Visits a subscription's backlog up to `end`.
async fn receive(
    topic: &Topic,
    subscribe: Subscribe<'_>,
    mut end: Place,
    mut visit: impl FnMut(Delivery) -> ControlFlow<()>,
) -> Result<(), PulsarError> {
    let _turn = topic.cluster.scans.acquire().await;
    let mailbox = Arc::new(Mailbox::new());
    let Subscribe { name, read_compacted, .. } = subscribe;
    let types: &[i32] = if read_compacted {
        &[EXCLUSIVE, FAILOVER]
    } else {
        &[EXCLUSIVE, FAILOVER, SHARED, KEY_SHARED]
    };
    let seat = topic.attach_as(subscribe, types, &mailbox).await?;
    if read_compacted {
        // Compaction may have removed the last entries.
        let (last, mark_delete) = seat.positions().await?;
        if !last.is_entry() || mark_delete >= Some(last) {
            return seat.leave().await;
        }
        end = end.min(place_after(last));
    }
    let address = seat.connection.route().address.clone();
    let mut news = Vec::new();
    let mut heard_at = Instant::now();
    let mut is_dispatched = false;
    let (mut received, mut reached) = (0, ORIGIN);
    seat.flow(PREFETCH);
    loop {
        if timeout(QUIET, mailbox.recv_into(&mut news)).await.is_err() {
            // The response follows whatever the broker has sent before it.
            seat.positions().await?;
            mailbox.take_into(&mut news);
        }
        if news.is_empty() && is_dispatched {
            return seat.leave().await;
        }
        if news.is_empty() {
            is_dispatched = has_dispatched(topic, name, reached..end, read_compacted).await?;
            let longest = topic.cluster.config.request_timeout + throttled_time(received);
            if !is_dispatched && heard_at.elapsed() >= longest {
                return Err(PulsarError::link(&address, THROTTLED));
            }
            continue;
        }
        heard_at = Instant::now();
        let mut permits = 0_u32;
        for heard in news.drain(..) {
            let Heard::Message(id, entry, open) = heard else {
                return Err(PulsarError::link(&address, "the broker closed the consumer"));
            };
            let frame = Frame::parse(entry).ok();
            let messages =
                frame.as_ref().and_then(|it| Some(it.facts().ok()?.messages())).unwrap_or(1);
            received += u64::from(messages);
            reached = place_after(id);
            let delivery =
                Delivery { end: place_after(id), messages, open: open.map(|open| *open), frame };
            if visit(delivery).is_break() || place_after(id) >= end {
                return seat.leave().await;
            }
            permits = permits.saturating_add(messages);
        }
        seat.flow(permits.max(1));
    }
}

/// Whether a silent broker has nothing to send of the `rest`, as when its last entry has expired. The
/// read position alone does not show that, because a busy broker sends late.
async fn has_dispatched(
    topic: &Topic,
    name: &str,
    rest: Range<Place>,
    read_compacted: bool,
) -> Result<bool, PulsarError> {
    // A broker skips superseded and delayed messages without acknowledging them.
    let mut may_skip = read_compacted;
    if let Some(stats) = topic.stats().await?.subscriptions.get(name) {
        if stats.consumers.len() > 1 {
            let message = "another consumer is connected".into();
            return Err(PulsarError::Server { code: ServerError::ConsumerBusy, message });
        }
        may_skip |= stats.is_shared;
        // The topic allows only shared subscriptions, and no consumer can have received more.
        if stats.is_blocked() {
            return Ok(true);
        }
    }
    let InternalStats { cursors, ledgers, .. } = topic.internal_stats().await?;
    let Some(cursor) = cursors.get(name) else { return Ok(false) };
    let has_read = cursor.read_position.is_some_and(|next| Place::before(next) >= rest.end);
    let is_acked =
        cursor.acked.count(&ledgers, rest.start, rest.end) >= ledgers.count(rest.start, rest.end);
    Ok(has_read && (is_acked || may_skip || topic.has_pending_acks(name).await?))
}

#[cfg(test)]
mod tests {
    use georepl_storage::LedgerId;

    use super::*;

    #[test]
    fn batch_is_exact_only_with_the_same_open_messages() {
        let at = |ledger, entries| Place { ledger: LedgerId(ledger), entries };
        let backlog = Backlog {
            name: "app",
            runs: vec![(at(9, 0), at(3, 5)..at(3, 8))],
            history_end: None,
            inspection: None,
        };
        let parts =
            |open: Option<&[i64]>| Parts::from_iter(open.map(|it| (at(9, 2), AckSet(it.into()))));
        for (source, remote, repeated, skips) in [
            (Some(&[0b101][..]), Some(&[0b101, 0][..]), 0, false),
            (Some(&[0b101]), None, 1, false),
            (Some(&[0b101]), Some(&[0b101, 1]), 1, false),
            (Some(&[0b101]), Some(&[0b110]), 1, true),
            (Some(&[0b101]), Some(&[]), 0, true),
            (None, Some(&[0b101]), 0, true),
        ] {
            let expected = Difference { repeated, ahead: skips.then_some(at(3, 7)) };
            assert_eq!(
                backlog.compare(&parts(source), &parts(remote)),
                expected,
                "{source:?} {remote:?}"
            );
        }
    }
}
