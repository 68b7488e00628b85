//! Logs the replications that do not progress, in one line per remote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use georepl::manager::{Snapshot, State};

const INTERVAL: Duration = Duration::from_secs(3);

/// The numbers of one remote's replications.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Stalls {
    stuck: usize,
    retrying: usize,
}

/// Logs a remote's numbers when they have changed and then stayed for one interval.
pub(super) async fn log(snapshot: impl Fn() -> Vec<Snapshot>) {
    let (mut logged, mut previous) = (BTreeMap::new(), BTreeMap::new());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let replications = snapshot();
        let current = count(&replications);
        logged.retain(|remote, _| current.contains_key(remote));
        for (remote, &stalls) in &current {
            if previous.get(remote) == Some(&stalls)
                && logged.insert(remote.clone(), stalls).unwrap_or_default() != stalls
            {
                report(remote, stalls, &replications);
            }
        }
        previous = current;
    }
}

fn is_stalled(replication: &Snapshot) -> bool {
    replication.needs_operator || matches!(replication.state, State::Blocked | State::Retrying)
}

fn count(replications: &[Snapshot]) -> BTreeMap<Arc<str>, Stalls> {
    let mut remotes = BTreeMap::<_, Stalls>::new();
    for replication in replications {
        let stalls = remotes.entry(replication.remote.clone()).or_default();
        match replication.needs_operator {
            true => stalls.stuck += 1,
            false => stalls.retrying += usize::from(is_stalled(replication)),
        }
    }
    remotes
}

fn report(remote: &str, Stalls { stuck, retrying }: Stalls, replications: &[Snapshot]) {
    let stalled = replications.iter().filter(|it| *it.remote == *remote && is_stalled(it));
    match stalled.min_by_key(|it| !it.needs_operator) {
        Some(Snapshot { topic, reason, detail, .. }) => {
            // As fields, because they are escaped and a detail can quote the remote.
            let (topic, detail) = (&**topic, detail.as_deref());
            tracing::warn!(
                remote,
                stuck,
                retrying,
                topic,
                reason,
                detail,
                "replication is stalled"
            );
        }
        None => tracing::info!(remote, "replication is no longer stalled"),
    }
}
