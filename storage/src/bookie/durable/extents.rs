//! The extents of the entry file. Each is a range of whole blocks, and is free or belongs to one ledger.
//!
//! Deleting a ledger therefore frees whole blocks and moves no other entry.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `extents` | Ledger ID, start | End, and the checksum of the three numbers |
//! | `free` | Start | End. The last row starts at the end of the file and ends at 2^64 - 1. |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use redb::{ReadableTable, Table, TableDefinition, WriteTransaction};

use super::layout::checksum;
use super::turn::Deleted;
use crate::disk::CompanionFile;
use crate::id::LedgerId;

pub(super) const BLOCK_BYTES: u64 = 4096;

const EXTENTS: TableDefinition<'_, (u64, u64), (u64, u32)> = TableDefinition::new("extents");
const FREE: TableDefinition<'_, u64, u64> = TableDefinition::new("free");

/// The `free` table in memory. No two of its ranges touch.
#[derive(Debug, Default)]
pub(super) struct FreeList {
    ends: BTreeMap<u64, u64>,
    /// Length and start.
    by_length: BTreeSet<(u64, u64)>,
    digest: u32,
}

impl FreeList {
    /// Replaces the table by one in which only the space after `length` is free.
    pub(super) fn reset(index: &WriteTransaction, length: u64) -> Result<Self, redb::Error> {
        index.delete_table(FREE)?;
        let mut list = Self::default();
        list.insert(&mut index.open_table(FREE)?, length.next_multiple_of(BLOCK_BYTES)..u64::MAX)?;
        Ok(list)
    }

    /// Reads the table. A damaged one is reset, because trusting it could overwrite entries.
    pub(super) fn load(
        index: &WriteTransaction,
        digest: u32,
        file_length: u64,
    ) -> Result<Self, redb::Error> {
        let mut list = Self::default();
        for row in index.open_table(FREE)?.iter()? {
            let (start, end) = row?;
            list.remember(start.value()..end.value());
        }
        if list.digest == digest {
            return Ok(list);
        }
        tracing::error!("a bookie's list of free space is damaged; that space is not reused");
        Self::reset(index, file_length)
    }

    pub(super) const fn digest(&self) -> u32 {
        self.digest
    }

    /// The length that the file needs.
    pub(super) fn end(&self) -> u64 {
        *self.ends.last_key_value().expect("the space after the file is free").0
    }

    /// The free ranges within the file.
    pub(super) fn holes(&self) -> Vec<Range<u64>> {
        self.ends.iter().take(self.ends.len() - 1).map(|(start, end)| *start..*end).collect()
    }

    /// Takes at least `bytes` from the smallest range that fits, and grows the file if that is the last one.
    pub(super) fn allocate(
        &mut self,
        index: &WriteTransaction,
        file: &CompanionFile,
        bytes: u64,
    ) -> Result<Range<u64>, redb::Error> {
        let (mut table, bytes) = (index.open_table(FREE)?, bytes.next_multiple_of(BLOCK_BYTES));
        let fitting = self.by_length.range((bytes, 0)..).next();
        let &(length, start) = fitting.expect("the space after the file is free");
        let (taken, rest) = (start..start + bytes, start + bytes..start + length);
        if rest.end == u64::MAX {
            file.set_len(taken.end)?;
        }
        self.remove(&mut table, start..rest.end)?;
        if !rest.is_empty() {
            self.insert(&mut table, rest)?;
        }
        Ok(taken)
    }

    /// Like [`allocate`](Self::allocate), for a ledger.
    pub(super) fn assign(
        &mut self,
        index: &WriteTransaction,
        file: &CompanionFile,
        ledger: LedgerId,
        bytes: u64,
    ) -> Result<Range<u64>, redb::Error> {
        let extent = self.allocate(index, file, bytes)?;
        let value = (extent.end, checksum([ledger.get(), extent.start, extent.end]));
        index.open_table(EXTENTS)?.insert((ledger.get(), extent.start), value)?;
        Ok(extent)
    }

    pub(super) fn release(
        &mut self,
        index: &WriteTransaction,
        mut extent: Range<u64>,
    ) -> Result<(), redb::Error> {
        let mut table = index.open_table(FREE)?;
        let before = self.ends.range(..extent.end).next_back().map(|(start, end)| *start..*end);
        match before {
            // It is free already, so its row was outdated.
            Some(before) if before.end > extent.start => return Ok(()),
            Some(before) if before.end == extent.start => {
                extent.start = before.start;
                self.remove(&mut table, before)?;
            }
            _ => {}
        }
        if let Some(&end) = self.ends.get(&extent.end) {
            self.remove(&mut table, extent.end..end)?;
            extent.end = end;
        }
        Ok(self.insert(&mut table, extent)?)
    }

    /// Releases a ledger's extents until `deleted` is full. The extent of a damaged row is never reused.
    pub(super) fn release_ledger(
        &mut self,
        index: &WriteTransaction,
        ledger: LedgerId,
        deleted: &mut Deleted,
    ) -> Result<(), redb::Error> {
        let (mut table, id) = (index.open_table(EXTENTS)?, ledger.get());
        let mut rows = table.extract_if((id, 0)..=(id, u64::MAX), |_, _| true)?;
        while !deleted.is_full()
            && let Some(row) = rows.next()
        {
            let (key, value) = row?;
            let ((_, start), (end, stored)) = (key.value(), value.value());
            deleted.rows += 1;
            if checksum([id, start, end]) == stored {
                self.release(index, start..end)?;
                deleted.add_extent(start..end);
            }
        }
        Ok(())
    }

    fn remember(&mut self, range: Range<u64>) {
        self.ends.insert(range.start, range.end);
        self.by_length.insert((range.end.wrapping_sub(range.start), range.start));
        self.digest = self.digest.wrapping_add(checksum([range.start, range.end]));
    }

    fn insert(
        &mut self,
        table: &mut Table<'_, u64, u64>,
        range: Range<u64>,
    ) -> Result<(), redb::StorageError> {
        table.insert(range.start, range.end)?;
        self.remember(range);
        Ok(())
    }

    fn remove(
        &mut self,
        table: &mut Table<'_, u64, u64>,
        range: Range<u64>,
    ) -> Result<(), redb::StorageError> {
        table.remove(range.start)?;
        self.ends.remove(&range.start);
        self.by_length.remove(&(range.end - range.start, range.start));
        self.digest = self.digest.wrapping_sub(checksum([range.start, range.end]));
        Ok(())
    }
}
