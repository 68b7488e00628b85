//! The data of the status page. Its size does not depend on the number of topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use axum::Json;
use axum::extract::Query;
use georepl::__private::{Group, Standby, group, scope, standbys};
use georepl::admin::Arrival;
use georepl::manager::Dropped;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::Result;
use super::history::{RemoteRow, ReplicationRow};
use super::monitoring::not_ready;
use super::state::App;
use crate::control::autorecovery::millis;

const ROWS_DEFAULT: usize = 100;
const GROUPS_MAX: usize = 10;
const LINES_PER_GROUP: usize = 3;
const NAMES_PER_REMEDY: usize = 16;
const ROWS_MAX: usize = 1_000;
/// How long expired entries cause a warning. The table lists them until the process exits.
const DROPPED_WARNING_MS: u64 = 60 * 60 * 1000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Selection {
    filter: String,
    offset: usize,
    limit: Option<usize>,
}

/// A cluster that replicates to this region.
#[derive(Default, Serialize)]
struct PeerRow<'a> {
    peer: &'a str,
    topics: usize,
    last_arrival: Option<u64>,
}

#[derive(Serialize)]
struct ArrivalRow<'a> {
    topic: &'a str,
    #[serde(flatten)]
    arrival: &'a Arrival,
}

pub(super) async fn get(app: App, Query(selection): Query<Selection>) -> Result<Json<Value>> {
    let monitor = app.monitor()?;
    let (admin, history) = (monitor.host.admin(), monitor.history());
    let filter = selection.filter.to_lowercase();
    let is_selected = |fields: &[&str]| {
        filter.is_empty() || fields.iter().any(|field| field.to_lowercase().contains(&filter))
    };
    let matches = |row: &&ReplicationRow| is_selected(&[&row.topic, &row.remote, row.reason]);
    let matching: Vec<_> = history.replications.iter().filter(matches).collect();
    let limit = selection.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX);
    let rows: Vec<_> = matching.iter().skip(selection.offset).take(limit).collect();
    let (arrivals, dropped) = (admin.manager().arrivals(), admin.manager().dropped());
    let (peers, mut received) = receiving_side(&arrivals);
    received.retain(|row| is_selected(&[row.topic, &row.arrival.peer]));
    let mut warnings = monitor.host.warnings();
    warnings.extend(history.remotes.iter().filter_map(RemoteRow::warning));
    warnings.extend(dropped.iter().filter_map(warn_if_recent));
    let replicas = admin.manager().source_region().map(|region| region.replica_health());
    warnings.extend(replicas.and_then(|health| health.warning.clone()));
    let store = admin.manager().source_region().map(|region| region.store());
    warnings.extend(store.and_then(|store| store.disk_warning()));
    warnings.extend(not_ready(&app).map(|why| format!("Not ready: {why}")));
    warnings.extend(app.probe.error.lock().as_ref().map(|it| format!("Metadata store: {it}")));
    let groups = group(matching.iter().filter_map(|it| it.finding.as_deref()));
    let scope = scope(admin.manager());
    let describe = |it: &Group<'_>| json!({ "lines": it.lines(LINES_PER_GROUP), "remedies": it.steps(&scope, NAMES_PER_REMEDY) });
    let summarize = |standby: &Standby| {
        let Standby { remote, readiness, max_lag_seconds, partitions, findings } = standby;
        json!({
            "remote": remote,
            "readiness": readiness,
            "max_lag_seconds": max_lag_seconds,
            "partitions": partitions,
            "summary": standby.to_string(),
            "findings": Vec::from_iter(group(findings).iter().take(GROUPS_MAX).map(describe)),
        })
    };
    Ok(Json(json!({
        "region": &**admin.manager().name(),
        "version": env!("CARGO_PKG_VERSION"),
        "time": history.time,
        "uptime_seconds": monitor.started.elapsed().as_secs(),
        "warnings": warnings,
        "standbys": Vec::from_iter(standbys(admin.manager()).iter().map(summarize)),
        "findings": Vec::from_iter(groups.iter().take(GROUPS_MAX).map(describe)),
        "more_findings": groups.len().saturating_sub(GROUPS_MAX),
        "remotes": history.remotes,
        "matching": matching.len(),
        "replications": rows,
        "dropped": dropped,
        "peers": peers,
        "received_matching": received.len(),
        "received": Vec::from_iter(received.iter().skip(selection.offset).take(limit)),
        "has_storage": admin.manager().source_region().is_some(),
        "bookies": admin.bookies(),
        "repairs": *app.probe.repairs.lock(),
    })))
}

/// The topics have the latest arrival first.
fn receiving_side(
    arrivals: &BTreeMap<Arc<str>, Vec<Arrival>>,
) -> (Vec<PeerRow<'_>>, Vec<ArrivalRow<'_>>) {
    let (mut peers, mut topics) = (BTreeMap::new(), Vec::new());
    for (topic, senders) in arrivals {
        for arrival @ Arrival { peer, last_arrival, .. } in senders {
            let row = peers.entry(peer).or_insert_with(|| PeerRow { peer, ..PeerRow::default() });
            (row.topics, row.last_arrival) = (row.topics + 1, row.last_arrival.max(*last_arrival));
            topics.push(ArrivalRow { topic, arrival });
        }
    }
    // By the minute, so that busy topics keep their order.
    topics.sort_by_key(|row| std::cmp::Reverse(row.arrival.last_arrival.map(|ms| ms / 60_000)));
    (peers.into_values().collect(), topics)
}

fn warn_if_recent(Dropped { remote, cause, entries, topic, time, .. }: &Dropped) -> Option<String> {
    let is_recent = millis(SystemTime::now()).saturating_sub(*time) < DROPPED_WARNING_MS;
    // An operator has asked for the other causes, and the remote's row has its quarantine.
    (is_recent && *cause == "ttl").then(|| {
        format!(
            "Entries that expired under the TTL, which {remote} will never get: {entries}, the last of them in {topic}"
        )
    })
}
