//! A topic's `internalStats`: its ledgers and cursors.

use std::collections::BTreeMap;
use std::ops::Range;

use georepl_cursor::{Place, Position};
use georepl_storage::LedgerId;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::stats::{count, entries};
use crate::pulsar::client::acked::Acked;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN, parse_place};

pub(crate) const COMPACTION_CURSOR: &str = "__compaction";

pub(crate) struct InternalStats {
    pub(crate) ledgers: Ledgers,
    /// False for a terminated topic without entries.
    pub(crate) has_ledger: bool,
    /// The closed ledgers that have entries.
    pub(crate) closed: Vec<ClosedLedger>,
    /// The place after the last confirmed entry.
    pub(crate) confirmed: Place,
    pub(crate) cursors: BTreeMap<String, CursorStats>,
    pub(crate) bytes: u64,
    pub(crate) is_terminated: bool,
    /// The entries that were published since the broker loaded the topic.
    pub(crate) added: u64,
    pub(crate) is_compacted: bool,
    /// The entries of the compacted ledger. The retained ledgers may have some of them too.
    pub(crate) compacted: u64,
    /// The compacted ledger stands for the entries before this place.
    pub(crate) horizon: Place,
    /// The topic's properties. Older brokers leave them out.
    pub(crate) properties: Value,
    /// The size of the response, which other subscriptions' acknowledgements can inflate.
    pub(crate) response_bytes: usize,
}

/// A closed ledger, as the broker lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClosedLedger {
    pub(crate) end: Place,
    pub(crate) bytes: u64,
    pub(crate) is_offloaded: bool,
}

pub(crate) struct CursorStats {
    pub(crate) acked: Acked,
    /// The next entry that it reads.
    pub(crate) read_position: Option<Position>,
    /// The properties of its last cumulative acknowledgement.
    pub(crate) properties: BTreeMap<String, u64>,
}

impl InternalStats {
    pub(crate) fn parse(stats: &Value) -> Option<Self> {
        let confirmed = place(&stats["lastConfirmedEntry"])?;
        let (mut ends, mut closed) = (Vec::new(), Vec::new());
        for ledger in stats["ledgers"].as_array()? {
            let (id, entries) = (ledger["ledgerId"].as_u64()?, ledger["entries"].as_u64()?);
            let end = Place { ledger: LedgerId(id), entries };
            let (bytes, is_offloaded) = (ledger["size"].as_u64(), ledger["offloaded"] == true);
            if let Some(bytes) = bytes.filter(|bytes| *bytes > 0 && entries > 0) {
                closed.push(ClosedLedger { end, bytes, is_offloaded });
            }
            // An open ledger is listed with no entries.
            ends.push(if end.ledger == confirmed.ledger { end.max(confirmed) } else { end });
        }
        // Some versions list the size of the open ledger.
        closed.pop_if(|it| ends.last().is_some_and(|last| last.ledger == it.end.ledger));
        let has_ledger = !ends.is_empty();
        // A terminated topic without entries has no ledger.
        if ends.last().is_none_or(|end| *end < confirmed) {
            ends.push(confirmed);
        }
        let cursors = stats["cursors"]
            .as_object()?
            .iter()
            .filter_map(|(name, cursor)| Some((cursor_name(name), CursorStats::parse(cursor)?)));
        let compacted = count(&stats["compactedLedger"]["entries"]);
        let has_compacted_ledger = stats["compactedLedger"]["ledgerId"].is_u64();
        let compactor = place(&stats["cursors"][COMPACTION_CURSOR]["markDeletePosition"]);
        Some(Self {
            ledgers: Ledgers::new(ends),
            has_ledger,
            closed,
            confirmed,
            cursors: cursors.collect(),
            bytes: count(&stats["totalSize"]),
            added: stats["entriesAddedCounter"].as_u64().unwrap_or(0),
            is_terminated: stats["state"] == "Terminated",
            is_compacted: compacted > 0,
            compacted,
            horizon: compactor.filter(|_| has_compacted_ledger).unwrap_or(ORIGIN),
            properties: stats["properties"].clone(),
            response_bytes: 0,
        })
    }

    /// Whether a blue-green migration has terminated the topic.
    pub(crate) fn is_migrated(&self) -> bool {
        self.properties["migrated"] == "true"
    }

    /// An estimate from the average size of each ledger's entries.
    pub(crate) fn bytes_after(&self, place: Place) -> u64 {
        let closed_bytes: u64 = self.closed.iter().map(|ledger| ledger.bytes).sum();
        let open = (self.ledgers.end(), self.bytes.saturating_sub(closed_bytes));
        let mut total = 0;
        for (end, bytes) in self.closed.iter().map(|it| (it.end, it.bytes)).chain([open]) {
            let later = self.ledgers.count(place.max(Place { entries: 0, ..end }), end);
            total += bytes.div_ceil(end.entries.max(1)) * later;
        }
        total
    }

    pub(crate) fn entries(&self) -> u64 {
        self.ledgers.count(ORIGIN, self.ledgers.end())
    }
}

impl CursorStats {
    fn parse(cursor: &Value) -> Option<Self> {
        // Pulsar prints the individual acknowledgements as `[(3:1..3:5],(4:-1..4:2]]`.
        let ranges = cursor["individuallyDeletedMessages"].as_str().unwrap_or_default();
        let ranges = ranges.split(']').filter_map(parse_range).collect();
        let properties = entries(&cursor["properties"])
            .filter_map(|(key, value)| Some((key.clone(), value.as_u64()?)));
        Some(Self {
            acked: Acked::new(place(&cursor["markDeletePosition"])?, ranges),
            read_position: place(&cursor["readPosition"]).and_then(Place::entry_before),
            properties: properties.collect(),
        })
    }
}

fn parse_range(text: &str) -> Option<Range<Place>> {
    let (start, end) = text.split_once('(')?.1.split_once("..")?;
    Some(parse_place(start)?..parse_place(end)?)
}

fn place(position: &Value) -> Option<Place> {
    parse_place(position.as_str()?)
}

/// A broker encodes a subscription's name like a form value.
pub(super) fn cursor_name(encoded: &str) -> String {
    percent_decode_str(&encoded.replace('+', " ")).decode_utf8_lossy().into_owned()
}
