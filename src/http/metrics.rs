//! The Prometheus recorder.

use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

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
        // The exporter keeps help texts by name, whatever the metric's type.
        help_texts()
            .for_each(|(name, text)| recorder.describe_gauge(name.into(), None, text.into()));
        // It fails only if a recorder is installed, and this is the only place that installs one.
        let _ = metrics::set_global_recorder(Escaping(recorder));
        metrics::gauge!("georepl_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        metrics::gauge!("georepl_start_timestamp_seconds").set(now.as_secs_f64());
        handle
    });
}

/// The metrics in the tables of the reference, each with its meaning.
fn help_texts() -> impl Iterator<Item = (&'static str, String)> {
    let rows = include_str!("../../docs/reference/metrics.md").lines();
    let rows = rows.filter_map(|row| row.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" |"));
    rows.flat_map(|(names, rest)| {
        let meaning = rest.rsplit('|').next().unwrap_or_default().trim();
        // A link keeps only its text.
        let mut parts = meaning.split("](");
        let start = parts.next().unwrap_or_default().to_owned();
        let text =
            parts.fold(start, |text, part| text + part.split_once(')').unwrap_or_default().1);
        let text = text.replace(['[', '`'], "");
        let names = names.split('`').filter(|name| name.starts_with("georepl_"));
        names.map(move |name| (name, text.clone()))
    })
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
