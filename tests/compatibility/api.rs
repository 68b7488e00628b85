//! The embedding example of the first release, and the metrics that it registers.

use std::collections::BTreeSet;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;

mod readme {
    include!("../fixtures/released/readme_example.rs");

    pub(super) fn run() {
        main().expect("the example succeeds");
    }
}

/// Records the kind, name and labels of every metric.
struct Names(Mutex<BTreeSet<String>>);

impl Names {
    fn insert(&self, kind: &str, key: &Key) {
        let labels: Vec<_> =
            key.labels().map(|it| format!("{}={}", it.key(), it.value())).collect();
        self.0.lock().insert(format!("{kind} {} {}", key.name(), labels.join(" ")));
    }
}

impl Recorder for Names {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.insert("counter", key);
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        self.insert("gauge", key);
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn readme_example_runs_and_registers_the_released_metrics() {
    static NAMES: Names = Names(Mutex::new(BTreeSet::new()));
    metrics::set_global_recorder(&NAMES).unwrap();
    readme::run();
    let names = NAMES.0.lock();
    for metric in [
        "counter georepl_replication_published_total",
        "counter georepl_replication_published_bytes_total",
        "counter georepl_replication_duplicate_total",
        "counter georepl_replication_filtered_total",
        "counter georepl_replication_quarantined_total",
        "counter georepl_replication_discarded_total",
        "counter georepl_replication_skipped_total",
        "counter georepl_replication_sent_again_total",
        "counter georepl_replication_out_of_order_total",
        "counter georepl_replication_unresolved_doubts_total",
        "counter georepl_replication_rewinds_total",
        "gauge georepl_replication_backlog",
    ] {
        let labels = "local=west remote=east topic=persistent://public/default/orders";
        assert!(names.contains(&format!("{metric} {labels}")), "{metric}: {names:#?}");
    }
}
