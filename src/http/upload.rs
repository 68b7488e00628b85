//! Reads a publish request within the limits on memory.

use std::pin::pin;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use futures::StreamExt;
use georepl::storage::net::Ticket;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use super::error::{ApiError, Result};

/// The size of each pool of the [`Buffer`].
pub(super) const POOL_BYTES: usize = 128 << 20;
/// A body reserves memory only after this many bytes, so a small one never waits. Each further
/// part of this size counts as progress.
const PART_BYTES: usize = 64 << 10;
/// While the buffer is short, a reservation ends after this time without progress.
const STALL_TIME: Duration = Duration::from_secs(2);

/// The memory of all publish requests in progress. A permit is one byte.
pub(super) struct Buffer {
    /// A body takes from this pool only what has arrived, and never waits for it.
    arrived: Semaphore,
    /// If that fails, it waits for its whole size here, so that some body can always finish.
    whole: Semaphore,
}

impl Default for Buffer {
    fn default() -> Self {
        Self { arrived: Semaphore::new(POOL_BYTES), whole: Semaphore::new(POOL_BYTES) }
    }
}

/// The body, and its reservations.
pub(super) async fn read<'a>(
    buffer: &'a Buffer,
    limit: usize,
    ticket: &Ticket,
    body: Body,
) -> Result<(Vec<u8>, Vec<SemaphorePermit<'a>>)> {
    let too_large = || {
        ApiError::too_large(format!(
            "the body exceeds {limit} bytes; send fewer messages, or raise http.max_body_size"
        ))
    };
    let size = u32::try_from(body.size_hint().exact().unwrap_or(limit as u64)).ok();
    let size = size.filter(|it| *it as usize <= limit).ok_or_else(too_large)?;
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    let (mut reservations, mut has_whole) = (Vec::new(), false);
    let mut stalled = pin!(sleep(STALL_TIME));
    ticket.set_idle();
    loop {
        let chunk = tokio::select! {
            biased;
            chunk = chunks.next() => chunk,
            () = &mut stalled, if !reservations.is_empty() => {
                if has_whole || buffer.arrived.available_permits() < POOL_BYTES / 2 {
                    let why = "the upload has stalled while others need its memory; send it again";
                    return Err(ApiError::unavailable(why));
                }
                stalled.as_mut().reset(Instant::now() + STALL_TIME);
                continue;
            }
        };
        let Some(chunk) = chunk else { break };
        let chunk =
            chunk.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
        if bytes.len() + chunk.len() > limit {
            return Err(too_large());
        }
        let parts = bytes.len() / PART_BYTES;
        bytes.extend_from_slice(&chunk);
        let new_parts = bytes.len() / PART_BYTES - parts;
        if new_parts > 0 {
            if !has_whole {
                match buffer.arrived.try_acquire_many((new_parts * PART_BYTES) as u32) {
                    Ok(part) => reservations.push(part),
                    Err(_) => {
                        reservations = Vec::from_iter(buffer.whole.acquire_many(size).await);
                        has_whole = true;
                    }
                }
            }
            ticket.set_idle();
            stalled.as_mut().reset(Instant::now() + STALL_TIME);
        }
    }
    ticket.set_busy();
    Ok((bytes, reservations))
}
