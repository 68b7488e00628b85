//! A metrics recorder that tests can query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, SharedString, Unit};
use parking_lot::Mutex;

/// Keeps each series under a key such as `name local=west remote=east`.
#[derive(Default)]
pub struct Recorder(Mutex<BTreeMap<String, Arc<Series>>>);

#[derive(Default)]
struct Series {
    count: Arc<AtomicU64>,
    gauge: Arc<AtomicU64>,
    samples: Mutex<Vec<f64>>,
}

impl Recorder {
    /// The value of a counter or gauge. `None` if it was never registered.
    pub fn value(&self, key: &str) -> Option<f64> {
        let series = self.0.lock().get(key)?.clone();
        let gauge = f64::from_bits(series.gauge.load(Ordering::Relaxed));
        Some(series.count.load(Ordering::Relaxed) as f64 + gauge)
    }

    /// The samples of a histogram.
    pub fn samples(&self, key: &str) -> Vec<f64> {
        self.0.lock().get(key).map(|series| series.samples.lock().clone()).unwrap_or_default()
    }

    /// The keys of all series, sorted.
    pub fn keys(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }

    fn series(&self, key: &Key) -> Arc<Series> {
        let labels = key.labels().map(|label| format!(" {}={}", label.key(), label.value()));
        let key = key.name().to_owned() + &labels.collect::<String>();
        self.0.lock().entry(key).or_default().clone()
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.samples.lock().push(value);
    }
}

impl metrics::Recorder for Recorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.series(key).count.clone())
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.series(key).gauge.clone())
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.series(key))
    }
}
