//! Restarts a replication around a switch of the applications, because only a start finds out what has become of the
//! remote's topic.
//!
//! A producer that simply reconnects after a failover would create a topic again that the new primary has just deleted.
//! In the other direction, it would accept an emptied old primary without that cluster's own messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use georepl_replicator::pulsar::__private::failover_from;
use georepl_replicator::pulsar::failover::Positions;
use georepl_replicator::{OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A broker closes a topic's producers first, and still shows the topic while it deletes the ledgers.
const DELETION_TIME: Duration = Duration::from_secs(10);

/// One for each start of a replication.
#[derive(Default)]
pub(super) struct Restart {
    due: Notify,
    /// The failover from the remote that the previous poll has found. `None` before the first poll.
    failover_ms: Mutex<Option<Option<u64>>>,
    /// The applications have moved to the remote.
    is_switched: AtomicBool,
    /// The remote is the old primary, and has had no copy whose loss a handshake would notice.
    may_return_empty: AtomicBool,
}

/// Opens no second session while the remote's topic needs the checks of a start.
struct Producer {
    inner: Arc<dyn RemoteProducer>,
    restart: Arc<Restart>,
    has_opened: AtomicBool,
}

impl Restart {
    pub(super) async fn due(&self) {
        self.due.notified().await;
    }

    /// After a failover from the remote, that cluster may return empty.
    pub(super) fn on_positions(&self, positions: &Positions, remote: &str, has_sent: bool) {
        let found = failover_from(positions, remote);
        self.may_return_empty.store(found.is_some() && !has_sent, Ordering::Relaxed);
        if self.failover_ms.lock().replace(found).is_some_and(|known| known < found) {
            self.due.notify_one();
        }
    }

    pub(super) fn set_switched(&self, is_switched: bool) {
        self.is_switched.store(is_switched, Ordering::Relaxed);
    }

    fn needs_checks(&self) -> bool {
        self.is_switched.load(Ordering::Relaxed) || self.may_return_empty.load(Ordering::Relaxed)
    }

    pub(super) fn producer(
        self: &Arc<Self>,
        inner: Arc<dyn RemoteProducer>,
    ) -> Arc<dyn RemoteProducer> {
        Arc::new(Producer { inner, restart: self.clone(), has_opened: AtomicBool::new(false) })
    }
}

#[async_trait]
impl RemoteProducer for Producer {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let Self { inner, restart, has_opened } = self;
        if has_opened.load(Ordering::Relaxed) && restart.needs_checks() {
            // In a task, because the replicator may give this handshake up sooner.
            let restart = restart.clone();
            tokio::spawn(async move {
                tokio::time::sleep(DELETION_TIME).await;
                restart.due.notify_one();
            });
            return std::future::pending().await;
        }
        let opened = inner.open(opening, events).await?;
        has_opened.store(true, Ordering::Relaxed);
        Ok(opened)
    }

    fn keeps_watermark(&self) -> bool {
        self.inner.keeps_watermark()
    }
}
