//! Whether a cut-over carries each topic's policies and permissions.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_replicator::pulsar::partition_of;

use super::mode::{Phase, Request, Scope};
use crate::source::Carry;

/// A new `replicate` usually creates its first anchor within this time.
const FIRST_ANCHOR_TIME: Duration = Duration::from_secs(2);
/// It connects to the others, and stores its options, within this time.
const START_TIME: Duration = Duration::from_secs(10);

/// What a partition's anchor says of `replicate`.
#[derive(Clone, Default)]
pub(super) struct Earlier {
    /// `None` until a run has stored its options.
    pub(super) carry: Option<Carry>,
    pub(super) is_connected: bool,
}

/// For how long a cut-over waits for a `replicate` that may have started just before it.
pub(super) fn start_time(partitions: &[Earlier], request: Request<'_>) -> Duration {
    let is_starting = |it: &Earlier| match it.is_connected {
        true => it.carry.is_none(),
        false => request.scope == Scope::Consumers,
    };
    if partitions.iter().any(is_starting) {
        START_TIME
    } else if partitions.iter().all(|partition| partition.carry.is_none()) {
        // The wait is downtime unless the applications still run.
        if request.mode.first_phase() == Phase::Preparing { START_TIME } else { FIRST_ANCHOR_TIME }
    } else {
        Duration::ZERO
    }
}

/// A topic keeps the flags of its earlier runs. One without any has `None`, and takes after its nearest
/// relatives. It gets permissions only if all of those have them, and they are in its tenant.
pub(super) fn implied(
    earlier: &BTreeMap<String, Option<Carry>>,
    given: &Carry,
) -> BTreeMap<String, Carry> {
    let mut by_scope = BTreeMap::<&str, Carry>::new();
    for (topic, carry) in earlier.iter().filter_map(|(topic, carry)| Some((topic, carry.as_ref()?)))
    {
        for scope in scopes(topic) {
            let known = by_scope.entry(scope).or_insert_with(|| carry.clone());
            known.policies |= carry.policies;
            known.permissions &= carry.permissions && !scope.is_empty();
        }
    }
    let carry = |(topic, own): (&String, &Option<Carry>)| {
        let nearest = || scopes(topic).into_iter().find_map(|scope| by_scope.get(scope));
        let inherited = own.as_ref().or_else(nearest).cloned().unwrap_or_default();
        (topic.clone(), given.clone().with_policies_of(&inherited))
    };
    earlier.iter().map(carry).collect()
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
            .map(|(policies, permissions)| Carry { policies, permissions, ..Carry::default() });
        let [none, policies, both] = [&none, &policies, &both];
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
        let earlier = cases.map(|(topic, stored, _)| (name(topic), stored.cloned())).into();
        assert_eq!(
            implied(&earlier, none),
            cases.map(|(topic, _, expected)| (name(topic), expected.clone())).into()
        );
        assert!(implied(&earlier, both).values().all(|carry| carry == both));
    }
}
