//! Small adds, which take one sync and are replayed after a crash.

use super::opening::places;
use super::tails::FILLER;
use super::*;
use crate::bookie::conformance::{ADDED, LEDGER, OTHER, One, add, entry, fence, found, lac, read};
use crate::fault::DiskFault;

/// A bookie that crashed with entries 0 to 2. Its index has only entry 0.
async fn crashed(last: &Entry) -> One<Durable> {
    let mut one = One::new(Durable::new().await);
    for entry in [entry(LEDGER, 0, "payload"), entry(LEDGER, 1, "payload"), last.clone()] {
        assert_eq!(one.ask(add_of(entry)).await, ADDED);
    }
    one.kind.crash();
    one
}

/// The offset of an entry's frame.
fn frame_of(file: &[u8], entry: &Entry) -> usize {
    let [at] = places(file, &entry.to_bytes())[..] else { panic!("it is stored once") };
    at - FILLER.len()
}

#[tokio::test]
async fn small_add_takes_one_sync_and_a_fence_syncs_the_index() {
    let mut one = One::new(Durable::new().await);
    assert_eq!(one.ask(add(0, AddKind::Normal)).await, ADDED);
    let before = one.kind.disk.syncs();
    for id in 1..=20 {
        assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
    }
    // redb syncs once more when its file grows.
    assert!((20..=21).contains(&(one.kind.disk.syncs() - before)));
    one.send(0, LEDGER, vec![add(21, AddKind::Normal), fence()]);
    assert_eq!(one.answers(2).await, [(0, ADDED), (1, lac(Some(20)))]);
    one.kind.crash();
    one.kind.start().await;
    assert_eq!(one.ask(add(22, AddKind::Normal)).await, Err(BookieError::Fenced));
    assert_eq!(one.ask(read(21)).await, found(21));
}

#[tokio::test]
async fn damage_to_the_last_frame_is_never_taken_for_a_torn_write() {
    let last = sized(LEDGER, 2, 1_500);
    let flips = (0..72).step_by(3).chain([700, 1_567]).map(|at| (at..at + 1, None));
    let fills = [0..32, 0..512, 320..832, 832..1_568, 0..1_568];
    let fills = fills.into_iter().flat_map(|range| [(range.clone(), Some(0)), (range, Some(0xff))]);
    for (range, fill) in flips.chain(fills) {
        let mut one = crashed(&last).await;
        one.kind.edit(ENTRIES, |file| {
            let frame = frame_of(file, &last);
            file[frame..][range.clone()].iter_mut().for_each(|b| *b = fill.unwrap_or(*b ^ 1));
        });
        // The second opening no longer has the tail.
        for _ in 0..2 {
            one.kind.restart().await;
            assert_eq!(one.ask(read(1)).await, found(1));
            match one.ask(read(2)).await {
                // One flipped bit in the frame's header is corrected.
                answer if fill.is_none() && range.start < FILLER.len() => {
                    assert_eq!(answer, Ok(ResponseBody::Entry(last.clone())));
                }
                Ok(ResponseBody::Entry(damaged)) => assert_ne!(damaged, last),
                Err(BookieError::Damaged | BookieError::Io) => {}
                answer => panic!("{answer:?} after {fill:?} at {range:?}"),
            }
        }
    }
}

#[tokio::test]
async fn unwritten_cell_anywhere_in_the_last_frame_is_a_torn_write() {
    let last = sized(LEDGER, 2, 200);
    for cell in 0..9 {
        let mut one = crashed(&last).await;
        one.kind.edit(ENTRIES, |file| {
            let at = frame_of(file, &last) + cell * FILLER.len();
            file[at..][..FILLER.len()].copy_from_slice(FILLER);
        });
        one.kind.start().await;
        assert_eq!(one.ask(read(1)).await, found(1));
        assert_eq!(one.ask(read(2)).await, Err(BookieError::NoSuchEntry), "cell {cell}");
        // A shorter frame in the same place would be followed by the rest of the torn one.
        assert_eq!(one.ask(add(2, AddKind::Normal)).await, ADDED);
        one.kind.crash();
        one.kind.start().await;
        assert_eq!(one.ask(read(2)).await, found(2));
        assert_eq!(one.ask(read(3)).await, Err(BookieError::NoSuchEntry), "cell {cell}");
    }
}

#[tokio::test]
async fn damage_to_the_first_unused_cell_costs_nothing() {
    let last = entry(LEDGER, 2, "payload");
    let mut one = crashed(&last).await;
    one.kind.edit(ENTRIES, |file| {
        let unused = frame_of(file, &last) + 3 * FILLER.len();
        file[unused..][..FILLER.len()].fill(0);
    });
    one.kind.start().await;
    assert_eq!(one.ask(read(2)).await, found(2));
    assert_eq!(one.ask(read(3)).await, Err(BookieError::NoSuchEntry));
}

#[tokio::test]
async fn payload_that_looks_like_filler_is_replayed() {
    // The entry's header and digest take 36 bytes.
    let payload = [&[0; 28][..], &FILLER.repeat(40)].concat().into();
    let last = Entry::seal(&Digester::Crc32c, LEDGER, EntryId(2), None, 0, payload);
    let mut one = crashed(&last).await;
    one.kind.start().await;
    assert_eq!(one.ask(read(2)).await, Ok(ResponseBody::Entry(last)));
}

#[tokio::test]
async fn damaged_frame_header_puts_only_its_ledger_in_limbo_until_it_is_deleted() {
    let mut one = crashed(&entry(LEDGER, 2, "payload")).await;
    one.kind.edit(ENTRIES, |file| {
        let at = frame_of(file, &entry(LEDGER, 1, "payload"));
        file[at] ^= 0xff;
    });
    one.kind.start().await;
    assert_eq!(one.ask(read(0)).await, found(0));
    assert_eq!(one.ask(read(2)).await, Err(BookieError::Io));
    assert_eq!(one.ask_of(OTHER, read(0)).await, Err(BookieError::NoSuchLedger));
    assert_eq!(one.ask(fence()).await, lac(None));
    assert_eq!(one.ask(add(1, AddKind::Recovery)).await, ADDED);
    assert_eq!(one.ask(read(1)).await, found(1));
    one.kind.keep_only(OTHER).await;
    assert_eq!(one.ask(read(2)).await, Err(BookieError::NoSuchLedger));
}

#[tokio::test]
async fn damaged_list_of_tails_never_hides_an_entry() {
    let mut one = crashed(&entry(LEDGER, 2, "payload")).await;
    one.kind.edit(FILE, |file| {
        // The tail's row: after the first frame, up to the end of the second block.
        let rows = places(file, [4096 + 96, 8192].map(u64::to_le_bytes).as_flattened());
        assert!(!rows.is_empty());
        rows.into_iter().for_each(|at| file[at + 1] ^= 2);
    });
    let error = one.kind.try_start().await.expect_err("entries 1 and 2 would be skipped");
    assert!(error.to_string().starts_with("bookie-b1.redb is damaged"), "{error}");
}

#[tokio::test]
async fn reopening_after_a_failure_replays_what_the_index_had_not_synced() {
    let mut one = One::new(Durable::new().await);
    for id in 0..3 {
        assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
    }
    // Only the index is written, so redb loses its commits without a sync.
    one.kind.disk.inject(DiskFault::Write);
    assert_eq!(one.ask(fence()).await, Err(BookieError::Io));
    assert_eq!(one.ask(read(2)).await, found(2));
}

#[tokio::test]
async fn replayed_frame_of_a_failed_sync_is_made_durable() {
    let mut one = One::new(Durable::new().await);
    assert_eq!(one.ask(add(0, AddKind::Normal)).await, ADDED);
    one.kind.disk.inject(DiskFault::Sync);
    assert_eq!(one.ask(add(1, AddKind::Normal)).await, Err(BookieError::Io));
    one.kind.restart().await;
    assert_eq!(one.ask(add(1, AddKind::Normal)).await, ADDED);
    one.kind.crash();
    one.kind.start().await;
    assert_eq!(one.ask(read(1)).await, found(1));
}

#[tokio::test]
async fn replay_does_not_undo_a_later_replacement() {
    let mut one = One::new(Durable::new().await);
    for id in 0..2 {
        assert_eq!(one.ask(add(id, AddKind::Normal)).await, ADDED);
    }
    let entry = sized(LEDGER, 1, 100_000);
    let replace = RequestBody::Add { entry: entry.clone(), key: key(""), kind: AddKind::Recovery };
    assert_eq!(one.ask(replace).await, ADDED);
    one.kind.crash();
    one.kind.start().await;
    assert_eq!(one.ask(read(1)).await, Ok(ResponseBody::Entry(entry)));
}
