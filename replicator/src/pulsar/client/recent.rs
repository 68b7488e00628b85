//! Lets concurrent callers share a request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A result, and when its request started.
type Slot<T> = Arc<tokio::sync::Mutex<Option<(Instant, T)>>>;

/// The last result for each key.
#[derive(Debug)]
pub struct Recent<K, T>(Mutex<BTreeMap<K, Slot<T>>>);

impl<K: Ord, T: Clone> Recent<K, T> {
    /// The result of a request that started at `since` or later. Only one runs for a key at a time,
    /// and it gets the previous result. Cancel-safe.
    pub async fn get<F: Future<Output = T>>(
        &self,
        key: K,
        since: Instant,
        request: impl FnOnce(Option<T>) -> F,
    ) -> T {
        let slot = self.0.lock().entry(key).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some((_, result)) = slot.as_ref().filter(|it| it.0 >= since) {
            return result.clone();
        }
        let (start, previous) = (Instant::now(), slot.as_ref().map(|it| it.1.clone()));
        slot.insert((start, request(previous).await)).1.clone()
    }
}

impl<K, T> Default for Recent<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// A fact that changes only when the brokers are reconfigured.
pub(crate) struct Cached<T>(Slot<T>);

impl<T: Clone> Cached<T> {
    const LIFETIME: Duration = Duration::from_secs(60);

    /// It does not keep a failure. Cancel-safe.
    pub(crate) async fn get<E>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let mut slot = self.0.lock().await;
        if let Some((_, value)) = slot.as_ref().filter(|it| it.0.elapsed() < Self::LIFETIME) {
            return Ok(value.clone());
        }
        let value = request.await?;
        Ok(slot.insert((Instant::now(), value)).1.clone())
    }
}

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(Slot::default())
    }
}
