//! The frame size limit. An entry above it fails its own request and leaves the connection open.

use bytes::Bytes;

use super::REQUEST_BYTES;
use crate::transport::{AddKind, BookieError, RequestBody};
use crate::wire::frame::{FrameError, Incoming};
use crate::wire::{Operation, Protocol, ResponseFrame, v2, v3};

/// The `nettyMaxFrameSizeBytes` of Pulsar's bookies: the largest message plus padding.
const PULSAR_FRAME_BYTES: usize = (5 << 20) + (10 << 10);

/// A longer frame is treated as a corrupt stream.
const SKIPPED_BYTES_MAX: usize = 1 << 30;

/// Identifies the request in both protocols. In v2 the entries of a batch read follow directly.
const HEAD_BYTES: usize = 32;

/// The bookies' `nettyMaxFrameSizeBytes`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameLimit(pub(super) usize);

impl FrameLimit {
    /// A response can be slightly longer than the request that added its entry.
    pub(super) fn response_bytes(self) -> usize {
        self.0.max(PULSAR_FRAME_BYTES).saturating_add(REQUEST_BYTES)
    }

    /// Whether a request of this weight may be sent. Recovery may write back every entry that it
    /// could read, because the bookies have accepted that entry before.
    #[inline]
    pub(super) fn admits(self, request: &RequestBody, weight: usize) -> bool {
        weight <= self.0
            || matches!(request, RequestBody::Add { kind: AddKind::Recovery, .. })
                && weight - REQUEST_BYTES <= self.response_bytes()
    }
}

/// Skips an oversized read response and returns an error response in its place. Returns `None`
/// until the head of the frame has arrived.
#[cold]
pub(super) fn skip_response(
    protocol: Protocol,
    incoming: &mut Incoming,
    error: FrameError,
) -> Result<Option<ResponseFrame>, FrameError> {
    let FrameError::TooLong { bytes } = error;
    if bytes > SKIPPED_BYTES_MAX {
        return Err(error);
    }
    let Some(head) = incoming.peek(HEAD_BYTES) else { return Ok(None) };
    let response = match protocol {
        Protocol::V2 => v2::decode_response(Bytes::copy_from_slice(head)).ok(),
        Protocol::V3 => v3::decode_response_header(head),
    };
    let response = response.ok_or(error)?;
    if !matches!(response.operation, Operation::Read | Operation::ReadLac | Operation::BatchRead) {
        return Err(error);
    }
    tracing::warn!(bytes, "skipped a bookie's response that exceeds the frame size limit");
    incoming.skip_frame(bytes);
    Ok(Some(ResponseFrame { status: Err(BookieError::BadRequest), ..response }))
}
