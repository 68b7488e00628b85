//! How long a source in another process has been silent. Its backlog is unknown for that time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A busy source may respond so much later than expected.
const TOLERANCE: Duration = Duration::from_secs(10);

/// Clones share the times.
#[derive(Clone)]
pub(crate) struct Contact(Arc<Mutex<Times>>);

struct Times {
    last: Instant,
    next: Instant,
}

#[cfg_attr(not(feature = "pulsar"), allow(dead_code, reason = "a region is in this process"))]
impl Contact {
    /// The first response is due now.
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Times { last: Instant::now(), next: Instant::now() })))
    }

    /// The source has shown the end of its topic, and is asked again at `next`.
    pub(crate) fn renew(&self, next: Instant) {
        *self.0.lock() = Times { last: Instant::now(), next };
    }

    /// The time since the last response, or zero unless the next one is overdue.
    pub(super) fn silence(&self) -> Duration {
        let Times { last, next } = *self.0.lock();
        if next.elapsed() > TOLERANCE { last.elapsed() } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_counts_from_the_last_response_once_the_next_is_overdue() {
        let contact = Contact::new();
        contact.renew(Instant::now() + Duration::from_secs(15));
        tokio::time::advance(Duration::from_secs(25)).await;
        assert_eq!(contact.silence(), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(contact.silence().as_secs(), 26);
    }
}
