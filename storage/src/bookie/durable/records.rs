//! The `ledgers` table of the index: each ledger's master key, fence and explicit LAC.
//!
//! | Bytes | Field, big-endian |
//! |---|---|
//! | 8 | Ledger ID |
//! | 20 | Master key |
//! | 1 | 0 open, 1 fenced |
//! | 8 | Explicit LAC, or -1 |
//! | 4 | CRC32C of the bytes above |

use std::cmp::Ordering;

use redb::{ReadTransaction, ReadableTable, TableDefinition};

use super::serving::Stop;
use crate::bookie::rules::{Fence, LedgerRecord};
use crate::entry::MasterKey;
use crate::id::{EntryId, LedgerId};
use crate::transport::BookieError;

pub(super) const LEDGERS: TableDefinition<'_, u64, &Row> = TableDefinition::new("ledgers");

pub(super) type Row = [u8; RECORD_BYTES];

const CONTENT_BYTES: usize = 37;
const RECORD_BYTES: usize = CONTENT_BYTES + 4;

/// A ledger's record. It is reported as missing only if both neighbouring rows are intact and in order.
pub(super) fn find(
    table: &impl ReadableTable<u64, &'static Row>,
    ledger: LedgerId,
) -> Result<Option<LedgerRecord>, Stop> {
    let id = ledger.get();
    if let Some(stored) = table.get(id)? {
        return Ok(Some(decode(ledger, stored.value())?));
    }
    let before = table.range(..id)?.next_back().transpose()?;
    let after = table.range(id..)?.next().transpose()?;
    for (found, side) in [(before, Ordering::Less), (after, Ordering::Greater)] {
        if let Some((key, stored)) = found {
            decode(LedgerId(key.value()), stored.value())?;
            if key.value().cmp(&id) != side {
                return Err(BookieError::Io.into());
            }
        }
    }
    Ok(None)
}

/// The ledgers that have a record.
pub(super) fn ledgers(transaction: &ReadTransaction) -> Result<Vec<LedgerId>, redb::Error> {
    let table = transaction.open_table(LEDGERS)?;
    table.iter()?.map(|stored| Ok(LedgerId(stored?.0.value()))).collect()
}

/// The highest of them.
pub(super) fn last_ledger(transaction: &ReadTransaction) -> Result<Option<LedgerId>, redb::Error> {
    Ok(transaction.open_table(LEDGERS)?.last()?.map(|(ledger, _)| LedgerId(ledger.value())))
}

pub(super) fn encode(ledger: LedgerId, record: &LedgerRecord) -> [u8; RECORD_BYTES] {
    let mut bytes = [0; RECORD_BYTES];
    let lac = record.explicit_lac.map_or(-1, |lac| {
        i64::try_from(lac.get()).expect("entry ids stay below 2^63, see EntryId")
    });
    bytes[..8].copy_from_slice(&ledger.get().to_be_bytes());
    bytes[8..28].copy_from_slice(record.key.as_bytes());
    bytes[28] = match record.fence {
        Fence::Open => 0,
        Fence::Fenced => 1,
    };
    bytes[29..CONTENT_BYTES].copy_from_slice(&lac.to_be_bytes());
    let digest = crc32c::crc32c(&bytes[..CONTENT_BYTES]);
    bytes[CONTENT_BYTES..].copy_from_slice(&digest.to_be_bytes());
    bytes
}

/// A record that is damaged, or is another ledger's, is not believed: the fence may be among what was lost.
fn decode(ledger: LedgerId, bytes: &[u8; RECORD_BYTES]) -> Result<LedgerRecord, BookieError> {
    let (content, digest) = bytes.split_at(CONTENT_BYTES);
    if crc32c::crc32c(content).to_be_bytes() != digest || content[..8] != ledger.get().to_be_bytes()
    {
        return Err(BookieError::Io);
    }
    let field = "the fields of a record lie within it";
    let key = MasterKey::from(*content[8..].first_chunk().expect(field));
    let lac = i64::from_be_bytes(*content.last_chunk().expect(field));
    let fence = match content[28] {
        0 => Fence::Open,
        1 => Fence::Fenced,
        _ => return Err(BookieError::Io),
    };
    Ok(LedgerRecord { key, fence, explicit_lac: u64::try_from(lac).ok().map(EntryId) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Password;

    const LEDGER: LedgerId = LedgerId(259);

    #[test]
    fn a_record_reads_back_and_a_flipped_bit_in_it_is_noticed() {
        let key = MasterKey::of(&Password::from("secret"));
        for fence in [Fence::Open, Fence::Fenced] {
            for explicit_lac in [None, Some(EntryId(0)), Some(EntryId(i64::MAX.unsigned_abs()))] {
                let record = LedgerRecord { key, fence, explicit_lac };
                let bytes = encode(LEDGER, &record);
                assert_eq!(decode(LEDGER, &bytes), Ok(record));
                assert_eq!(decode(LedgerId(3), &bytes), Err(BookieError::Io));
                for bit in 0..RECORD_BYTES * 8 {
                    let mut flipped = bytes;
                    flipped[bit / 8] ^= 1 << (bit % 8);
                    let damaged = decode(LEDGER, &flipped);
                    assert_eq!(damaged, Err(BookieError::Io), "bit {bit}");
                }
            }
        }
    }

    #[test]
    fn a_record_has_the_bytes_of_the_table() {
        let key = MasterKey::from([7; 20]);
        let record = LedgerRecord { key, fence: Fence::Fenced, explicit_lac: Some(EntryId(258)) };
        let mut bytes = [7; RECORD_BYTES];
        bytes[..8].copy_from_slice(&[0, 0, 0, 0, 0, 0, 1, 3]);
        bytes[28..37].copy_from_slice(&[1, 0, 0, 0, 0, 0, 0, 1, 2]);
        let digest = crc32c::crc32c(&bytes[..37]).to_be_bytes();
        bytes[37..].copy_from_slice(&digest);
        assert_eq!(encode(LEDGER, &record), bytes);
    }
}
