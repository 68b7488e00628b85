//! Finds where a broker has trimmed a topic during a scan. It moves the reader without telling it.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Place, Position};

use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::ledgers::Ledgers;
use crate::verify::{Item, Scan, Stored};

/// Adds [`Item::Trimmed`] at those places of a scan that should reach `end`.
pub(crate) fn with_trims(
    (cluster, topic): (&Arc<Cluster>, &str),
    scan: Scan<Stored>,
    end: Option<Position>,
) -> Scan<Stored> {
    let trims = Trims { cluster: cluster.clone(), topic: topic.into(), earlier: None, last: None };
    let batches = stream::try_unfold(Some((scan, trims)), move |state| async move {
        let Some((mut scan, mut trims)) = state else { return Ok(None) };
        let Some(batch) = scan.try_next().await? else {
            let is_cut = trims.last < end && Box::pin(trims.has_skipped(None)).await;
            return Ok(is_cut.then(|| (vec![Item::Trimmed], None)));
        };
        let mut items = Vec::with_capacity(batch.len());
        for item in batch {
            if let Item::Entry((position, _)) = item {
                match trims.last {
                    None if end.is_some_and(|end| end.ledger != position.ledger) => {
                        trims.earlier = Box::pin(trims.list()).await;
                    }
                    Some(last) if last.ledger != position.ledger => {
                        let has_skipped = Box::pin(trims.has_skipped(Some(position))).await;
                        items.extend(has_skipped.then_some(Item::Trimmed));
                    }
                    _ => {}
                }
                trims.last = Some(position);
            }
            items.push(item);
        }
        Ok(Some((items, Some((scan, trims)))))
    });
    batches.boxed()
}

struct Trims {
    cluster: Arc<Cluster>,
    topic: String,
    /// As listed at the first entry of a scan of several ledgers.
    earlier: Option<Ledgers>,
    last: Option<Position>,
}

impl Trims {
    /// Whether a trim has removed entries between the last one and `next`. Without a response from
    /// the admin API it is false, so a comparison reports the difference.
    async fn has_skipped(&self, next: Option<Position>) -> bool {
        let unread = self.last.and_then(|last| first_unread(self.earlier.as_ref(), last, next));
        let Some(unread) = unread else { return false };
        self.list().await.is_some_and(|it| !it.retains(unread))
    }

    async fn list(&self) -> Option<Ledgers> {
        Some(self.cluster.admin().internal_stats(&self.topic).await.ok()?.ledgers)
    }
}

/// Where the entries between `last` and `next` start, unless there were none.
fn first_unread(
    earlier: Option<&Ledgers>,
    last: Position,
    next: Option<Position>,
) -> Option<Place> {
    let last = Place::after(last);
    match earlier.filter(|it| it.has(last)) {
        Some(earlier) => earlier.next(last).filter(|it| Some(*it) != next).map(Place::before),
        None => Some(last),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_that_the_scan_has_missed_can_count_as_trimmed() {
        let at = |text: &str| text.parse::<Position>().unwrap();
        let earlier = Ledgers::new(["3:9", "5:9", "8:9"].map(at).map(Place::after).to_vec());
        let unread =
            |last, next: Option<&str>| first_unread(Some(&earlier), at(last), next.map(at));
        assert_eq!(unread("3:9", Some("5:0")), None);
        assert_eq!(unread("8:9", None), None);
        assert_eq!(unread("3:4", Some("5:0")), Some(Place::before(at("3:5"))));
        assert_eq!(unread("3:9", Some("8:0")), Some(Place::before(at("5:0"))));
        assert_eq!(unread("5:9", None), Some(Place::before(at("8:0"))));
        // The trim came before the listing.
        assert_eq!(unread("2:4", Some("3:0")), Some(Place::after(at("2:4"))));
    }
}
