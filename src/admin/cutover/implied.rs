//! Whether a cut-over carries each topic's policies and permissions.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_replicator::pulsar::partition_of;

use super::mode::{Phase, Request, Scope};

/// A new `replicate` usually creates its first anchor within this time.
const FIRST_ANCHOR_TIME: Duration = Duration::from_secs(2);
/// It connects to the others, and stores its options, within this time.
const START_TIME: Duration = Duration::from_secs(10);

/// What a partition's anchor says of `replicate`.
#[derive(Clone, Copy, Default)]
pub(super) struct Earlier {
    /// `None` until a run has stored its options.
    pub(super) flags: Option<Flags>,
    pub(super) is_connected: bool,
}

/// The values of `--policies` and `--permissions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    pub(super) policies: bool,
    pub(super) permissions: bool,
}

impl Flags {
    pub(super) const fn or(self, other: Self) -> Self {
        Self {
            policies: self.policies || other.policies,
            permissions: self.permissions || other.permissions,
        }
    }
}

/// For how long a cut-over waits for a `replicate` that may have started just before it.
pub(super) fn start_time(partitions: &[Earlier], request: Request<'_>) -> Duration {
    let is_starting = |it: &Earlier| match it.is_connected {
        true => it.flags.is_none(),
        false => request.scope == Scope::Consumers,
    };
    if partitions.iter().any(is_starting) {
        START_TIME
    } else if partitions.iter().all(|it| it.flags.is_none()) {
        // The wait is downtime unless the applications still run.
        if request.mode.first_phase() == Phase::Preparing { START_TIME } else { FIRST_ANCHOR_TIME }
    } else {
        Duration::ZERO
    }
}

/// A topic keeps the flags of its earlier runs. One without any has `None`, and takes after its nearest
/// relatives. It gets permissions only if all of those have them, and they are in its tenant.
pub(super) fn implied(
    earlier: &BTreeMap<String, Option<Flags>>,
    given: Flags,
) -> BTreeMap<String, Flags> {
    let mut by_scope = BTreeMap::<&str, Flags>::new();
    for (topic, flags) in earlier.iter().filter_map(|(topic, it)| Some((topic, (*it)?))) {
        for scope in scopes(topic) {
            let known = by_scope.entry(scope).or_insert(flags);
            known.policies |= flags.policies;
            known.permissions &= flags.permissions && !scope.is_empty();
        }
    }
    let flags = |(topic, own): (&String, &Option<Flags>)| {
        let inherited =
            own.or_else(|| scopes(topic).into_iter().find_map(|it| by_scope.get(it).copied()));
        (topic.clone(), inherited.unwrap_or_default().or(given))
    };
    earlier.iter().map(flags).collect()
}

/// Its partitioned topic, its namespace, its tenant and the cluster.
fn scopes(topic: &str) -> [&str; 4] {
    let parent = |name| str::rsplit_once(name, '/').map_or("", |it| it.0);
    [partition_of(topic).map_or(topic, |it| it.0), parent(topic), parent(parent(topic)), ""]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_topic_takes_after_its_nearest_relatives_and_permissions_stay_in_their_tenant() {
        let [none, policies, both] = [(false, false), (true, false), (true, true)]
            .map(|(policies, permissions)| Flags { policies, permissions });
        let cases = [
            ("a/x/old", Some(both), both),
            ("a/x/new", None, both),
            ("a/y/old", Some(none), none),
            ("a/y/new", None, none),
            ("a/z/new", None, policies),
            ("b/x/old", Some(both), both),
            ("b/y/new", None, both),
            ("c/x/new", None, policies),
        ];
        let name = |it| format!("persistent://{it}");
        let earlier = cases.map(|it| (name(it.0), it.1)).into();
        assert_eq!(implied(&earlier, none), cases.map(|it| (name(it.0), it.2)).into());
        assert!(implied(&earlier, both).values().all(|it| *it == both));
    }
}
