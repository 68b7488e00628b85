//! Bounds the memory of the responses that slow readers have not taken yet.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const POOL_BYTES: usize = 128 << 20;
/// A response up to this size needs no reservation, so slow readers cannot keep the others out.
const SMALL_BYTES: usize = 64 << 10;

/// A permit is one byte.
pub(crate) struct ReadBudget(Arc<Semaphore>);

impl Default for ReadBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(POOL_BYTES)))
    }
}

impl ReadBudget {
    /// Reads are small while the budget is short.
    pub(crate) fn read_size(&self, wanted: u64) -> u64 {
        if self.0.available_permits() < POOL_BYTES / 4 { SMALL_BYTES as u64 / 4 } else { wanted }
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.0.clone().try_acquire_many_owned(permits(bytes)).ok()
    }

    /// Cancel-safe.
    pub(crate) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        self.0.clone().acquire_many_owned(permits(bytes)).await.expect("it is never closed")
    }
}

fn permits(bytes: usize) -> u32 {
    if bytes <= SMALL_BYTES { 0 } else { bytes.min(POOL_BYTES) as u32 }
}
