//! Decides whether an application has used a subscription since an earlier look at it. It does no I/O.
//!
//! A cursor does not show who has moved it. After GO, for example, a clean-up of the source looks like a consumer's work,
//! and carrying it would drop the remote's backlog. Only the broker's counters tell the two apart, and only this file
//! compares them. An unload resets them, and opens a new ledger.

use georepl_storage::LedgerId;
use serde::{Deserialize, Serialize};

use super::place_text::End;
use crate::pulsar::client::admin::SubscriptionStats;

/// A time of georepl's own clock says nothing about a broker's time that is this close to it.
const SKEW_MAX_MS: u64 = 15 * 60 * 1_000;

/// One look at a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sample {
    /// When a client had last asked for messages, or any time from then until the look. It is 0 after an unload.
    flow_ms: u64,
    /// Whether `flow_ms` is by georepl's own clock.
    is_local: bool,
    /// The topic's open ledger.
    ledger: Option<LedgerId>,
    /// The messages that were delivered since the broker loaded the topic.
    delivered: Option<u64>,
}

/// What has happened to a subscription between two samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Since {
    Unused,
    /// A client has got messages, or may have. It may have acknowledged a part of a batch.
    Received,
    /// A client has got messages, and the cursor has advanced.
    Consumed,
    /// The cursor has advanced without a client, as by a TTL, an operator or a sync.
    Dropped,
    Hidden(Obstacle),
}

/// Why the counters do not show that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The broker may have reset them.
    Unload,
    /// A client may have acknowledged messages that it had got before the first sample.
    EarlierDelivery,
    /// A client has asked for messages about the time of the first sample, which is by georepl's own clock.
    Clock,
}

/// `has_advanced` is whether the cursor has acknowledged entries between the samples.
pub(super) fn since(then: Sample, now: Sample, has_advanced: bool) -> Since {
    let may_have_received = now.flow_ms > 0 && now.delivered != Some(0);
    if may_have_received && then.is_local && now.flow_ms.abs_diff(then.flow_ms) <= SKEW_MAX_MS {
        return Since::Hidden(Obstacle::Clock);
    }
    if may_have_received && now.flow_ms > then.flow_ms {
        return if has_advanced { Since::Consumed } else { Since::Received };
    }
    let has_same_ledger = then.ledger.is_some() && then.ledger == now.ledger;
    let has_same_flow = now.flow_ms > 0 && now.flow_ms == then.flow_ms;
    match now.delivered {
        _ if !has_same_ledger && !has_same_flow => Since::Hidden(Obstacle::Unload),
        _ if !has_advanced => Since::Unused,
        Some(1..) => Since::Hidden(Obstacle::EarlierDelivery),
        Some(0) | None => Since::Dropped,
    }
}

impl Since {
    /// Whether the counters show a client.
    pub(super) const fn is_used(self) -> bool {
        matches!(self, Self::Received | Self::Consumed)
    }
}

impl Sample {
    /// Any request for messages will count as use.
    pub(super) fn of(stats: &SubscriptionStats) -> Self {
        Self::at(stats.flow_ms)
    }

    /// A request for messages will count as use only if the broker has delivered some.
    pub(super) fn with_deliveries(stats: &SubscriptionStats) -> Self {
        Self { delivered: Some(stats.delivered), ..Self::of(stats) }
    }

    /// For a stored time of a cluster's clock.
    pub(super) fn at(flow_ms: u64) -> Self {
        Self { flow_ms, ..Self::default() }
    }

    /// For a stored time of georepl's own clock.
    pub(super) fn at_local(time_ms: u64) -> Self {
        Self { is_local: true, ..Self::at(time_ms) }
    }

    pub(super) const fn in_ledger(self, ledger: LedgerId) -> Self {
        Self { ledger: Some(ledger), ..self }
    }

    /// The value to store.
    pub(super) const fn flow_ms(self) -> u64 {
        self.flow_ms
    }

    /// The sample of the subscription whose client has asked last. All are of one topic.
    pub(super) fn latest(samples: impl IntoIterator<Item = Self>) -> Self {
        samples.into_iter().max_by_key(|sample| sample.flow_ms).unwrap_or_default()
    }

    /// Whether this sample shows a client that the earlier one does not.
    pub(super) fn is_used_since(self, then: Self) -> bool {
        since(then, self, false).is_used()
    }

    /// Whether it shows a client since the broker loaded the topic.
    pub(super) fn is_used(self) -> bool {
        self.is_used_since(Self::default())
    }
}

/// Whether a TTL or a sync has acknowledged entries since the broker loaded the topic.
pub(super) const fn has_expired(stats: &SubscriptionStats) -> bool {
    stats.expired > 0
}

/// A longer look at a source's subscription, which also tells a consumer's work from a drop beside it. The anchor stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counters {
    pub(super) mark_delete: End,
    /// The entries after this place were not delivered yet.
    pub(super) read: End,
    ledger: u64,
    advanced_ms: u64,
    expired: u64,
    delivered: u64,
}

/// What has moved a source's subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    Consumer,
    Unknown,
    NoConsumer,
}

/// An advance of a source's subscription, which a sync has to explain.
pub(super) struct Advance {
    /// The counters of the last sync that has read them.
    pub(super) earlier: Option<Counters>,
    /// Without those, an acknowledgement counts only if it is later than this.
    pub(super) after: Sample,
    /// The advance's entries that the remote would deliver, and that the source had not delivered at the last sync.
    pub(super) entries: u64,
    /// The sync in the other direction expires entries at the source.
    pub(super) is_two_way: bool,
}

impl Counters {
    pub(super) fn new(
        stats: &SubscriptionStats,
        ledger: LedgerId,
        mark_delete: End,
        read: End,
    ) -> Self {
        let SubscriptionStats { advanced_ms, expired, delivered, .. } = *stats;
        Self { mark_delete, read, ledger: ledger.get(), advanced_ms, expired, delivered }
    }

    #[cfg(test)]
    pub(super) const fn at(
        place: End,
        ledger: u64,
        [advanced_ms, expired, delivered]: [u64; 3],
    ) -> Self {
        Self { mark_delete: place, read: place, ledger, advanced_ms, expired, delivered }
    }

    /// A consumer has made an advance only if the counters show an acknowledgement, enough deliveries and no expiry.
    pub(super) fn cause_of(&self, advance: &Advance) -> Cause {
        let before = self.continuing(advance.earlier);
        let delivered = self.delivered - before.map_or(0, |before| before.delivered);
        let has_acked =
            self.advanced_ms > before.map_or(advance.after.flow_ms, |before| before.advanced_ms);
        let has_expired = self.expired > before.map_or(0, |before| before.expired)
            && !(advance.is_two_way && delivered > 0);
        if has_acked && !has_expired && advance.entries <= delivered {
            Cause::Consumer
        } else if before.is_some_and(|before| before.ledger == self.ledger) {
            Cause::NoConsumer
        } else {
            Cause::Unknown
        }
    }

    /// Whether a consumer has acknowledged entries after a client of the remote has asked for messages.
    pub(super) const fn was_consumed_after(&self, remote: Sample) -> bool {
        self.advanced_ms > remote.flow_ms && self.delivered > 0 && self.expired == 0
    }

    /// Whether only a consumer can have moved the cursor since the earlier counters.
    pub(super) fn has_only_acks_since(&self, earlier: Option<Self>) -> bool {
        let before = self.continuing(earlier);
        self.advanced_ms != before.map_or(0, |before| before.advanced_ms)
            && before.is_none_or(|before| before.expired == self.expired)
    }

    /// The earlier counters, unless an unload is known to have reset them.
    fn continuing(&self, earlier: Option<Self>) -> Option<Self> {
        earlier.filter(|earlier| {
            self.advanced_ms >= earlier.advanced_ms
                && self.expired >= earlier.expired
                && self.delivered >= earlier.delivered
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{Clock, EarlierDelivery, Unload};
    use super::Since::{Consumed, Dropped, Hidden, Received, Unused};
    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const MINUTE: u64 = 60_000;

    fn sample(flow_ms: u64, ledger: u64, delivered: Option<u64>) -> Sample {
        Sample { delivered, ..Sample::at(flow_ms).in_ledger(LedgerId(ledger)) }
    }

    #[test]
    fn each_history_has_one_answer() {
        // The answers without and with an advance of the cursor.
        for (history, then, now, answers) in [
            ("no client ever", sample(0, 3, None), sample(0, 3, Some(0)), [Unused, Dropped]),
            ("an earlier client", sample(NOON, 3, None), sample(NOON, 3, None), [Unused, Dropped]),
            (
                "a new client",
                sample(NOON, 3, None),
                sample(NOON + 1, 3, Some(5)),
                [Received, Consumed],
            ),
            (
                "a client that has got nothing",
                sample(0, 3, None),
                sample(NOON, 3, Some(0)),
                [Unused, Dropped],
            ),
            (
                "a client that may have got nothing",
                sample(0, 3, None),
                sample(NOON, 3, None),
                [Received, Consumed],
            ),
            (
                "a client with earlier messages",
                sample(NOON, 3, None),
                sample(NOON, 3, Some(5)),
                [Unused, Hidden(EarlierDelivery)],
            ),
            ("a rollover", sample(NOON, 3, None), sample(NOON, 4, Some(0)), [Unused, Dropped]),
            ("an unload", sample(NOON, 3, None), sample(0, 4, Some(0)), [Hidden(Unload); 2]),
            (
                "a rollover or an unload",
                sample(0, 3, None),
                sample(0, 4, Some(0)),
                [Hidden(Unload); 2],
            ),
            (
                "an unload and an idle client",
                sample(NOON, 3, None),
                sample(NOON + 1, 4, Some(0)),
                [Hidden(Unload); 2],
            ),
            (
                "a move to a broker that is behind",
                sample(NOON, 3, None),
                sample(NOON - 1, 4, Some(5)),
                [Hidden(Unload); 2],
            ),
            ("no ledger to compare", Sample::at(0), Sample::at(0), [Hidden(Unload); 2]),
        ] {
            assert_eq!(
                [false, true].map(|has_advanced| since(then, now, has_advanced)),
                answers,
                "{history}"
            );
        }
    }

    #[test]
    fn old_record_hides_a_client_near_its_time_whether_its_clock_was_ahead_or_behind() {
        for recorded in [NOON - 5 * MINUTE, NOON, NOON + 5 * MINUTE] {
            let then = Sample::at_local(recorded).in_ledger(LedgerId(3));
            let answers = [NOON - 60 * MINUTE, NOON - 1, NOON + 1, NOON + 60 * MINUTE]
                .map(|flow_ms| since(then, sample(flow_ms, 3, Some(5)), false));
            assert_eq!(answers, [Unused, Hidden(Clock), Hidden(Clock), Received]);
        }
    }
}
