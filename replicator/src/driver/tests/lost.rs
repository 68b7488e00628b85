//! Entries of which no copy is good, and entries whose bookies do not answer.

use georepl_cursor::{Kept as Keeps, Progress, Published};
use georepl_storage::Entry as Copy;

use super::*;
use crate::change::Poison;
use crate::why::Wake;

const QUARANTINE: Poison = Poison::Quarantine { after: 3 };

impl Pair {
    /// Damages the copies of an entry, and returns the good ones.
    pub(super) fn damage(&self, at: Position) -> Vec<(BookieId, Copy)> {
        let bookies = &self.reads.inner;
        let damaged = |id: BookieId| {
            let good = bookies.corrupt_entry(&id, at.ledger, at.entry)?;
            Some((id, good))
        };
        let copies: Vec<_> = bookies.ids().filter_map(damaged).collect();
        assert_eq!(copies.len(), 3);
        copies
    }

    pub(super) fn restore(&self, copies: Vec<(BookieId, Copy)>) {
        for (bookie, good) in copies {
            self.reads.inner.replace_entry(&bookie, good.ledger(), good);
        }
    }

    /// Waits until an entry is said to be unreadable, and returns what is said of it.
    async fn unreadable(&self) -> (Position, Why) {
        let found = || matches!(self.replicator.why().reason, Reason::Unreadable { .. });
        until("the lost entry", found).await;
        let why = self.replicator.why();
        let Reason::Unreadable { position, .. } = why.reason else { panic!("{why}") };
        (position, why)
    }
}

fn all_but(end: u64, without: &[u64]) -> Vec<u64> {
    (0..end).filter(|n| !without.contains(n)).collect()
}

#[tokio::test(start_paused = true)]
async fn lost_entry_is_named_and_what_lies_before_it_arrives_at_once() {
    let pair = Pair::new().await;
    publish(&pair.west, 0..20).await;
    let lost = pair.west.ledger().position_of(Offset::new(12)).unwrap();
    let copies = pair.damage(lost);
    let begun = tokio::time::Instant::now();
    pair.replicator.start();
    let (position, why) = pair.unreadable().await;
    assert!(begun.elapsed() < Duration::from_millis(500), "no backoff: {:?}", begun.elapsed());
    assert_eq!((position, why.wake), (lost, Wake::Operator));
    for (bookie, _) in &copies {
        assert!(why.to_string().contains(&format!("{bookie} returned a corrupt replica")), "{why}");
    }
    assert_eq!(payloads(&pair.east).await, all_but(12, &[]));

    // Mended, it is read when the replicator starts anew.
    pair.restore(copies);
    pair.replicator.stop();
    pair.replicator.start();
    pair.drained().await;
    assert_eq!(payloads(&pair.east).await, all_but(20, &[]));
}

#[tokio::test(start_paused = true)]
async fn lost_entries_go_to_quarantine_and_come_when_they_are_readable_again() {
    let pair = Pair::new().await.with(QUARANTINE).await;
    publish(&pair.west, 0..20).await;
    let at = |n| pair.west.ledger().position_of(Offset::new(n)).unwrap();
    let lost = [3, 4, 13, 19];
    let mut copies = lost.map(|n| pair.damage(at(n)));
    pair.replicator.start();
    pair.drained().await;
    assert_eq!(payloads(&pair.east).await, all_but(20, &lost));
    let kept = lost.map(|n| (at(n), Keeps::Quarantined));
    assert_eq!(pair.replicator.quarantine(), kept.into());
    assert_eq!(pair.replicator.accounting().quarantined, 4);

    // Released while it is lost, it lies there again.
    pair.within(pair.replicator.release(at(4))).await.unwrap();
    until("quarantine", || pair.replicator.quarantine() == kept.into()).await;
    pair.waiting().await;
    assert_eq!(payloads(&pair.east).await, all_but(20, &lost));

    pair.restore(std::mem::take(&mut copies[1]));
    pair.within(pair.replicator.release(at(4))).await.unwrap();
    until("the release", || pair.replicator.quarantine().len() == 3).await;
    pair.waiting().await;
    assert_eq!(payloads(&pair.east).await, [all_but(20, &lost), vec![4]].concat());
}

/// One copy is bad, one is gone, and the bookie of the third does not answer: it may be good.
#[tokio::test(start_paused = true)]
async fn entry_whose_bookie_does_not_answer_is_waited_for_and_never_put_into_quarantine() {
    let pair = Pair::new().await.with(QUARANTINE).await;
    publish(&pair.west, 0..10).await;
    let at = pair.west.ledger().position_of(Offset::new(5)).unwrap();
    let copies = pair.damage(at);
    let (bookie, good) = copies.into_iter().next().unwrap();
    pair.reads.inner.replace_entry(&bookie, at.ledger, good);
    pair.reads.inner.down(&bookie);
    pair.replicator.start();
    let failed = || matches!(pair.replicator.why().reason, Reason::ReadFailed { .. });
    until("a failed read", failed).await;
    tokio::time::sleep(Duration::from_secs(86_400)).await;
    assert_eq!(payloads(&pair.east).await, all_but(5, &[]));
    assert!(pair.replicator.quarantine().is_empty());
    assert!(pair.replicator.why().to_string().contains("is unreachable"));
    pair.reads.inner.up(&bookie);
    pair.drained().await;
    assert_eq!(payloads(&pair.east).await, all_but(10, &[]));
    assert!(pair.replicator.quarantine().is_empty());
}

/// What both sides know to be replicated is not compared any more.
#[tokio::test(start_paused = true)]
async fn entry_that_is_lost_after_it_was_replicated_holds_up_nothing() {
    let pair = Pair::new().await;
    publish(&pair.west, 0..5).await;
    pair.replicator.start();
    pair.drained().await;
    pair.damage(pair.west.ledger().position_of(Offset::new(4)).unwrap());
    pair.replicator.stop();
    publish(&pair.west, 5..8).await;
    pair.replicator.start();
    pair.drained().await;
    assert_eq!(payloads(&pair.east).await, all_but(8, &[]));
}

/// The remote says that it holds an entry which is lost here. If the cursor's record has more, the remote has lost data; if it
/// has less, nobody can tell whether the entry is the same. Neither ends by itself.
#[tokio::test(start_paused = true)]
async fn entry_that_is_lost_where_the_two_sides_disagree_is_left_to_an_operator() {
    for (confirmed, reason) in [(4, "remote-behind"), (2, "remote-ahead")] {
        let pair = Pair::new().await;
        publish(&pair.west, 0..4).await;
        pair.replicator.start();
        pair.drained().await;
        pair.replicator.stop();
        publish(&pair.west, 4..6).await;
        let at = |n| pair.west.ledger().position_of(Offset::new(n)).unwrap();
        pair.damage(at(3));
        let incarnation = pair.cursor.progress().incarnation;
        let published = Published { incarnation, position: at(confirmed) };
        let note = |progress: &mut Progress| progress.last_published = Some(published);
        pair.cursor.store_progress(note).await.unwrap();
        let successor = pair.successor().await;
        successor.start();
        until("a block", || successor.why().reason.name() == reason).await;
        assert_eq!(successor.why().wake, Wake::Operator);
        assert_eq!(payloads(&pair.east).await, all_but(4, &[]));
    }
}
