//! Reading a topic by offset, across its ledgers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use georepl_storage::{EntryId, LedgerId, LedgerReader, OpenError, RecordError};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::error::ReadError;
use super::{Door, Inner, ManagedLedger};
use crate::entry_cache::EntryCache;
use crate::position::{Offset, Position};

/// An entry of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its position, which never changes.
    pub position: Position,
    /// Its offset, which is valid while the topic is open.
    pub offset: Offset,
    /// The appended bytes. The buffer is shared, not copied.
    pub payload: Bytes,
}

/// What to ask storage for next.
pub(super) struct Plan {
    ledger: LedgerId,
    pub(super) first: EntryId,
    last: EntryId,
    /// The last that the ledger has.
    ledger_last: EntryId,
    reader: Option<Arc<LedgerReader>>,
}

impl ManagedLedger {
    /// Reads the existing entries in `from..to`. It returns at least one entry, and otherwise at
    /// most `bytes_max` of payload.
    ///
    /// It sizes its requests by each ledger's average entry size. If an entry after the first is
    /// unreadable, the read ends before it, and the next read fails there. Cancel-safe.
    ///
    /// # Errors
    /// [`ReadError`], also if there is no entry at `from`.
    pub async fn read(
        &self,
        from: Offset,
        to: Offset,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut entries = Vec::new();
        let (mut at, mut bytes_left) = (from, bytes_max);
        while let Some(plan) = self.0.plan(at, to, bytes_left)? {
            let read = match self.0.read_ledger(&plan).await {
                Ok(read) => read,
                Err(error) if entries.is_empty() => return Err(error),
                Err(_) => return Ok(entries),
            };
            entries.reserve(read.len());
            let wanted = plan.last.get() - plan.first.get() + 1;
            let is_cut_short = (read.len() as u64) < wanted;
            for (id, payload) in read {
                let bytes = payload.len() as u64;
                if bytes > bytes_left && !entries.is_empty() {
                    return Ok(entries);
                }
                bytes_left = bytes_left.saturating_sub(bytes);
                let position = Position::new(plan.ledger, id);
                entries.push(Entry { position, offset: at, payload });
                at = at.plus(1);
            }
            if bytes_left == 0 || is_cut_short {
                break;
            }
        }
        if entries.is_empty() {
            return Err(self.out_of_range(from));
        }
        Ok(entries)
    }

    /// Lets this topic's cursors read new entries from `cache`. Only the first call has an effect.
    /// [`read`](Self::read) and [`read_at`](Self::read_at) always read from the bookies.
    pub fn set_entry_cache(&self, cache: &EntryCache) {
        self.0.cache.get_or_init(|| cache.for_topic());
    }

    /// Like [`read`](Self::read), but from the cache if it has the entry at `from`.
    pub(crate) async fn read_cached(
        &self,
        from: Offset,
        to: Offset,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, ReadError> {
        let Some(cache) = self.0.cache.get() else { return self.read(from, to, bytes_max).await };
        let entry = |position, offset, payload| Entry { position, offset, payload };
        let cached = cache.read((from, to), bytes_max, entry);
        if !cached.is_empty() {
            return Ok(cached);
        }
        self.read(from, to, bytes_max).await.inspect(|read| cache.count_misses(read.len()))
    }

    pub(super) fn out_of_range(&self, from: Offset) -> ReadError {
        let (topic, start, end) = (self.0.topic.clone(), self.start(), self.end());
        match from < start {
            true => ReadError::Trimmed { topic, from, start },
            false => ReadError::BeyondEnd { topic, from, end },
        }
    }

    /// Reads one entry. Cancel-safe.
    ///
    /// # Errors
    /// [`ReadError`], also if there is no such entry.
    pub async fn read_at(&self, position: Position) -> Result<Entry, ReadError> {
        let missing = || ReadError::NoSuchEntry { topic: self.0.topic.clone(), position };
        let offset = self.offset_of(position).ok_or_else(missing)?;
        let entries = self.read(offset, offset.plus(1), u64::MAX).await?;
        entries.into_iter().next().ok_or_else(missing)
    }
}

impl Inner {
    /// The next step of a read; none when no entry is left in the range.
    pub(super) fn plan(
        &self,
        at: Offset,
        to: Offset,
        bytes_left: u64,
    ) -> Result<Option<Plan>, ReadError> {
        let state = self.state.lock();
        if state.door == Door::Closed {
            return Err(ReadError::Closed { topic: self.topic.clone() });
        }
        let Some(segment) = state.chain.first_segment(at, to) else { return Ok(None) };
        let average_bytes = (segment.info.bytes / segment.info.entries).max(1);
        let fitting = (bytes_left / average_bytes).max(1);
        let last = segment.first.get().saturating_add(fitting - 1).min(segment.last.get());
        let ledger = segment.info.ledger;
        let current = state.current.as_ref().filter(|current| current.writer.id() == ledger);
        let reader = current.map(|current| current.reader.clone());
        Ok(Some(Plan {
            ledger,
            first: segment.first,
            last: EntryId(last),
            ledger_last: EntryId(segment.info.entries - 1),
            reader,
        }))
    }

    /// Why a ledger was not opened. One that the topic has trimmed meanwhile is gone as it should be.
    fn gone(&self, plan: &Plan, error: ReadError) -> ReadError {
        let at = Position::new(plan.ledger, plan.first);
        match error {
            ReadError::Open(OpenError::Record(RecordError::NoSuchLedger { .. }))
                if self.state.lock().chain.offset_of(at).is_some() =>
            {
                let last = Position::new(plan.ledger, plan.ledger_last);
                ReadError::LedgerGone { topic: self.topic.clone(), at, last }
            }
            other => other,
        }
    }

    pub(super) async fn reader(&self, plan: &Plan) -> Result<Arc<LedgerReader>, ReadError> {
        match &plan.reader {
            Some(reader) => Ok(reader.clone()),
            None => {
                self.handles.get(self, plan.ledger).await.map_err(|error| self.gone(plan, error))
            }
        }
    }

    async fn read_ledger(&self, plan: &Plan) -> Result<Vec<(EntryId, Bytes)>, ReadError> {
        let reader = self.reader(plan).await?;
        match reader.read_readable(plan.first, plan.last).await {
            Ok(entries) => Ok(entries.into_iter().map(|entry| (entry.id, entry.payload)).collect()),
            Err(error) => {
                // The next read opens the ledger afresh.
                self.handles.remove(plan.ledger);
                Err(error.into())
            }
        }
    }
}

/// Read handles of closed ledgers, opened once for all who read at the same time.
#[derive(Default)]
pub(super) struct Handles(Mutex<BTreeMap<LedgerId, Arc<OnceCell<Arc<LedgerReader>>>>>);

/// Handles kept. Readers move forward, so that of too many the oldest ledger's is dropped.
const HANDLES_MAX: usize = 64;

impl Handles {
    async fn get(&self, inner: &Inner, ledger: LedgerId) -> Result<Arc<LedgerReader>, ReadError> {
        let cell = self.cell(ledger, OnceCell::new);
        let opened = cell.get_or_try_init(async || {
            let reader = inner.ledgers().open(ledger).await?;
            Ok::<_, ReadError>(Arc::new(reader))
        });
        Ok(opened.await?.clone())
    }

    pub(super) fn insert(&self, ledger: LedgerId, reader: Arc<LedgerReader>) {
        self.cell(ledger, || OnceCell::new_with(Some(reader)));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(super) fn remove(&self, ledger: LedgerId) {
        self.0.lock().remove(&ledger);
    }

    fn cell(
        &self,
        ledger: LedgerId,
        new: impl FnOnce() -> OnceCell<Arc<LedgerReader>>,
    ) -> Arc<OnceCell<Arc<LedgerReader>>> {
        let mut handles = self.0.lock();
        let cell = handles.entry(ledger).or_insert_with(|| Arc::new(new())).clone();
        if handles.len() > HANDLES_MAX {
            let oldest = handles.keys().find(|kept| **kept != ledger).copied();
            oldest.map(|oldest| handles.remove(&oldest));
        }
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managed_ledger::{ManagedLedgerConfig, Retention};
    use crate::testing::{Region, append};

    /// A reader that nobody waits for may be at what is deleted.
    #[tokio::test]
    async fn entries_that_are_trimmed_while_they_are_read_are_not_lost() {
        let region = Region::new();
        let topic = region.topic().await;
        append(&topic, 5).await;
        topic.close().await.unwrap();
        let config = ManagedLedgerConfig { retention: Retention::NONE, ..Default::default() };
        let topic = region.topic_with(config).await;
        let plan = topic.0.plan(Offset::ZERO, topic.end(), u64::MAX).unwrap().unwrap();
        assert_eq!(topic.trim().await, Ok(2));
        let error = topic.0.read_ledger(&plan).await.unwrap_err();
        assert_eq!(error.lost(), None, "{error}");
    }
}
