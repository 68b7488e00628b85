//! Periodic trimming of the open topics that have a retention time.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_cursor::ChangeError;
use tokio::sync::watch;

use super::topics::Topics;

/// The shortest retention time of the open topics, if any has one.
pub(super) type Aging = Arc<watch::Sender<Option<Duration>>>;

pub(super) fn note_time(aging: &Aging, time: Option<Duration>) {
    aging.send_if_modified(|shortest| {
        let known = std::mem::replace(shortest, shorter(*shortest, time));
        *shortest != known
    });
}

fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}

/// The time between two checks for this retention time.
pub(super) fn interval(time: Duration) -> Duration {
    (time / 4).clamp(TRIM_PAUSE_MIN, TRIM_PAUSE_MAX)
}

/// No event announces that a ledger has expired, so this polls.
pub(super) async fn trim_periodically(topics: Weak<Topics>, aging: Aging) {
    let mut noted = aging.subscribe();
    loop {
        let shortest = *noted.borrow_and_update();
        let pause = async {
            match shortest {
                Some(time) => tokio::time::sleep(interval(time)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = pause => {}
            changed = noted.changed() => {
                changed.expect("this task has a sender");
                continue;
            }
        }
        let Some(topics) = topics.upgrade() else { return };
        trim_aged(&topics, &aging).await;
    }
}

/// Rolls over old ledgers, trims the topics with expired ledgers, and recomputes the shortest retention time.
pub(super) async fn trim_aged(topics: &Topics, aging: &Aging) {
    // Reset first, so that a time noted during the scan is not lost.
    let before = aging.send_replace(None);
    let (mut shortest, mut due) = (None, Vec::new());
    for place in topics.places() {
        let Ok(topic) = place.try_lock() else {
            // The topic is being opened or deleted; the next round checks it.
            shortest = shorter(shortest, before);
            continue;
        };
        let Some(topic) = &*topic else { continue };
        let retention = topic.ledger().retention();
        shortest = shorter(shortest, retention.rollover_age());
        topic.ledger().roll_over_aged();
        if topic.ledger().expired(&retention).ledgers > 0 || topic.ledger().waits_for_own_cursors()
        {
            due.push(topic.clone());
        }
    }
    note_time(aging, shortest);
    let trimmed = stream::iter(due).for_each_concurrent(TRIM_AT_ONCE, async |topic| {
        topic.release_expired().await;
        topic.ledger().roll_over_aged();
        match topic.ledger().trim().await {
            // The topic was closed, or has a new owner.
            Ok(_) | Err(ChangeError::Refused(_)) => {}
            Err(error) => tracing::warn!(topic = topic.ledger().name(), "cannot trim: {error}"),
        }
    });
    trimmed.await;
}

/// Concurrent trims, so that a slow topic does not delay the others.
const TRIM_AT_ONCE: usize = 32;
/// Bounds of the interval, which is a quarter of the shortest retention time.
const TRIM_PAUSE_MIN: Duration = Duration::from_secs(1);
const TRIM_PAUSE_MAX: Duration = Duration::from_secs(600);
