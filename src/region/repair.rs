//! Runs AutoRecovery in the background of a region, and closes the ledgers that it cannot repair while they are open.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_storage::BookieRegistry;
use georepl_storage::autorecovery::{AutoRecovery, Options};
use tokio::sync::watch;

use super::topics::Topics;

/// A short command exits before this, and does not pay for an audit.
const DELAY: Duration = Duration::from_secs(5);
/// A bookie that restarts within this time causes no rollovers.
const ROLLOVER_DELAY: Duration = Duration::from_secs(10);
const CONCURRENT_ROLLOVERS: usize = 32;

/// The settings of a region in a directory, whose repairs share one disk with its topics.
pub(super) fn directory_options() -> Options {
    let mut options = Options::default();
    options.bytes_per_second = NonZeroU64::new(32 << 20);
    options.concurrency = const { NonZeroUsize::new(4).unwrap() };
    options.poll_interval = Duration::from_secs(5);
    options.check_interval = Some(Duration::from_secs(24 * 60 * 60));
    // A directory has no ledgers of other clients.
    options.close_poll_interval = None;
    options.check_delay = Duration::from_secs(10 * 60);
    options.check_every_entry = true;
    options
}

/// Runs from shortly after `writing` is set until the task is aborted.
pub(super) async fn run(recovery: Weak<AutoRecovery>, mut writing: watch::Receiver<bool>) {
    if writing.wait_for(|writing| *writing).await.is_err() {
        return;
    }
    tokio::time::sleep(DELAY).await;
    if let Some(recovery) = recovery.upgrade().map(Arc::unwrap_or_clone) {
        Box::pin(recovery.run(std::future::pending())).await;
    }
}

/// Closes the open ledgers that name a lost bookie. A repair of an open ledger has to fence its writer,
/// and cannot use a bookie that has returned empty.
pub(super) async fn roll_over_damaged(
    topics: Weak<Topics>,
    recovery: Weak<AutoRecovery>,
    registry: Arc<dyn BookieRegistry>,
) {
    let mut bookies = registry.bookies();
    bookies.mark_unchanged();
    while bookies.changed().await.is_ok() {
        tokio::time::sleep(ROLLOVER_DELAY).await;
        let (Some(topics), Some(recovery)) = (topics.upgrade(), recovery.upgrade()) else { return };
        let mut open = BTreeMap::new();
        for place in topics.places() {
            if let Some(topic) = &*place.lock().await
                && let Some(ledger) = topic.ledger().open_ledger()
            {
                open.insert(ledger, topic.ledger().clone());
            }
        }
        match recovery.lost_bookies_of(open.keys().copied().collect()).await {
            Ok(lost) => {
                let damaged = BTreeSet::from_iter(lost.into_values().flatten());
                let roll_over = |ledger| open[&ledger].roll_over(ledger);
                stream::iter(damaged).for_each_concurrent(CONCURRENT_ROLLOVERS, roll_over).await;
            }
            Err(error) => {
                tracing::debug!("cannot check the open ledgers' bookies; will retry: {error}");
                bookies.mark_changed();
            }
        }
    }
}
