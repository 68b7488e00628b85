//! A gauge that counts the replications in some state.

/// It counts one for as long as it exists.
pub(super) struct Alarm(metrics::Gauge);

impl Alarm {
    pub(super) fn raise(name: &'static str) -> Self {
        let gauge = metrics::gauge!(name);
        gauge.increment(1);
        Self(gauge)
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}
