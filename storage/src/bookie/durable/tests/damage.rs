//! Entries whose bytes are damaged, in a file that is whole otherwise.

use super::opening::{places, written};
use super::*;
use crate::bookie::conformance::{ADDED, LEDGER, One, add, entry, fence, found, key, lac, read};
use crate::entry::Digester;
use crate::id::EntryId;
use crate::transport::AddKind;

/// Which byte of an entry is damaged: of its ledger's id, of its own, of the LAC in its header, of its payload.
const PARTS: [usize; 4] = [7, 15, 16, 40];

/// A running bookie with entries 0 to 9, a byte of these damaged.
async fn damaged(ids: impl IntoIterator<Item = u64>, part: usize) -> One<Durable> {
    let mut one = written().await;
    damage(&mut one, ids, part).await;
    one
}

async fn damage(one: &mut One<Durable>, ids: impl IntoIterator<Item = u64>, part: usize) {
    one.kind.stop();
    let mut file = one.kind.disk.content(ENTRIES).expect("the file exists");
    for id in ids {
        let copies = places(&file, &entry(LEDGER, id, "payload").to_bytes());
        assert!(!copies.is_empty(), "entry {id} is stored");
        copies.into_iter().for_each(|at| file[at + part] ^= 0xFF);
    }
    one.kind.disk.replace(ENTRIES, file);
    one.kind.start().await;
}

/// It sends what it has or says that it is damaged, and never anything else.
async fn assert_damaged(one: &mut One<Durable>, id: u64, context: &str) {
    match one.ask(read(id)).await {
        Ok(ResponseBody::Entry(sent)) => {
            assert!(
                sent.verified(&Digester::Crc32c, LEDGER, EntryId(id)).is_err(),
                "entry {id}, {context}"
            );
        }
        answer => assert_eq!(answer, Err(BookieError::Damaged), "entry {id}, {context}"),
    }
}

#[tokio::test]
async fn a_damaged_last_entry_keeps_the_ledger_from_nothing_but_its_own_lac() {
    for part in PARTS {
        let context = format!("byte {part}");
        let mut one = damaged([9], part).await;
        assert_eq!(
            one.ask(RequestBody::ReadLac { fence: None, digester: Digester::Crc32c }).await,
            lac(Some(7)),
            "{context}"
        );
        assert_eq!(one.ask(fence()).await, lac(Some(7)), "{context}");
        one.kind.restart().await;
        let normal = one.ask(add(10, AddKind::Normal)).await;
        assert_eq!(normal, Err(BookieError::Fenced), "the fence is durable, {context}");
        assert_damaged(&mut one, 9, &context).await;
        assert_eq!(one.ask(read(8)).await, found(8), "{context}");
        assert_eq!(one.ask(read(10)).await, Err(BookieError::NoSuchEntry), "{context}");
        let other = one.ask_of(LedgerId(8), read(0)).await;
        assert_eq!(other, Err(BookieError::NoSuchLedger), "{context}");
    }
}

#[tokio::test]
async fn a_recovery_s_copy_and_a_second_add_take_the_place_of_a_damaged_one() {
    for part in PARTS {
        for kind in [AddKind::Normal, AddKind::Recovery] {
            for id in [4, 9] {
                let mut one = damaged([id], part).await;
                assert_damaged(&mut one, id, &format!("byte {part}")).await;
                assert_eq!(one.ask(add(id, kind)).await, ADDED);
                one.kind.restart().await;
                assert_eq!(one.ask(read(id)).await, found(id), "byte {part}, {kind:?}");
                assert_eq!(one.ask(fence()).await, lac(Some(8)));
            }
        }
    }
}

#[tokio::test]
async fn a_ledger_without_a_readable_entry_is_fenced_and_tells_the_lac_that_was_told_by_itself() {
    for (told, answer) in [(None, lac(None)), (Some(3), lac(Some(3)))] {
        let mut one = One::new(Durable::new().await);
        for id in 0..10 {
            assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
        }
        if let Some(told) = told {
            let told = RequestBody::WriteLac {
                lac: EntryId(told),
                key: key(""),
                digester: Digester::Crc32c,
            };
            assert_eq!(one.ask(told).await, Ok(ResponseBody::LacWritten));
        }
        damage(&mut one, 0..10, 40).await;
        assert_eq!(one.ask(fence()).await, answer);
        assert_eq!(one.ask(add(10, AddKind::Normal)).await, Err(BookieError::Fenced));
    }
}

#[tokio::test]
async fn a_fencing_read_of_a_damaged_entry_fences_for_good() {
    for part in PARTS {
        let mut one = damaged([9], part).await;
        let read = RequestBody::Read { entry: EntryId(9), fence: Some(key("")) };
        match one.ask(read).await {
            Ok(ResponseBody::Entry(sent)) => {
                assert!(sent.verified(&Digester::Crc32c, LEDGER, EntryId(9)).is_err())
            }
            answer => assert_eq!(answer, Err(BookieError::Damaged)),
        }
        one.kind.restart().await;
        let normal = one.ask(add(10, AddKind::Normal)).await;
        assert_eq!(normal, Err(BookieError::Fenced), "byte {part}");
    }
}
