//! Pulsar's acknowledgements of single messages within a batch.
//!
//! A cursor here acknowledges whole entries. It writes these back unchanged, so that a Pulsar
//! broker that takes the topic over does not redeliver those messages. Protobuf allows appending a
//! field to an encoded message.

use bytes::Bytes;
use georepl_storage::LedgerId;
use prost::Message;

use super::RECORD_RANGES_MAX;
use crate::position::Place;
use crate::records::{CursorRecord, Snapshot};

/// The partly acknowledged batches of one cursor. Losing one causes only a redelivery.
#[derive(Default)]
pub(super) struct BatchAcks {
    batches: Vec<Batch>,
    /// The mark-delete position of the previous write.
    mark_delete: Option<Place>,
}

impl BatchAcks {
    pub(super) fn of_record(bytes: &[u8]) -> Self {
        Self { batches: InRecord::decode(bytes).unwrap_or_default().batches, mark_delete: None }
    }

    pub(super) fn of_snapshot(bytes: &[u8]) -> Self {
        Self { batches: InSnapshot::decode(bytes).unwrap_or_default().batches, mark_delete: None }
    }

    /// Drops the batches that `state` acknowledges, or all of them after a seek backwards.
    pub(super) fn update(&mut self, state: &Snapshot) {
        if state.mark_delete < self.mark_delete {
            self.batches.clear();
        }
        self.mark_delete = state.mark_delete;
        self.batches.retain(|Batch { position, .. }| {
            let before = Place { ledger: LedgerId(position.ledger), entries: position.entry };
            let range = state.acked.partition_point(|(_, end)| *end <= before);
            Some(before) >= state.mark_delete
                && state.acked.get(range).is_none_or(|(start, _)| before < *start)
        });
    }

    pub(super) const fn fit_in_record(&self) -> bool {
        self.batches.len() <= RECORD_RANGES_MAX
    }

    /// Encodes the record with as many batches as fit.
    pub(super) fn encode_record(&self, record: &CursorRecord) -> Bytes {
        let batches = self.batches.iter().take(RECORD_RANGES_MAX).cloned().collect();
        append(record.encode(), &InRecord { batches })
    }

    pub(super) fn encode_snapshot(&self, state: &Snapshot) -> Bytes {
        append(state.encode(), &InSnapshot { batches: self.batches.clone() })
    }
}

fn append(message: Bytes, field: &impl Message) -> Bytes {
    let mut bytes = Vec::from(message);
    field.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}

/// `ManagedCursorInfo.batchedEntryDeletionIndexInfo`
#[derive(Message)]
struct InRecord {
    #[prost(message, repeated, tag = "7")]
    batches: Vec<Batch>,
}

/// `PositionInfo.batchedEntryDeletionIndexInfo`
#[derive(Message)]
struct InSnapshot {
    #[prost(message, repeated, tag = "5")]
    batches: Vec<Batch>,
}

#[derive(Clone, Message)]
struct Batch {
    #[prost(message, required, tag = "1")]
    position: BatchPosition,
    #[prost(int64, repeated, packed = "false", tag = "2")]
    delete_set: Vec<i64>,
}

#[derive(Clone, Message)]
struct BatchPosition {
    #[prost(uint64, required, tag = "1")]
    ledger: u64,
    #[prost(uint64, required, tag = "2")]
    entry: u64,
}
