//! The Prometheus recorder.

use std::sync::OnceLock;

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Label, Metadata, Recorder, SharedString, Unit,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// Every histogram measures seconds: from a disk sync to a replication lag.
const BUCKETS: [f64; 16] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1., 5., 15., 60., 600., 3600.,
];

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Starts recording. Call it before the region is opened, and only with a server, whose monitor
/// empties the histograms' buffers.
pub(crate) fn install_recorder() {
    HANDLE.get_or_init(|| {
        let builder = PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets");
        let recorder = builder.build_recorder();
        let handle = recorder.handle();
        // It fails only if a recorder is installed, and this is the only place that installs one.
        let _ = metrics::set_global_recorder(Escaping(recorder));
        metrics::gauge!("georepl_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
        handle
    });
}

pub(super) fn render() -> String {
    HANDLE.get().map(PrometheusHandle::render).unwrap_or_default()
}

/// Moves the histograms' samples into their buckets. They would grow between scrapes otherwise.
pub(super) fn upkeep() {
    HANDLE.get().inspect(|handle| handle.run_upkeep());
}

/// Doubles each backslash in label values. The exporter takes `\\` and `\"` for existing escapes,
/// so two topics could otherwise produce the same series, which Prometheus rejects.
struct Escaping<R>(R);

fn escape(key: &Key) -> Key {
    let escape = |it: &Label| Label::new(it.key().to_owned(), it.value().replace('\\', r"\\"));
    Key::from_parts(key.name().to_owned(), key.labels().map(escape).collect::<Vec<_>>())
}

impl<R: Recorder> Recorder for Escaping<R> {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_counter(name, unit, text);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_gauge(name, unit, text);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_histogram(name, unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.0.register_counter(&escape(key), metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.0.register_gauge(&escape(key), metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.0.register_histogram(&escape(key), metadata)
    }
}
