//! Decides what happens to each setting of one resource. It does no I/O.
//!
//! The remote's resource has a marker, which lists the values that follow the source. Any other
//! value there is an operator's.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::table::{self, Kind, RETENTION, SUBSCRIPTION_PROPERTIES, UNREADABLE, digest, split};
use super::{Policies, PolicyOutcome, Resource, Rules, Settings};

/// By setting name.
pub(super) type Marker = BTreeMap<String, Claim>;

/// The digest of a value at the remote that was the source's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Claim {
    Copied(String),
    /// The remote had it already. It follows changes, and is never removed.
    Found(String),
    /// It was copied from an earlier resource of that name. It follows once the source has it too.
    Orphaned(String),
}

/// What remains of the claims when the source's resource is another one.
pub(super) fn orphaned(marker: Marker) -> Marker {
    let orphan = |(name, claim)| match claim {
        Claim::Copied(it) | Claim::Orphaned(it) => Some((name, Claim::Orphaned(it))),
        Claim::Found(_) => None,
    };
    marker.into_iter().filter_map(orphan).collect()
}

/// What is known of the source's resource after it was found to lack a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Whole,
    /// A broker deletes a topic's policies with its first partition.
    Partial,
    Deleted,
    /// A backup does not show whether it was being deleted, or had been created again.
    Recorded,
}

/// Why the remote must keep a copied value that the source lacks.
pub(super) fn doubt(
    name: &str,
    (resource, source): (&Resource, &Settings),
    presence: Presence,
) -> Option<&'static str> {
    let is_override = matches!(resource, Resource::Topic(_)) && Policies::limits_backlog(name);
    match presence {
        Presence::Deleted => Some("the source has deleted the namespace or the topic"),
        _ if name != RETENTION && !is_override => None,
        Presence::Partial => Some("the source lacks a partition, and may be deleting the topic"),
        Presence::Recorded => Some("a backup does not show whether that was intended"),
        Presence::Whole => source
            .get(table::DEFAULT_RETENTION)
            .is_some_and(table::is_empty)
            .then_some("the role cannot see the source's default retention"),
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The settings that differ, in the order of the writes. The pending ones get the source's value.
    pub(super) steps: Vec<(String, PolicyOutcome)>,
    /// The marker before the writes.
    pub(super) marker: Marker,
}

pub(super) fn plan(
    source: &Settings,
    remote: &Settings,
    marker: &Marker,
    rules: &Rules<'_>,
) -> Plan {
    let mut plan = Plan { marker: marker.clone(), ..Plan::default() };
    let is_unread = |name: &str| {
        let unreadable = format!("{UNREADABLE}/{}", split(name).0);
        source.contains_key(&unreadable) || remote.contains_key(&unreadable)
    };
    for name in BTreeSet::from_iter(source.keys().chain(remote.keys()).chain(marker.keys())) {
        let (kind, value) = (table::kind(name), source.get(name));
        let (wanted, found) = (value.map(digest), remote.get(name).map(digest));
        let claim = marker.get(name);
        let is_ours = match (claim, &found) {
            (Some(Claim::Copied(ours)), Some(found)) => ours == found,
            (Some(Claim::Found(ours)), Some(found)) => ours == found && wanted.is_some(),
            (None | Some(Claim::Orphaned(_)), found) => found.is_none(),
            // An operator has removed it, unless it has vanished with its subscription.
            (Some(_), None) => split(name).0 == SUBSCRIPTION_PROPERTIES,
        };
        let outcome = match kind {
            _ if [table::HISTORY, table::DEFAULT_RETENTION].contains(&&**name) => continue,
            Kind::Permission if !rules.permissions || is_unread(name) => continue,
            // The remote's tenant has its own administrators.
            _ if split(name).0 == UNREADABLE => PolicyOutcome::Kept,
            Kind::ClusterSpecific | Kind::Unsupported | Kind::OneWay
                if wanted.is_none() || wanted == found =>
            {
                continue;
            }
            Kind::ClusterSpecific => PolicyOutcome::ClusterSpecific,
            Kind::Unsupported => PolicyOutcome::Unsupported,
            _ if wanted == found => {
                match (found, claim) {
                    (None, _) => plan.marker.remove(name),
                    (Some(it), Some(Claim::Copied(_) | Claim::Orphaned(_))) => {
                        plan.marker.insert(name.clone(), Claim::Copied(it))
                    }
                    (Some(it), _) => plan.marker.insert(name.clone(), Claim::Found(it)),
                };
                continue;
            }
            _ if !is_ours => {
                // The remote's own properties and grants are no difference worth a report.
                if wanted.is_none() && claim.is_none() && kind != Kind::Policy {
                    continue;
                }
                // Removing the operator's value then hands the setting back.
                if found.is_some() && (wanted.is_some() || kind == Kind::Policy) {
                    plan.marker.remove(name);
                }
                PolicyOutcome::Kept
            }
            _ if value.is_some_and(|it| table::waits(name, it))
                && !rules.released.contains(name) =>
            {
                PolicyOutcome::Waiting
            }
            _ => PolicyOutcome::Pending,
        };
        plan.steps.push((name.clone(), outcome));
    }
    plan.steps.sort_by_key(|it| table::rank(&it.0));
    plan
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::pulsar::policies::Origin;

    const RULES: Rules<'_> = Rules {
        origin: Origin { cluster: "west", name: "shop/eu", namespace: None },
        writes: true,
        permissions: false,
        released: &[],
        live: None,
    };

    /// Both sides of one resource, with a sync that always succeeds.
    #[derive(Default)]
    struct World {
        source: Settings,
        remote: Settings,
        marker: Marker,
    }

    fn set(settings: &mut Settings, name: &str, value: Option<Value>) {
        match value {
            Some(value) => settings.insert(name.into(), value),
            None => settings.remove(name),
        };
    }

    impl World {
        fn sync(&mut self, rules: &Rules<'_>) -> Vec<(String, PolicyOutcome)> {
            let Plan { steps, marker } = plan(&self.source, &self.remote, &self.marker, rules);
            let (writes, left): (Vec<_>, _) =
                steps.into_iter().partition(|it| it.1 == PolicyOutcome::Pending);
            self.marker = marker;
            for (name, _) in writes {
                let value = self.source.get(&name);
                set(&mut self.remote, &name, value.cloned());
                self.marker.remove(&name);
                self.marker.extend(value.map(|it| (name, Claim::Copied(digest(it)))));
            }
            left
        }
    }

    #[test]
    fn harmful_values_wait_and_grants_need_consent() {
        let source = json!({"messageTTL": 60, "subscriptionExpirationTime": 0, "permission/app": ["consume"]});
        let mut world =
            World { source: serde_json::from_value(source).unwrap(), ..World::default() };
        assert_eq!(world.sync(&RULES), [("messageTTL".into(), PolicyOutcome::Waiting)]);
        assert_eq!(json!(world.remote), json!({"subscriptionExpirationTime": 0}));
        let released = &["messageTTL".into()];
        assert_eq!(world.sync(&Rules { permissions: true, released, ..RULES }), []);
        assert_eq!(world.remote, world.source);
    }

    #[test]
    fn unreadable_roles_are_not_taken_for_removed() {
        let (mut world, rules) = (World::default(), Rules { permissions: true, ..RULES });
        world.source.insert("tenantAdmin/ops".into(), true.into());
        world.sync(&rules);
        world.source = [("unreadable/tenantAdmin".into(), true.into())].into();
        assert_eq!(world.sync(&rules), [("unreadable/tenantAdmin".into(), PolicyOutcome::Kept)]);
        assert_eq!(json!(world.remote), json!({"tenantAdmin/ops": true}));
    }

    #[test]
    fn grant_that_the_remote_had_or_has_revoked_stays_so() {
        let (mut world, rules) = (World::default(), Rules { permissions: true, ..RULES });
        world.source =
            ["permission/a", "permission/b"].map(|it| (it.into(), json!(["consume"]))).into();
        world.remote.insert("permission/a".into(), json!(["consume"]));
        world.sync(&rules);
        world.source.remove("permission/a");
        world.remote.remove("permission/b");
        for _ in 0..2 {
            let kept = ["permission/a", "permission/b"].map(|it| (it.into(), PolicyOutcome::Kept));
            assert_eq!(world.sync(&rules), kept);
            assert_eq!(json!(world.remote), json!({"permission/a": ["consume"]}));
        }
    }

    #[test]
    fn recreated_source_changes_only_the_values_that_it_has_had_too() {
        let (mut world, rules) = (World::default(), Rules { permissions: true, ..RULES });
        let settings = |it| serde_json::from_value::<Settings>(it).unwrap();
        world.source = settings(json!({"retention": 9, "permission/a": 1, "permission/b": 1}));
        world.sync(&rules);
        world.marker = orphaned(world.marker);
        world.source = settings(json!({"retention": 1, "permission/b": 1}));
        for _ in 0..2 {
            let kept = ["retention", "permission/a"].map(|it| (it.into(), PolicyOutcome::Kept));
            assert_eq!(world.sync(&rules), kept);
            world.source.remove("permission/b");
        }
        assert_eq!(json!(world.remote), json!({"retention": 9, "permission/a": 1}));
    }

    #[test]
    fn value_that_protects_messages_is_removed_only_for_a_source_that_is_whole() {
        let (topic, space) = (Resource::Topic("t".into()), Resource::Namespace("n".into()));
        let unseen = Settings::from([(table::DEFAULT_RETENTION.into(), Value::Null)]);
        let keeps = |name, resource, source: &Settings| {
            [Presence::Whole, Presence::Partial, Presence::Recorded, Presence::Deleted]
                .map(|it| doubt(name, (resource, source), it).is_some())
        };
        assert_eq!(keeps(RETENTION, &space, &Settings::new()), [false, true, true, true]);
        assert_eq!(keeps(RETENTION, &space, &unseen), [true; 4]);
        assert_eq!(keeps("messageTTL", &topic, &Settings::new()), [false, true, true, true]);
        assert_eq!(keeps("messageTTL", &space, &unseen), [false, false, false, true]);
        assert_eq!(keeps("permission/a", &topic, &Settings::new()), [false, false, false, true]);
    }

    proptest! {
        /// The operator's values are negative, and the source's positive.
        #[test]
        fn operators_value_stays_and_every_difference_is_reported(
            changes in prop::collection::vec((any::<bool>(), prop::option::of(1..4_i64), any::<bool>()), 1..12),
        ) {
            const NAME: &str = "compactionThreshold";
            let (mut world, mut is_untouched) = (World::default(), true);
            for (is_operator, value, syncs) in changes {
                match is_operator {
                    true => set(&mut world.remote, NAME, value.map(|it| json!(-it))),
                    false => set(&mut world.source, NAME, value.map(|it| json!(it))),
                }
                is_untouched &= !is_operator;
                if syncs {
                    let before = world.remote.clone();
                    let left = world.sync(&RULES);
                    prop_assert_eq!(left.is_empty(), world.remote == world.source);
                    prop_assert!(left.is_empty() || !is_untouched);
                    prop_assert!(before.get(NAME).is_none_or(|it| it.as_i64() > Some(0)) || world.remote == before);
                }
            }
        }
    }
}
