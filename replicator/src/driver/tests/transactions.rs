//! Messages of transactions, which count only if a marker further on says so.

use super::*;
use crate::change::Poison;
use crate::why::TransactionEnd;

const COMMITTING: i32 = 20;
const COMMIT: i32 = 21;
const ABORT: i32 = 22;

impl Pair {
    async fn narrow() -> Self {
        Self::within_limits(Limits { window_entries: 4, read_entries: 3, ..Limits::default() })
            .await
    }

    async fn store(&self, transaction: u64, marker_type: Option<i32>, number: u64) -> Position {
        let (txnid_most_bits, txnid_least_bits) = (Some(transaction % 2), Some(transaction / 2));
        let metadata = MessageMetadata {
            txnid_most_bits,
            txnid_least_bits,
            marker_type,
            ..Default::default()
        };
        self.west.ledger().append(compose(&metadata, number.to_string().as_bytes())).await.unwrap()
    }

    async fn says(&self, words: &str) {
        until(words, || self.replicator.why().to_string().contains(words)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn open_transaction_holds_back_what_follows_until_its_end_however_far_that_lies() {
    for (end, arrived) in [(COMMIT, 50), (ABORT, 49)] {
        let pair = Pair::narrow().await;
        publish(&pair.west, 0..2).await;
        let message = pair.store(0, None, 2).await;
        publish(&pair.west, 3..50).await;
        for (transaction, marker) in [(0, COMMITTING), (1, COMMIT), (2, ABORT)] {
            pair.store(transaction, Some(marker), 0).await;
        }
        pair.replicator.start();
        tokio::time::timeout(Duration::from_secs(600), pair.replicator.drained())
            .await
            .unwrap_err();
        let open = Reason::TransactionOpen { position: message, end: TransactionEnd::Awaited };
        assert_eq!((pair.replicator.why().reason, pair.replicator.shared().wake()), (open, None));
        assert_eq!(payloads(&pair.east).await, [0, 1]);
        assert_eq!(pair.cursor.mark_delete_offset(), Offset::new(2));

        pair.store(0, Some(end), 0).await;
        pair.drained().await;
        let expected = Vec::from_iter((0..50).filter(|number| *number != 2 || end == COMMIT));
        assert_eq!(payloads(&pair.east).await, expected);
        let counts = pair.replicator.accounting();
        assert_eq!((counts.filtered_aborted_transaction, counts.rewinds), (50 - arrived, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn of_overlapping_transactions_the_committed_arrive_once_and_in_order_across_restarts() {
    overlap_transactions(0..10).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "thorough: .ci/run"]
async fn thorough_of_overlapping_transactions_the_committed_arrive_once_and_in_order_across_restarts()
 {
    overlap_transactions(10..100).await;
}

async fn overlap_transactions(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let pair = if seed % 2 == 0 { Pair::narrow().await } else { Pair::new().await };
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut open, mut committed) = (vec![Vec::new(); 4], Vec::new());
        pair.replicator.start();
        for number in 0..100 {
            // The last four end what is left. An id is used again behind its marker.
            let (id, step) =
                if number < 96 { (rng.u64(..4), rng.u8(..8)) } else { (number % 4, 0) };
            match step {
                0 => {
                    pair.store(id, Some(COMMIT), 0).await;
                    committed.append(&mut open[id as usize]);
                }
                1 => {
                    pair.store(id, Some(ABORT), 0).await;
                    open[id as usize].clear();
                }
                2 => {
                    pair.replicator.stop();
                    pair.replicator.start();
                }
                _ => {
                    pair.store(id, None, number).await;
                    open[id as usize].push(number);
                }
            }
        }
        pair.drained().await;
        committed.sort_unstable();
        assert_eq!(payloads(&pair.east).await, committed, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_marker_is_named_decides_nothing_and_hides_no_later_one() {
    let pair = Pair::narrow().await;
    pair.store(0, None, 0).await;
    pair.store(1, None, 1).await;
    publish(&pair.west, 2..10).await;
    let lost = pair.store(1, Some(ABORT), 0).await;
    pair.store(0, Some(COMMIT), 0).await;
    pair.damage(lost);
    pair.replicator.start();
    until("the committed one", || pair.cursor.mark_delete_offset() == Offset::new(1)).await;
    pair.says(&format!("may be the unreadable entry {lost}")).await;
    assert_eq!(pair.replicator.why().wake, Wake::Operator);
    assert_eq!(payloads(&pair.east).await, [0]);

    pair.replicator.skip(1).await.unwrap();
    until("the others", || pair.cursor.mark_delete_offset() == Offset::new(10)).await;
    assert_eq!(payloads(&pair.east).await, [0, 2, 3, 4, 5, 6, 7, 8, 9]);
}

#[tokio::test(start_paused = true)]
async fn search_outlasts_failing_storage_and_ends_with_its_topic() {
    let pair = Pair::narrow().await;
    pair.store(0, None, 0).await;
    let second = pair.store(1, None, 1).await;
    publish(&pair.west, 2..10).await;
    pair.replicator.start();
    pair.says("is not in the topic yet").await;
    pair.reads.hold(true);
    pair.store(0, Some(COMMIT), 0).await;
    pair.says("timed out").await;
    assert!(!pair.replicator.why().to_string().contains("skip"));
    pair.reads.release();
    pair.says(&format!("{second} is in a transaction")).await;
    assert_eq!(payloads(&pair.east).await, [0]);

    pair.west.ledger().terminate().await.unwrap();
    pair.says("terminated").await;
    assert_eq!(pair.replicator.why().wake, Wake::Operator);
    pair.west.ledger().close().await.unwrap();
    let ended = pair.within(pair.replicator.drained()).await.unwrap_err();
    assert_eq!(ended.reason, StopReason::CursorClosed);
}

#[tokio::test(start_paused = true)]
async fn released_entry_is_sent_after_a_commit_given_up_after_an_abort_and_kept_without_either() {
    for (marker, arrived, kept) in
        [(COMMIT, &[1, 0, 2][..], 0), (ABORT, &[1, 2], 0), (COMMITTING, &[1, 2], 1)]
    {
        let pair = Pair::new().await.with(Poison::Quarantine { after: 1 }).await;
        let message = pair.store(0, None, 0).await;
        pair.store(0, Some(marker), 0).await;
        publish(&pair.west, 1..2).await;
        let copies = pair.damage(message);
        pair.replicator.start();
        pair.drained().await;

        pair.restore(copies);
        pair.within(pair.replicator.release(message)).await.unwrap();
        pair.drained().await;
        publish(&pair.west, 2..3).await;
        pair.drained().await;
        assert_eq!(payloads(&pair.east).await, arrived);
        assert_eq!(pair.replicator.quarantine().len(), kept);
    }
}
