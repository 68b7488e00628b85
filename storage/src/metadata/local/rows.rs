//! The tables of a metadata file.
//!
//! | table | key | value |
//! |---|---|---|
//! | `values` | path | version, digest, bytes |
//! | `keys` | path | version |
//! | `counters` | `version`, `ledger`, `acknowledged` | count, digest |
//!
//! redb verifies its checksums only when the file opens. A commit can copy a page that was damaged later, and give it a
//! valid checksum. The digests reveal such a changed row, and the redundant table `keys` reveals a hidden one.

use bytes::Bytes;
use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use super::state::{Content, Counters};
use crate::metadata::exchange::Version;
use crate::metadata::store::Versioned;

// Keys are bytes, because redb panics on invalid UTF-8.
const VALUES: TableDefinition<'_, &[u8], (u64, u32, &[u8])> = TableDefinition::new("values");
const KEYS: TableDefinition<'_, &[u8], u64> = TableDefinition::new("keys");
const COUNTERS: TableDefinition<'_, &str, (u64, u32)> = TableDefinition::new("counters");

/// Reads and verifies every row.
pub(super) fn read(transaction: &ReadTransaction) -> Result<Content, redb::Error> {
    let corrupt = |what: &str| redb::Error::Corrupted(format!("{what} is corrupt"));
    let (values, keys) = (transaction.open_table(VALUES)?, transaction.open_table(KEYS)?);
    let (mut content, mut index) = (Content::default(), keys.iter()?);
    for row in values.iter()? {
        let (key, row) = row?;
        let key = str::from_utf8(key.value()).map_err(|_| corrupt("a key"))?;
        let (version, digest, value) = row.value();
        let is_indexed = index.next().transpose()?.is_some_and(|(indexed, its_version)| {
            (indexed.value(), its_version.value()) == (key.as_bytes(), version)
        });
        if !is_indexed || digest != digest_of(key, version, value) {
            return Err(corrupt(&format!("the row of {key}")));
        }
        let value = Versioned { value: Bytes::copy_from_slice(value), version: Version(version) };
        content.keys.insert(key.to_owned(), value);
    }
    if index.next().is_some() {
        return Err(corrupt("the table of values"));
    }
    let counters = transaction.open_table(COUNTERS)?;
    let count = |name: &str| match counters.get(name)?.map(|stored| stored.value()) {
        Some((count, digest)) if digest == digest_of(name, count, &[]) => Ok(count),
        _ => Err(corrupt(&format!("the counter {name}"))),
    };
    // Formats 3 and 4 lack this counter.
    let acknowledged = counters.get("acknowledged")?.map_or(Ok(0), |_| count("acknowledged"))?;
    content.counters =
        Counters { version: count("version")?, ledger: count("ledger")?, acknowledged };
    Ok(content)
}

/// Makes the counters and these keys equal to the content. Creates the tables if they are missing.
pub(super) fn write<'k>(
    transaction: &WriteTransaction,
    content: &Content,
    keys: impl IntoIterator<Item = &'k String>,
) -> Result<(), redb::Error> {
    let (mut values, mut index) = (transaction.open_table(VALUES)?, transaction.open_table(KEYS)?);
    for key in keys {
        if let Some(Versioned { value, version: Version(version) }) = content.keys.get(key) {
            values.insert(key.as_bytes(), (*version, digest_of(key, *version, value), &**value))?;
            index.insert(key.as_bytes(), version)?;
        } else {
            values.remove(key.as_bytes())?;
            index.remove(key.as_bytes())?;
        }
    }
    let mut counters = transaction.open_table(COUNTERS)?;
    let Counters { version, ledger, acknowledged } = content.counters;
    for (name, count) in [("version", version), ("ledger", ledger), ("acknowledged", acknowledged)]
    {
        counters.insert(name, (count, digest_of(name, count, &[])))?;
    }
    Ok(())
}

/// CRC32C over the number and the length of the key (8 bytes each, big-endian), the key, and the value.
fn digest_of(key: &str, number: u64, value: &[u8]) -> u32 {
    let head = [number.to_be_bytes(), (key.len() as u64).to_be_bytes()];
    let head = crc32c::crc32c(head.as_flattened());
    crc32c::crc32c_append(crc32c::crc32c_append(head, key.as_bytes()), value)
}
