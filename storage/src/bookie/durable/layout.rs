//! The single row of the `layout` table, which guards the tables that an opening reads whole.
//!
//! | Bytes | Field, big-endian |
//! |---|---|
//! | 4 | Digest of the `free` table |
//! | 4 | Digest of the `tails` table |
//! | 8 each | IDs of the ledgers in limbo |
//! | 4 | CRC32C of the bytes above |
//!
//! A table's digest is the wrapping sum of the [checksums](checksum) of its rows. It reveals a changed, hidden or
//! outdated row.

use std::collections::BTreeSet;

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use crate::id::LedgerId;

const LAYOUT: TableDefinition<'_, (), &[u8]> = TableDefinition::new("layout");

#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) free: u32,
    pub(super) tails: u32,
    pub(super) limbo: BTreeSet<LedgerId>,
}

impl Layout {
    pub(super) fn load(index: &WriteTransaction) -> Result<Self, redb::Error> {
        let table = index.open_table(LAYOUT)?;
        let layout = table.get(())?.and_then(|row| Self::decode(row.value()));
        layout.ok_or_else(|| redb::Error::Corrupted("its layout is invalid".into()))
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let (content, checksum) = row.split_last_chunk()?;
        let (free, rest) = content.split_first_chunk()?;
        let (tails, limbo) = rest.split_first_chunk()?;
        let limbo = limbo.as_chunks().0.iter().map(|id| LedgerId(u64::from_be_bytes(*id)));
        (crc32c::crc32c(content) == u32::from_be_bytes(*checksum)).then(|| Self {
            free: u32::from_be_bytes(*free),
            tails: u32::from_be_bytes(*tails),
            limbo: limbo.collect(),
        })
    }

    pub(super) fn store(&self, index: &WriteTransaction) -> Result<(), redb::Error> {
        let mut row = [self.free.to_be_bytes(), self.tails.to_be_bytes()].concat();
        row.extend(self.limbo.iter().flat_map(|ledger| ledger.get().to_be_bytes()));
        row.extend(crc32c::crc32c(&row).to_be_bytes());
        index.open_table(LAYOUT)?.insert((), row.as_slice())?;
        Ok(())
    }
}

/// The CRC32C of big-endian numbers.
pub(super) fn checksum<const N: usize>(numbers: [u64; N]) -> u32 {
    crc32c::crc32c(numbers.map(u64::to_be_bytes).as_flattened())
}
