//! Finds where a broker has trimmed a topic during a scan. It moves the reader without telling it.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Place, Position};

use super::admin::{Admin, topic_path};
use super::cluster::Cluster;
use super::source::{Internals, Ledgers};
use crate::verify::{Item, Scan, Stored};

/// Adds [`Item::Trimmed`] at those places of a scan that should reach `end`.
pub(super) fn with_trims(
    (cluster, topic): (&Arc<Cluster>, &str),
    scan: Scan<Stored>,
    end: Option<Position>,
) -> Scan<Stored> {
    let trims = Trims { cluster: cluster.clone(), topic: topic.into(), ledgers: None, last: None };
    let batches = stream::try_unfold(Some((scan, trims)), move |state| async move {
        let Some((mut scan, mut trims)) = state else { return Ok(None) };
        let Some(batch) = scan.try_next().await? else {
            let is_cut = trims.last < end && Box::pin(trims.has_trimmed_last()).await;
            return Ok(is_cut.then(|| (vec![Item::Trimmed], None)));
        };
        let mut items = Vec::with_capacity(batch.len());
        for item in batch {
            if let Item::Entry((position, _)) = item {
                if trims.last.is_some_and(|last| last.ledger != position.ledger)
                    && !trims.is_next(position)
                    && Box::pin(trims.has_trimmed_last()).await
                {
                    items.push(Item::Trimmed);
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
    /// As last listed.
    ledgers: Option<Ledgers>,
    last: Option<Position>,
}

impl Trims {
    fn is_next(&self, position: Position) -> bool {
        self.ledgers.as_ref().zip(self.last.map(Place::after)).is_some_and(|(ledgers, last)| {
            ledgers.has(last) && ledgers.next(last) == Some(position)
        })
    }

    /// Without a response from the admin API it is false, so a comparison reports the difference.
    async fn has_trimmed_last(&mut self) -> bool {
        let Some(last) = self.last else { return false };
        self.ledgers = self.list().await;
        self.ledgers.as_ref().is_some_and(|it| !it.retains(Place::after(last)))
    }

    async fn list(&self) -> Option<Ledgers> {
        let resource = format!("persistent/{}/internalStats", topic_path(&self.topic).ok()?);
        let stats = Admin::of(&self.cluster.config).ok()?.get(&resource).await.ok()?;
        Some(Internals::parse(&stats)?.ledgers)
    }
}
