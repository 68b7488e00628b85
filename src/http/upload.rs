//! Reads a publish request within the limits on memory.

use std::pin::pin;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use futures::StreamExt;
use georepl::storage::net::Ticket;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use super::error::{ApiError, Result};
use super::state::{Settings, State};

/// A body reserves its size in the publish buffer only after this many bytes, so a small one never
/// waits. Each further part of this size counts as progress.
const PART_BYTES: usize = 64 << 10;
/// While the buffer is short, a reservation ends after this time without progress.
const STALL_TIME: Duration = Duration::from_secs(2);

/// The body, and its reservation.
pub(super) async fn read<'a>(
    state: &'a State,
    ticket: &Ticket,
    body: Body,
) -> Result<(Vec<u8>, Option<SemaphorePermit<'a>>)> {
    let limit = state.settings().body_bytes_max;
    let too_large = || {
        ApiError::too_large(format!(
            "the body exceeds {limit} bytes; send fewer messages, or raise http.max_body_size"
        ))
    };
    let size = u32::try_from(body.size_hint().exact().unwrap_or(limit as u64)).ok();
    let size = size.filter(|it| *it as usize <= limit).ok_or_else(too_large)?;
    let (mut chunks, mut bytes, mut reservation) = (body.into_data_stream(), Vec::new(), None);
    let mut stalled = pin!(sleep(STALL_TIME));
    ticket.set_idle();
    loop {
        let chunk = tokio::select! {
            biased;
            chunk = chunks.next() => chunk,
            () = &mut stalled, if reservation.is_some() => {
                if state.publish_buffer.available_permits() < Settings::BODY_BYTES_LIMIT {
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
        if bytes.len() / PART_BYTES > parts {
            if reservation.is_none() {
                reservation = state.publish_buffer.acquire_many(size).await.ok();
            }
            ticket.set_idle();
            stalled.as_mut().reset(Instant::now() + STALL_TIME);
        }
    }
    ticket.set_busy();
    Ok((bytes, reservation))
}
