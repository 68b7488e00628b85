//! Tells the replicator that a session waits behind work that is advancing, so that it does not time the session out.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::producer::SessionEvents;
use crate::pulsar::client::connection::Connection;

/// How often progress is reported. A connection is slow when a receipt takes longer.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// A ping that marks the end of a connection's queue. Traffic after its pong says nothing about what was queued before.
pub(super) struct QueueMark {
    ping: u64,
    traffic: u64,
}

impl QueueMark {
    pub(super) fn new(connection: &Connection) -> Self {
        Self { traffic: connection.traffic(), ping: connection.ping() }
    }

    /// Whether the queue before the mark has advanced since the last call.
    pub(super) fn has_advanced(&mut self, connection: &Connection) -> bool {
        let before = std::mem::replace(&mut self.traffic, connection.traffic());
        before != self.traffic && connection.pongs() < self.ping
    }
}

/// Awaits a request that may be queued behind the entries of other topics.
pub(super) async fn behind_entries<T>(
    connection: &Connection,
    events: &SessionEvents,
    request: impl Future<Output = T>,
) -> T {
    let mut mark = None;
    let advances =
        || mark.get_or_insert_with(|| QueueMark::new(connection)).has_advanced(connection);
    reporting(events, advances, request).await
}

/// Awaits a permit, or requests that need one. Other topics hold each for a bounded time.
pub(crate) async fn behind_topics<T>(events: &SessionEvents, permit: impl Future<Output = T>) -> T {
    reporting(events, || true, permit).await
}

async fn reporting<T>(
    events: &SessionEvents,
    mut advances: impl FnMut() -> bool,
    wait: impl Future<Output = T>,
) -> T {
    let mut wait = pin!(wait);
    loop {
        match timeout(INTERVAL, &mut wait).await {
            Ok(output) => return output,
            Err(_) if advances() => events.progress(),
            Err(_) => {}
        }
    }
}
