//! The `locations` table: where each entry is in the entry file.
//!
//! The key is the ledger ID and the entry ID divided by 128. The value lists the entries of that group that the bookie
//! stores, and ends with a CRC32C (4 bytes) of the key's two numbers and the list.
//!
//! | Bytes | Field of a list item, big-endian |
//! |---|---|
//! | 1 | Entry ID modulo 128 |
//! | 8 | Offset |
//! | 4 | Length |

use redb::{ReadableTable, Table, TableDefinition};

use super::layout::checksum;
use crate::id::{EntryId, LedgerId};

pub(super) const LOCATIONS: TableDefinition<'_, Key, &[u8]> = TableDefinition::new("locations");

pub(super) type Key = (u64, u64);

/// Two full rows fit into a page.
pub(super) const GROUP_ENTRIES: usize = 128;
const ITEM_BYTES: usize = 13;

/// An entry's bytes in the entry file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) offset: u64,
    pub(super) bytes: u32,
}

impl Location {
    pub(super) const fn end(self) -> u64 {
        self.offset + self.bytes as u64
    }
}

/// One row. A damaged row reads as empty; the `held` table then shows that its entries are damaged and not absent.
#[derive(Debug)]
pub(super) struct Group {
    key: Key,
    locations: [Option<Location>; GROUP_ENTRIES],
}

impl Group {
    pub(super) fn load(
        table: &impl ReadableTable<Key, &'static [u8]>,
        ledger: LedgerId,
        entry: EntryId,
    ) -> Result<Self, redb::StorageError> {
        let key = key(ledger, entry);
        let mut group = Self { key, locations: [None; GROUP_ENTRIES] };
        if let Some(row) = table.get(key)?
            && let Some((list, stored)) = row.value().split_last_chunk()
            && group.checksum(list) == *stored
        {
            for item in list.as_chunks::<ITEM_BYTES>().0 {
                let field = "the field is in the item";
                group.locations[usize::from(item[0]) % GROUP_ENTRIES] = Some(Location {
                    offset: u64::from_be_bytes(*item[1..].first_chunk().expect(field)),
                    bytes: u32::from_be_bytes(*item.last_chunk().expect(field)),
                });
            }
        }
        Ok(group)
    }

    pub(super) fn covers(&self, ledger: LedgerId, entry: EntryId) -> bool {
        self.key == key(ledger, entry)
    }

    pub(super) const fn get(&self, entry: EntryId) -> Option<Location> {
        self.locations[slot(entry)]
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(GROUP_ENTRIES * ITEM_BYTES + 4);
        for (slot, location) in (0..=u8::MAX).zip(&self.locations) {
            if let Some(Location { offset, bytes }) = location {
                let mut item = [slot; ITEM_BYTES];
                item[1..9].copy_from_slice(&offset.to_be_bytes());
                item[9..].copy_from_slice(&bytes.to_be_bytes());
                row.extend_from_slice(&item);
            }
        }
        row.extend(self.checksum(&row));
        row
    }

    fn checksum(&self, list: &[u8]) -> [u8; 4] {
        crc32c::crc32c_append(checksum(self.key.into()), list).to_be_bytes()
    }
}

/// Stores locations. Of two for one entry, the later one counts.
pub(super) fn insert(
    table: &mut Table<'_, Key, &'static [u8]>,
    ledger: LedgerId,
    entries: &[(EntryId, Location)],
) -> Result<(), redb::StorageError> {
    for run in entries.chunk_by(|a, b| key(ledger, a.0) == key(ledger, b.0)) {
        let mut group = Group::load(table, ledger, run[0].0)?;
        for (entry, location) in run {
            group.locations[slot(*entry)] = Some(*location);
        }
        table.insert(group.key, group.encode().as_slice())?;
    }
    Ok(())
}

const fn key(ledger: LedgerId, entry: EntryId) -> Key {
    (ledger.get(), entry.get() / GROUP_ENTRIES as u64)
}

const fn slot(entry: EntryId) -> usize {
    (entry.get() % GROUP_ENTRIES as u64) as usize
}
