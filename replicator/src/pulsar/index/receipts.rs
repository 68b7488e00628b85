//! Brings the receipts of a topic's sessions to its subscription sync.

use std::time::Duration;

use georepl_cursor::Position;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::copies::CopyIndex;

/// The sync reads an entry whose receipt takes longer.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Register it before the first session opens.
#[derive(Default)]
pub(crate) struct Receipts {
    pub(crate) index: Mutex<CopyIndex>,
    session: watch::Sender<Session>,
}

#[derive(Default)]
struct Session {
    last_stored: Option<Position>,
    has_unanswered: bool,
}

/// What one receipt shows.
pub(crate) struct StoredCopy {
    pub(crate) at: Position,
    pub(crate) origin: Position,
    pub(crate) is_chunk: bool,
    pub(crate) is_batch: bool,
}

impl Receipts {
    pub(crate) fn record(&self, copies: &[StoredCopy], has_unanswered: bool) {
        let mut index = self.index.lock();
        for copy in copies {
            index.record(copy.at, Some(copy.origin), copy.is_chunk);
            index.last_batch = index.last_batch.max(copy.is_batch.then_some(copy.at));
        }
        drop(index);
        self.session.send_if_modified(|session| {
            session.last_stored = session.last_stored.max(copies.last().map(|copy| copy.at));
            session.has_unanswered = has_unanswered;
            self.session.receiver_count() > 0
        });
    }

    pub(crate) fn end_session(&self) {
        self.index.lock().doubt();
        self.session.send_replace(Session::default());
    }

    /// The admin API can list an entry before its receipt has arrived.
    pub(crate) async fn wait_for(&self, last: Option<Position>) {
        let mut session = self.session.subscribe();
        let answered = session.wait_for(|it| !it.has_unanswered || it.last_stored >= last);
        let _ = timeout(RECEIPT_TIMEOUT, answered).await;
    }
}
