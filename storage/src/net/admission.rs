//! Limits a listener's connections without letting idle clients keep working ones out.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::descriptors::Clients;

/// A connection keeps its place for at least this long without progress.
const GRACE: Duration = Duration::from_secs(1);
/// The least [`GRACE`] of a listener that has fewer places than it wants.
const GRACE_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The newest connection keeps trusted ones from being evicted until it has authenticated. A full listener therefore
/// admits one client per interval, and a health check waits behind the others.
const EVICTION_INTERVAL: Duration = Duration::from_millis(2);
/// The least time between two warnings that `accept` fails.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The places of one listener.
#[derive(Debug)]
pub struct Admission {
    clients: Clients,
    grace: Duration,
    last_warning: Mutex<Option<Instant>>,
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
    /// For `wanted` connections, or as many as the limit on open files allows these clients.
    pub fn new(clients: Clients, wanted: usize) -> Self {
        Self::with_places(clients, clients.limit(wanted), wanted)
    }

    fn with_places(clients: Clients, places: usize, wanted: usize) -> Self {
        // A health check waits in the kernel's queue behind idle clients. Fewer places must not make that wait longer.
        let grace = GRACE.mul_f64(places as f64 / wanted as f64).max(GRACE_MIN);
        let (last_warning, next_id, taken) = Default::default();
        let free = Arc::new(Semaphore::new(places));
        Self { clients, grace, last_warning, free, next_id, places: taken }
    }

    /// The next connection from a listener's `accept`, with its place. A dropped call may close that connection.
    pub async fn accept<T, F>(&self, accept: impl Fn() -> F) -> (T, Ticket)
    where
        F: Future<Output = io::Result<T>>,
    {
        loop {
            match accept().await {
                Ok(connection) => return (connection, self.admit().await),
                Err(error) => self.warn(&error),
            }
            // Usually the process is out of descriptors, and an idle connection has one.
            self.evict();
            sleep(POLL_INTERVAL).await;
        }
    }

    fn warn(&self, error: &io::Error) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            let listener = self.clients.listener();
            tracing::warn!("{listener} cannot accept a connection: {error}; check ulimit -n");
        }
    }

    /// Waits for a place. If none is free, it evicts the connection that has been idle for longest,
    /// and a trusted one only if no other is idle. Cancel-safe.
    async fn admit(&self) -> Ticket {
        let permit = loop {
            if self.free.available_permits() == 0 {
                self.evict();
            }
            if let Ok(permit) = timeout(EVICTION_INTERVAL, self.free.clone().acquire_owned()).await
            {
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
        if let Some((.., id)) = idle.min().filter(|oldest| oldest.1.elapsed() >= self.grace)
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
        let admission = Admission::with_places(Clients::Http, 3, 3);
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

    #[tokio::test(start_paused = true)]
    async fn queue_of_clients_that_authenticate_and_wait_moves_quickly() {
        let (admission, start) = (Admission::with_places(Clients::Http, 512, 512), Instant::now());
        for _ in 0..1_000 {
            let ticket = admission.admit().await;
            tokio::spawn(async move {
                ticket.trust();
                ticket.evicted().await;
            });
        }
        assert!(start.elapsed() < 3 * GRACE, "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_gives_its_descriptor_to_a_client_that_cannot_be_accepted() {
        let admission = Admission::with_places(Clients::Http, 3, 3);
        let (idle, is_closed) = (admission.admit().await, std::cell::Cell::new(false));
        let accept = || async { is_closed.get().then_some(()).ok_or_else(|| io::Error::other("")) };
        let close = async {
            idle.evicted().await;
            is_closed.set(true);
        };
        let both = async { tokio::join!(admission.accept(accept), close) };
        assert!(timeout(10 * GRACE, both).await.is_ok());
    }
}
