//! Estimates a cluster's time from the `Date` headers of its admin API.
//!
//! Brokers stamp their subscriptions' counters. A time that is compared with such a stamp must not come from this machine.

use std::sync::atomic::{AtomicI64, Ordering};

use hyper::HeaderMap;
use hyper::header::DATE;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use crate::message::unix_time_ms;

/// How far the cluster's clock is ahead of this machine's, in milliseconds.
#[derive(Default)]
pub(super) struct Clock(AtomicI64);

impl Clock {
    /// In Unix milliseconds. The error is below a second and the time of one request.
    pub(super) fn now_ms(&self) -> u64 {
        unix_time_ms().saturating_add_signed(self.0.load(Ordering::Relaxed))
    }

    /// The request was sent at `sent_ms`, by this machine's clock.
    pub(super) fn on_response(&self, headers: &HeaderMap, sent_ms: u64) {
        let date = headers
            .get(DATE)
            .and_then(|date| OffsetDateTime::parse(date.to_str().ok()?, &Rfc2822).ok());
        let Some(second_ms) = date.map(|date| date.unix_timestamp() * 1_000) else { return };
        // The header has whole seconds. The offset changes only as far as the header contradicts it.
        self.0.fetch_max(second_ms - unix_time_ms().cast_signed(), Ordering::Relaxed);
        self.0.fetch_min(second_ms + 1_000 - sent_ms.cast_signed(), Ordering::Relaxed);
    }
}
