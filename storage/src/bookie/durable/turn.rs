//! The changes of one commit.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;

use parking_lot::MutexGuard;
use redb::{Table, WriteTransaction};

use super::entry_file::{EntryFile, Space};
use super::held::{self, Given, HELD};
use super::inline;
use super::locations::{self, Key, LOCATIONS, Location};
use super::records::{self, LEDGERS};
use super::serving::Stop;
use super::tables::{INLINE, Stored, rows_of};
use crate::bookie::rules::{self, LedgerRecord, Mode, RecordChange};
use crate::disk::Changed;
use crate::entry::{Digester, Entry, MasterKey};
use crate::id::{EntryId, LedgerId};
use crate::transport::{AddKind, BookieError, RequestBody, ResponseBody};

/// A ledger's entries of one turn get an extent of their own from this size. Fewer go to its tail, whose filler
/// doubles the bytes written.
const EXTENT_BYTES_MIN: u64 = 32 << 10;

/// What is stored and about to be.
type Draft<'t> = Stored<
    't,
    Table<'t, u64, &'static records::Row>,
    Table<'t, Key, &'static [u8]>,
    Table<'t, Key, &'static held::Row>,
>;

/// Changes that become durable together.
pub(super) struct Turn<'t> {
    index: &'t WriteTransaction,
    stored: Draft<'t>,
    space: MutexGuard<'t, Space>,
    mode: Mode,
    /// What is not in `held` yet.
    given: Given,
    /// Entries that are accepted and not written yet.
    pending: BTreeMap<LedgerId, Vec<&'t Entry>>,
    /// The record that the previous request used.
    last_record: Option<(LedgerId, LedgerRecord)>,
    /// Whether the entry file needs a sync.
    has_written: bool,
    /// Whether a replay of the tails would miss a change.
    needs_index_sync: bool,
}

/// What one commit of a deletion has removed, and how much it may.
pub(super) struct Deleted {
    pub(super) rows: usize,
    rows_max: usize,
    pub(super) extents: Vec<Range<u64>>,
    extent_bytes_left: u64,
    pub(super) index_bytes: u64,
}

impl Deleted {
    pub(super) const fn up_to(rows_max: usize, extent_bytes: u64) -> Self {
        Self {
            rows: 0,
            rows_max,
            extents: Vec::new(),
            extent_bytes_left: extent_bytes,
            index_bytes: 0,
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.rows_left() == 0 || self.extent_bytes_left == 0
    }

    const fn rows_left(&self) -> usize {
        self.rows_max.saturating_sub(self.rows)
    }

    pub(super) fn add_extent(&mut self, extent: Range<u64>) {
        self.extent_bytes_left = self.extent_bytes_left.saturating_sub(extent.end - extent.start);
        self.extents.push(extent);
    }

    /// Deletes rows of a ledger, and returns the size of their values.
    fn extract(
        &mut self,
        table: &mut Table<'_, Key, &'static [u8]>,
        ledger: LedgerId,
    ) -> Result<u64, redb::StorageError> {
        let mut bytes = 0;
        for row in table.extract_if(rows_of(ledger), |_, _| true)?.take(self.rows_left()) {
            bytes += row?.1.value().len() as u64;
            self.rows += 1;
        }
        self.index_bytes += bytes;
        Ok(bytes)
    }
}

impl<'t> Turn<'t> {
    pub(super) fn open(
        index: &'t WriteTransaction,
        entries: &'t EntryFile,
        mode: Mode,
    ) -> Result<Self, redb::Error> {
        let stored = Stored {
            ledgers: index.open_table(LEDGERS)?,
            locations: index.open_table(LOCATIONS)?,
            inline: index.open_table(INLINE)?,
            held: index.open_table(HELD)?,
            entries,
        };
        Ok(Self {
            index,
            stored,
            space: entries.space.lock(),
            mode,
            given: Given::default(),
            pending: BTreeMap::new(),
            last_record: None,
            has_written: false,
            needs_index_sync: false,
        })
    }

    /// Carries out a request. Its answer may leave once the turn is durable.
    pub(super) fn apply(
        &mut self,
        ledger: LedgerId,
        body: &'t RequestBody,
    ) -> Result<ResponseBody, Stop> {
        match body {
            RequestBody::Add { entry, key, kind } => self.add(ledger, entry, *key, *kind),
            RequestBody::Read { entry, fence } => {
                self.fence(ledger, *fence)?;
                self.stored.read(ledger, *entry)
            }
            RequestBody::ReadLac { fence, digester } => {
                self.fence(ledger, *fence)?;
                self.stored.last_add_confirmed(ledger, digester)
            }
            RequestBody::WriteLac { lac, key, .. } => {
                self.change(ledger, |record| rules::write_lac(record, *lac, *key))?;
                Ok(ResponseBody::LacWritten)
            }
            RequestBody::WaitLac { .. } => Err(BookieError::BadRequest.into()),
        }
    }

    /// Syncs the entry file, and says how the index must commit.
    pub(super) fn finish(mut self) -> Result<Changed, redb::Error> {
        self.flush()?;
        let entries = self.stored.entries;
        if self.has_written {
            entries.file.sync()?;
        } else if !self.needs_index_sync {
            return Ok(Changed::Nothing);
        }
        if !self.needs_index_sync && self.space.tails.may_defer() {
            return Ok(Changed::Replayable);
        }
        entries.store_layout(self.index, &mut self.space)?;
        Ok(Changed::Something)
    }

    /// A repeated normal add is stored again unless the first is intact; only a CRC32C digest can show that here. A
    /// recovery add always replaces the entry.
    fn add(
        &mut self,
        ledger: LedgerId,
        entry: &'t Entry,
        key: MasterKey,
        kind: AddKind,
    ) -> Result<ResponseBody, Stop> {
        if u32::try_from(entry.size_bytes()).is_err() {
            return Err(BookieError::BadRequest.into());
        }
        let (mode, id) = (self.mode, entry.entry());
        self.change(ledger, |record| rules::add(record, mode, key, kind))?;
        if self.given.note(&self.stored.held, ledger, id)? && kind == AddKind::Normal {
            self.flush()?;
            if self.stored.intact(ledger, id, &Digester::Crc32c)?.is_some() {
                return Ok(ResponseBody::Added);
            }
        }
        self.pending.entry(ledger).or_default().push(entry);
        Ok(ResponseBody::Added)
    }

    fn fence(&mut self, ledger: LedgerId, key: Option<MasterKey>) -> Result<(), Stop> {
        if let Some(key) = key {
            self.change(ledger, |record| rules::fence(record, key))?;
        }
        // The read that follows must see the earlier adds of this turn.
        Ok(self.flush()?)
    }

    fn change(
        &mut self,
        ledger: LedgerId,
        rule: impl FnOnce(Option<&LedgerRecord>) -> Result<RecordChange, BookieError>,
    ) -> Result<(), Stop> {
        let mut record = match self.last_record {
            Some((last, record)) if last == ledger => Some(record),
            _ => self.stored.record(ledger)?,
        };
        if let RecordChange::Write(changed) = rule(record.as_ref())? {
            if record.replace(changed).is_none() {
                self.given.note_ledger(&self.stored.held, ledger)?;
            }
            self.stored.ledgers.insert(ledger.get(), &records::encode(ledger, &changed))?;
            self.needs_index_sync = true;
        }
        self.last_record = record.map(|record| (ledger, record));
        Ok(())
    }

    /// Writes the pending entries and indexes them, without a sync.
    fn flush(&mut self) -> Result<(), redb::Error> {
        for (ledger, entries) in mem::take(&mut self.pending) {
            let written = self.write(ledger, &entries)?;
            locations::insert(&mut self.stored.locations, ledger, &written)?;
            self.has_written = true;
        }
        self.space.output.flush(&self.stored.entries.file)?;
        Ok(self.given.write(&mut self.stored.held)?)
    }

    fn write(
        &mut self,
        ledger: LedgerId,
        entries: &[&Entry],
    ) -> Result<Vec<(EntryId, Location)>, redb::Error> {
        let (file, space) = (&self.stored.entries.file, &mut *self.space);
        let mut written = Vec::with_capacity(entries.len());
        let bytes: u64 = entries.iter().map(|entry| entry.size_bytes() as u64).sum();
        if bytes >= EXTENT_BYTES_MIN {
            self.needs_index_sync = true;
            let mut offset = space.free.assign(self.index, file, ledger, bytes)?.start;
            for entry in entries {
                let location = space.output.put_entry(file, offset, entry)?;
                written.push((entry.entry(), location));
                offset = location.end();
            }
            return Ok(written);
        }
        for (done, entry) in entries.iter().enumerate() {
            if !space.tail_fits(ledger, entry) {
                self.needs_index_sync = true;
                space.open_tail(self.index, file, ledger, &entries[done..])?;
            }
            written.push((entry.entry(), space.append_frame(file, ledger, entry)?));
        }
        Ok(written)
    }

    /// Indexes replayed entries. Returns false if a damaged row of `held` prevented that for some.
    pub(super) fn restore(
        &mut self,
        ledger: LedgerId,
        entries: &[(EntryId, Location)],
    ) -> Result<bool, redb::Error> {
        let mut is_complete = true;
        for (entry, _) in entries {
            is_complete &= Stop::split(self.given.note(&self.stored.held, ledger, *entry))?.is_ok();
            self.has_written = true;
        }
        locations::insert(&mut self.stored.locations, ledger, entries)?;
        Ok(is_complete)
    }

    /// Deletes rows of a ledger until `deleted` is full, and returns whether the ledger is gone.
    ///
    /// Its extents go after the rows that refer to them. Its record goes last, so an interrupted deletion leaves the fence.
    pub(super) fn delete(
        &mut self,
        ledger: LedgerId,
        deleted: &mut Deleted,
    ) -> Result<bool, redb::Error> {
        self.needs_index_sync = true;
        self.space.tails.close(ledger);
        deleted.extract(&mut self.stored.locations, ledger)?;
        let rows_before = deleted.rows;
        let bytes = deleted.extract(&mut self.stored.inline, ledger)?;
        inline::record_freed(self.index, (deleted.rows - rows_before) as u64, bytes)?;
        self.space.free.release_ledger(self.index, ledger, deleted)?;
        if !deleted.is_full() {
            deleted.rows += held::forget(&mut self.stored.held, ledger, deleted.rows_left())?;
        }
        if deleted.is_full() {
            return Ok(false);
        }
        deleted.rows += 1;
        self.stored.ledgers.remove(ledger.get())?;
        self.stored.entries.limbo.write().remove(&ledger);
        Ok(true)
    }
}
