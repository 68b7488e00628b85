//! Limits a listener's connections without letting idle clients keep working ones out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// A connection keeps its place for at least this long without progress.
const GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The places of one listener.
#[derive(Debug)]
pub struct Admission {
    free: Arc<Semaphore>,
    next_id: AtomicU64,
    places: Places,
}

type Places = Arc<Mutex<BTreeMap<u64, Place>>>;

#[derive(Debug)]
struct Place {
    is_trusted: bool,
    /// `None` while the server works for it.
    idle_since: Option<Instant>,
    evicted: Arc<Notify>,
}

/// One connection's place, until it is dropped.
#[derive(Debug)]
pub struct Ticket {
    id: u64,
    places: Places,
    evicted: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    /// For so many connections.
    pub fn new(places: usize) -> Self {
        let (next_id, taken) = Default::default();
        Self { free: Arc::new(Semaphore::new(places)), next_id, places: taken }
    }

    /// Waits for a place. If none is free, it evicts the connection that has been idle for longest,
    /// and a trusted one only if no other is idle. Cancel-safe.
    pub async fn admit(&self) -> Ticket {
        let permit = loop {
            if self.free.available_permits() == 0 {
                self.evict();
            }
            if let Ok(permit) = timeout(POLL_INTERVAL, self.free.clone().acquire_owned()).await {
                break permit.expect("the semaphore is never closed");
            }
        };
        let (id, evicted) =
            (self.next_id.fetch_add(1, Ordering::Relaxed), Arc::<Notify>::default());
        let place =
            Place { is_trusted: false, idle_since: Some(Instant::now()), evicted: evicted.clone() };
        self.places.lock().insert(id, place);
        Ticket { id, places: self.places.clone(), evicted, _permit: permit }
    }

    fn evict(&self) {
        let mut places = self.places.lock();
        let idle = places.iter().filter_map(|(id, it)| Some((it.is_trusted, it.idle_since?, *id)));
        if let Some((.., id)) = idle.min().filter(|it| it.1.elapsed() >= GRACE)
            && let Some(place) = places.remove(&id)
        {
            place.evicted.notify_one();
        }
    }
}

impl Ticket {
    /// Resolves when the connection must close to make room.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// Protects the connection while the server works for it.
    pub fn set_busy(&self) {
        self.change(|it| it.idle_since = None);
    }

    /// The connection has made progress, and now waits.
    pub fn set_idle(&self) {
        self.change(|it| it.idle_since = Some(Instant::now()));
    }

    /// Its client has authenticated.
    pub fn trust(&self) {
        self.change(|it| it.is_trusted = true);
    }

    fn change(&self, change: impl FnOnce(&mut Place)) {
        self.places.lock().get_mut(&self.id).map(change);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.places.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stranger_is_evicted_before_a_trusted_client_and_a_busy_one_never() {
        let admission = Admission::new(3);
        let (busy, trusted) = (admission.admit().await, admission.admit().await);
        let (stranger, start) = (admission.admit().await, Instant::now());
        busy.set_busy();
        trusted.trust();
        let replace = async |ticket: Ticket| {
            let both =
                async { tokio::join!(admission.admit(), async move { ticket.evicted().await }) };
            let new = timeout(10 * GRACE, both).await.ok()?.0;
            new.set_busy();
            Some(new)
        };
        let _first = replace(stranger).await.unwrap();
        assert!(start.elapsed() >= GRACE);
        let _second = replace(trusted).await.unwrap();
        assert!(replace(busy).await.is_none());
    }
}
