//! What GO or a failover records in the remote's topic. [`custody`](super::custody) interprets it.
//!
//! The new cluster trims the copies that its consumers have acknowledged. Only this record then shows
//! that they have had the originals. It is a topic property, so it is deleted with the copies.

use std::collections::BTreeMap;

use georepl_cursor::Place;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::place_text::End;
use super::usage::Sample;
use crate::pulsar::client::acked::Acked;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};

/// The old cluster's name follows it.
pub(super) const PROPERTY: &str = "georepl.moved-from.";
const FORMAT: u64 = 1;
/// The source's in a failover. Every release takes a lower one for acknowledgements that it must not carry.
const UNKNOWN_BACKLOG: i64 = i64::MAX;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Arrival {
    format: u64,
    /// The topic in the old cluster, and when it was created there.
    pub(super) topic: String,
    created_ms: u64,
    /// Its end at the cut-over.
    pub(super) end: End,
    /// For each of its subscriptions, the end when that has moved.
    pub(super) subscriptions: BTreeMap<String, Option<End>>,
    /// The place after the last copy in the new cluster.
    pub(super) copies_end: End,
    /// By subscription.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) moves: BTreeMap<String, Move>,
    /// The move of the producers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) switch: Option<Move>,
    /// The new cluster was replicating back by then, so the old one's history may have its copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_two_way: bool,
    /// The new cluster's end when the old one was found rebuilt. The copies before it are from a lost topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost_end: Option<End>,
}

/// The GO or the failover of one subscription, or of a partition's producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Move {
    /// It counts the moves in both directions, so the cluster with the higher number has the subscription.
    pub(super) number: u64,
    /// The producers have stayed.
    pub(super) is_early: bool,
    /// At the source.
    #[serde(flatten)]
    pub(super) usage: Usage,
    /// At the remote, with the time of the move as its `flow_ms`. `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) remote: Option<Usage>,
    /// A move back has followed. Only a failover needs this, because it cannot compare the numbers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_returned: bool,
}

/// How far a subscription was used at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The topic's end.
    pub(super) end: End,
    pub(super) backlog: i64,
    /// When a consumer had last asked for messages. At the remote and in a failover, the time of the move.
    flow_ms: u64,
    /// Beside the time of a move, the value that a broker's later time is compared with. Without it, the time of the
    /// move counts as one of georepl's own clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    broker_ms: Option<u64>,
}

impl Move {
    pub(super) const fn is_failover(self) -> bool {
        self.usage.backlog == UNKNOWN_BACKLOG
    }

    /// The time of a failover, and the entries of its backlog that the subscription has acknowledged in the new cluster
    /// since. That count is negative after a reset. `now` is the cursor there.
    pub(super) fn since_failover(self, now: &Acked, ledgers: &Ledgers) -> Option<(u64, i64)> {
        let then = self.remote.filter(|_| self.is_failover())?;
        Some((then.time_ms(), then.acked_since(now, ledgers)))
    }

    /// The source's subscription at the move.
    pub(super) fn at_source(self) -> Sample {
        if self.is_failover() { self.usage.sample_at_move() } else { self.usage.sample() }
    }
}

impl Usage {
    /// For a source's subscription.
    pub(super) fn of(acked: &Acked, ledgers: &Ledgers, sample: Sample) -> Self {
        let end = ledgers.end();
        Self { backlog: acked.backlog_as_of(ledgers, end), ..Self::at(end, sample.flow_ms()) }
    }

    /// For a remote's subscription at the time of a move.
    pub(super) fn at_remote(
        acked: &Acked,
        ledgers: &Ledgers,
        time_ms: u64,
        sample: Option<Sample>,
    ) -> Self {
        Self {
            broker_ms: sample.map(Sample::flow_ms),
            ..Self::of(acked, ledgers, Sample::at(time_ms))
        }
    }

    /// For the source in a failover at this time of the remote's clock.
    pub(super) const fn unknown(time_ms: u64) -> Self {
        Self { backlog: UNKNOWN_BACKLOG, broker_ms: Some(time_ms), ..Self::at(ORIGIN, time_ms) }
    }

    /// For the producers.
    pub(super) const fn at(end: Place, time_ms: u64) -> Self {
        Self { end: End::at(end), backlog: 0, flow_ms: time_ms, broker_ms: None }
    }

    /// The entries of its backlog that the subscription has acknowledged since.
    pub(super) fn acked_since(self, now: &Acked, ledgers: &Ledgers) -> i64 {
        let end = self.end.place();
        let left = ledgers.count(ORIGIN, end) - now.count(ledgers, ORIGIN, end);
        self.backlog - left.cast_signed()
    }

    /// The time of the move, for the producers and in a failover.
    pub(super) const fn time_ms(self) -> u64 {
        self.flow_ms
    }

    /// For a source's subscription.
    pub(super) fn sample(self) -> Sample {
        Sample::at(self.flow_ms).in_ledger(self.end.place().ledger)
    }

    /// For a usage that has the time of a move.
    pub(super) fn sample_at_move(self) -> Sample {
        let sample = self.broker_ms.map_or_else(|| Sample::at_local(self.flow_ms), Sample::at);
        sample.in_ledger(self.end.place().ledger)
    }
}

impl Arrival {
    pub(super) fn new(topic: &str, created_ms: u64) -> Self {
        let start = End::at(ORIGIN);
        Self {
            format: FORMAT,
            topic: topic.into(),
            created_ms,
            end: start,
            subscriptions: BTreeMap::new(),
            copies_end: start,
            moves: BTreeMap::new(),
            switch: None,
            is_two_way: false,
            lost_end: None,
        }
    }

    /// The same record, for a source's topic that has been read. The places of a lost topic hand nothing over.
    pub(super) fn of_topic(mut self, topic: &str, created_ms: u64) -> Self {
        if !self.is_from(topic, created_ms) {
            self.end = End::at(ORIGIN);
            self.subscriptions.values_mut().for_each(|end| *end = None);
        }
        Self { topic: topic.into(), created_ms, ..self }
    }

    /// The same record, for a topic that has replaced a lost one. `end` is the new cluster's, before any copy of that topic.
    pub(super) fn of_rebuilt(self, topic: &str, created_ms: u64, end: Place) -> Self {
        let known = self.lost_end.filter(|_| self.created_ms == created_ms);
        Self { lost_end: known.or_else(|| Some(End::at(end))), ..self.of_topic(topic, created_ms) }
    }

    /// What outlasts the moves. The copies of a lost topic stay in the new cluster after an undo.
    pub(super) fn only_rebuild(self) -> Option<Self> {
        Some(Self { lost_end: Some(self.lost_end?), ..Self::new(&self.topic, self.created_ms) })
    }

    /// By the old cluster's name. A record that this release cannot read proves nothing.
    pub(super) fn all_in(properties: &Value) -> BTreeMap<String, Self> {
        let parse = |(key, value): (&String, &Value)| {
            Some((key.strip_prefix(PROPERTY)?.to_owned(), Self::decode(value.as_str()?)?))
        };
        properties.as_object().into_iter().flatten().filter_map(parse).collect()
    }

    /// Converts the records of earlier releases. A role may be read-only, so they can stay in Pulsar for ever.
    ///
    /// | Release | Lacks | Read as |
    /// |---|---|---|
    /// | 0.1.3 | `switch` | The latest move of a subscription that has moved with the producers |
    /// | 0.1.3 | `remote` of a move | Unknown |
    /// | 0.1.3 | `created_ms` of a broker whose stats lack it | 0, which is unknown |
    /// | 0.1.3, 0.1.4 | `broker_ms` | A time of georepl's own clock |
    pub(super) fn decode(stored: &str) -> Option<Self> {
        let record = serde_json::from_str(stored).ok();
        let mut record: Self = record.filter(|record: &Self| record.format == FORMAT)?;
        if record.switch.is_none() {
            let with_producers =
                record.moves.values().filter(|moved| !moved.is_early && moved.remote.is_none());
            record.switch = with_producers.max_by_key(|moved| moved.number).copied();
        }
        Some(record)
    }

    /// A record without a creation time is from any topic of that name.
    pub(super) fn is_from(&self, topic: &str, created_ms: u64) -> bool {
        self.topic == topic && [0, created_ms].contains(&self.created_ms)
    }

    pub(super) fn has_moved(&self, subscription: &str) -> bool {
        matches!(self.subscriptions.get(subscription), Some(Some(_)))
    }

    /// The new cluster decides about the old one's messages before this place. That is all of them for
    /// a subscription that was created there.
    pub(super) fn handed_over(&self, subscription: &str) -> Place {
        let end = self.subscriptions.get(subscription).copied().unwrap_or(Some(self.end));
        end.map_or(ORIGIN, End::place)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Format 1. Every later release must read it.
    const STORED: &str = r#"{"format":1,"topic":"persistent://a/b/c","created_ms":7,"end":"3:9","subscriptions":{"earlier":"3:4","stayed":null},"copies_end":"8:9","moves":{"earlier":{"number":1,"is_early":true,"end":"3:4","backlog":2,"flow_ms":9}}}"#;

    fn fixture(name: &str) -> String {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released");
        std::fs::read_to_string(format!("{fixtures}/{name}")).unwrap()
    }

    #[test]
    fn record_of_release_0_1_3_is_read_whole_and_gets_its_switch() {
        let stored = fixture("0.1.3/cutover.json");
        let arrival = Arrival::decode(&stored).unwrap();
        assert!(arrival.has_moved("billing"));
        assert_eq!(arrival.moves["audit"].usage.backlog, 3);
        let switch = arrival.switch.unwrap();
        assert_eq!((switch.number, switch.usage.end, switch.remote), (1, arrival.end, None));

        assert_eq!(Arrival::decode(&json!(arrival).to_string()).as_ref(), Some(&arrival));
        assert_eq!(json!(Arrival { switch: None, ..arrival }).to_string(), stored);
    }

    #[test]
    fn record_gets_no_switch_from_early_moves_or_from_those_that_have_the_remotes_side() {
        assert_eq!(Arrival::decode(STORED).unwrap().switch, None);
        let go = Arrival::decode(&fixture("0.1.4/cutover.json")).unwrap();
        let without_switch = json!(Arrival { switch: None, ..go }).to_string();
        assert_eq!(Arrival::decode(&without_switch).unwrap().switch, None);
    }

    #[test]
    fn go_and_failover_of_releases_are_read_whole() {
        for (release, has_broker_time) in [("0.1.4", false), ("0.1.5", true)] {
            let go =
                json!({"georepl.moved-from.west": fixture(&format!("{release}/cutover.json"))});
            let mut failover: Value = fixture(&format!("{release}/failover.json")).parse().unwrap();
            for (properties, is_failover) in [(go, false), (failover["topic"].take(), true)] {
                let arrival = &Arrival::all_in(&properties)["west"];
                assert_eq!(arrival.switch.unwrap().is_failover(), is_failover);
                let remote = arrival.moves["keep"].remote.unwrap();
                assert_eq!(remote.broker_ms.is_some(), has_broker_time, "{release}");
                assert_eq!(json!(arrival).to_string(), properties["georepl.moved-from.west"]);
            }
        }
    }

    #[test]
    fn records_of_release_0_1_5_for_a_rebuilt_source_and_a_partition_are_read_whole() {
        let stored = fixture("0.1.5/rebuilt.json");
        let rebuilt = Arrival::decode(&stored).unwrap();
        assert!(rebuilt.lost_end.is_some());
        assert_eq!(json!(rebuilt).to_string(), stored);

        let shared: Value = fixture("0.1.5/shared.json").parse().unwrap();
        let properties = &shared["east"]["partition"];
        let arrival = &Arrival::all_in(properties)["west"];
        assert!(arrival.has_moved("billing"));
        assert_eq!(json!(arrival).to_string(), properties["georepl.moved-from.west"]);
    }

    #[test]
    fn stored_record_of_a_two_way_replication_is_read_and_written_unchanged() {
        let stored = STORED.replace("}}}", r#"}},"is_two_way":true}"#);
        let arrival: Arrival = serde_json::from_str(&stored).unwrap();
        assert!(arrival.is_two_way);
        assert_eq!(serde_json::to_string(&arrival).unwrap(), stored);
    }

    /// Every later release must read it.
    #[test]
    fn stored_record_of_a_rebuilt_source_keeps_its_first_end() {
        let stored = r#"{"format":1,"topic":"t","created_ms":9,"end":"0:-1","subscriptions":{"app":null},"copies_end":"8:9","lost_end":"8:9"}"#;
        let earlier = r#"{"format":1,"topic":"t","created_ms":7,"end":"3:9","subscriptions":{"app":"3:9"},"copies_end":"8:9"}"#;
        let earlier: Arrival = serde_json::from_str(earlier).unwrap();
        let end = earlier.copies_end.place();
        let rebuilt = earlier.of_rebuilt("t", 9, end);
        assert_eq!(serde_json::from_str::<Arrival>(stored).unwrap(), rebuilt);
        let again = rebuilt.of_rebuilt("t", 9, Place { entries: 50, ..end });
        assert_eq!(serde_json::to_string(&again).unwrap(), stored);
    }

    #[test]
    fn stored_record_hands_over_nothing_of_a_subscription_that_has_stayed() {
        let newer = STORED.replace(r#""format":1"#, r#""format":2"#);
        let all = Arrival::all_in(
            &json!({"georepl.moved-from.west": STORED, "georepl.moved-from.north": newer}),
        );
        assert_eq!(Vec::from_iter(all.keys()), ["west"]);
        let entries =
            ["earlier", "stayed", "new"].map(|name| all["west"].handed_over(name).entries);
        assert_eq!(entries, [5, 0, 10]);
        assert!(!all["west"].is_from("persistent://a/b/c", 8));
        assert!(Arrival::new("t", 0).is_from("t", 8));
        assert_eq!(serde_json::to_string(&all["west"]).unwrap(), STORED);
    }
}
