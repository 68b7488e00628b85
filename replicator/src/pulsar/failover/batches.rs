//! Reads and carries the acknowledgements of a part of a batch.
//!
//! Only a delivery shows them, so georepl receives a backlog without acknowledging it.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use georepl_cursor::Place;

use super::delivery::{Delivery, PREFETCH, receive};
use super::guest::{self, Received};
use super::runs::{entries_in, plus};
use super::topic::Topic;
use super::usage::{Sample, Since, since};
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{Policy, SubscriptionStats};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::client::ledgers::{ORIGIN, id_before};
use crate::pulsar::wire::AckSet;

/// What is known of the applications at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applications {
    /// georepl locks none out, and carries no individual or batch acknowledgements.
    Running,
    /// They may return. georepl locks them out only where Pulsar shows a backlog in no other way.
    Absent,
    /// The operator has stopped them.
    Stopped,
}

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
    pub(super) applications: Applications,
    /// All of it was published since the source's broker loaded the topic.
    pub(super) is_new: bool,
}

/// An earlier read of a source's whole backlog. It holds until a consumer asks for messages.
#[derive(Clone, Copy)]
pub(super) struct Inspection {
    source: Sample,
    /// No later batch is partly acknowledged.
    partial_end: Place,
    /// The remote's counters, if neither cluster had a partly acknowledged batch.
    remote: Option<Sample>,
}

impl Inspection {
    /// Whether it has found no partly acknowledged batch, and no consumer has come since.
    pub(super) fn is_clean_at(&self, source: Sample) -> bool {
        self.partial_end == ORIGIN && !source.is_used_since(self.source)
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
        let Some(originals) = self.read_originals(source, &stats).await? else { return Ok(None) };
        let mut copies = Parts::new();
        for (remote, source) in &self.runs {
            for (end, open) in originals.range(plus(source.start, 1)..=source.end) {
                copies.insert(plus(*remote, end.entries - source.start.entries), open.clone());
            }
        }
        Ok(Some(copies))
    }

    /// Reads the source's backlog ahead of the switch. `None` if a consumer has asked for messages since `earlier`,
    /// or could not connect during the read.
    pub(super) async fn inspect(
        &self,
        source: &Topic,
        remote: &Topic,
        earlier: Sample,
    ) -> Result<Option<Inspection>, PulsarError> {
        let Some(stats) =
            self.unused(source).await?.filter(|stats| !Sample::of(stats).is_used_since(earlier))
        else {
            return Ok(None);
        };
        let Some(originals) = self.read_originals(source, &stats).await? else { return Ok(None) };
        let partial_end = originals.into_keys().next_back().unwrap_or(ORIGIN);
        // georepl itself has asked for messages, unless there was nothing to read.
        let before = Sample::of(&stats);
        let has_read = self.unread_end(before) > ORIGIN;
        let after = self.unused(source).await?.as_ref().map(Sample::of);
        let after = after.filter(|after| has_read || !after.is_used_since(before));
        let mut at_remote = None;
        if partial_end == ORIGIN && self.read_remote(remote, &Parts::new()).await?.is_empty() {
            at_remote = self.sample(remote).await?.filter(|sample| sample.is_used());
        }
        Ok(after.map(|source| Inspection { source, partial_end, remote: at_remote }))
    }

    /// Whether the inspection has found no partly acknowledged batch, and no consumer has come since.
    pub(super) async fn is_untouched(
        &self,
        source: &Topic,
        remote: &Topic,
    ) -> Result<bool, PulsarError> {
        let Some(Inspection { remote: Some(then), .. }) = self.inspection else {
            return Ok(false);
        };
        Ok(self.sample(source).await?.is_some_and(|now| self.unread_end(now) == ORIGIN)
            && self
                .sample(remote)
                .await?
                .is_some_and(|now| since(then, now, false) == Since::Unused))
    }

    async fn sample(&self, topic: &Topic) -> Result<Option<Sample>, PulsarError> {
        Ok(topic.stats().await?.subscriptions.get(self.name).map(Sample::of))
    }

    /// The source has no partly acknowledged batch after this place, given its counters `now`.
    fn unread_end(&self, now: Sample) -> Place {
        let end = self
            .runs
            .iter()
            .map(|(_, source)| source.end)
            .chain(self.history_end)
            .max()
            .unwrap_or(ORIGIN);
        match self.inspection {
            _ if !now.is_used() && self.is_new => ORIGIN,
            Some(then) if since(then.source, now, false) == Since::Unused => {
                end.min(then.partial_end)
            }
            _ => end,
        }
    }

    /// The entries that the switch would receive at the source. The `sample` may be older than the inspection.
    pub(super) fn left_to_read(&self, sample: Sample) -> u64 {
        let latest = Sample::latest(
            self.inspection.map(|inspection| inspection.source).into_iter().chain([sample]),
        );
        entries_in(self.before(self.unread_end(latest)))
    }

    /// The source's entries before a place.
    fn before(&self, end: Place) -> Vec<Range<Place>> {
        let earlier = self.runs.iter().filter(|(_, run)| run.start < end);
        earlier.map(|(_, run)| run.start..run.end.min(end)).collect()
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

    /// `None` if an application has connected, or must be able to.
    async fn read_originals(
        &self,
        source: &Topic,
        stats: &SubscriptionStats,
    ) -> Result<Option<Parts>, PulsarError> {
        let end = self.unread_end(Sample::of(stats));
        if end == ORIGIN || source.keeps_partial_acks().await? == Some(false) {
            return Ok(Some(Parts::new()));
        }
        let may_join = self.applications != Applications::Stopped && self.history_end.is_none();
        if let Some(sub_type) = stats.joinable_type().filter(|_| may_join) {
            match Box::pin(guest::receive(source, self.name, sub_type, self.before(end))).await? {
                Received::All(parts) => return Ok(Some(parts)),
                Received::InUse => return Ok(None),
                Received::Incomplete => {}
            }
        }
        if self.applications == Applications::Running {
            return Ok(None);
        }
        self.read_exclusively(source, stats, end).await.map(Some)
    }

    async fn read_exclusively(
        &self,
        source: &Topic,
        stats: &SubscriptionStats,
        end: Place,
    ) -> Result<Parts, PulsarError> {
        let mut originals = self.read_history(source).await?;
        let visit = |delivery: Delivery| {
            originals.extend(delivery.open.map(|open| (delivery.end, open)));
            ControlFlow::Continue(())
        };
        if end > self.history_end.unwrap_or(ORIGIN) {
            receive(source, Subscribe::durable(&source.name, self.name), end, visit).await?;
            // The stats show the last consumer's type.
            if let Some(own) = stats.sub_type.filter(|it| *it != EXCLUSIVE) {
                let types = [own, SHARED, FAILOVER, KEY_SHARED, EXCLUSIVE];
                let subscribe = Subscribe::durable(&source.name, self.name);
                source.attach_as(subscribe, &types, &Arc::default()).await?.leave().await?;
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
            applications: Applications::Stopped,
            is_new: false,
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
