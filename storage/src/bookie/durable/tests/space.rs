//! A file gives back the space of what was deleted.

use std::sync::LazyLock;

use super::*;
use crate::bookie::conformance::{ADDED, OTHER, One, add, entry, found, key, read};
use crate::fault::Unsynced;
use crate::transport::AddKind;

/// With four small entries, and four large ones in each of these ledgers.
async fn filled(ledgers: &[LedgerId]) -> One<Durable> {
    static PAYLOAD: LazyLock<String> = LazyLock::new(|| "x".repeat(300_000));
    let (mut one, kind) = (One::new(Durable::new().await), AddKind::Normal);
    for id in 0..4 {
        for &ledger in ledgers {
            let large = RequestBody::Add { entry: entry(ledger, id, &PAYLOAD), key: key(""), kind };
            assert_eq!(one.ask_of(ledger, large).await, ADDED);
        }
        assert_eq!(one.ask(add(id, kind)).await, ADDED);
    }
    one
}

#[tokio::test]
async fn space_that_was_not_worth_a_compaction_is_returned_when_others_fill_the_disk() {
    let one = filled(&[OTHER, LedgerId(50), LedgerId(51)]).await;
    let bytes = || one.kind.disk.content(FILE).expect("it is there").len();
    one.kind.bookies().delete_ledgers([OTHER]).await.expect("it serves");
    let before = bytes();
    one.kind.disk.say_free(0);
    one.kind.bookies().delete_ledgers([]).await.expect("it serves");
    assert!(bytes() + 1_000_000 < before, "{} of {before} bytes", bytes());
}

#[tokio::test]
async fn flipped_bit_costs_no_other_entry_wherever_power_is_lost_after_a_deletion() {
    let (ledger, payload) = (LedgerId(50), &*"y".repeat(20_000).leak());
    for cut in 1.. {
        let mut one = filled(&[OTHER]).await;
        let (entry, kind) = (entry(ledger, 0, payload), AddKind::Normal);
        assert_eq!(one.ask_of(ledger, RequestBody::Add { entry, key: key(""), kind }).await, ADDED);
        one.kind.stop();
        let disk = one.kind.disk.clone();
        disk.restart(Unsynced::Lost);
        let mut bytes = disk.content(FILE).expect("it is there");
        let at = bytes.windows(16).position(|run| run == [b'y'; 16]).expect("it is stored");
        bytes[at + 100] ^= 1;
        disk.replace(FILE, bytes);
        one.kind.start().await;

        let fatal = disk.syncs() + cut;
        disk.cut_at(fatal);
        let deleted = one.kind.bookies().delete_ledgers([OTHER]).await;
        if disk.syncs() < fatal {
            disk.cut_at(u64::MAX);
            assert!(deleted.is_ok());
            return assert_eq!(one.ask(add(4, kind)).await, ADDED);
        }
        one.kind.stop();
        disk.restart(Unsynced::Lost);
        one.kind.start().await;
        assert_eq!(one.ask(read(3)).await, found(3), "sync {cut}");
    }
}

#[tokio::test]
async fn file_shrinks_after_a_deletion_and_keeps_the_rest_wherever_power_is_lost() {
    for (cut, unsynced) in (1..).flat_map(|cut| [(cut, Unsynced::Lost), (cut, Unsynced::Torn(cut))])
    {
        let mut one = filled(&[OTHER]).await;
        let disk = one.kind.disk.clone();
        let bytes = || disk.content(FILE).expect("it is there").len();
        let (before, fatal) = (bytes(), disk.syncs() + cut);
        disk.cut_at(fatal);
        let deleted = one.kind.bookies().delete_ledgers([OTHER]).await;
        let (survived, after) = (disk.syncs() < fatal, bytes());

        one.kind.stop();
        disk.restart(unsynced);
        one.kind.start().await;
        for id in 0..4 {
            assert_eq!(one.ask(read(id)).await, found(id), "sync {cut}, {unsynced:?}");
        }
        if survived {
            assert!(deleted.is_ok() && after < before / 8, "{after} of {before} bytes");
            return;
        }
    }
}
