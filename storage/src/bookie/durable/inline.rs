//! Returns the space of deleted entries of format 3, which are in the index.
//!
//! New entries cannot reuse those pages, and only a compaction of the whole index frees them. The `inline_freed` table
//! counts the rows and bytes deleted since the last one. It only decides when to compact, so it has no checksum.

use redb::{
    ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, TableError,
    WriteTransaction,
};

use super::tables::INLINE;
use crate::disk::{Changed, DatabaseFile, FileError};

const FREED: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("inline_freed");

/// Less is not worth the syncs of a compaction.
pub(super) const FREED_BYTES_MIN: u64 = 1 << 20;

pub(super) fn record_freed(
    index: &WriteTransaction,
    rows: u64,
    bytes: u64,
) -> Result<(), redb::Error> {
    if rows > 0 {
        let mut table = index.open_table(FREED)?;
        let before = table.get(())?.map_or((0, 0), |row| row.value());
        table.insert((), (before.0.saturating_add(rows), before.1.saturating_add(bytes)))?;
    }
    Ok(())
}

/// The numbers of deleted and remaining entries, if a compaction would return enough.
pub(super) fn freed_and_left(index: &ReadTransaction) -> Result<Option<(u64, u64)>, redb::Error> {
    let (rows, bytes) = match index.open_table(FREED) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?.get(())?.map_or((0, 0), |row| row.value()),
    };
    let left = index.open_table(INLINE)?.len()?;
    Ok((bytes >= FREED_BYTES_MIN).then_some((rows, left)))
}

/// Compacts the index. A failed compaction is not repeated before more is deleted.
pub(super) fn compact(index: &DatabaseFile) -> Result<(), FileError> {
    let compacted = index.compact();
    let reset = index.change(|index| match index.delete_table(FREED)? {
        true => Ok(((), Changed::Something)),
        false => Ok(((), Changed::Nothing)),
    });
    compacted.and(reset)
}

/// Compacts once half of the entries are deleted. No request waits for a bookie that is still opening.
pub(super) fn compact_at_opening(index: &DatabaseFile) -> Result<(), FileError> {
    match index.read(freed_and_left)? {
        Some((freed, left)) if freed >= left => {
            tracing::info!(file = %index.path().display(), "compacting the index");
            compact(index)
        }
        _ => Ok(()),
    }
}
