//! Damage on purpose, so that one can see the audit catch it.
//!
//! Every replica is changed and gets a valid digest, so that only the audit can detect it.

use bytes::Bytes;
use georepl::cursor::Position;
use georepl::storage::{Digester, Entry, EntryId, MemoryBookies};

use crate::cli::args::Damage;

/// Damages the entry at `at`, and the one after it unless it is only lost. Returns a description.
///
/// # Panics
/// When one of them is not there.
pub(crate) fn plant(bookies: &MemoryBookies, at: Position, damage: Damage) -> String {
    let Position { ledger, entry } = at;
    let next = Position::new(ledger, entry.next());
    match damage {
        Damage::Lost => {
            for bookie in bookies.ids() {
                bookies.remove_entry(&bookie, ledger, entry);
            }
            format!("removed {at} from every bookie")
        }
        Damage::Doubled => {
            replace(bookies, next, &payload(bookies, at));
            format!("overwrote {next} with {at}")
        }
        Damage::Swapped => {
            let (first, second) = (payload(bookies, at), payload(bookies, next));
            replace(bookies, at, &second);
            replace(bookies, next, &first);
            format!("swapped {at} and {next}")
        }
    }
}

fn payload(bookies: &MemoryBookies, at: Position) -> Bytes {
    let mut copies =
        bookies.ids().filter_map(|bookie| copy(bookies.entries(&bookie, at.ledger), at.entry));
    copies.next().expect("the entry to damage is there").into_payload()
}

fn replace(bookies: &MemoryBookies, at: Position, payload: &Bytes) {
    let Position { ledger, entry } = at;
    for bookie in bookies.ids() {
        if let Some(old) = copy(bookies.entries(&bookie, ledger), entry) {
            let new = Entry::seal(
                &Digester::Crc32c,
                ledger,
                entry,
                old.lac(),
                old.length(),
                payload.clone(),
            );
            bookies.replace_entry(&bookie, ledger, new);
        }
    }
}

fn copy(copies: Vec<Entry>, entry: EntryId) -> Option<Entry> {
    copies.into_iter().find(|copy| copy.entry() == entry)
}
