//! The entries between the gap machine and the replicator. They get their offsets here.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use georepl_cursor::{
    Entry, Generation, MarkDeleteRefused, Offset, Place, Position, Progress, ReadId, ReadLimits,
    ReadOutcome, ReadRefused, ReadSink, ReadStart, Rewound,
};

/// A rewind within so many bytes needs no new reader. The replicator's window shares them.
const REWIND_BYTES: usize = 256 << 10;

pub(super) struct Queue {
    generation: u64,
    /// The offset of the first unacknowledged entry.
    acknowledged: Offset,
    /// The entries that were read and are not acknowledged.
    unacknowledged: VecDeque<Position>,
    /// The bytes of the last of them.
    recent: VecDeque<Bytes>,
    recent_bytes: usize,
    ready: VecDeque<(Position, Bytes)>,
    pub(super) ready_bytes: usize,
    /// The machine's place after the last entry that it has delivered.
    end: Place,
    /// Reads wait before the entries after this place.
    gate: Option<Place>,
    waiting: Option<(ReadLimits, Arc<dyn ReadSink>)>,
    /// Set from the first read until a rewind drops entries.
    pub(super) is_wanted: bool,
    /// The first entry that a rewind has dropped. The machine must restart there.
    dropped: Option<Position>,
    is_closed: bool,
    pub(super) progress: Progress,
    /// The entries that the replicator has filtered.
    filtered: u64,
    /// Whether its next acknowledgement includes some.
    is_filtering: bool,
    /// The acknowledged entries among which it has filtered some, until the record has them.
    pub(super) omitted: Option<Range<Place>>,
    /// An estimate of the entries after `end`.
    pub(super) unread: u64,
    /// The average size of the topic's entries.
    pub(super) entry_bytes: u64,
}

impl Queue {
    pub(super) fn new(place: Place, progress: Progress) -> Self {
        Self {
            generation: 0,
            acknowledged: Offset::ZERO,
            unacknowledged: VecDeque::new(),
            recent: VecDeque::new(),
            recent_bytes: 0,
            ready: VecDeque::new(),
            ready_bytes: 0,
            end: place,
            gate: None,
            waiting: None,
            is_wanted: false,
            dropped: None,
            is_closed: false,
            progress,
            filtered: 0,
            is_filtering: false,
            omitted: None,
            unread: 0,
            entry_bytes: 0,
        }
    }

    /// The first unacknowledged entry, if it was received.
    pub(super) fn first(&self) -> Option<Position> {
        let ready = || self.ready.front().map(|(position, _)| *position);
        self.unacknowledged.front().copied().or_else(ready).or(self.dropped)
    }

    /// Everything before this place is acknowledged.
    pub(super) fn place(&self) -> Place {
        self.first().map_or(self.end, Place::before)
    }

    pub(super) fn acknowledged(&self) -> Offset {
        self.acknowledged
    }

    pub(super) fn backlog(&self) -> u64 {
        (self.unacknowledged.len() + self.ready.len()) as u64 + self.unread
    }

    /// The unacknowledged entries in `range` that were received.
    pub(super) fn count(&self, range: Range<Place>) -> u64 {
        let all = self.unacknowledged.iter().chain(self.ready.iter().map(|it| &it.0));
        let places = all.map(|it| Place::before(*it)).take_while(|it| *it < range.end);
        places.filter(|it| *it >= range.start).count() as u64
    }

    pub(super) fn read(
        &mut self,
        limits: ReadLimits,
        sink: Arc<dyn ReadSink>,
    ) -> Result<ReadStart, ReadRefused> {
        if self.is_closed {
            return Err(ReadRefused::Closed);
        }
        if self.waiting.is_some() {
            return Err(ReadRefused::AlreadyWaiting);
        }
        let (id, waits) = (self.next_read(), self.readable() == 0);
        (self.waiting, self.is_wanted) = (Some((limits, sink)), true);
        self.serve();
        Ok(if waits { ReadStart::Waiting(id) } else { ReadStart::Dispatched(id) })
    }

    /// Completes the waiting read without entries. Returns whether there was one.
    pub(super) fn end_read(&mut self, outcome: ReadOutcome<Entry>) -> bool {
        let Some((_, sink)) = self.waiting.take() else { return false };
        sink.read_completed(self.next_read(), outcome);
        true
    }

    pub(super) fn rewind(&mut self) -> Rewound {
        self.end_read(ReadOutcome::Superseded);
        if self.recent.len() == self.unacknowledged.len() {
            self.ready_bytes += std::mem::take(&mut self.recent_bytes);
            let again = self.unacknowledged.drain(..).zip(self.recent.drain(..));
            again.rev().for_each(|entry| self.ready.push_front(entry));
        } else {
            let (first, backlog) = (self.first(), self.backlog());
            self.clear(self.place());
            (self.dropped, self.unread) = (first, backlog);
        }
        self.generation += 1;
        Rewound { generation: Generation::new(self.generation), read_position: self.acknowledged }
    }

    /// Continues at another place. `skipped` entries count as acknowledged.
    pub(super) fn move_to(&mut self, place: Place, skipped: u64) {
        self.end_read(ReadOutcome::Superseded);
        self.clear(place);
        self.acknowledged = self.acknowledged.plus(skipped);
        self.generation += 1;
    }

    pub(super) fn set_gate(&mut self, gate: Option<Place>) {
        self.gate = gate;
        self.serve();
    }

    pub(super) fn note_filtered(&mut self, total: u64) {
        self.is_filtering |= std::mem::replace(&mut self.filtered, total) != total;
    }

    pub(super) fn acknowledge(
        &mut self,
        asked: Offset,
        published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        let (acknowledged, end) = (self.acknowledged, self.next_read().from);
        if self.is_closed {
            return Err(MarkDeleteRefused::Closed);
        } else if asked < acknowledged {
            return Err(MarkDeleteRefused::Backwards { acknowledged, asked });
        } else if asked > end {
            return Err(MarkDeleteRefused::BeyondEnd { end, asked });
        }
        let from = self.omitted.as_ref().map_or_else(|| self.place(), |it| it.start);
        self.unacknowledged.drain(..asked.since(acknowledged) as usize);
        if std::mem::take(&mut self.is_filtering) {
            self.omitted = Some(from..self.place());
        }
        self.acknowledged = asked;
        self.trim_recent();
        published.into_iter().for_each(|position| self.progress.note_published(position));
        Ok(())
    }

    /// Takes delivered entries and the machine's place after them. Returns false, and drops them,
    /// if a rewind has overtaken them.
    pub(super) fn extend(&mut self, entries: &mut Vec<(Position, Bytes)>, end: Place) -> bool {
        if self.dropped.is_some() {
            entries.clear();
            return false;
        }
        self.ready_bytes += entries.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        self.ready.extend(entries.drain(..));
        self.end = end;
        self.serve();
        true
    }

    /// The size of a large entry that is kept for a rewind, while no read waits for the next one.
    ///
    /// It counts as prefetched. Otherwise each stalled topic would hold a second one.
    pub(super) fn kept_bytes(&self) -> usize {
        let is_kept = self.recent_bytes > REWIND_BYTES && self.waiting.is_none();
        if is_kept { self.recent_bytes } else { 0 }
    }

    /// The entry at which the machine must restart after a rewind.
    pub(super) fn take_dropped(&mut self) -> Option<Position> {
        self.dropped.take()
    }

    /// Returns the memory of a burst.
    pub(super) fn shrink(&mut self) {
        self.unacknowledged.shrink_to_fit();
        self.recent.shrink_to_fit();
        self.ready.shrink_to_fit();
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.end_read(ReadOutcome::Closed);
    }

    fn clear(&mut self, end: Place) {
        (self.unacknowledged, self.recent, self.ready) = Default::default();
        (self.recent_bytes, self.ready_bytes) = (0, 0);
        (self.end, self.dropped, self.is_wanted) = (end, None, false);
    }

    fn next_read(&self) -> ReadId {
        let from = self.acknowledged.plus(self.unacknowledged.len() as u64);
        ReadId { generation: Generation::new(self.generation), from }
    }

    fn readable(&self) -> usize {
        match self.gate {
            Some(gate) => self.ready.partition_point(|(at, _)| Place::before(*at) < gate),
            None => self.ready.len(),
        }
    }

    fn serve(&mut self) {
        let readable = self.readable();
        let Some((limits, sink)) = self.waiting.take_if(|_| readable > 0) else { return };
        let (id, count) = (self.next_read(), readable.min(limits.entries.max(1) as usize));
        let (mut entries, mut bytes) = (Vec::with_capacity(count), 0);
        while let Some((_, next)) = self.ready.front().filter(|_| entries.len() < count)
            && (entries.is_empty() || (bytes + next.len()) as u64 <= limits.bytes)
            && let Some((position, payload)) = self.ready.pop_front()
        {
            bytes += payload.len();
            self.unacknowledged.push_back(position);
            self.recent.push_back(payload.clone());
            entries.push(Entry { position, offset: id.from.plus(entries.len() as u64), payload });
        }
        self.ready_bytes -= bytes;
        self.recent_bytes += bytes;
        self.trim_recent();
        sink.read_completed(id, ReadOutcome::Entries(entries));
    }

    fn trim_recent(&mut self) {
        while self.recent.len() > self.unacknowledged.len()
            || (self.recent_bytes > REWIND_BYTES && self.recent.len() > 1)
        {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |bytes| bytes.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pulsar::client::ledgers::ORIGIN;

    struct Discard;

    impl ReadSink for Discard {
        fn read_completed(&self, _: ReadId, _: ReadOutcome<Entry>) {}
    }

    #[test]
    fn large_entry_counts_as_prefetched_until_the_next_read_or_its_acknowledgement() {
        for (bytes, kept) in [(REWIND_BYTES, 0), (REWIND_BYTES + 1, REWIND_BYTES + 1)] {
            let mut queue = Queue::new(ORIGIN, Progress::default());
            let read = |queue: &mut Queue| {
                queue.read(ReadLimits { entries: 1, bytes: 1 }, Arc::new(Discard)).unwrap();
            };
            let at = "3:0".parse().unwrap();
            queue.extend(&mut vec![(at, vec![0; bytes].into())], Place::after(at));
            read(&mut queue);
            assert_eq!((queue.ready_bytes, queue.kept_bytes()), (0, kept));

            read(&mut queue);
            assert_eq!(queue.kept_bytes(), 0);
            queue.end_read(ReadOutcome::Cancelled);
            assert_eq!(queue.kept_bytes(), kept);
            queue.acknowledge(Offset::ZERO.plus(1), Some(at)).unwrap();
            assert_eq!(queue.kept_bytes(), 0);
        }
    }
}
