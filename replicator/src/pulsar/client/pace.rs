//! Limits the admin requests to one cluster.
//!
//! A broker with `httpRequestsLimitEnabled` has one limit for all clients and for its liveness probe. A client that
//! only repeats each rejected request keeps that limit used up, so the rate falls at each 429 and recovers slowly.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// What remains of the rate after a 429.
const DECREASE: f64 = 0.7;
const DOUBLING_TIME: Duration = Duration::from_secs(120);
/// Requests per second. The replications of a cluster must be able to store their positions.
const RATE_MIN: f64 = 5.0;
const WINDOW: Duration = Duration::from_secs(1);

/// One client's view of the rate that this process shares for a cluster.
pub(crate) struct Pace {
    schedule: Arc<Mutex<Schedule>>,
    cap: Option<NonZeroU32>,
}

/// Decides when a request may start. It does no I/O.
#[derive(Default)]
struct Schedule {
    /// The earliest time for the next request.
    next: Option<Instant>,
    /// When the rate has last fallen, and to which value.
    decrease: Option<(Instant, f64)>,
    /// The start of the current window, with its requests and those of the window before it.
    window: Option<(Instant, u32, u32)>,
}

impl Pace {
    /// A two-way replication and `migrate` have several clients for one `admin_url`.
    pub(crate) fn of(admin_url: Option<&str>, cap: Option<NonZeroU32>) -> Self {
        static SCHEDULES: LazyLock<Mutex<HashMap<String, Weak<Mutex<Schedule>>>>> =
            LazyLock::new(Mutex::default);
        let mut schedules = SCHEDULES.lock();
        schedules.retain(|_, schedule| schedule.strong_count() > 0);
        let shared = schedules.entry(admin_url.unwrap_or_default().into()).or_default();
        let schedule = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&schedule);
        Self { schedule, cap }
    }

    /// Waits for a request's turn, and returns the time at which it has asked for that.
    pub(super) async fn admit(&self) -> Instant {
        let now = Instant::now();
        let turn = self.schedule.lock().reserve(now, self.cap);
        if turn > now {
            sleep_until(turn).await;
        }
        now
    }

    /// The time between two requests. Zero while nothing limits them.
    pub(crate) fn spacing(&self) -> Duration {
        self.schedule.lock().spacing(Instant::now(), self.cap)
    }

    /// A broker has answered 429 to the request that [`admit`](Self::admit) has returned this time for.
    pub(super) fn on_rejection(&self, admitted: Instant) {
        if let Some(rate) = self.schedule.lock().on_rejection(admitted, Instant::now()) {
            tracing::debug!(
                "the admin API limits its request rate; sending at most {rate:.0} per second"
            );
        }
    }
}

impl Schedule {
    fn rate(&self, now: Instant) -> f64 {
        self.decrease.map_or(f64::INFINITY, |(time, rate)| {
            rate * (now - time).div_duration_f64(DOUBLING_TIME).exp2()
        })
    }

    fn spacing(&self, now: Instant, cap: Option<NonZeroU32>) -> Duration {
        let rate = self.rate(now).min(cap.map_or(f64::INFINITY, |cap| cap.get().into()));
        Duration::from_secs_f64(rate.recip())
    }

    fn reserve(&mut self, now: Instant, cap: Option<NonZeroU32>) -> Instant {
        let turn = self.next.map_or(now, |next| next.max(now));
        self.next = Some(turn + self.spacing(now, cap));
        self.window = Some(match self.window {
            Some((start, current, earlier)) if now < start + WINDOW => {
                (start, current + 1, earlier)
            }
            Some((start, current, _)) if now < start + WINDOW * 2 => (start + WINDOW, 1, current),
            _ => (now, 1, 0),
        });
        turn
    }

    /// Returns the new rate. A request whose turn is from before the last decrease says nothing about that rate.
    fn on_rejection(&mut self, admitted: Instant, now: Instant) -> Option<f64> {
        if self.decrease.is_some_and(|(time, _)| admitted <= time) {
            return None;
        }
        let sent = self.window.map_or(0, |(_, current, earlier)| current.max(earlier));
        let rate = (self.rate(now).min(sent.into()) * DECREASE).max(RATE_MIN);
        self.decrease = Some((now, rate));
        Some(rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client with 16 requests in flight meets a broker that allows 100 per second. Returns the requests that have
    /// passed in ten minutes, and how many of the 600 liveness probes have failed.
    fn saturate(cap: Option<NonZeroU32>) -> (u32, u32) {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let mut requests = [(start, start); 16];
        let (mut permits, mut passed, mut failed_probes) = (100.0_f64, 0, 0);
        for millisecond in 0..600_000 {
            let now = start + Duration::from_millis(millisecond);
            permits = (permits + 0.1).min(100.0);
            let mut take_permit = || {
                let has_permit = permits >= 1.0;
                permits -= f64::from(u8::from(has_permit));
                has_permit
            };
            for (admitted, turn) in requests.iter_mut().filter(|(_, turn)| *turn <= now) {
                match take_permit() {
                    true => passed += 1,
                    false => drop(schedule.on_rejection(*admitted, now)),
                }
                (*admitted, *turn) =
                    (now, schedule.reserve(now, cap).max(now + Duration::from_millis(40)));
            }
            failed_probes += u32::from(millisecond % 1_000 == 999 && !take_permit());
        }
        (passed, failed_probes)
    }

    #[test]
    fn limited_broker_answers_its_probe_and_most_of_its_rate_is_used() {
        let (passed, failed_probes) = saturate(None);
        assert!(passed > 45_000 && failed_probes < 10, "{passed} {failed_probes}");
    }

    #[test]
    fn cap_holds_without_any_rejection() {
        let (passed, failed_probes) = saturate(NonZeroU32::new(20));
        assert!(
            (11_900..12_100).contains(&passed) && failed_probes == 0,
            "{passed} {failed_probes}"
        );
    }

    #[test]
    fn clients_of_one_cluster_share_their_rate() {
        let [first, second, other] =
            ["http://a", "http://a", "http://b"].map(|url| Pace::of(Some(url), None));
        first.on_rejection(Instant::now());
        let is_limited = |pace: &Pace| pace.schedule.lock().rate(Instant::now()).is_finite();
        assert_eq!([&second, &other].map(is_limited), [true, false]);
    }
}
