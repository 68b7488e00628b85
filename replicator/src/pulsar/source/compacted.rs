//! Removes the superseded messages from a compacted batch.
//!
//! Compaction leaves an empty placeholder for each of them. In an ordinary ledger, a reader waits for
//! those for ever, and a consumer cannot acknowledge them.

use std::io::Read;

use bytes::{Buf, Bytes};
use prost::Message;

use crate::message::{Compression, Frame, MessageMetadata, compose};

#[derive(Message)]
struct Header {
    #[prost(string, optional, tag = 2)]
    partition_key: Option<String>,
    #[prost(uint32, required, tag = 3)]
    payload_size: u32,
    #[prost(bool, tag = 4)]
    compacted_out: bool,
}

/// The messages of a batch that compaction has left.
pub(crate) struct Batch(pub(crate) Vec<Batched>);

pub(crate) struct Batched {
    /// Its batch index at the source.
    pub(crate) index: usize,
    pub(crate) key: Option<String>,
    pub(crate) value: Bytes,
    /// With its header.
    encoded: Bytes,
}

impl Batch {
    /// `None` for any other entry, also an encrypted or a damaged one.
    pub(crate) fn parse(metadata: &MessageMetadata, payload: &[u8]) -> Option<Self> {
        let count =
            metadata.num_messages_in_batch.filter(|_| metadata.encryption_keys.is_empty())?;
        let codec = Compression::try_from(metadata.compression.unwrap_or(0)).ok()?;
        // Java's client sends a small batch uncompressed, and without its size.
        let size = metadata.uncompressed_size.map_or(payload.len(), |size| size as usize);
        let mut rest = Bytes::from(decompress(codec, payload, size)?);
        let mut messages = Vec::new();
        for index in 0..usize::try_from(count).ok()? {
            let header_bytes = 4 + rest.get(..4)?.get_u32() as usize;
            let header = Header::decode(rest.get(4..header_bytes)?).ok()?;
            let length = rest.get(..header_bytes + header.payload_size as usize)?.len();
            let encoded = rest.split_to(length);
            if !header.compacted_out {
                let value = encoded.slice(header_bytes..);
                messages.push(Batched { index, key: header.partition_key, value, encoded });
            }
        }
        Some(Self(messages))
    }
}

/// Any other entry is returned as it is, also an encrypted or a damaged one.
pub(super) fn without_compacted_out(entry: Bytes) -> Bytes {
    rewrite(entry.clone()).unwrap_or(entry)
}

fn rewrite(entry: Bytes) -> Option<Bytes> {
    let frame = Frame::parse(entry).ok().filter(|frame| frame.verify().is_ok())?;
    let metadata = frame.metadata().ok()?;
    let Batch(left) = Batch::parse(&metadata, &frame.payload())?;
    let messages = left.len().try_into().ok()?;
    if !(1..metadata.num_messages_in_batch?).contains(&messages) {
        return None;
    }
    let kept = Vec::from_iter(left.into_iter().map(|message| message.encoded)).concat();
    // Every client has LZ4, and the batch stays about as small as it was.
    let compression = (metadata.compression > Some(0)).then_some(Compression::Lz4 as i32);
    let metadata = MessageMetadata {
        num_messages_in_batch: Some(messages),
        uncompressed_size: Some(kept.len().try_into().ok()?),
        compacted_batch_indexes: Vec::new(),
        compression,
        ..metadata
    };
    let payload = if compression.is_some() { lz4_flex::block::compress(&kept) } else { kept };
    Some(compose(&metadata, &payload))
}

fn decompress(codec: Compression, payload: &[u8], size: usize) -> Option<Vec<u8>> {
    let size = Some(size).filter(|size| *size <= BATCH_BYTES_MAX)?;
    let mut batch = vec![0; size];
    match codec {
        Compression::None => return Some(payload.to_vec()),
        Compression::Lz4 => {
            lz4_flex::block::decompress_into(payload, &mut batch).ok()?;
        }
        // Pulsar does not finish the stream.
        Compression::Zlib => flate2::read::ZlibDecoder::new(payload).read_exact(&mut batch).ok()?,
        Compression::Zstd => {
            ruzstd::decoding::StreamingDecoder::new(payload).ok()?.read_exact(&mut batch).ok()?;
        }
        Compression::Snappy => {
            snap::raw::Decoder::new().decompress(payload, &mut batch).ok()?;
        }
    }
    Some(batch)
}

/// Far above any producer's batch size. It bounds what a wrong size in the metadata can allocate.
const BATCH_BYTES_MAX: usize = 256 << 20;
