//! Receives a subscription's backlog without acknowledging it.
//!
//! An Exclusive consumer gets delayed messages at once, and has no limit of unacknowledged messages. It locks the
//! applications out, though.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::Place;
use georepl_storage::Mailbox;
use tokio::time::{Instant, timeout};

use super::topic::Topic;
use crate::message::Frame;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::InternalStats;
use crate::pulsar::client::connection::{Heard, Seat};
use crate::pulsar::client::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::client::ledgers::{ORIGIN, place_after};
use crate::pulsar::read::reader::{THROTTLED, throttled_time};
use crate::pulsar::source::Batch;
use crate::pulsar::wire::{AckSet, ServerError};

/// The default receiver queue of Pulsar's clients, in messages.
pub(super) const PREFETCH: u32 = 1_000;
const QUIET: Duration = Duration::from_secs(1);

pub(super) struct Delivery {
    /// The place after the entry.
    pub(super) end: Place,
    pub(super) messages: u32,
    pub(super) open: Option<AckSet>,
    frame: Option<Frame>,
}

impl Delivery {
    pub(super) fn of(heard: Heard, seat: &Seat) -> Result<Self, PulsarError> {
        let Heard::Message(id, entry, open) = heard else {
            let address = &seat.connection.route().address;
            return Err(PulsarError::link(address, "the broker closed the consumer"));
        };
        let frame = Frame::parse(entry).ok();
        let messages = frame.as_ref().and_then(|it| Some(it.facts().ok()?.messages())).unwrap_or(1);
        Ok(Self { end: place_after(id), messages, open: open.map(|open| *open), frame })
    }

    /// A copy of the compacted history has no placeholders for superseded messages.
    pub(super) fn open_in_copy(&self) -> Option<AckSet> {
        let open = self.open.as_ref()?;
        let parse = |frame: &Frame| Batch::parse(&frame.metadata().ok()?, &frame.payload());
        match self.frame.as_ref().and_then(parse) {
            Some(Batch(kept)) => renumber(open, &Vec::from_iter(kept.iter().map(|it| it.index))),
            None => Some(open.clone()),
        }
    }
}

/// The open messages of a batch that has only the `kept` indexes. `None` if all are open.
fn renumber(open: &AckSet, kept: &[usize]) -> Option<AckSet> {
    let is_open =
        |index: usize| open.0.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1);
    let mut indexes = Vec::from_iter((0..kept.len()).filter(|new| is_open(kept[*new])));
    if indexes.len() == kept.len() {
        return None;
    }
    // Only a placeholder keeps the original in the backlog. An index past the end does that for the copy.
    if indexes.is_empty() {
        indexes.push(kept.len());
    }
    let mut words = vec![0; kept.len() / 64 + 1];
    for index in indexes {
        words[index / 64] |= 1 << (index % 64);
    }
    Some(AckSet(words))
}

/// Visits a subscription's backlog up to `end`.
pub(super) async fn receive(
    topic: &Topic,
    subscribe: Subscribe<'_>,
    mut end: Place,
    mut visit: impl FnMut(Delivery) -> ControlFlow<()>,
) -> Result<(), PulsarError> {
    let _turn = topic.cluster.scans.acquire().await;
    let mailbox = Arc::new(Mailbox::new());
    let Subscribe { name, read_compacted, .. } = subscribe;
    let types: &[i32] = if read_compacted {
        &[EXCLUSIVE, FAILOVER]
    } else {
        &[EXCLUSIVE, FAILOVER, SHARED, KEY_SHARED]
    };
    let seat = topic.attach_as(subscribe, types, &mailbox).await?;
    if read_compacted {
        // Compaction may have removed the last entries.
        let (last, mark_delete) = seat.positions().await?;
        if !last.is_entry() || mark_delete >= Some(last) {
            return seat.leave().await;
        }
        end = end.min(place_after(last));
    }
    let address = seat.connection.route().address.clone();
    let mut news = Vec::new();
    let mut heard_at = Instant::now();
    let mut is_dispatched = false;
    let (mut received, mut reached) = (0, ORIGIN);
    seat.flow(PREFETCH);
    loop {
        if timeout(QUIET, mailbox.recv_into(&mut news)).await.is_err() {
            // The response follows whatever the broker has sent before it.
            seat.positions().await?;
            mailbox.take_into(&mut news);
        }
        if news.is_empty() && is_dispatched {
            return seat.leave().await;
        }
        if news.is_empty() {
            is_dispatched = has_dispatched(topic, name, reached..end, read_compacted).await?;
            let longest = topic.cluster.config.request_timeout + throttled_time(received);
            if !is_dispatched && heard_at.elapsed() >= longest {
                return Err(PulsarError::link(&address, THROTTLED));
            }
            continue;
        }
        heard_at = Instant::now();
        let mut permits = 0_u32;
        for heard in news.drain(..) {
            let delivery = Delivery::of(heard, &seat)?;
            let messages = delivery.messages;
            received += u64::from(messages);
            reached = delivery.end;
            if visit(delivery).is_break() || reached >= end {
                return seat.leave().await;
            }
            permits = permits.saturating_add(messages);
        }
        seat.flow(permits.max(1));
    }
}

/// Whether a silent broker has nothing to send of the `rest`, as when its last entry has expired. The
/// read position alone does not show that, because a busy broker sends late.
async fn has_dispatched(
    topic: &Topic,
    name: &str,
    rest: Range<Place>,
    read_compacted: bool,
) -> Result<bool, PulsarError> {
    // A broker skips superseded and delayed messages without acknowledging them.
    let mut may_skip = read_compacted;
    if let Some(stats) = topic.stats().await?.subscriptions.get(name) {
        if stats.consumers.len() > 1 {
            let message = "another consumer is connected".into();
            return Err(PulsarError::Server { code: ServerError::ConsumerBusy, message });
        }
        may_skip |= stats.is_shared();
        // The topic allows only shared subscriptions, and no consumer can have received more.
        if stats.is_blocked() {
            return Ok(true);
        }
    }
    let InternalStats { cursors, ledgers, .. } = topic.internal_stats().await?;
    let Some(cursor) = cursors.get(name) else { return Ok(false) };
    let has_read = cursor.read_position.is_some_and(|next| Place::before(next) >= rest.end);
    let is_acked =
        cursor.acked.count(&ledgers, rest.start, rest.end) >= ledgers.count(rest.start, rest.end);
    Ok(has_read && (is_acked || may_skip || topic.has_pending_acks(name).await?))
}
