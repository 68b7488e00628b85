//! What georepl stores with an anchor subscription.
//!
//! The [`Record`] is a subscription property. It is durable at once, and costs a metadata write.
//! The [`Stamp`] is in the ack properties. It is cheap, a broker may lose it, and it only advances
//! the record of the same epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::{Place, Position, Progress, Published};
use georepl_storage::{EntryId, LedgerId};
use serde::{Deserialize, Serialize};

use super::machine::{Gap, GapKind, Machine};
use crate::pulsar::index::echoes::StoredEchoes;
use crate::pulsar::index::landmark::Landmark;

/// The subscription property that holds the record.
pub(crate) const PROPERTY: &str = "georepl";
const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// A new partition inherits the properties of partition 0, so the record names its own.
    pub(super) topic: String,
    /// Changes with each seek and skip.
    pub(super) epoch: u64,
    pub(super) owner: u64,
    /// Everything before this place is replicated.
    pub(super) place: Place,
    /// An entry after the place, if one is known.
    pub(super) next: Option<Position>,
    /// The entries before this place come from the compacted ledger.
    pub(super) history_end: Option<Place>,
    /// Every entry that was published before this time is replicated. In Unix milliseconds.
    pub(super) caught_up_ms: u64,
    /// The subscription's `totalMsgExpired` when it was last accounted for.
    pub(super) expired: u64,
    /// The topic's TTL when it was last read. An operator may raise it before the next opening.
    pub(super) ttl: Option<Duration>,
    pub(super) gap: Option<Gap>,
    /// The remote was not asked yet whether it has copies from an earlier anchor.
    pub(super) is_new: bool,
    pub(super) landmark: Option<Landmark>,
    /// Those whose originals a subscription of the remote has not acknowledged.
    pub(super) unsynced_echoes: Vec<StoredEchoes>,
    pub(super) progress: Progress,
    pub(super) notes: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) epoch: u64,
    pub(super) place: Place,
    pub(super) caught_up_ms: u64,
    pub(super) published: Option<Published>,
    pub(super) landmark: Option<Landmark>,
}

/// A ledger and a number: the entries before a place, or the ID of an entry.
type Pair = (u64, u64);

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    topic: String,
    epoch: u64,
    owner: u64,
    place: Pair,
    next: Option<Pair>,
    history_end: Option<Pair>,
    caught_up_ms: u64,
    expired: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_s: Option<u64>,
    gap: Option<(GapKind, Pair, Pair)>,
    new: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    echo: Option<(Pair, Pair, u32)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unsynced_echoes: Vec<StoredEchoes>,
    progress: BTreeMap<String, i64>,
    notes: BTreeMap<String, String>,
}

fn pair(place: Place) -> Pair {
    (place.ledger.get(), place.entries)
}

fn place((ledger, entries): Pair) -> Place {
    Place { ledger: LedgerId(ledger), entries }
}

fn position((ledger, entry): Pair) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

/// An epoch that no earlier record of the topic has had.
pub(super) fn new_epoch() -> u64 {
    fastrand::u64(..1 << 53)
}

impl Record {
    pub(super) fn new(topic: &str, place: Place) -> Self {
        Self {
            topic: topic.to_owned(),
            epoch: new_epoch(),
            owner: 0,
            place,
            next: None,
            history_end: None,
            caught_up_ms: 0,
            expired: 0,
            ttl: None,
            gap: None,
            is_new: true,
            landmark: None,
            unsynced_echoes: Vec::new(),
            progress: Progress::default(),
            notes: BTreeMap::new(),
        }
    }

    pub(super) fn decode(text: &str) -> Result<Self, String> {
        let value: serde_json::Value = serde_json::from_str(text).map_err(|it| it.to_string())?;
        if value["version"] != VERSION {
            return Err(format!("it has version {}; use a newer georepl", value["version"]));
        }
        let it = Stored::deserialize(value).map_err(|error| error.to_string())?;
        Ok(Self {
            topic: it.topic,
            epoch: it.epoch,
            owner: it.owner,
            place: place(it.place),
            next: it.next.map(position),
            history_end: it.history_end.map(place),
            caught_up_ms: it.caught_up_ms,
            expired: it.expired,
            ttl: it.ttl_s.map(Duration::from_secs),
            gap: it.gap.map(|(kind, from, to)| Gap { kind, from: place(from), to: place(to) }),
            is_new: it.new,
            landmark: it.echo.map(|(echo, original, checksum)| Landmark {
                echo: position(echo),
                original: position(original),
                checksum,
            }),
            unsynced_echoes: it.unsynced_echoes,
            progress: Progress::from_properties(it.progress).map_err(|error| error.to_string())?,
            notes: it.notes,
        })
    }

    pub(super) fn encode(&self) -> String {
        let stored = Stored {
            version: VERSION,
            topic: self.topic.clone(),
            epoch: self.epoch,
            owner: self.owner,
            place: pair(self.place),
            next: self.next.map(Place::before).map(pair),
            history_end: self.history_end.map(pair),
            caught_up_ms: self.caught_up_ms,
            expired: self.expired,
            ttl_s: self.ttl.map(|ttl| ttl.as_secs()),
            gap: self.gap.map(|gap| (gap.kind, pair(gap.from), pair(gap.to))),
            new: self.is_new,
            echo: self.landmark.map(|it| {
                (pair(Place::before(it.echo)), pair(Place::before(it.original)), it.checksum)
            }),
            unsynced_echoes: self.unsynced_echoes.clone(),
            progress: self.progress.to_properties(),
            notes: self.notes.clone(),
        };
        serde_json::to_string(&stored).expect("all keys are strings")
    }

    pub(super) fn stamp(&self) -> Stamp {
        let Self { epoch, place, caught_up_ms, landmark, .. } = *self;
        Stamp { epoch, place, caught_up_ms, published: self.progress.last_published, landmark }
    }

    /// Takes over what the stamp adds. Returns whether it belongs to this record.
    pub(super) fn advance(&mut self, stamp: Stamp) -> bool {
        if stamp.epoch == self.epoch {
            self.place = self.place.max(stamp.place);
            self.caught_up_ms = self.caught_up_ms.max(stamp.caught_up_ms);
            self.progress.last_published = self.progress.last_published.max(stamp.published);
            self.landmark = self.landmark.max(stamp.landmark);
        }
        stamp.epoch == self.epoch
    }

    pub(super) fn add_gap(&mut self, gap: Gap) {
        self.gap = Some(self.gap.map_or(gap, |earlier| earlier.join(gap)));
    }

    /// Whether the two differ only in what a stamp can carry, or what may be lost.
    pub(super) fn has_reports_of(&self, other: &Self) -> bool {
        self.gap == other.gap && self.notes == other.notes
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.gap.is_some_and(|gap| gap.blocks())
    }

    /// The place from which the anchor must retain entries.
    pub(super) fn floor(&self) -> Place {
        self.history_end.map_or(self.place, |end| end.max(self.place))
    }

    pub(super) fn machine<E>(&self) -> Machine<E> {
        Machine::new(self.place, self.next, self.history_end)
    }
}

const STAMP_KEYS: [&str; 7] = [
    "georepl.epoch",
    "georepl.ledger",
    "georepl.entries",
    "georepl.caught-up",
    "georepl.published.incarnation",
    "georepl.published.ledger",
    "georepl.published.entry",
];

const LANDMARK_KEYS: [&str; 5] = [
    "georepl.echo.ledger",
    "georepl.echo.entry",
    "georepl.echo.original-ledger",
    "georepl.echo.original-entry",
    "georepl.echo.checksum",
];

impl Stamp {
    pub(super) fn properties(&self) -> Vec<(&'static str, u64)> {
        let own = [self.epoch, self.place.ledger.get(), self.place.entries, self.caught_up_ms];
        let published =
            self.published.into_iter().flat_map(|Published { incarnation, position }| {
                [incarnation, position.ledger.get(), position.entry.get()]
            });
        let landmark =
            self.landmark.into_iter().flat_map(|Landmark { echo, original, checksum }| {
                let [echo, original] = [echo, original].map(|it| pair(Place::before(it)));
                [echo.0, echo.1, original.0, original.1, checksum.into()]
            });
        let properties = STAMP_KEYS.into_iter().zip(own.into_iter().chain(published));
        properties.chain(LANDMARK_KEYS.into_iter().zip(landmark)).collect()
    }

    pub(super) fn read(property: impl Fn(&str) -> Option<u64>) -> Option<Self> {
        let [epoch, ledger, entries, caught_up_ms, incarnation, published @ ..] =
            STAMP_KEYS.map(&property);
        let published = incarnation.zip(published[0].zip(published[1]).map(position));
        Some(Self {
            epoch: epoch?,
            place: place((ledger?, entries?)),
            caught_up_ms: caught_up_ms?,
            published: published.map(|(incarnation, position)| Published { incarnation, position }),
            landmark: read_landmark(LANDMARK_KEYS.map(property)),
        })
    }
}

fn read_landmark([ledger, entry, original @ .., checksum]: [Option<u64>; 5]) -> Option<Landmark> {
    Some(Landmark {
        echo: position((ledger?, entry?)),
        original: position((original[0]?, original[1]?)),
        checksum: checksum?.try_into().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 1. Every later release must read it.
    const STORED: &str = r#"{"version":1,"topic":"persistent://a/b/c","epoch":7,"owner":9,"place":[3,5],"next":[3,5],"history_end":[2,0],"caught_up_ms":11,"expired":4,"gap":["possible",[1,2],[3,0]],"new":false,"progress":{"georepl.incarnation":2},"notes":{"paused":"1"}}"#;

    #[test]
    fn stored_record_is_read_and_written_unchanged_and_a_newer_one_is_refused() {
        let record = Record::decode(STORED).unwrap();
        assert_eq!((record.place, record.progress.incarnation), (place((3, 5)), 2));
        assert_eq!(record.encode(), STORED);
        let newer = Record::decode(&STORED.replace(r#""version":1"#, r#""version":2"#));
        assert!(newer.unwrap_err().contains("newer georepl"));
    }

    #[test]
    fn stored_echoes_are_read_and_written_unchanged() {
        let echoes = r#""unsynced_echoes":[{"source":[3,1],"remote":[8,0],"entries":2,"chunked":false,"published_ms":5}],"progress""#;
        let stored = STORED.replace(r#""progress""#, echoes);
        let record = Record::decode(&stored).unwrap();
        assert_eq!((record.unsynced_echoes.len(), record.encode()), (1, stored));
    }

    #[test]
    fn stored_landmark_is_read_and_written_unchanged() {
        let stored = STORED.replace(r#""progress""#, r#""echo":[[3,4],[8,1],77],"progress""#);
        let record = Record::decode(&stored).unwrap();
        let landmark =
            Landmark { echo: position((3, 4)), original: position((8, 1)), checksum: 77 };
        assert_eq!((record.landmark, record.encode()), (Some(landmark), stored));
    }

    #[test]
    fn stored_ack_properties_are_read_and_written_unchanged() {
        let stored = [
            ("georepl.epoch", 7),
            ("georepl.ledger", 3),
            ("georepl.entries", 9),
            ("georepl.caught-up", 12),
            ("georepl.echo.ledger", 3),
            ("georepl.echo.entry", 4),
            ("georepl.echo.original-ledger", 8),
            ("georepl.echo.original-entry", 1),
            ("georepl.echo.checksum", 77),
        ];
        let stamp = Stamp::read(|key| BTreeMap::from(stored).get(key).copied()).unwrap();
        let landmark =
            Landmark { echo: position((3, 4)), original: position((8, 1)), checksum: 77 };
        assert_eq!((stamp.place, stamp.landmark), (place((3, 9)), Some(landmark)));
        assert_eq!(stamp.properties(), stored);
    }

    #[test]
    fn records_of_releases_are_read_whole() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released");
        for (file, entries, notes) in [
            ("0.1.1/anchor.json", 5, 2),
            ("0.1.2/anchor.json", 6, 21),
            ("0.1.3/anchor.json", 6, 21),
            ("0.1.4/anchor.json", 6, 24),
            ("0.1.4/two-way.json", 6, 4),
        ] {
            let stored = std::fs::read_to_string(format!("{fixtures}/{file}")).unwrap();
            let record = Record::decode(&stored).unwrap();
            assert_eq!((record.place.entries, record.notes.len()), (entries, notes));
            assert_eq!(record.encode(), stored);
        }
    }

    #[test]
    fn records_of_release_0_1_5_are_read_whole() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released/0.1.5");
        for file in ["anchor.json", "two-way.json", "mapped.json"] {
            let stored = std::fs::read_to_string(format!("{fixtures}/{file}")).unwrap();
            let record = Record::decode(&stored).unwrap();
            assert!(record.place.entries > 0 && !record.notes.is_empty(), "{file}");
            assert_eq!(record.encode(), stored);
        }
    }

    #[test]
    fn stamp_only_advances_the_record_of_its_epoch() {
        let record = Record::decode(STORED).unwrap();
        let published = Some(Published { incarnation: 2, position: position((3, 7)) });
        let landmark =
            Some(Landmark { echo: position((3, 6)), original: position((8, 1)), checksum: 77 });
        for (epoch, entries, expected) in [(7, 8, 8), (7, 1, 5), (6, 8, 5)] {
            let stamp =
                Stamp { epoch, place: place((3, entries)), caught_up_ms: 12, published, landmark };
            let properties = BTreeMap::from_iter(stamp.properties());
            assert_eq!(Stamp::read(|key| properties.get(key).copied()), Some(stamp));
            let mut record = record.clone();
            assert_eq!(record.advance(stamp), epoch == 7);
            assert_eq!(record.place, place((3, expected)));
            assert_eq!(record.progress.last_published.is_some(), epoch == 7);
            assert_eq!(record.landmark.is_some(), epoch == 7);
        }
    }
}
