//! Against unmodified brokers, from `tests/rig/pulsar`. What they hold is read by the official Java client.

mod access;
mod commands;
mod kinds;
#[path = "../../../benches/src/bin/pulsar/null_broker.rs"]
mod null_broker;
mod policies;
mod scenarios;
mod source;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use georepl_tests::rig::{Running, Servers, text};
use parking_lot::Mutex;
use serde_json::Value;

use crate::west::PATIENCE;

/// For all tests that leave the processes alone. They end with this one.
static SHARED: LazyLock<Clusters> = LazyLock::new(|| {
    Clusters::up("--conf backlogQuotaCheckIntervalInSeconds=1 --east-conf maxMessageSize=100000")
});

/// Pulsar's default, with a shorter time in east. West waits longer, as if its producers were connected.
const DELETES_INACTIVE: &str = "--conf brokerDeleteInactiveTopicsEnabled=true \
    --conf brokerDeleteInactiveTopicsFrequencySeconds=2 \
    --west-conf brokerDeleteInactiveTopicsMaxInactiveDurationSeconds=600 \
    --east-conf brokerDeleteInactiveTopicsMaxInactiveDurationSeconds=10";

static DEFAULTS: LazyLock<Clusters> = LazyLock::new(|| Clusters::up(DELETES_INACTIVE));

static TRANSACTIONAL: LazyLock<Clusters> = LazyLock::new(|| Clusters::up("--transactions"));

struct Clusters {
    java: Mutex<Running>,
    servers: Servers,
    superuser_token: String,
}

impl Clusters {
    /// `GEOREPL_RIG` has further options, such as another release for west.
    fn up(options: &str) -> Self {
        let options = format!("{} {options}", std::env::var("GEOREPL_RIG").unwrap_or_default());
        let servers = Servers::up("pulsar", &Vec::from_iter(options.split_whitespace()));
        let mut java = servers.serve();
        let superuser_token = text(&java.must("token admin"));
        Self { java: Mutex::new(java), servers, superuser_token }
    }

    /// The answer to a command of `rig tool`.
    fn java(&self, line: impl AsRef<str>) -> Value {
        self.java.lock().must(line.as_ref())
    }

    /// Asks until the answer is the wanted one.
    fn java_until(&self, line: impl AsRef<str>, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let (line, begun) = (line.as_ref(), Instant::now());
        loop {
            let answer = self.java.lock().ask(&[line]);
            if is_wanted(&answer) {
                return answer;
            }
            assert!(begun.elapsed() < PATIENCE, "{line}: {answer}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// A new namespace in these clusters, between which Pulsar replicates it.
    fn namespace(&self, clusters: &str) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let namespace = format!("public/n{}", NEXT.fetch_add(1, Ordering::Relaxed));
        for cluster in clusters.split(',') {
            self.java(format!("admin {cluster} namespace {namespace} {clusters}"));
        }
        namespace
    }

    /// A new topic in east that keeps its entries.
    fn topic(&self, namespace: &str, name: &str) -> String {
        let topic = format!("persistent://{namespace}/{name}");
        self.java(format!("admin east topic {topic}"));
        topic
    }

    fn limit(&self, topic: &str, bytes: u32) {
        self.java(format!("admin east message-bytes {topic} {bytes}"));
        // A broker takes it over in its own time. This topic of the same namespace follows it there.
        let witness = format!("{topic}-witness");
        self.java(format!("admin east topic {witness}"));
        self.java(format!("admin east message-bytes {witness} {bytes}"));
        self.java_until(format!("produce east {witness} --size {bytes}"), Value::is_object);
    }

    fn numbers(&self, cluster: &str, topic: &str) -> Vec<u64> {
        serde_json::from_value(self.java(format!("numbers {cluster} {topic}"))).unwrap()
    }
}
