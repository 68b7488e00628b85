//! Prints reports as text or JSON, and decides whether they are healthy.

#![expect(clippy::ptr_arg, reason = "a format takes the type that its report is parsed into")]

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use georepl::__private::{Finding, counted, split};
use georepl::admin::{
    CursorMove, InternalStats, LedgerCheck, LedgerInfo, PolicyFinding, PolicyOutcome,
    QuarantinedEntry, Quorums, Replicas,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::layout::{table, wrap_prose};
use super::view::View;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::control::protocol::{
    Changed, LedgerEnd, Published, Renewed, Retained, Settle, Settled, StatsOrError,
};
use crate::control::{Failure, say};

/// Writes a report as text.
pub(super) type Format<T> = fn(&mut dyn Write, &T) -> Shown;
type Shown = io::Result<Health>;

/// Prints a report on standard output. JSON is printed as the owner sent it.
pub(super) fn print<T: DeserializeOwned>(
    report: &Value,
    output: &Output,
    format: impl FnOnce(&mut dyn Write, &T) -> Shown,
) -> Result<Health, Failure> {
    let mut text = Vec::new();
    let health = format(&mut text, &parse(report)?).expect("writing to memory succeeds");
    if output.json {
        text = format!("{report:#}\n").into_bytes();
    } else if io::stdout().is_terminal() {
        text = wrap_prose(&String::from_utf8_lossy(&text)).into_bytes();
    }
    let mut out = io::stdout().lock();
    match out.write_all(&text).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write the report: {error}")))
        }
        _ => Ok(health),
    }
}

pub(super) fn parse<T: DeserializeOwned>(report: &Value) -> Result<T, Failure> {
    T::deserialize(report).map_err(|error| {
        Failure::failed(format!("invalid response: {error}; the owner runs another version"))
    })
}

/// Reports an interruption that left entries unprocessed.
pub(super) fn interrupted(left: u64) -> Health {
    if left == 0 {
        return Health::Healthy;
    }
    say(format_args!("interrupted: {left} entries are left"));
    Health::Unhealthy
}

/// The name that a value has in JSON.
pub(super) fn name(value: impl Serialize) -> String {
    json!(value).as_str().unwrap_or_default().to_owned()
}

/// A progress report as one line.
pub(super) fn progress(progress: &Value) -> String {
    if let Some(messages) = progress["messages"].as_u64() {
        return format!("{messages} messages published");
    }
    if let Some(checked) = progress["checked"].as_u64() {
        let ledgers = format!("{checked} of {} ledgers checked", progress["of"]);
        return match progress["entries"].as_u64() {
            Some(entries) => {
                format!("{ledgers}, and {entries} entries of ledger {}", progress["ledger"])
            }
            None => ledgers,
        };
    }
    if let Some(looked_at) = progress["looked_at"].as_u64() {
        return format!("{looked_at} of {} topics inspected", progress["of"]);
    }
    if let Some(connections @ 1..) = progress["connections"].as_u64() {
        return format!("waiting for {}", counted(connections, "connection"));
    }
    if let Some(step) = progress["step"].as_str() {
        let [done, of, copied, compared] =
            ["done", "of", "copied", "compared"].map(|it| &progress[it]);
        return format!(
            "{step}: {done} of {of} partitions; {copied} entries copied, {compared} compared"
        );
    }
    if let Some(compared) = progress["compared"].as_u64() {
        let (verified, topics) = (&progress["verified"], &progress["of"]);
        return format!("{compared} entries compared; {verified} of {topics} topics done");
    }
    if let Some(found) = progress["found"].as_u64() {
        return format!("{found} entries found, {} written back", progress["written_back"]);
    }
    let topics = progress["topics"].as_array().map_or(&[][..], Vec::as_slice);
    if topics.len() > 3 {
        return totals(topics);
    }
    let topics = topics.iter().map(|it| {
        let topic = it["topic"].as_str().unwrap_or_default();
        format!("{topic}: {}", it["why"].as_str().unwrap_or_default())
    });
    topics.collect::<Vec<_>>().join("; ")
}

/// The progress of several replications.
pub(super) fn totals(topics: &[Value]) -> String {
    let sum = |field| topics.iter().filter_map(|it| it[field].as_u64()).sum::<u64>();
    let stalled = topics.iter().filter(|it| it["retrying"] == true || !it["failed"].is_null());
    let (published, backlog, stalled) = (sum("published"), sum("backlog"), stalled.count());
    let backlog = match topics.iter().any(|it| it["backlog_unknown"] == true) {
        true => "backlog unknown".into(),
        false => format!("{backlog} behind"),
    };
    let (topics, published) = (counted(topics.len(), "topic"), counted(published, "entry"));
    format!("{topics}: {published} published, {backlog}, {stalled} stalled")
}

pub(super) fn published(out: &mut dyn Write, report: &Published) -> Shown {
    let Published { topic, messages, bytes, first, last, .. } = report;
    match (first, last) {
        (Some(first), Some(last)) => writeln!(
            out,
            "published {} with {} to {topic}, from {first} to {last}",
            counted(*messages, "message"),
            counted(*bytes, "byte")
        )?,
        _ => writeln!(out, "published nothing to {topic}: the input is empty")?,
    }
    if report.under_replicated == Some(true) {
        writeln!(
            out,
            "{topic} is closed under-replicated: some entries may have fewer replicas than the write \
             quorum; georepl ledger check shows them, and georepl autorecovery run restores them"
        )?;
    }
    Ok(Health::Healthy)
}

/// One line for the settings of each set of resources that have the same outcome.
pub(super) fn policies<'a>(
    out: &mut dyn Write,
    findings: impl Iterator<Item = &'a PolicyFinding>,
    view: &View,
) -> Shown {
    let mut by_outcome = BTreeMap::<_, Vec<_>>::new();
    for alike in split(findings, |it| (it.outcome, &it.resource, &it.detail)) {
        let PolicyFinding { outcome, resource, detail, .. } = alike[0];
        let settings = Vec::from_iter(alike.iter().map(|it| it.setting.escape_debug().to_string()));
        let finding = Finding::new("policies", detail).context(&settings.join(", "));
        by_outcome.entry(*outcome).or_default().push(finding.topic(&**resource));
    }
    for (outcome, findings) in &by_outcome {
        let prefix = match outcome {
            PolicyOutcome::Copied | PolicyOutcome::Waiting => "policies: ",
            PolicyOutcome::Failed => "failed: ",
            _ => "warning: ",
        };
        wrapped(out, |out| view.findings(out, prefix, findings))?;
    }
    Ok(if by_outcome.contains_key(&PolicyOutcome::Failed) {
        Health::Unhealthy
    } else {
        Health::Healthy
    })
}

/// Wraps long lines in a pipe too.
pub(super) fn wrapped<T>(
    out: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<T>,
) -> io::Result<T> {
    let mut text = Vec::new();
    let result = write(&mut text)?;
    out.write_all(wrap_prose(&String::from_utf8_lossy(&text)).as_bytes()).map(|()| result)
}

pub(super) fn quorums(out: &mut dyn Write, Quorums { ensemble, write, ack }: &Quorums) -> Shown {
    writeln!(out, "ensemble size {ensemble}, write quorum {write}, ack quorum {ack}")?;
    Ok(Health::Healthy)
}

pub(super) fn stats(_: &mut dyn Write, report: &InternalStats) -> Shown {
    Ok(if report.unopened_cursors.is_empty() { Health::Healthy } else { Health::Unhealthy })
}

pub(super) fn all_stats(_: &mut dyn Write, all: &BTreeMap<String, StatsOrError>) -> Shown {
    let bad = all.values().any(|one| match one {
        StatsOrError::Stats(state) => !state.unopened_cursors.is_empty(),
        StatsOrError::Error { .. } => true,
    });
    Ok(if bad { Health::Unhealthy } else { Health::Healthy })
}

pub(super) fn ledgers(out: &mut dyn Write, ledgers: &Vec<LedgerInfo>) -> Shown {
    let mut table = table(&["ledger", "state", "entries", "bytes", "fragments", "belongs to"]);
    for info in ledgers {
        let number = |number: Option<u64>| number.map_or_else(String::new, |n| n.to_string());
        let cursor = info.custom.get("pulsar/cursor").map(|name| format!(", cursor {name}"));
        let owner = info.custom.get("pulsar/managed-ledger").cloned().unwrap_or_default();
        table.add_row([
            info.ledger.to_string(),
            with_reason(&info.state, info.reason.as_deref()),
            number(info.entries),
            number(info.bytes),
            info.ensembles.len().to_string(),
            owner + &cursor.unwrap_or_default(),
        ]);
    }
    writeln!(out, "{table}")?;
    let bad = ledgers.iter().any(|info| info.reason.is_some());
    Ok(if bad { Health::Unhealthy } else { Health::Healthy })
}

/// A state, and what is wrong with it.
fn with_reason(state: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| state.to_owned(), |reason| format!("{state}: {reason}"))
}

pub(super) fn ledger(out: &mut dyn Write, info: &LedgerInfo) -> Shown {
    let LedgerInfo { ledger, state, quorums, .. } = info;
    writeln!(out, "ledger {ledger}, {state}")?;
    if let Some(Quorums { ensemble, write, ack }) = quorums {
        writeln!(out, "ensemble size {ensemble}, write quorum {write}, ack quorum {ack}")?;
    }
    if let (Some(format), Some(digest)) = (&info.format, &info.digest) {
        writeln!(out, "metadata format {format}, digest {digest}")?;
    }
    if let (Some(entries), Some(bytes)) = (info.entries, info.bytes) {
        writeln!(out, "{entries} entries with {bytes} bytes")?;
    }
    for (key, value) in &info.custom {
        writeln!(out, "{key}: {value}")?;
    }
    let mut table = table(&["from entry", "bookies"]);
    for ensemble in &info.ensembles {
        table.add_row([ensemble.first_entry.to_string(), ensemble.bookies.join(", ")]);
    }
    writeln!(out, "{table}")?;
    Ok(Health::Healthy)
}

pub(super) fn checks(out: &mut dyn Write, checks: &Vec<LedgerCheck>) -> Shown {
    let mut table = table(&["ledger", "state", "entries", "under-replicated", "missing replicas"]);
    for check in checks {
        table.add_row([
            check.ledger.to_string(),
            with_reason(&check.state, check.reason.as_deref()),
            check.entries.to_string(),
            check.under_replicated.to_string(),
            check.findings.join("; "),
        ]);
    }
    writeln!(out, "{table}")?;
    checks.iter().try_for_each(|check| fragments(out, check))?;
    let bad = checks.iter().any(|check| check.under_replicated > 0 || check.reason.is_some());
    Ok(if bad { Health::Unhealthy } else { Health::Healthy })
}

/// Where the replicas of a ledger are.
fn fragments(out: &mut dyn Write, check: &LedgerCheck) -> io::Result<()> {
    if check.fragments.is_empty() {
        return Ok(());
    }
    writeln!(out, "ledger {}:", check.ledger)?;
    let mut table = table(&["fragment", "state", "bookie", "entries", "replicas"]);
    for fragment in &check.fragments {
        let last = fragment.last_entry.map_or_else(String::new, |last| last.to_string());
        let closed = if fragment.closed { "closed" } else { "open" };
        let mut first = [format!("{} to {last}", fragment.first_entry), closed.to_owned()];
        if fragment.replicas.is_empty() {
            let bookies = fragment.bookies.join(", ");
            table.add_row(first.clone().into_iter().chain([bookies, "none".to_owned()]));
        }
        for replicas in &fragment.replicas {
            let Replicas { bookie, first_entry, last_entry, entries, state, .. } = replicas;
            let which = format!("{entries} of {first_entry} to {last_entry}");
            table.add_row(first.into_iter().chain([bookie.clone(), which, state.clone()]));
            // Only the first row has these columns.
            first = Default::default();
        }
    }
    writeln!(out, "{table}")
}

pub(super) fn deleted(out: &mut dyn Write, info: &LedgerInfo) -> Shown {
    writeln!(out, "ledger {} is deleted; the bookies reclaim its space later", info.ledger)?;
    Ok(Health::Healthy)
}

pub(super) fn recovered(out: &mut dyn Write, end: &LedgerEnd) -> Shown {
    writeln!(out, "ledger {} is closed with {}", end.ledger, counted(end.entries, "entry"))?;
    Ok(Health::Healthy)
}

pub(super) fn renewed(out: &mut dyn Write, report: &Renewed) -> Shown {
    let Renewed { bookie, next } = report;
    writeln!(
        out,
        "bookie {bookie} is replaced by an empty one when the region next opens; now run {next}"
    )?;
    Ok(Health::Healthy)
}

pub(super) fn topics(out: &mut dyn Write, topics: &Vec<String>) -> Shown {
    topics.iter().try_for_each(|topic| writeln!(out, "{topic}"))?;
    Ok(Health::Healthy)
}

pub(super) fn moved(out: &mut dyn Write, report: &CursorMove) -> Shown {
    let CursorMove {
        topic,
        remote,
        done,
        skipped,
        sent_again,
        may_repeat,
        given_up,
        unrecoverable,
        backlog,
        ..
    } = report;
    let would = if *done { "" } else { "would be " };
    writeln!(
        out,
        "{topic} to {remote}: {} {would}skipped, {sent_again} {would}sent again, \
         backlog {would}{backlog}",
        counted(*skipped, "entry")
    )?;
    if *may_repeat > 0 {
        writeln!(out, "up to {may_repeat} entries in flight may arrive twice")?;
    }
    if *given_up > 0 {
        writeln!(out, "{given_up} entries that the remote has lost {would}given up")?;
    }
    unrecoverable.iter().try_for_each(|unrecoverable| writeln!(out, "{unrecoverable}"))?;
    Ok(Health::Healthy)
}

pub(super) fn retained(out: &mut dyn Write, report: &Retained) -> Shown {
    let Retained { topic, seconds, bytes, default, done, deleted_ledgers, deleted_entries } =
        report;
    let time = seconds.map_or_else(|| "forever".to_owned(), |time| format!("for {time} s"));
    let bytes = bytes.map_or_else(String::new, |bytes| format!(", up to {bytes} bytes"));
    let deleted = if *done { "deleted" } else { "would be deleted" };
    writeln!(
        out,
        "{topic}: acknowledged entries are retained {time}{bytes}; \
         {} in {} {deleted}",
        counted(*deleted_entries, "entry"),
        counted(*deleted_ledgers, "ledger")
    )?;
    if *seconds == Some(0) || report.bytes == Some(0) {
        writeln!(
            out,
            "acknowledged entries in the open ledger follow later; `georepl topic trim` deletes them now"
        )?;
    } else if seconds.is_some() {
        writeln!(out, "the other entries follow when their ledger has been closed for that long")?;
    }
    if *default {
        writeln!(
            out,
            "the topic has no retention of its own; while a daemon runs, its [retention] applies"
        )?;
    }
    Ok(Health::Healthy)
}

pub(super) fn quarantine(out: &mut dyn Write, entries: &Vec<QuarantinedEntry>) -> Shown {
    if entries.is_empty() {
        writeln!(out, "the quarantine is empty")?;
    }
    entries.iter().try_for_each(|QuarantinedEntry { position, state, reason, .. }| {
        writeln!(out, "{position} {}", with_reason(&name(state), reason.as_deref()))
    })?;
    Ok(Health::Healthy)
}

pub(super) fn settled(out: &mut dyn Write, report: &Settled) -> Shown {
    let Settled { topic, remote, position, how, done } = report;
    let would = if *done { "" } else { "would be " };
    let what = match how {
        Settle::Release => "released; it is sent ahead of the backlog",
        Settle::Discard => "discarded; it is never sent",
    };
    writeln!(out, "{topic} to {remote}: {position} {would}{what}")?;
    Ok(Health::Healthy)
}

pub(super) fn changed(out: &mut dyn Write, report: &Changed) -> Shown {
    writeln!(out, "{}: {}", report.topic, report.what)?;
    Ok(Health::Healthy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_progress_has_its_own_line() {
        let entries = json!({ "checked": 1, "of": 2, "ledger": 7, "entries": 640 });
        for (report, text) in [
            (json!({ "messages": 3, "bytes": 9 }), "3 messages published"),
            (json!({ "checked": 1, "of": 2 }), "1 of 2 ledgers checked"),
            (entries, "1 of 2 ledgers checked, and 640 entries of ledger 7"),
            (json!({ "found": 5, "written_back": 4 }), "5 entries found, 4 written back"),
            (json!({ "looked_at": 32, "of": 10_000 }), "32 of 10000 topics inspected"),
            (
                json!({ "step": "copying", "done": 1, "of": 2, "copied": 3, "compared": 4 }),
                "copying: 1 of 2 partitions; 3 entries copied, 4 compared",
            ),
            (json!({ "topics": [{ "topic": "a", "why": "b" }] }), "a: b"),
            (
                json!({ "topics": [{ "published": 2 }, { "backlog": 3 }, { "failed": "c" }, {}] }),
                "4 topics: 2 entries published, 3 behind, 1 stalled",
            ),
        ] {
            assert_eq!(progress(&report), text);
        }
    }
}
