//! The stored records of topics and cursors, in Apache Pulsar's format.
//!
//! Only what is used is decoded. Records that use a feature which would change their meaning,
//! and which is not understood here, are refused by name instead of being misread; this includes
//! the wrapper of compressed records, which starts with the bytes 47 78.

mod cursor;
mod topic;

use std::collections::BTreeMap;

use georepl_storage::LedgerId;
use prost::Message;

pub use cursor::{CursorRecord, Snapshot};
pub use topic::{ListedEnd, ListedLedger, TopicRecord};

use crate::position::Place;

/// The error of decoding a topic's or a cursor's metadata. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The metadata has the header of Pulsar's compressed format.
    #[error(
        "the metadata is compressed (magic bytes 47 78), which is not supported; disable managed ledger \
         and cursor info compression on the broker that wrote it"
    )]
    Compressed,
    /// The metadata is not the expected protobuf message.
    #[error("the metadata is corrupt: {0}")]
    Damaged(String),
    /// The metadata uses an unsupported feature that would change its meaning.
    #[error("the metadata uses {feature}, which georepl does not support; nothing was changed")]
    Unsupported {
        /// The feature.
        feature: &'static str,
    },
    /// A number is out of range.
    #[error("the metadata field {field} = {value} is out of range")]
    OutOfRange {
        /// The name of the field.
        field: &'static str,
        /// The stored value.
        value: i64,
    },
}

#[derive(Clone, Copy, PartialEq, Message)]
struct NestedPosition {
    #[prost(int64, required, tag = "1")]
    ledger: i64,
    #[prost(int64, required, tag = "2")]
    entry: i64,
}

impl NestedPosition {
    fn of(place: Place) -> Self {
        Self { ledger: stored(place.ledger.get()), entry: stored(place.entries) - 1 }
    }

    fn place(self) -> Result<Place, RecordError> {
        let ledger = LedgerId(in_range("ledgerId", self.ledger)?);
        let next = self.entry.checked_add(1);
        let entries = in_range("entryId", next.unwrap_or(-1))?;
        Ok(Place { ledger, entries })
    }
}

#[derive(Clone, PartialEq, Message)]
struct StringProperty {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(string, required, tag = "2")]
    value: String,
}

impl StringProperty {
    fn list(properties: &BTreeMap<String, String>) -> Vec<Self> {
        let property =
            |(name, value): (&String, &String)| Self { name: name.clone(), value: value.clone() };
        properties.iter().map(property).collect()
    }
}

/// A message whose presence is all that matters.
#[derive(Clone, PartialEq, Message)]
struct Present {}

fn unwrap<M: Message + Default>(bytes: &[u8]) -> Result<M, RecordError> {
    if bytes.starts_with(&COMPRESSED) {
        return Err(RecordError::Compressed);
    }
    M::decode(bytes).map_err(|error| RecordError::Damaged(error.to_string()))
}

fn refuse(used: bool, feature: &'static str) -> Result<(), RecordError> {
    if used { Err(RecordError::Unsupported { feature }) } else { Ok(()) }
}

fn in_range(field: &'static str, value: i64) -> Result<u64, RecordError> {
    u64::try_from(value).map_err(|_| RecordError::OutOfRange { field, value })
}

fn stored(number: u64) -> i64 {
    i64::try_from(number).expect("ids, counts and sizes stay below 2^63")
}

const COMPRESSED: [u8; 2] = [0x47, 0x78];
