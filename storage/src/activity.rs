//! When a bookie last completed an add and a read, for any ledger.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::transport::{Response, ResponseBody};

/// Lets a transport tell a slow bookie from a silent one.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    add: Mutex<Option<Instant>>,
    read: Mutex<Option<Instant>>,
}

impl Activity {
    /// Records the first success of a batch. A batch has one sender, so its requests are alike.
    pub(crate) fn record(&self, responses: &[Response]) {
        let last = responses.iter().find_map(|response| match response.result {
            Ok(ResponseBody::Added) => Some(&self.add),
            Ok(ResponseBody::Entry(_)) => Some(&self.read),
            _ => None,
        });
        if let Some(last) = last {
            *last.lock() = Some(Instant::now());
        }
    }

    /// Counts the bookie as completing adds for `span` from now, or until it records one.
    pub(crate) fn busy_for(&self, span: Duration) {
        *self.add.lock() = Some(Instant::now() + span);
    }

    pub(crate) fn since_last_add(&self) -> Option<Duration> {
        self.add.lock().map(|at| at.elapsed())
    }

    pub(crate) fn since_last_read(&self) -> Option<Duration> {
        self.read.lock().map(|at| at.elapsed())
    }
}
