//! Lets the steps of one task share a topic's `stats` and `internalStats`.
//!
//! A cut-over's downtime consists mostly of these two requests. Only the caller knows which step may see an
//! earlier state, so nothing is shared unless it runs in both [`recording`] and [`reusing`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::transport::Reply;

const AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) admin_url: Option<String>,
    pub(super) path: String,
}

tokio::task_local! {
    static RECORDED: RefCell<BTreeMap<Key, (Instant, Reply)>>;
    static REUSED: RefCell<BTreeSet<Key>>;
}

/// Keeps the latest responses while `work` runs.
pub fn recording<F: Future>(work: F) -> impl Future<Output = F::Output> {
    RECORDED.scope(RefCell::default(), work)
}

/// The step's first request for a resource may get the recorded response. A repeated request goes to the
/// broker, so polling works.
pub fn reusing<F: Future>(step: F) -> impl Future<Output = F::Output> {
    REUSED.scope(RefCell::default(), step)
}

/// Call it when the topics may have changed in a way that the next steps must see.
pub fn forget() {
    let _ = RECORDED.try_with(RefCell::take);
}

pub(super) fn record(key: Key, reply: &Reply) {
    let _ = RECORDED.try_with(|recorded| match reply.status.is_success() {
        true => recorded.borrow_mut().insert(key, (Instant::now(), reply.clone())),
        false => recorded.borrow_mut().remove(&key),
    });
}

pub(super) fn reuse(key: &Key) -> Option<Reply> {
    if !REUSED.try_with(|reused| reused.borrow_mut().insert(key.clone())).ok()? {
        return None;
    }
    let (time, reply) =
        RECORDED.try_with(|recorded| recorded.borrow().get(key).cloned()).ok()??;
    (time.elapsed() < AGE_MAX).then_some(reply)
}
