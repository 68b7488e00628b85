//! Receives a backlog with the subscription's own type, so that an application can still connect.
//!
//! A broker may withhold entries from such a consumer. The result counts only if every entry has arrived.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::Place;
use georepl_storage::Mailbox;
use tokio::time::{Instant, timeout};

use super::delivery::{Delivery, PREFETCH};
use super::topic::Topic;
use crate::pulsar::PulsarError;
use crate::pulsar::client::connection::{Heard, Seat};
use crate::pulsar::client::consumer::{SHARED, Subscribe};
use crate::pulsar::read::reader::throttled_time;
use crate::pulsar::wire::AckSet;

/// How long an application may wait for the messages that georepl has received.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) enum Received {
    /// The open messages of the partly acknowledged batches, by the place after each.
    All(BTreeMap<Place, AckSet>),
    /// An application has connected.
    InUse,
    /// The broker withholds entries, or refuses the consumer.
    Incomplete,
}

struct Guest<'a> {
    topic: &'a Topic,
    name: &'a str,
    sub_type: i32,
    mailbox: Arc<Mailbox<Heard>>,
    /// All but the last have reached their limit of unacknowledged messages.
    seats: Vec<Seat>,
    awaited: Awaited,
}

/// The start of each run of entries, by its end.
struct Awaited(BTreeMap<Place, Place>);

/// Each of the `entries` is within one ledger.
pub(super) async fn receive(
    topic: &Topic,
    name: &str,
    sub_type: i32,
    entries: Vec<Range<Place>>,
) -> Result<Received, PulsarError> {
    let _turn = topic.cluster.scans.acquire().await;
    let awaited = Awaited::of(entries);
    let mut guest =
        Guest { topic, name, sub_type, mailbox: Arc::default(), seats: Vec::new(), awaited };
    let received = guest.receive().await?;
    for seat in guest.seats.into_iter().rev() {
        seat.leave().await?;
    }
    Ok(received)
}

impl Guest<'_> {
    async fn receive(&mut self) -> Result<Received, PulsarError> {
        if !self.add_consumer().await? {
            return Ok(Received::Incomplete);
        }
        let (mut parts, mut news, mut messages) = (BTreeMap::new(), Vec::new(), 0);
        let (mut heard_at, mut polled_at) = (Instant::now(), Instant::now());
        while !self.awaited.0.is_empty() {
            if polled_at.elapsed() >= POLL_INTERVAL {
                if let Some(end) = self.poll(heard_at.elapsed() >= POLL_INTERVAL).await? {
                    return Ok(end);
                }
                polled_at = Instant::now();
            }
            if timeout(POLL_INTERVAL, self.mailbox.recv_into(&mut news)).await.is_ok() {
                heard_at = Instant::now();
            } else if heard_at.elapsed()
                > self.topic.cluster.config.request_timeout + throttled_time(messages)
            {
                return Ok(Received::Incomplete);
            }
            let (seat, mut permits) = (self.seats.last().expect("it has a consumer"), 0_u32);
            for heard in news.drain(..) {
                let delivery = Delivery::of(heard, seat)?;
                self.awaited.remove(delivery.end);
                parts.extend(delivery.open.map(|open| (delivery.end, open)));
                permits = permits.saturating_add(delivery.messages);
            }
            if permits > 0 {
                messages += u64::from(permits);
                seat.flow(permits);
            }
        }
        Ok(Received::All(parts))
    }

    /// Returns false if the broker refuses it.
    async fn add_consumer(&mut self) -> Result<bool, PulsarError> {
        let subscribe = Subscribe::durable(&self.topic.name, self.name);
        let seat = match self.topic.attach_as(subscribe, &[self.sub_type], &self.mailbox).await {
            Ok(seat) => seat,
            Err(error) if error.is_transient() && !error.is_consumer_limit() => return Err(error),
            Err(_) => return Ok(false),
        };
        seat.flow(PREFETCH);
        self.seats.push(seat);
        Ok(true)
    }

    /// Looks for an application, and for the cause of a silence. `None` if more may arrive.
    async fn poll(&mut self, is_silent: bool) -> Result<Option<Received>, PulsarError> {
        let Some(stats) = self.topic.stats().await?.subscriptions.remove(self.name) else {
            return Ok(Some(Received::Incomplete));
        };
        if stats.has_application() {
            return Ok(Some(Received::InUse));
        }
        if !is_silent {
            return Ok(None);
        }
        let can_continue = if stats.is_at_limit || stats.delayed > Some(0) {
            false
        } else if stats.consumers.iter().all(|consumer| consumer.is_at_limit) {
            self.sub_type == SHARED && self.add_consumer().await?
        } else {
            self.skip_acknowledged().await?;
            !self.topic.has_pending_acks(self.name).await?
        };
        Ok((!can_continue).then_some(Received::Incomplete))
    }

    /// Entries may have expired.
    async fn skip_acknowledged(&mut self) -> Result<(), PulsarError> {
        if let Some(cursor) = self.topic.internal_stats().await?.cursors.get(self.name) {
            let runs = self.awaited.0.iter().map(|(end, start)| *start..*end);
            self.awaited = Awaited::of(runs.flat_map(|run| cursor.acked.open_parts(run)));
        }
        Ok(())
    }
}

impl Awaited {
    fn of(runs: impl IntoIterator<Item = Range<Place>>) -> Self {
        Self(
            runs.into_iter()
                .filter(|run| !run.is_empty())
                .map(|run| (run.end, run.start))
                .collect(),
        )
    }

    /// Removes the entry before a place.
    fn remove(&mut self, after: Place) {
        let run = self.0.range(after..).next().filter(|(_, start)| **start < after);
        let Some((&end, &start)) = run else { return };
        let before = Place { entries: after.entries - 1, ..after };
        self.0.remove(&end);
        self.0.extend(Self::of([start..before, after..end]).0);
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::LedgerId;

    use super::*;

    #[test]
    fn repeated_and_other_entries_do_not_stand_in_for_a_withheld_one() {
        let at = |entries| Place { ledger: LedgerId(3), entries };
        let mut awaited = Awaited::of([at(1)..at(4), at(6)..at(7)]);
        for after in [3, 3, 1, 5, 6, 7, 8, 2] {
            awaited.remove(at(after));
        }
        assert_eq!(awaited.0, [(at(4), at(3))].into());
        awaited.remove(at(4));
        assert!(awaited.0.is_empty());
    }
}
