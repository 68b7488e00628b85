//! Logs the replications that do not progress, in one line per remote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use georepl::__private::{Scope, group};
use tokio::time::Instant;

use crate::http::{Condition, Sample};

const INTERVAL: Duration = Duration::from_secs(3);
/// A stall is logged again after this time, although its numbers are unchanged.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);

/// The numbers of one remote's replications.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Stalls {
    stuck: usize,
    retrying: usize,
}

impl Stalls {
    const fn kinds(self) -> (bool, bool) {
        (self.stuck > 0, self.retrying > 0)
    }
}

/// Logs a remote's numbers when they have changed and then stayed for one interval. A new kind of
/// stall is logged although its number keeps changing.
pub(super) async fn log(samples: impl Fn() -> Vec<Sample>, scope: Scope) {
    let (mut logged, mut previous) = (BTreeMap::<Arc<str>, Stalls>::new(), BTreeMap::new());
    let mut logged_at = BTreeMap::<Arc<str>, Instant>::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let replications = samples();
        let current = count(&replications);
        for (remote, stalls) in logged.extract_if(.., |remote, _| !current.contains_key(remote)) {
            logged_at.remove(&remote);
            if stalls != Stalls::default() {
                report(&remote, Stalls::default(), &replications, &scope);
            }
        }
        for (remote, &stalls) in &current {
            let last = logged.get(remote).copied().unwrap_or_default();
            let is_settled = |before: &Stalls| {
                *before == stalls
                    || (before.kinds() == stalls.kinds() && last.kinds() != stalls.kinds())
            };
            let has_changed = previous.get(remote).is_some_and(is_settled) && last != stalls;
            let is_due = |time: &Instant| time.elapsed() >= REMINDER_INTERVAL;
            let is_lasting = last != Stalls::default() && logged_at.get(remote).is_some_and(is_due);
            if has_changed || is_lasting {
                logged.insert(remote.clone(), stalls);
                logged_at.insert(remote.clone(), Instant::now());
                report(remote, stalls, &replications, &scope);
            }
        }
        previous = current;
    }
}

fn count(replications: &[Sample]) -> BTreeMap<Arc<str>, Stalls> {
    let mut remotes = BTreeMap::<_, Stalls>::new();
    for replication in replications {
        let stalls = remotes.entry(replication.remote.clone()).or_default();
        stalls.stuck += usize::from(replication.condition == Condition::Stuck);
        stalls.retrying += usize::from(replication.condition == Condition::Retrying);
    }
    remotes
}

fn report(
    remote: &str,
    Stalls { stuck, retrying }: Stalls,
    replications: &[Sample],
    scope: &Scope,
) {
    let is_stalled = |it: &&Sample| *it.remote == *remote && it.condition >= Condition::Retrying;
    let mut stalled = Vec::from_iter(replications.iter().filter(is_stalled));
    stalled.sort_by_key(|it| it.condition != Condition::Stuck);
    let groups = group(stalled.iter().filter_map(|it| it.finding.as_deref()));
    match stalled.first().zip(groups.first()) {
        Some((Sample { topic, reason, .. }, worst)) => {
            // As fields, because they are escaped and a detail can quote the remote.
            let (topic, detail) = (&**topic, &*worst.summary(scope));
            tracing::warn!(
                remote,
                stuck,
                retrying,
                topic,
                reason,
                detail,
                other_causes = groups.len() - 1,
                "replication is stalled"
            );
        }
        None => tracing::info!(remote, "replication is no longer stalled"),
    }
}
