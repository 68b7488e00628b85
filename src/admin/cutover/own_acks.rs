//! Tells a cut-over's own acknowledgements at the remote from those of an application. It does no I/O.
//!
//! Each pass of `cutover --wait` moves the subscriptions beside a replication's sync. That sync takes the passes for a
//! consumer at the remote, and then holds back any advance that the source's counters do not explain, as after an unload.

use std::collections::BTreeSet;

/// What one run knows of a partition's subscriptions at the remote.
#[derive(Default)]
pub(super) struct OwnAcks {
    moved: BTreeSet<String>,
    with_application: BTreeSet<String>,
}

impl OwnAcks {
    /// A pass has sent acknowledgements to the subscription.
    pub(super) fn on_moved(&mut self, subscription: &str) {
        self.moved.insert(subscription.to_owned());
    }

    /// A pass has found an application's consumer on the subscription.
    pub(super) fn on_application(&mut self, subscription: &str) {
        self.with_application.insert(subscription.to_owned());
    }

    /// Whether this run is the consumer that a replication's sync reports.
    pub(super) fn explain_consumer_of(&self, subscription: &str) -> bool {
        self.moved.contains(subscription) && !self.with_application.contains(subscription)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_explains_only_what_it_has_moved_and_no_application_has_used() {
        let mut own = OwnAcks::default();
        own.on_application("used before");
        ["moved", "used before", "used after"].iter().for_each(|name| own.on_moved(name));
        own.on_application("used after");
        let names = ["moved", "used before", "used after", "untouched"];
        assert_eq!(names.map(|name| own.explain_consumer_of(name)), [true, false, false, false]);
    }
}
