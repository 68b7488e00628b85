//! The rows of the metadata's database, below all that looks after them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use redb::{
    Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, Value,
    WriteTransaction,
};

const VALUES: TableDefinition<'_, &[u8], (u64, u32, &[u8])> = TableDefinition::new("values");
const KEYS: TableDefinition<'_, &[u8], u64> = TableDefinition::new("keys");

/// The bytes of a key and of its value.
type Row = [Vec<u8>; 2];

/// A bit that has flipped in a file that was whole.
struct Flipped<'a> {
    whole: &'a [u8],
    at: usize,
    bit: u8,
}

/// Puts the row in which a bit of the whole file has flipped back to what it was, wherever it lies now. False, and nothing
/// is changed, if there is none, or the database does not open.
pub(super) fn mend(file: &Path, whole: &Path, at: usize, bit: u8) -> bool {
    let bytes = std::fs::read(whole).expect("it is there");
    let flipped = Flipped { whole: &bytes, at, bit };
    // Opening it writes to it.
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let copy = directory.path().join("copy");
    std::fs::copy(whole, &copy).expect("there is room");
    let whole = Database::open(copy).expect("it is whole");
    let whole_rows = whole.begin_read().expect("it is whole");
    // The database panics on some damage of its own structures.
    let mended = catch_unwind(AssertUnwindSafe(|| -> Result<bool, redb::Error> {
        let database = Database::open(file)?;
        let change = database.begin_write()?;
        let mended = mend_in(VALUES, &change, &whole_rows, &flipped)?
            | mend_in(KEYS, &change, &whole_rows, &flipped)?;
        if mended {
            change.commit()?
        } else {
            change.abort()?
        }
        Ok(mended)
    }));
    matches!(mended, Ok(Ok(true)))
}

fn mend_in<V: Value + 'static>(
    table: TableDefinition<'_, &'static [u8], V>,
    change: &WriteTransaction,
    whole: &ReadTransaction,
    flipped: &Flipped<'_>,
) -> Result<bool, redb::Error> {
    let mut rows = rows(&change.open_table(table)?)?;
    let mut mended = false;
    for row in self::rows(&whole.open_table(table)?)? {
        for damaged in flipped.forms_of(&row) {
            for found in rows.iter_mut().filter(|found| **found == damaged) {
                found.clone_from(&row);
                mended = true;
            }
        }
    }
    if mended {
        // A row whose key was another one is out of its place, and would not be found.
        change.delete_table(table)?;
        let mut table = change.open_table(table)?;
        for [key, value] in &rows {
            table.insert(&key[..], V::from_bytes(value))?;
        }
    }
    Ok(mended)
}

fn rows<V: Value + 'static>(
    table: &impl ReadableTable<&'static [u8], V>,
) -> Result<Vec<Row>, redb::Error> {
    let rows = table.iter()?.map(|row| {
        let (key, value) = row?;
        Ok([key.value().to_vec(), V::as_bytes(&value.value()).as_ref().to_vec()])
    });
    rows.collect()
}

impl Flipped<'_> {
    /// What it makes of a row, if it lies in the row's key or value.
    fn forms_of<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = Row> + 'a {
        (0..row.len()).flat_map(move |part| {
            let bytes = &row[part];
            let offsets = (0..bytes.len().min(self.at + 1))
                .filter(|offset| self.whole[self.at - offset..].starts_with(bytes));
            offsets.map(move |offset| {
                let mut damaged = row.clone();
                damaged[part][offset] ^= self.bit;
                damaged
            })
        })
    }
}
