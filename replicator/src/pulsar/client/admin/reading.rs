//! Lets the steps of a cut-over share a topic's `stats` and `internalStats`.
//!
//! The downtime consists mostly of these requests. Only the caller knows which step may see an earlier state, so a
//! step takes the reading that it may use as an argument. Every other request goes to the broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::transport::Reply;

pub(super) const BACKLOG_STATS: &str =
    "stats?subscriptionBacklogSize=true&getEarliestTimeInBacklog=true";

/// One look at a topic in one cluster. The first step that needs a response fetches it. Clones share the responses.
#[derive(Clone, Default)]
pub struct Reading {
    replies: Arc<Mutex<BTreeMap<String, Reply>>>,
    is_renewing: bool,
}

/// A topic and its copy.
#[derive(Clone, Default)]
pub struct Readings {
    /// The topic.
    pub source: Reading,
    /// The copy.
    pub remote: Reading,
}

impl Reading {
    /// For a step that needs fresh responses. The later steps get those too.
    #[must_use]
    pub fn renewing(&self) -> Self {
        Self { replies: self.replies.clone(), is_renewing: true }
    }

    /// Only the sizes and the ages of the backlogs. The internal stats are too large to keep for every partition.
    #[must_use]
    pub fn backlogs(&self) -> Self {
        let mut replies = self.replies.lock().clone();
        replies.retain(|path, _| path.ends_with(BACKLOG_STATS));
        Self { replies: Arc::new(replies.into()), is_renewing: false }
    }

    pub(super) fn get(&self, path: &str) -> Option<Reply> {
        self.replies.lock().get(path).filter(|_| !self.is_renewing).cloned()
    }

    /// A failure only discards the earlier response.
    pub(super) fn put(&self, path: &str, reply: &Reply) {
        match reply.status.is_success() {
            true => self.replies.lock().insert(path.into(), reply.clone()),
            false => self.replies.lock().remove(path),
        };
    }
}
