//! Writes the report of `status` for people.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use georepl::__private::{
    Finding, finding_of_cursor, quote, standbys_of_status, warnings_of_status,
};
use georepl::admin::{Arrival, BookieState, CursorStatus, Status, TopicStatus};
use georepl::cursor::OWN_CURSORS;

use crate::cli::client::layout::table;
use crate::cli::client::show::name;
use crate::cli::client::totals::{Cell, Row, summarize};
use crate::cli::client::view::View;
use crate::cli::exit::Health;

const LEDGERS_SHOWN: usize = 8;

pub(super) fn write(out: &mut dyn Write, report: &Status, view: &View) -> io::Result<Health> {
    let Status { region, process, topics, .. } = report;
    match process {
        _ if report.pulsar => writeln!(
            out,
            "Pulsar cluster {region}; a backlog counts entries, which can be batches"
        )?,
        Some(process) => writeln!(out, "region {region}, owned by process {process}")?,
        None => writeln!(out, "region {region}, not owned by another process")?,
    }

    if !report.pulsar {
        storage(out, report, view)?;
    }
    let mut section = |title: &str, header: &[&str], rows: &dyn Fn(&TopicStatus) -> Vec<Row>| {
        let mut table = summarize(header, topics.iter().flat_map(rows).collect(), view);
        table.omit_columns(1, "");
        if table.is_empty() { Ok(()) } else { writeln!(out, "{title}{table}") }
    };
    let header =
        ["topic", "state", "entries", "bytes", "cursor", "mark-delete", "backlog", "quarantine"];
    section("", &header, &|topic| cursors(topic, report.pulsar))?;
    section("received:\n", &["topic", "peer", "last arrival"], &arrivals)?;
    section("", &["topic", "cursor", "shard", "process", "reads from"], &|topic| {
        processes(topic, view)
    })?;
    let header = ["topic", "cursor", "subscription", "would lose", "would repeat", "would skip"];
    section("entries after a failover now:\n", &header, &failovers)?;
    if topics.is_empty() {
        writeln!(out, "no topics")?;
    }

    let warnings = warnings_of_status(report);
    view.findings(out, "", &findings(topics, &warnings))?;
    view.findings(out, "warning: ", &warnings)?;
    for standby in standbys_of_status(report) {
        view.findings(out, "", &standby.findings)?;
        writeln!(out, "{standby}")?;
    }
    Ok(if report.healthy { Health::Healthy } else { Health::Unhealthy })
}

fn storage(out: &mut dyn Write, report: &Status, view: &View) -> io::Result<()> {
    let Status { bookies, under_replicated_ledgers: ledgers, .. } = report;
    let is_cut = bookies.len().max(report.topics.len()) > view.limit;
    let (hidden, shown): (Vec<_>, Vec<_>) =
        bookies.iter().partition(|it| is_cut && it.state == BookieState::Writable);
    let mut rows = table(&["bookie", "state", "reason"]);
    for it in shown {
        rows.add_row([&it.bookie, &name(it.state), &it.reason.clone().unwrap_or_default()]);
    }
    if !rows.is_empty() {
        writeln!(out, "{rows}")?;
    }
    if is_cut {
        writeln!(out, "writable bookies: {} of {}", hidden.len(), bookies.len())?;
    }
    if !ledgers.is_empty() {
        let first =
            Vec::from_iter(ledgers.iter().take(LEDGERS_SHOWN).map(u64::to_string)).join(" ");
        let (more, checked) = match ledgers.len().saturating_sub(LEDGERS_SHOWN) {
            0 => (String::new(), format!(" {first}")),
            more => (format!(" and {more} more"), String::new()),
        };
        let region = quote(view.scope().source.as_deref().unwrap_or_default());
        writeln!(
            out,
            "under-replicated ledgers: {first}{more}; see georepl ledger check{checked} --region {region}"
        )?;
    }
    Ok(())
}

/// Leaves out what one of the `warnings` says with its remedy.
fn findings(topics: &[TopicStatus], warnings: &[Finding]) -> Vec<Finding> {
    let (mut found, mut cursors) = (Vec::new(), Vec::new());
    for it in topics {
        let refusal = it.reason.iter().map(|why| Finding::new(&it.state, why).context(&it.state));
        let backup = it.incomplete_backup.iter().map(|why| Finding::new("incomplete-backup", why));
        found.extend(refusal.chain(backup).map(|finding| finding.topic(&*it.topic)));
        cursors.extend(it.cursors.iter().map(|cursor| (&*it.topic, cursor)));
    }
    cursors.sort_by_key(|(_, cursor)| Reverse(severity(cursor)));
    for (topic, cursor) in cursors {
        found.extend(finding_of_cursor(cursor).map(|it| it.topic(topic)));
        for it in &cursor.subscriptions {
            // The cursor's reason quotes one of these stored texts.
            let is_new =
                |problem: &&String| cursor.reason.as_ref().is_none_or(|it| !it.contains(*problem));
            let Some(problem) = it.problem.as_ref().filter(is_new) else { continue };
            let mut finding = Finding::new("subscription", problem).topic(topic);
            finding.subject.subscription = Some(it.subscription.clone());
            found.push(finding);
        }
    }
    let warned = BTreeSet::from_iter(warnings.iter().map(statement));
    found.retain(|finding| !warned.contains(&statement(finding)));
    found
}

fn statement(finding: &Finding) -> (Option<&str>, Option<&str>, &str) {
    (finding.subject.topic.as_deref(), finding.subject.subscription.as_deref(), &finding.detail)
}

fn severity(cursor: &CursorStatus) -> [u64; 2] {
    let worst_last = [
        true,
        cursor.paused,
        cursor.quarantine.is_some(),
        cursor.retrying,
        cursor.reason.is_some(),
    ];
    [worst_last.iter().rposition(|it| *it).unwrap_or(0) as u64, cursor.backlog.unwrap_or(0)]
}

fn cursors(topic: &TopicStatus, is_pulsar: bool) -> Vec<Row> {
    // Internal cursors are shown only if they have a problem.
    let is_shown = |it: &&CursorStatus| {
        is_pulsar || !it.cursor.starts_with(OWN_CURSORS) || it.reason.is_some()
    };
    let mut own =
        [Cell::Text(topic.state.clone()), Cell::count(topic.entries), Cell::count(topic.bytes)];
    let mut row = |of_cursor: [Cell; 4], mut severity: [u64; 2]| {
        if topic.reason.is_some() {
            severity[0] = u64::MAX;
        }
        // Only the first row has the topic's own columns.
        let own = std::mem::replace(&mut own, [Cell::EMPTY; 3]);
        Row {
            topic: topic.topic.clone(),
            cells: own.into_iter().chain(of_cursor).collect(),
            severity,
        }
    };
    let mut rows = Vec::new();
    for it in topic.cursors.iter().filter(is_shown) {
        let cells = [
            Cell::Text(format!("{}{}", it.cursor, if it.paused { ", paused" } else { "" })),
            Cell::Position(it.mark_delete.map_or_else(|| "none".into(), |at| at.to_string())),
            Cell::Count(it.backlog),
            it.quarantine.as_ref().map_or(Cell::EMPTY, |it| Cell::count(it.entries as u64)),
        ];
        rows.push(row(cells, severity(it)));
    }
    if rows.is_empty() {
        rows.push(row([Cell::EMPTY; 4], [0, 0]));
    }
    rows
}

/// The shards and the read paths of a Pulsar source, if it uses either.
fn processes(topic: &TopicStatus, view: &View) -> Vec<Row> {
    let row = |texts: [&str; 4]| Row {
        topic: topic.topic.clone(),
        cells: texts.map(|it| Cell::Text(it.into())).into(),
        severity: [topic.unowned.len() as u64, 0],
    };
    let mut rows = Vec::new();
    for it in topic.cursors.iter().filter(|it| it.shard.is_some() || it.read_path.is_some()) {
        let process = it.owner.as_deref().unwrap_or("none");
        let process = if view.is_verbose { process } else { host(process) };
        let path = it.read_path.as_deref().or_else(|| it.owner.as_ref().map(|_| "broker"));
        let shard = it.shard.as_deref().unwrap_or_default();
        rows.push(row([&it.cursor, shard, process, path.unwrap_or_default()]));
    }
    if topic.cursors.is_empty() && !topic.unowned.is_empty() {
        rows.push(row(["none", "", "none", ""]));
    }
    rows
}

/// One process has many connections to a broker, each with its own port.
fn host(owner: &str) -> &str {
    match owner.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => owner,
    }
}

fn arrivals(topic: &TopicStatus) -> Vec<Row> {
    let row = |Arrival { peer, last_arrival, .. }: &Arrival| {
        let time = last_arrival.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
        let age = time.and_then(|time| time.elapsed().ok()).unwrap_or_default();
        let time = time.map(|time| humantime::format_rfc3339_seconds(time).to_string());
        let cells = vec![Cell::Text(peer.clone()), Cell::Time(time)];
        Row { topic: topic.topic.clone(), cells, severity: [0, age.as_secs()] }
    };
    topic.received.iter().map(row).collect()
}

fn failovers(topic: &TopicStatus) -> Vec<Row> {
    let mut rows = Vec::new();
    for cursor in &topic.cursors {
        for it in &cursor.subscriptions {
            let counts = [it.would_lose, it.would_repeat, it.would_skip];
            let mut cells =
                vec![Cell::Text(cursor.cursor.clone()), Cell::Text(it.subscription.clone())];
            cells.extend(counts.map(Cell::count));

            let severity = [it.problem.is_some().into(), counts.iter().sum()];
            rows.push(Row { topic: topic.topic.clone(), cells, severity });
        }
    }
    rows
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
        let report = json!({
            "region": "west",
            "healthy": true,
            "bookies": [],
            "topics": topics,
            "under_replicated_ledgers": [],
            "warnings": [],
        });
        let mut out = Vec::new();
        write(&mut out, &serde_json::from_value(report).unwrap(), &View::new(None, false)).unwrap();
        let text = String::from_utf8(out).unwrap();
        for part in ["t (2 partitions)", "1970-01-01T00:00:02Z", "t-partition-2", " b "] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("a:400"), "{text}");
    }
}
