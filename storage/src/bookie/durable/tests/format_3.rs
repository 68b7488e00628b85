//! Bookies of format 3, whose entries are in the index.
//!
//! The compatibility suite migrates files that the release wrote. These tests convert a current bookie back.

use redb::{ReadableTable, TableHandle};

use super::locations::{Group, LOCATIONS};
use super::opening::{opened, places, written};
use super::tables::INLINE;
use super::*;
use crate::bookie::conformance::{ADDED, LEDGER, add, entry, fence, found, lac, read};

/// Stops the bookie, converts its files to format 3 and starts it.
pub(super) async fn migrate_from(durable: &mut Durable) {
    convert(durable);
    durable.start().await;
}

/// Leaves the bookie stopped, with the files that a migration produces. It does not consult the metadata store.
pub(super) fn move_entries_into_index(durable: &mut Durable) {
    convert(durable);
    let index = opened(&durable.disk);
    let instance = index.meta("instance").and_then(|instance| instance.parse().ok());
    let entries =
        entry_file::EntryFile::new(&index, &b1(), Instance(instance.expect("it has one")));
    entries.create(1).expect("the disk works");
    index.set_meta_with([("format", "4".into())], tables::create).expect("the disk works");
}

fn convert(durable: &mut Durable) {
    durable.stop();
    let bytes = durable.disk.content(ENTRIES).expect("the file exists");
    let index = opened(&durable.disk);
    let converted = index.set_meta_with([("format", "3".into())], |index| {
        let (locations, mut inline) = (index.open_table(LOCATIONS)?, index.open_table(INLINE)?);
        for row in locations.iter()? {
            let (ledger, group) = row?.0.value();
            let first = group * ROW_STRIDE;
            let group = Group::load(&locations, LedgerId(ledger), EntryId(first))?;
            for id in first..first + ROW_STRIDE {
                if let Some(at) = group.get(EntryId(id)) {
                    inline.insert((ledger, id), &bytes[at.offset as usize..at.end() as usize])?;
                }
            }
        }
        drop((locations, inline));
        for table in index.list_tables()?.collect::<Vec<_>>() {
            if !["meta", "ledgers", "entries", "held"].contains(&table.name()) {
                index.delete_table(table)?;
            }
        }
        Ok(())
    });
    converted.expect("the disk works");
    drop(index);
    durable.disk.remove(ENTRIES);
}

#[tokio::test]
async fn open_ledger_of_format_3_continues_in_the_entry_file() {
    let mut one = written().await;
    migrate_from(&mut one.kind).await;
    for id in 8..12 {
        assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
    }
    one.kind.crash();
    let stored = one.kind.disk.content(ENTRIES).expect("the file exists");
    assert_eq!(places(&stored, b"payload").len(), 2, "8 and 9 were stored already");
    one.kind.start().await;
    one.send(0, LEDGER, (0..13).map(read).collect());
    let expected = (0..12).map(found).chain([Err(BookieError::NoSuchEntry)]);
    assert_eq!(one.answers(13).await, (0..).zip(expected).collect::<Vec<_>>());
    assert_eq!(one.ask(fence()).await, lac(Some(10)));
    one.kind.stop();
    assert_eq!(opened(&one.kind.disk).meta("format").as_deref(), Some("4"));
}

#[tokio::test]
async fn damaged_entry_of_format_3_is_reported_and_repaired() {
    for kind in [AddKind::Normal, AddKind::Recovery] {
        let mut one = written().await;
        migrate_from(&mut one.kind).await;
        one.kind.stop();
        one.kind.edit(FILE, |file| {
            for at in places(file, &entry(LEDGER, 9, "payload").to_bytes()) {
                file[at + 15] ^= 1;
            }
        });
        one.kind.start().await;
        assert_eq!(one.ask(read(9)).await, Err(BookieError::Damaged));
        assert_eq!(one.ask(add(9, kind)).await, ADDED);
        one.kind.restart().await;
        assert_eq!(one.ask(read(9)).await, found(9));
    }
}
