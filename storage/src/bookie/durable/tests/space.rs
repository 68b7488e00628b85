//! The files give back the space of what was deleted.

use super::*;
use crate::bookie::conformance::{ADDED, LEDGER, OTHER, One, add, entry, found, read};

/// The file that stores the entries: the index if they were written in format 3.
const STORES: [&str; 2] = [FILE, ENTRIES];

/// With four small entries, four large ones in each of these ledgers, and `more`.
async fn filled(store: &str, ledgers: &[LedgerId], more: Option<Entry>) -> One<Durable> {
    let mut one = One::new(Durable::new().await);
    for id in 0..4 {
        for &ledger in ledgers {
            assert_eq!(one.ask_of(ledger, add_of(sized(ledger, id, 300_000))).await, ADDED);
        }
        assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
    }
    if let Some(entry) = more {
        assert_eq!(one.ask_of(entry.ledger(), add_of(entry)).await, ADDED);
    }
    if store == FILE {
        format_3::migrate_from(&mut one.kind).await;
    }
    one
}

/// The length of the index, or the bytes of the entry file that are not in a hole.
fn used_bytes(disk: &CrashDisk, store: &str) -> usize {
    let file = disk.content(store).expect("it is there");
    let blocks = file.chunks(4096).filter(|block| store == FILE || **block != [0; 4096]);
    blocks.count() * 4096
}

#[tokio::test]
async fn space_that_was_not_worth_a_compaction_is_returned_when_others_fill_the_disk() {
    let mut one = filled(FILE, &[OTHER, LedgerId(50), LedgerId(51)], None).await;
    let disk = one.kind.disk.clone();
    let bytes = || used_bytes(&disk, FILE);
    one.kind.bookies().delete_ledgers([OTHER]).await.expect("it serves");
    one.kind.restart().await;
    let before = bytes();
    one.kind.disk.say_free(0);
    one.kind.bookies().delete_ledgers([]).await.expect("it serves");
    assert!(bytes() + 1_000_000 < before, "{} of {before} bytes", bytes());
}

#[tokio::test]
async fn opening_compacts_the_index_once_half_of_its_entries_are_deleted() {
    let mut one = filled(FILE, &[OTHER, LedgerId(50), LedgerId(51)], None).await;
    for ledger in [OTHER, LedgerId(50)] {
        one.kind.bookies().delete_ledgers([ledger]).await.expect("it serves");
    }
    one.kind.stop();
    let before = used_bytes(&one.kind.disk, FILE);
    one.kind.start().await;
    assert!(used_bytes(&one.kind.disk, FILE) + 2_000_000 < before);
    assert_eq!(one.ask(read(3)).await, found(3));
    one.kind.stop();
    let counted = opening::opened(&one.kind.disk).read(inline::freed_and_left);
    assert_eq!(counted, Ok(None), "the next opening does not compact again");
}

#[tokio::test]
async fn space_between_other_ledgers_is_returned_by_one_commit() {
    let one = filled(ENTRIES, &[OTHER, LedgerId(50), LedgerId(51)], None).await;
    let disk = &one.kind.disk;
    let (before, syncs) = (used_bytes(disk, ENTRIES), disk.syncs());
    one.kind.bookies().delete_ledgers([OTHER]).await.expect("it serves");
    assert!(used_bytes(disk, ENTRIES) + 1_200_000 < before);
    assert_eq!(disk.syncs() - syncs, 2, "nothing was moved");
}

#[tokio::test]
async fn flipped_bit_costs_no_other_entry_wherever_power_is_lost_after_a_deletion() {
    let payload = &*"y".repeat(20_000).leak();
    for store in STORES {
        for cut in 1.. {
            let mut one = filled(store, &[OTHER], Some(entry(LedgerId(50), 0, payload))).await;
            one.kind.stop();
            let disk = one.kind.disk.clone();
            disk.restart(Unsynced::Lost);
            one.kind.edit(store, |bytes| {
                let at = bytes.windows(16).position(|run| run == [b'y'; 16]).expect("it is stored");
                bytes[at + 100] ^= 1;
            });
            one.kind.start().await;

            let fatal = disk.syncs() + cut;
            disk.cut_at(fatal);
            let deleted = one.kind.bookies().delete_ledgers([OTHER]).await;
            if disk.syncs() < fatal {
                disk.cut_at(u64::MAX);
                assert!(deleted.is_ok());
                assert_eq!(one.ask(add(4, AddKind::Normal)).await, ADDED);
                break;
            }
            one.kind.stop();
            disk.restart(Unsynced::Lost);
            one.kind.start().await;
            assert_eq!(one.ask(read(3)).await, found(3), "{store}, sync {cut}");
        }
    }
}

#[tokio::test]
async fn file_shrinks_after_a_deletion_and_keeps_the_rest_wherever_power_is_lost() {
    for store in STORES {
        let cuts = (1..).flat_map(|cut| [(cut, Unsynced::Lost), (cut, Unsynced::Torn(cut))]);
        for (cut, unsynced) in cuts {
            let mut one = filled(store, &[OTHER], None).await;
            let disk = one.kind.disk.clone();
            let (before, fatal) = (used_bytes(&disk, store), disk.syncs() + cut);
            disk.cut_at(fatal);
            let deleted = one.kind.bookies().delete_ledgers([OTHER]).await;
            let (survived, after) = (disk.syncs() < fatal, used_bytes(&disk, store));

            one.kind.stop();
            disk.restart(unsynced);
            one.kind.start().await;
            for id in 0..4 {
                assert_eq!(one.ask(read(id)).await, found(id), "{store}, sync {cut}, {unsynced:?}");
            }
            if survived {
                assert!(
                    deleted.is_ok() && after < before / 8,
                    "{store}: {after} of {before} bytes"
                );
                break;
            }
        }
    }
}

#[tokio::test]
async fn opening_returns_the_space_that_a_crash_kept_from_being_returned() {
    let mut one = filled(ENTRIES, &[OTHER], None).await;
    one.kind.bookies().delete_ledgers([OTHER]).await.expect("it serves");
    one.kind.crash();
    let before = used_bytes(&one.kind.disk, ENTRIES);
    one.kind.start().await;
    assert!(used_bytes(&one.kind.disk, ENTRIES) < before / 8);
}

/// Adds, deletions and power losses in random order, against a model.
#[tokio::test]
async fn reused_space_never_overwrites_a_stored_entry() {
    for seed in 0..4 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut one = One::new(Durable::new().await);
        let mut model = BTreeMap::<LedgerId, Vec<Entry>>::new();
        for _ in 0..150 {
            let ledger = LedgerId(LEDGER.get() + rng.u64(..5));
            match rng.u8(..12) {
                0 | 1 => {
                    one.kind.bookies().delete_ledgers([ledger]).await.expect("it serves");
                    model.remove(&ledger);
                }
                2 => {
                    let survivor = one.kind.disk.survivor(Unsynced::Torn(rng.u64(..)));
                    one.kind.stop();
                    one.kind.disk = survivor;
                    one.kind.start().await;
                }
                _ => {
                    let stored = model.entry(ledger).or_default();
                    let (first, bytes_max) = (stored.len(), 1 << rng.u8(4..18));
                    let ids = (first as u64..).take(rng.usize(1..6));
                    stored.extend(ids.map(|id| sized(ledger, id, rng.usize(..bytes_max))));
                    one.send(0, ledger, stored[first..].iter().cloned().map(add_of).collect());
                    let answers = one.answers(stored.len() - first).await;
                    assert!(answers.iter().all(|(_, answer)| *answer == ADDED), "seed {seed}");
                }
            }
        }
        for (ledger, stored) in model {
            one.send(0, ledger, (0..stored.len() as u64).map(read).collect());
            for (entry, (_, answer)) in stored.iter().zip(one.answers(stored.len()).await) {
                assert_eq!(answer, Ok(ResponseBody::Entry(entry.clone())), "seed {seed}");
            }
        }
        one.kind.keep_only(LedgerId(99)).await;
        assert_eq!(one.kind.disk.content(ENTRIES).map(|file| file.len()), Some(4096));
    }
}
