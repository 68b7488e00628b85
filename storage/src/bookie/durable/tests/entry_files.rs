//! Entry files that are missing, damaged or do not match their index.

use super::opening::{places, written};
use super::*;
use crate::bookie::conformance::{ADDED, LEDGER, OTHER, One, add, found, read};

#[tokio::test]
async fn unusable_entry_file_is_refused_by_name_and_left_as_it_is() {
    let mut one = written().await;
    let content = |one: &One<Durable>| one.kind.disk.content(ENTRIES);
    let other_instance = content(&one);
    one.kind.wipe().await;
    for id in 0..10 {
        assert_eq!(one.ask(add_of(sized(LEDGER, id, 10))).await, ADDED);
    }
    one.kind.stop();
    let older = content(&one);
    one.kind.start().await;
    one.kind.stop();
    let whole = content(&one).expect("the file exists");
    let cases = [
        (None, "is missing or empty"),
        (Some(Vec::new()), "is missing or empty"),
        (Some(whole[..100].to_vec()), "is truncated"),
        (Some(vec![0; whole.len()]), "header is invalid"),
        (older, "older copy"),
        (other_instance, "another bookie or instance ID"),
    ];
    for (file, reason) in cases {
        match file.clone() {
            Some(bytes) => one.kind.disk.replace(ENTRIES, bytes),
            None => one.kind.disk.remove(ENTRIES),
        }
        let error = one.kind.try_start().await.expect_err(reason).to_string();
        assert!([ENTRIES, reason, "bookie renew"].iter().all(|s| error.contains(s)), "{error}");
        one.kind.stop();
        assert!(content(&one) == file, "{reason}");
    }
    one.kind.disk.replace(ENTRIES, whole[..whole.len() - 1].to_vec());
    let error = one.kind.try_start().await.expect_err("a byte is missing").to_string();
    assert!(error.contains("bookie-b1.entries is truncated"), "{error}");
    one.kind.stop();
    one.kind.disk.replace(ENTRIES, whole);
    one.kind.start().await;
    assert_eq!(one.ask(read(9)).await, Ok(ResponseBody::Entry(sized(LEDGER, 9, 10))));
}

#[tokio::test]
async fn overwritten_entries_are_damaged_and_never_absent() {
    for fill in [0, 0xff] {
        let mut one = written().await;
        one.kind.edit(ENTRIES, |file| file[4096..].fill(fill));
        one.kind.start().await;
        for id in 0..10 {
            assert_eq!(one.ask(read(id)).await, Err(BookieError::Damaged));
        }
        assert_eq!(one.ask(read(10)).await, Err(BookieError::NoSuchEntry));
    }
}

#[tokio::test]
async fn damaged_row_of_the_free_list_or_the_extents_frees_no_stored_entry() {
    // The first extent ends at this offset, and entries 0 to 9 follow.
    const END: u64 = 0x11000;
    for is_deleted_first in [false, true] {
        let mut one = One::new(Durable::new().await);
        assert_eq!(one.ask_of(OTHER, add_of(sized(OTHER, 0, 65_000))).await, ADDED);
        for id in 0..10 {
            assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
        }
        if is_deleted_first {
            one.kind.keep_only(LEDGER).await;
        }
        one.kind.stop();
        one.kind.edit(FILE, |file| {
            let ends = places(file, &END.to_le_bytes());
            assert!(!ends.is_empty());
            ends.into_iter().for_each(|at| file[at + 1] ^= 0x20);
        });
        one.kind.start().await;
        one.kind.keep_only(LEDGER).await;
        assert_eq!(one.ask_of(OTHER, add_of(sized(OTHER, 0, 69_000))).await, ADDED);
        for id in 0..10 {
            assert_eq!(one.ask(read(id)).await, found(id), "{is_deleted_first}");
        }
    }
}
