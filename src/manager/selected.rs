//! Which of the source's topics a plan sends to one remote.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::finding::root;
use crate::pattern::Pattern;

/// A topic counts as selected before its replication has started, and also in another shard.
#[derive(Default)]
pub(crate) struct Selected {
    patterns: Mutex<Vec<Pattern>>,
    /// A partition stands for its whole topic.
    named: Mutex<BTreeSet<String>>,
}

impl Selected {
    pub(crate) fn patterns(&self) -> Vec<Pattern> {
        self.patterns.lock().clone()
    }

    pub(crate) fn set_patterns(&self, patterns: Vec<Pattern>) {
        *self.patterns.lock() = patterns;
    }

    pub(crate) fn add(&self, topic: &str) {
        self.named.lock().insert(root(topic).into());
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.named.lock().contains(root(topic))
            || self.patterns.lock().iter().any(|pattern| pattern.matches(topic))
    }
}
