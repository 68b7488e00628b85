//! Writes the report of `status` for people.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use georepl::admin::{Arrival, Status, TopicStatus};
use georepl::cursor::OWN_CURSORS;
use georepl::replicator::pulsar::partition_of;

use super::super::layout::table;
use super::super::show::{by_text, name};
use crate::cli::exit::Health;

pub(super) fn verbose(out: &mut dyn Write, report: &Status) -> io::Result<Health> {
    write(out, report, true)
}

/// Adds up the partitions of a topic that differ only in their counts.
pub(super) fn summary(out: &mut dyn Write, report: &Status) -> io::Result<Health> {
    let mut alike = BTreeMap::<_, Vec<_>>::new();
    for it in &report.topics {
        let topic = partition_of(&it.topic).map_or(&*it.topic, |(topic, _)| topic);
        alike.entry((topic, shape(it))).or_default().push(it);
    }
    if alike.len() == report.topics.len() {
        return verbose(out, report);
    }
    let mut summary = report.clone();
    summary.topics =
        alike.into_iter().map(|((topic, _), partitions)| sum(topic, &partitions)).collect();
    write(out, &summary, false)
}

/// What the tables show of a partition, apart from its name, counts, times and ports.
fn shape(partition: &TopicStatus) -> String {
    let TopicStatus { state, reason, unowned, incomplete_backup, .. } = partition;
    let peers = Vec::from_iter(partition.received.iter().map(|it| &it.peer));
    let mut shape = format!("{:?}", (state, reason, peers, unowned, incomplete_backup));
    for it in &partition.cursors {
        let process =
            it.owner.as_deref().map(host).filter(|_| it.shard.is_some() || it.read_path.is_some());
        let problems =
            Vec::from_iter(it.subscriptions.iter().map(|it| (&it.subscription, &it.problem)));
        shape += &format!(
            "{:?}",
            (
                &it.cursor,
                &it.reason,
                it.paused,
                it.retrying,
                it.backlog.is_some(),
                &it.quarantine,
                &it.shard,
                &it.read_path,
                process,
                problems
            )
        );
    }
    shape
}

/// One process has many connections to a broker, each with its own port.
fn host(owner: &str) -> &str {
    match owner.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => owner,
    }
}

fn sum(topic: &str, partitions: &[&TopicStatus]) -> TopicStatus {
    let mut sum = partitions[0].clone();
    for partition in &partitions[1..] {
        sum.topic = format!("{topic} ({} partitions)", partitions.len());
        sum.entries += partition.entries;
        sum.bytes += partition.bytes;
        for (sum, arrival) in sum.received.iter_mut().zip(&partition.received) {
            sum.last_arrival = sum.last_arrival.max(arrival.last_arrival);
        }
        for (sum, cursor) in sum.cursors.iter_mut().zip(&partition.cursors) {
            sum.owner = cursor.owner.as_deref().map(|owner| host(owner).into());
            sum.backlog = sum.backlog.zip(cursor.backlog).map(|(a, b)| a + b);
            for (sum, cost) in sum.subscriptions.iter_mut().zip(&cursor.subscriptions) {
                sum.would_lose += cost.would_lose;
                sum.would_repeat += cost.would_repeat;
                sum.would_skip += cost.would_skip;
            }
        }
    }
    sum
}

fn write(out: &mut dyn Write, report: &Status, shows_positions: bool) -> io::Result<Health> {
    let Status {
        region,
        process,
        healthy,
        bookies,
        under_replicated_ledgers,
        topics,
        warnings,
        ..
    } = report;
    match process {
        _ if report.pulsar => writeln!(
            out,
            "Pulsar cluster {region}; a backlog counts entries, which can be batches"
        )?,
        Some(process) => writeln!(out, "region {region}, owned by process {process}")?,
        None => writeln!(out, "region {region}, not owned by another process")?,
    }
    let mut rows = table(&["bookie", "state", "reason"]);
    for bookie in bookies {
        let reason = bookie.reason.clone().unwrap_or_default();
        rows.add_row([&bookie.bookie, &name(bookie.state), &reason]);
    }
    if !report.pulsar {
        writeln!(out, "{rows}")?;
    }
    if !under_replicated_ledgers.is_empty() {
        const SHOWN: usize = 8;
        let ledgers =
            Vec::from_iter(under_replicated_ledgers.iter().take(SHOWN).map(u64::to_string))
                .join(" ");
        let more = if under_replicated_ledgers.len() > SHOWN { " and more" } else { "" };
        writeln!(
            out,
            "under-replicated ledgers: {ledgers}{more}; see georepl ledger check {ledgers}"
        )?;
    }
    let mut rows = table(&[
        "topic",
        "state",
        "entries",
        "bytes",
        "cursor",
        "mark-delete",
        "backlog",
        "quarantine",
    ]);
    let mut reasons = Vec::new();
    for topic in topics {
        reasons.extend(
            topic
                .reason
                .as_ref()
                .map(|reason| (&*topic.topic, format!("{}: {reason}", topic.state))),
        );
        reasons.extend(topic.incomplete_backup.clone().map(|text| (&*topic.topic, text)));
        let state = topic.state.clone();
        let mut first =
            [topic.topic.clone(), state, topic.entries.to_string(), topic.bytes.to_string()];
        // Internal cursors are shown only if they have a problem.
        let cursors = topic.cursors.iter();
        let mut cursors = cursors
            .filter(|it| {
                report.pulsar || !it.cursor.starts_with(OWN_CURSORS) || it.reason.is_some()
            })
            .peekable();
        if cursors.peek().is_none() {
            rows.add_row(first.clone());
        }
        for cursor in cursors {
            let mark_delete = match cursor.mark_delete {
                _ if !shows_positions => String::new(),
                Some(at) => at.to_string(),
                None => "none".into(),
            };
            let backlog = match cursor.backlog {
                Some(backlog) if cursor.paused => format!("{backlog}, paused"),
                Some(backlog) => backlog.to_string(),
                None => "unknown".into(),
            };
            reasons.extend(
                cursor
                    .reason
                    .as_ref()
                    .map(|reason| (&*topic.topic, format!("{}: {reason}", cursor.cursor))),
            );
            if cursor.retrying {
                let text = format!("{}: stalled and retrying; see georepl why", cursor.cursor);
                reasons.push((&*topic.topic, text));
            }
            let quarantine = cursor.quarantine.as_ref();
            let quarantine = quarantine.map_or_else(String::new, |it| it.entries.to_string());
            let rest = [cursor.cursor.clone(), mark_delete, backlog, quarantine];
            rows.add_row(first.clone().into_iter().chain(rest));
            // Only the first row has these columns.
            first = Default::default();
        }
    }
    if !shows_positions {
        rows.omit_columns(1, "");
    }
    writeln!(out, "{rows}")?;
    by_text(out, reasons)?;
    arrivals(out, report)?;
    processes(out, report)?;
    failovers(out, report)?;
    for warning in warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(if *healthy { Health::Healthy } else { Health::Unhealthy })
}

/// The shards and the read paths of a Pulsar source, if it uses either.
fn processes(out: &mut dyn Write, report: &Status) -> io::Result<()> {
    let mut rows = table(&["topic", "cursor", "shard", "process", "reads from"]);
    for topic in &report.topics {
        for it in topic.cursors.iter().filter(|it| it.shard.is_some() || it.read_path.is_some()) {
            let process = it.owner.as_deref().unwrap_or("none");
            let path = it.read_path.as_deref().or_else(|| it.owner.as_ref().map(|_| "broker"));
            let shard = it.shard.as_deref().unwrap_or_default();
            rows.add_row([&*topic.topic, &it.cursor, shard, process, path.unwrap_or_default()]);
        }
        if topic.cursors.is_empty() && !topic.unowned.is_empty() {
            rows.add_row([&*topic.topic, "none", "", "none", ""]);
        }
    }
    if rows.is_empty() { Ok(()) } else { writeln!(out, "{rows}") }
}

fn arrivals(out: &mut dyn Write, report: &Status) -> io::Result<()> {
    let mut rows = table(&["topic", "peer", "last arrival"]);
    for topic in &report.topics {
        for Arrival { peer, last_arrival, .. } in &topic.received {
            let time = last_arrival.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
            let time = time.map(|time| humantime::format_rfc3339_seconds(time).to_string());
            rows.add_row([&topic.topic, peer, time.as_deref().unwrap_or("unknown")]);
        }
    }
    if rows.is_empty() { Ok(()) } else { writeln!(out, "received:\n{rows}") }
}

fn failovers(out: &mut dyn Write, report: &Status) -> io::Result<()> {
    let mut rows = table(&[
        "topic",
        "cursor",
        "subscription",
        "would lose",
        "would repeat",
        "would skip",
        "problem",
    ]);
    for topic in &report.topics {
        for cursor in &topic.cursors {
            for it in &cursor.subscriptions {
                let names = [&topic.topic, &cursor.cursor, &it.subscription].map(String::clone);
                let counts =
                    [it.would_lose, it.would_repeat, it.would_skip].map(|it| it.to_string());
                rows.add_row(names.into_iter().chain(counts).chain(it.problem.clone()));
            }
        }
    }
    if rows.is_empty() { Ok(()) } else { writeln!(out, "entries after a failover now:\n{rows}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn partitions_are_added_up_despite_their_ports_and_arrival_times() {
        let topics = [(0, "a:4001"), (1, "a:4002"), (2, "b:4001")].map(|(index, owner)| {
            json!({
                "topic": format!("t-partition-{index}"),
                "state": "LedgerOpened",
                "entries": 1,
                "bytes": 1,
                "cursors": [{ "cursor": "georepl.east", "owner": owner, "read_path": "bookies" }],
                "received": [{ "peer": "north", "last_arrival": index * 1_000 }],
            })
        });
        let report = json!({ "region": "west", "healthy": true, "bookies": [], "topics": topics });
        let mut out = Vec::new();
        summary(&mut out, &serde_json::from_value(report).unwrap()).unwrap();
        let text = String::from_utf8(out).unwrap();
        for part in ["t (2 partitions)", "1970-01-01T00:00:01Z", "t-partition-2", "b:4001"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("a:400"), "{text}");
    }
}
