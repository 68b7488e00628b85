//! Copies on a connection between two processes, as protobuf.

use bytes::Bytes;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};
use prost::Message;

use super::record::{Copied, Digest, Item, Series, VerifyError};

#[derive(Message)]
struct Batch {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Record>,
    /// The copies of [`Item::Other`].
    #[prost(message, repeated, tag = "2")]
    others: Vec<Other>,
}

#[derive(Message)]
struct Other {
    /// How many of the batch's `items` come before it.
    #[prost(uint64, tag = "1")]
    after: u64,
    #[prost(uint64, tag = "2")]
    log: u64,
    #[prost(message, required, tag = "3")]
    record: Record,
    #[prost(bool, tag = "4")]
    is_relayed: bool,
}

#[derive(Message)]
struct Record {
    /// The ledger and entry IDs of two positions; none for [`Item::Trimmed`].
    #[prost(uint64, repeated, tag = "1")]
    positions: Vec<u64>,
    #[prost(bytes = "vec", tag = "2")]
    digest: Vec<u8>,
    #[prost(uint64, optional, tag = "3")]
    stored_ms: Option<u64>,
    #[prost(string, optional, tag = "4")]
    unreadable: Option<String>,
    #[prost(uint64, optional, tag = "5")]
    incarnation: Option<u64>,
}

/// Encodes a batch for [`decode_copies`].
pub fn encode_copies(items: &[Item<Copied>]) -> Bytes {
    let ids = |a: &Position, b: &Position| {
        vec![a.ledger.get(), a.entry.get(), b.ledger.get(), b.entry.get()]
    };
    let record = |item: &Item<Copied>| match item {
        Item::Entry(Copied { source, position, digest, stored_ms, incarnation })
        | Item::Other(_, Copied { source, position, digest, stored_ms, incarnation }) => Record {
            positions: ids(source, position),
            digest: digest.0.into(),
            stored_ms: *stored_ms,
            unreadable: None,
            incarnation: *incarnation,
        },
        Item::Trimmed => Record::default(),
        Item::Unreadable { first, last, reason } => Record {
            positions: ids(first, last),
            unreadable: Some(reason.clone()),
            ..Record::default()
        },
    };
    let mut batch = Batch::default();
    for item in items {
        let (after, record) = (batch.items.len() as u64, record(item));
        match *item {
            Item::Other(series @ (Series::Own(log) | Series::Relayed(log)), _) => {
                let is_relayed = matches!(series, Series::Relayed(_));
                batch.others.push(Other { after, log, record, is_relayed });
            }
            _ => batch.items.push(record),
        }
    }
    batch.encode_to_vec().into()
}

/// Decodes the result of [`encode_copies`].
///
/// # Errors
/// [`VerifyError::Failed`] if the bytes are anything else.
pub fn decode_copies(bytes: &[u8]) -> Result<Vec<Item<Copied>>, VerifyError> {
    let position = |ledger, entry| Position::new(LedgerId(ledger), EntryId(entry));
    let item = |Record { positions, digest, stored_ms, unreadable, incarnation }| {
        let (first, last) = match positions[..] {
            [] => return Some(Item::Trimmed),
            [a, b, c, d] => (position(a, b), position(c, d)),
            _ => return None,
        };
        if let Some(reason) = unreadable {
            return Some(Item::Unreadable { first, last, reason });
        }
        let digest = Digest(digest.try_into().ok()?);
        Some(Item::Entry(Copied { source: first, position: last, digest, stored_ms, incarnation }))
    };
    let merge = |Batch { items, others }| {
        let mut merged = Vec::new();
        for Other { after, log, record, is_relayed } in others {
            let Item::Entry(copy) = item(record)? else { return None };
            let series = if is_relayed { Series::Relayed(log) } else { Series::Own(log) };
            merged.push((after, Item::Other(series, copy)));
        }
        for (index, record) in (0..).zip(items) {
            merged.push((index, item(record)?));
        }
        merged.sort_by_key(|(index, _)| *index);
        Some(merged.into_iter().map(|(_, item)| item).collect())
    };
    let items = Batch::decode(bytes).ok().and_then(merge);
    items.ok_or_else(|| VerifyError::failed("the remote sent an invalid list of digests"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_item_round_trips_and_a_cut_batch_is_refused() {
        let [first, last] = ["1:2", "3:4"].map(|text| text.parse().unwrap());
        let copy = Copied {
            source: first,
            position: last,
            digest: Digest([7; 32]),
            stored_ms: Some(5),
            incarnation: Some(0),
        };
        let items = [
            Item::Other(Series::Own(0), copy),
            Item::Trimmed,
            Item::Other(Series::Relayed(3), copy),
            Item::Unreadable { first, last, reason: "lost".into() },
            Item::Entry(copy),
            Item::Other(Series::Own(9), copy),
        ];
        let bytes = encode_copies(&items);
        assert_eq!(decode_copies(&bytes).unwrap(), items);
        assert!(decode_copies(&bytes[..bytes.len() - 1]).is_err());
    }
}
