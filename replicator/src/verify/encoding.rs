//! Copies on a connection between two processes, as protobuf.

use bytes::Bytes;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};
use prost::Message;

use super::record::{Copied, Digest, Item, VerifyError};

#[derive(Message)]
struct Batch {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Record>,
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
}

/// Encodes a batch for [`decode_copies`].
pub fn encode_copies(items: &[Item<Copied>]) -> Bytes {
    let ids = |a: &Position, b: &Position| {
        vec![a.ledger.get(), a.entry.get(), b.ledger.get(), b.entry.get()]
    };
    let record = |item: &Item<Copied>| match item {
        Item::Entry(Copied { source, position, digest, stored_ms }) => Record {
            positions: ids(source, position),
            digest: digest.0.into(),
            stored_ms: *stored_ms,
            unreadable: None,
        },
        Item::Trimmed => Record::default(),
        Item::Unreadable { first, last, reason } => Record {
            positions: ids(first, last),
            unreadable: Some(reason.clone()),
            ..Record::default()
        },
    };
    Batch { items: items.iter().map(record).collect() }.encode_to_vec().into()
}

/// Decodes the result of [`encode_copies`].
///
/// # Errors
/// [`VerifyError::Failed`] if the bytes are anything else.
pub fn decode_copies(bytes: &[u8]) -> Result<Vec<Item<Copied>>, VerifyError> {
    let position = |ledger, entry| Position::new(LedgerId(ledger), EntryId(entry));
    let item = |Record { positions, digest, stored_ms, unreadable }| {
        let (first, last) = match positions[..] {
            [] => return Some(Item::Trimmed),
            [a, b, c, d] => (position(a, b), position(c, d)),
            _ => return None,
        };
        if let Some(reason) = unreadable {
            return Some(Item::Unreadable { first, last, reason });
        }
        let digest = Digest(digest.try_into().ok()?);
        Some(Item::Entry(Copied { source: first, position: last, digest, stored_ms }))
    };
    let items =
        Batch::decode(bytes).ok().and_then(|batch| batch.items.into_iter().map(item).collect());
    items.ok_or_else(|| VerifyError::failed("the remote sent an invalid list of digests"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_item_round_trips_and_a_cut_batch_is_refused() {
        let [first, last] = ["1:2", "3:4"].map(|text| text.parse().unwrap());
        let copy =
            Copied { source: first, position: last, digest: Digest([7; 32]), stored_ms: Some(5) };
        let items = [
            Item::Trimmed,
            Item::Unreadable { first, last, reason: "lost".into() },
            Item::Entry(copy),
        ];
        let bytes = encode_copies(&items);
        assert_eq!(decode_copies(&bytes).unwrap(), items);
        assert!(decode_copies(&bytes[..bytes.len() - 1]).is_err());
    }
}
