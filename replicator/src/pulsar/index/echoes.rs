//! The source's copies of the remote's own messages, as the replicator has read them. It has no I/O.
//!
//! The source trims one as soon as it is replicated and consumed, which can be before the next sync.

use std::collections::VecDeque;
use std::ops::Range;

use georepl_cursor::{Place, Position};
use serde::{Deserialize, Serialize};

use super::checkpoint::{StoredPlace, place, stored};
use super::run::{RUNS_MAX, Run};
use crate::pulsar::client::ledgers::ORIGIN;

/// Each takes about 100 bytes of the anchor's record.
const STORED_RUNS_MAX: usize = 16;

/// The stored form of a run of echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredEchoes {
    source: StoredPlace,
    remote: StoredPlace,
    entries: u64,
    chunked: bool,
    published_ms: u64,
}

/// Those of one anchor. It outlives a cursor, because an unload both closes that and lets the source trim.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EchoIndex {
    /// The anchor's. It changes with a seek, and when the topic is created again.
    epoch: u64,
    /// Every echo between these places is known.
    complete: Range<Place>,
    /// In the source's order, each with its latest publish time.
    runs: VecDeque<(Run, u64)>,
}

impl Default for EchoIndex {
    fn default() -> Self {
        Self { epoch: 0, complete: ORIGIN..ORIGIN, runs: VecDeque::new() }
    }
}

impl EchoIndex {
    /// A cursor starts to read here.
    pub fn start(&mut self, epoch: u64, place: Place) {
        if epoch != self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        if place > self.complete.end {
            self.complete = place..place;
        }
    }

    /// Takes an echo. A rewind repeats some.
    pub fn record(&mut self, at: Position, origin: Position, publish_time_ms: u64, is_chunk: bool) {
        let echo = Run::single(at, origin, is_chunk);
        if echo.at < self.complete.end {
            return;
        }
        if let Some((last, time_ms)) = self.runs.back_mut()
            && last.append(echo)
        {
            *time_ms = publish_time_ms.max(*time_ms);
        } else {
            self.runs.push_back((echo, publish_time_ms));
        }
        if self.runs.len() > RUNS_MAX {
            self.forget_first();
        }
    }

    /// The cursor has read all entries before this place.
    pub fn advance(&mut self, place: Place) {
        self.complete.end = self.complete.end.max(place);
    }

    /// An earlier echo may be unknown.
    pub const fn complete_from(&self) -> Place {
        self.complete.start
    }

    pub(crate) fn between(&self, from: Place, to: Place) -> impl Iterator<Item = (Run, u64)> {
        let later = self.runs.range(self.runs.partition_point(|(run, _)| run.end() <= from)..);
        later.map_while(move |(run, time_ms)| Some((run.within(from, to)?, *time_ms)))
    }

    /// No subscription of the remote needs its messages before this place.
    pub fn prune(&mut self, acknowledged: Place) {
        while self.runs.front().is_some_and(|(run, _)| run.origin_end() <= acknowledged) {
            self.forget_first();
        }
    }

    /// The oldest runs, because the source trims those first.
    pub fn checkpoint(&self) -> Vec<StoredEchoes> {
        let store = |&(run, published_ms): &(Run, u64)| StoredEchoes {
            source: stored(run.at),
            remote: stored(run.origin),
            entries: run.entries,
            chunked: run.is_chunked,
            published_ms,
        };
        self.runs.iter().take(STORED_RUNS_MAX).map(store).collect()
    }

    /// Takes a checkpoint of the same epoch, after [`start`](Self::start). The index's own runs are newer.
    pub fn restore(&mut self, checkpoint: &[StoredEchoes]) {
        let load = |it: &StoredEchoes| {
            let (at, origin) = (place(it.source), place(it.remote));
            let run = Run { at, origin, entries: it.entries, is_chunked: it.chunked };
            Some((run.within(ORIGIN, self.complete.start)?, it.published_ms))
        };
        if self.runs.is_empty() {
            self.runs = checkpoint.iter().filter_map(load).collect();
        }
    }

    fn forget_first(&mut self) {
        if let Some((run, _)) = self.runs.pop_front() {
            self.complete.start = self.complete.start.max(run.end());
        }
    }
}
