//! One memory limit for many replicators.

mod allocator;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::machine::MemoryDemand;
use allocator::{Allocator, MemberId};

/// Limits the entries that replicators hold: their windows and their storage reads in flight.
/// Clones are the same budget.
///
/// The budget is split equally among its [shares](MemoryBudget::share). Create one share per
/// remote, so that a remote that stops responding can fill only its own part.
///
/// ```
/// use georepl_replicator::{MemoryBudget, Replicator, ReplicatorConfig};
///
/// let budget = MemoryBudget::new(128 << 20);
/// let (east, north) = (budget.share(), budget.share());
/// let config = ReplicatorConfig::new("west", "east", "orders");
/// let builder = Replicator::builder(config).memory(east.clone());
/// assert_eq!(north.usage().limit, 64 << 20);
/// ```
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Mutex<Split>>);

#[derive(Debug)]
struct Split {
    bytes: u64,
    pools: Vec<Weak<Mutex<Pool>>>,
}

/// A part of a [`MemoryBudget`] that replicators share fairly. Clones are the same share. The part
/// returns to the budget when the last clone and the last replicator that uses it are gone.
#[derive(Clone, Debug)]
pub struct MemoryShare(Arc<Share>);

#[derive(Debug)]
struct Share {
    budget: MemoryBudget,
    pool: Arc<Mutex<Pool>>,
}

#[derive(Debug, Default)]
struct Pool {
    allocator: Allocator,
    members: HashMap<MemberId, Arc<Notify>>,
    next_id: MemberId,
}

/// The current use of a budget or a share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MemoryUsage {
    /// The limit in bytes.
    pub limit: u64,
    /// Bytes in windows, or reserved for reads.
    pub used: u64,
    /// Replicators in the queue for memory.
    pub waiting: u64,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(Self::DEFAULT_BYTES)
    }
}

impl MemoryBudget {
    /// 256 MiB.
    pub const DEFAULT_BYTES: u64 = 256 << 20;

    /// A budget of `bytes`. Any size works: an entry larger than its share passes alone.
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(Mutex::new(Split { bytes, pools: Vec::new() })))
    }

    /// Changes the size. A share that is above its new limit starts no read until it is below it.
    pub fn resize(&self, bytes: u64) {
        self.change(|split| split.bytes = bytes);
    }

    /// Adds a share, which makes the others smaller.
    pub fn share(&self) -> MemoryShare {
        let pool = Arc::default();
        self.change(|split| split.pools.push(Arc::downgrade(&pool)));
        MemoryShare(Arc::new(Share { budget: self.clone(), pool }))
    }

    /// The use of all shares.
    pub fn usage(&self) -> MemoryUsage {
        let split = self.0.lock();
        let mut total = MemoryUsage { limit: split.bytes, ..MemoryUsage::default() };
        for pool in split.pools.iter().filter_map(Weak::upgrade) {
            let usage = pool.lock().allocator.usage();
            total.used += usage.used;
            total.waiting += usage.waiting;
        }
        total
    }

    fn change(&self, change: impl FnOnce(&mut Split)) {
        let mut split = self.0.lock();
        change(&mut split);
        let limit = split.bytes / split.pools.len().max(1) as u64;
        for pool in split.pools.iter().filter_map(Weak::upgrade) {
            let Pool { allocator, members, .. } = &mut *pool.lock();
            allocator.resize(limit, |id| members[&id].notify_one());
        }
    }
}

impl MemoryShare {
    /// The use of this share.
    pub fn usage(&self) -> MemoryUsage {
        self.0.pool.lock().allocator.usage()
    }

    pub(crate) fn join(self) -> Member {
        let wake = Arc::new(Notify::new());
        let id = {
            let mut pool = self.0.pool.lock();
            let id = pool.next_id;
            pool.next_id += 1;
            pool.members.insert(id, Arc::clone(&wake));
            id
        };
        Member { share: self, id, wake }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let own = Arc::downgrade(&self.pool);
        self.budget.change(|split| split.pools.retain(|pool| !pool.ptr_eq(&own)));
    }
}

/// One replicator's use of a share. Dropping it returns all its bytes.
pub(crate) struct Member {
    share: MemoryShare,
    id: MemberId,
    wake: Arc<Notify>,
}

impl Member {
    /// See [`Allocator::update`].
    pub(crate) fn update(&self, demand: MemoryDemand) -> Option<u64> {
        let Pool { allocator, members, .. } = &mut *self.share.0.pool.lock();
        allocator.update(self.id, demand, |id| members[&id].notify_one())
    }

    /// See [`Allocator::try_add`].
    pub(crate) fn try_add(&self, bytes: u64) -> bool {
        self.share.0.pool.lock().allocator.try_add(self.id, bytes)
    }

    /// Resolves when [`Member::update`] may return a grant. Cancel-safe.
    pub(crate) async fn granted(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.update(MemoryDemand::default());
        self.share.0.pool.lock().members.remove(&self.id);
    }
}
