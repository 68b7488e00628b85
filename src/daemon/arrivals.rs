//! Exports when each peer last sent an entry to each topic.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use georepl::Manager;
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct ArrivalGauges {
    /// The topics that have their own label. A recorder keeps every series, so none is reused.
    labelled: Mutex<HashSet<Arc<str>>>,
    /// By peer and topic label.
    series: Mutex<BTreeSet<(String, Arc<str>)>>,
    topic_limit: AtomicUsize,
}

impl ArrivalGauges {
    pub(super) fn set_topic_limit(&self, limit: usize) {
        self.topic_limit.store(limit, Ordering::Relaxed);
    }

    pub(super) fn export(&self, manager: &Manager) {
        let (mut labelled, mut latest) = (self.labelled.lock(), BTreeMap::new());
        for (topic, senders) in manager.arrivals() {
            if labelled.len() < self.topic_limit.load(Ordering::Relaxed) {
                labelled.insert(topic.clone());
            }
            let topic = if labelled.contains(&topic) { topic } else { "_other".into() };
            for sender in senders {
                let time = latest.entry((sender.peer, topic.clone())).or_insert(0);
                *time = sender.last_arrival.unwrap_or(0).max(*time);
            }
        }
        let mut series = self.series.lock();
        series.extend(latest.keys().cloned());
        for key in series.iter() {
            // No alert compares true with the NaN of a deleted topic.
            let seconds = latest.get(key).map_or(f64::NAN, |unix_ms| *unix_ms as f64 / 1000.);
            let (local, (peer, topic)) = (manager.name().clone(), key.clone());
            metrics::gauge!("georepl_last_arrival_timestamp_seconds", "local" => local, "peer" => peer, "topic" => topic)
                .set(seconds);
        }
    }
}
