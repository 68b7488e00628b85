//! Tracks the age of the oldest unacknowledged entry, without I/O or a clock.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use georepl_cursor::{Entry, Offset};
use georepl_storage::Time;

use crate::message::Frame;

/// One instant on the monotonic clock and on the wall clock.
///
/// An entry's timestamp is compared with the wall clock once. From then on, the entry ages by the monotonic clock.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) time: Time,
    pub(super) wall_ms: u64,
}

#[derive(Default)]
pub(super) struct Ages {
    /// The first unacknowledged entry.
    head: Offset,
    /// When that entry was first seen to be the oldest. `None` without a backlog.
    head_since: Option<Time>,
    /// The entries that were read and are not acknowledged, in order.
    spans: VecDeque<Span>,
    /// The entries just before `head`, if the backlog has not been empty since.
    previous: Option<Span>,
}

/// Consecutive entries of about the same age.
#[derive(Clone)]
struct Span {
    offsets: Range<Offset>,
    seen: Time,
    age_when_seen: Duration,
}

/// Entries share a span if their ages differ by less than this, or by less than 1 %.
const RESOLUTION: Duration = Duration::from_millis(10);

impl Ages {
    /// The age of the oldest entry. Until it is read, this is the age of the one before it, or else the
    /// time for which it has been the oldest. With a slow source, it is hardly ever read.
    pub(super) fn oldest(&self, now: Time) -> Duration {
        let Some(since) = self.head_since else { return Duration::ZERO };
        let span = self.known().or(self.previous.as_ref());
        span.map_or(Duration::ZERO, |span| span.age(now)).max(now.saturating_since(since))
    }

    /// Whether the oldest entry was read, and became the oldest less than a second ago.
    pub(super) fn is_moving(&self, now: Time) -> bool {
        let is_recent = |since| now.saturating_since(since) < Duration::from_secs(1);
        self.known().is_some() && self.head_since.is_some_and(is_recent)
    }

    /// Records the first unacknowledged entry. Returns the age of the previous one if that is now acknowledged.
    pub(super) fn advance(&mut self, now: Time, head: Offset, backlog: u64) -> Option<Duration> {
        let first = self.spans.front().filter(|span| span.offsets.start < head);
        let acknowledged = first.filter(|_| head > self.head).map(|span| span.age(now));
        let since = self.head_since.filter(|_| head == self.head).unwrap_or(now);
        self.previous.take_if(|_| head != self.head);
        (self.head, self.head_since) = (head, (backlog > 0).then_some(since));
        while self.spans.front().is_some_and(|span| span.offsets.end <= head) {
            self.previous = self.spans.pop_front().filter(|span| span.offsets.end == head);
        }
        self.previous.take_if(|_| backlog == 0);
        if self.spans.is_empty() {
            self.spans.shrink_to(4);
        }
        acknowledged
    }

    /// Records the entries of a read that started at `from`. On a busy topic it parses only the first and the last.
    pub(super) fn read(&mut self, now: Now, from: Offset, entries: &[Entry]) {
        while self.spans.back().is_some_and(|span| span.offsets.start >= from) {
            self.spans.pop_back();
        }
        if let Some(last) = self.spans.back_mut() {
            last.offsets.end = last.offsets.end.min(from);
        }
        self.add(now, from, entries);
    }

    /// Records the timestamp of the oldest entry, which was read on its own.
    pub(super) fn measured(&mut self, now: Now, offset: Offset, timestamp_ms: u64) {
        if offset == self.head && self.known().is_none() {
            self.spans.push_front(Span::new(now, offset..offset.plus(1), Some(timestamp_ms)));
        }
    }

    /// Forgets all entries but the oldest, because another source may number them differently.
    pub(super) fn change_source(&mut self) {
        let head = self.head;
        self.spans.retain(|span| span.offsets.contains(&head));
        self.spans.iter_mut().for_each(|span| span.offsets = head..head.plus(1));
        self.spans.shrink_to_fit();
    }

    /// Gives the oldest entry the offset zero, and keeps its age.
    pub(super) fn renumber(&mut self) {
        self.change_source();
        self.head = Offset::ZERO;
        self.spans.iter_mut().for_each(|span| span.offsets = Offset::ZERO..Offset::new(1));
    }

    fn known(&self) -> Option<&Span> {
        self.spans.front().filter(|span| span.offsets.contains(&self.head))
    }

    fn add(&mut self, now: Now, from: Offset, entries: &[Entry]) {
        let [first, rest @ ..] = entries else { return };
        let timestamp = |entry: &Entry| Frame::parse(entry.payload.clone()).ok()?.timestamp_ms();
        let span = Span::new(now, from..from.plus(entries.len() as u64), timestamp(first));
        let is_alike = |last: &Entry| {
            let difference = span.age_when_seen.abs_diff(now.age_of(timestamp(last)));
            difference < RESOLUTION.max(span.age_when_seen / 100)
        };
        if rest.last().is_none_or(is_alike) {
            return self.spans.push_back(span);
        }
        let (older, newer) = entries.split_at(entries.len() / 2);
        self.add(now, from, older);
        self.add(now, from.plus(older.len() as u64), newer);
    }
}

impl Now {
    /// Zero for an entry without a timestamp, or with one in the future.
    fn age_of(self, timestamp_ms: Option<u64>) -> Duration {
        Duration::from_millis(timestamp_ms.map_or(0, |then| self.wall_ms.saturating_sub(then)))
    }
}

impl Span {
    fn new(now: Now, offsets: Range<Offset>, timestamp_ms: Option<u64>) -> Self {
        Self { offsets, seen: now.time, age_when_seen: now.age_of(timestamp_ms) }
    }

    fn age(&self, now: Time) -> Duration {
        self.age_when_seen + now.saturating_since(self.seen)
    }
}

#[cfg(test)]
mod tests {
    use georepl_cursor::Position;
    use georepl_storage::{EntryId, LedgerId};

    use super::*;
    use crate::message::Message;

    const EPOCH_MS: u64 = 1_700_000_000_000;

    fn at(seconds: u64) -> Now {
        Now { time: Time::ZERO + Duration::from_secs(seconds), wall_ms: EPOCH_MS + seconds * 1_000 }
    }

    fn written_at(seconds: impl Iterator<Item = u64>) -> Vec<Entry> {
        let entry = |second| Entry {
            position: Position::new(LedgerId(1), EntryId(0)),
            offset: Offset::ZERO,
            payload: Message::new("", at(second).wall_ms).encode("test", 0),
        };
        seconds.map(entry).collect()
    }

    fn oldest(ages: &mut Ages, seconds: u64, head: u64, backlog: u64) -> u64 {
        ages.advance(at(seconds).time, Offset::new(head), backlog);
        ages.oldest(at(seconds).time).as_secs()
    }

    #[test]
    fn delay_begins_with_the_backlog_and_not_with_the_hour_before() {
        let mut ages = Ages::default();
        assert_eq!(oldest(&mut ages, 1, 0, 0), 0);
        assert_eq!(oldest(&mut ages, 3_601, 0, 1), 0);
        assert_eq!(oldest(&mut ages, 3_611, 0, 1), 10);
        assert_eq!(oldest(&mut ages, 3_612, 1, 0), 0);
        assert_eq!(oldest(&mut ages, 3_700, 1, 1), 0);
    }

    #[test]
    fn oldest_entry_keeps_its_age_when_the_replicator_ends() {
        let mut ages = Ages::default();
        ages.read(at(50), Offset::ZERO, &written_at(0..50));
        assert_eq!(oldest(&mut ages, 50, 10, 40), 40);
        ages.renumber();
        assert_eq!(oldest(&mut ages, 60, 0, 40), 50);
    }

    #[test]
    fn age_follows_the_acknowledgements_through_one_read() {
        let mut ages = Ages::default();
        ages.read(at(50), Offset::ZERO, &written_at(0..50));
        for head in 0..50 {
            assert_eq!(oldest(&mut ages, 50, head, 50 - head), 50 - head);
        }
        assert_eq!(oldest(&mut ages, 50, 50, 0), 0);
        assert!(ages.spans.is_empty());
    }

    #[test]
    fn unread_entry_has_the_age_of_its_predecessor_until_the_backlog_is_empty() {
        let mut ages = Ages::default();
        for head in 1..4 {
            ages.read(at(100), Offset::new(head - 1), &written_at(head - 1..head));
            assert_eq!(oldest(&mut ages, 100, head, 9), 101 - head);
        }
        assert_eq!(oldest(&mut ages, 102, 3, 9), 100);
        assert_eq!(oldest(&mut ages, 102, 3, 0), 0);
        assert_eq!(oldest(&mut ages, 102, 3, 1), 0);
    }

    #[test]
    fn old_entries_share_spans_within_one_percent() {
        let mut ages = Ages::default();
        ages.read(at(10_000), Offset::ZERO, &written_at(0..500));
        assert!(ages.spans.len() <= 8, "{}", ages.spans.len());
        let age = oldest(&mut ages, 10_000, 499, 1);
        assert!((9_501..9_600).contains(&age), "{age}");
    }

    #[test]
    fn entries_after_a_backward_seek_replace_the_earlier_ones() {
        let mut ages = Ages::default();
        ages.read(at(100), Offset::new(90), &written_at(90..100));
        assert_eq!(oldest(&mut ages, 100, 90, 10), 10);
        assert_eq!(oldest(&mut ages, 100, 20, 80), 0, "the entry was not read yet");
        ages.measured(at(100), Offset::new(20), at(20).wall_ms);
        assert_eq!(oldest(&mut ages, 101, 20, 80), 81);
        ages.read(at(101), Offset::new(20), &written_at(20..30));
        assert_eq!(oldest(&mut ages, 101, 25, 75), 76);
    }

    #[test]
    fn timestamp_in_the_future_does_not_hide_a_stall() {
        let mut ages = Ages::default();
        ages.read(at(0), Offset::ZERO, &written_at(9_000..9_001));
        assert_eq!(oldest(&mut ages, 0, 0, 1), 0);
        assert_eq!(oldest(&mut ages, 60, 0, 1), 60);
    }
}
