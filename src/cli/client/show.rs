//! Reports for people. JSON needs none of this.

use std::collections::BTreeMap;
use std::io::{self, Write};

use comfy_table::Table;
use comfy_table::presets::ASCII_BORDERS_ONLY_CONDENSED;
use georepl::replicator::pulsar::{Finding, Grade};
use serde_json::{Value, json};

use super::Health;
use super::protocol::{
    Changed, Copies, InQuarantine, Internal, InternalOrError, KeptEntry, LedgerCheck, LedgerEnd,
    LedgerRecord, Link, Moved, Published, Quorums, Renewed, Replicated, Retained, Settle, Settled,
    Status,
};

type Shown = io::Result<Health>;

/// One line on how far a command has come.
pub(super) fn progress(how_far: &Value) -> String {
    if let Some(messages) = how_far["messages"].as_u64() {
        return format!("{messages} messages published");
    }
    if let Some(checked) = how_far["checked"].as_u64() {
        let ledgers = format!("{checked} of {} ledgers checked", how_far["of"]);
        return match how_far["entries"].as_u64() {
            Some(entries) => {
                format!("{ledgers}, and {entries} entries of ledger {}", how_far["ledger"])
            }
            None => ledgers,
        };
    }
    if let Some(looked_at) = how_far["looked_at"].as_u64() {
        return format!("{looked_at} of {} topics looked at", how_far["of"]);
    }
    if let Some(found) = how_far["found"].as_u64() {
        return format!("{found} entries found, {} written back", how_far["written_back"]);
    }
    let lanes = how_far["topics"].as_array().into_iter().flatten();
    let lanes = lanes.map(|lane| {
        let topic = lane["topic"].as_str().unwrap_or_default();
        format!("{topic}: {}", lane["why"].as_str().unwrap_or_default())
    });
    lanes.collect::<Vec<_>>().join("; ")
}

pub(super) fn published(out: &mut dyn Write, report: &Published) -> Shown {
    let Published { topic, messages, bytes, first, last, .. } = report;
    match (first, last) {
        (Some(first), Some(last)) => writeln!(
            out,
            "published {messages} messages with {bytes} bytes to {topic}, from {first} to {last}"
        )?,
        _ => writeln!(out, "published nothing to {topic}: there was no line")?,
    }
    Ok(Health::Healthy)
}

pub(super) fn replicated(out: &mut dyn Write, report: &Replicated) -> Shown {
    let Replicated { from, to, topics } = report;
    writeln!(out, "from {from} to {to}:")?;
    let mut table =
        table(&["topic", "published", "settled earlier", "filtered", "rewinds", "backlog"]);
    for lane in topics {
        let numbers = [lane.published, lane.duplicate, lane.filtered, lane.rewinds, lane.backlog];
        table.add_row([lane.topic.clone()].into_iter().chain(numbers.map(|n| n.to_string())));
    }
    writeln!(out, "{table}")?;
    let mut found = Health::Healthy;
    for lane in topics {
        if lane.repeats_possible || lane.unresolved_doubts > 0 {
            let words = "repeats are possible: entries may have arrived twice, because read-back was incomplete";
            let cause = lane.read_back_problem.as_deref().unwrap_or("see georepl check");
            writeln!(out, "{}: {words}: {cause}", lane.topic)?;
        }
        if lane.out_of_order > 0 {
            let words = "entries that were refused at first and arrived out of order";
            writeln!(out, "{}: {words}: {}", lane.topic, lane.out_of_order)?;
        }
        if let Some(reason) = &lane.failed {
            writeln!(out, "{} is not replicated: {reason}", lane.topic)?;
            found = Health::Unhealthy;
        } else if lane.backlog > 0 {
            writeln!(out, "{}: {}", lane.topic, lane.why)?;
        }
    }
    Ok(found)
}

pub(super) fn findings(out: &mut dyn Write, findings: &[Finding]) -> Shown {
    let word = |value: Value| value.as_str().unwrap_or_default().to_owned();
    for about in findings.chunk_by(|a, b| a.topic == b.topic) {
        let mut table = table(&["check", "result", "detail"]);
        for Finding { aspect, grade, detail, .. } in about {
            table.add_row([word(json!(aspect)), word(json!(grade)), detail.clone()]);
        }
        writeln!(out, "{}\n{table}", about[0].topic.as_deref().unwrap_or("the cluster"))?;
    }
    let fails = findings.iter().any(|finding| finding.grade == Grade::Failed);
    Ok(if fails { Health::Unhealthy } else { Health::Healthy })
}

pub(super) fn status(out: &mut dyn Write, report: &Status) -> Shown {
    let Status { region, process, healthy, bookies, under_replicated_ledgers, topics, warnings } =
        report;
    match process {
        Some(process) => writeln!(out, "region {region}, held by process {process}")?,
        None => writeln!(out, "region {region}, held by no other process")?,
    }
    let mut shown = table(&["bookie", "state", "reason"]);
    for bookie in bookies {
        let reason = bookie.reason.clone().unwrap_or_default();
        shown.add_row([&bookie.bookie, &bookie.state, &reason]);
    }
    writeln!(out, "{shown}")?;
    if !under_replicated_ledgers.is_empty() {
        let ledgers: Vec<_> = under_replicated_ledgers.iter().map(ToString::to_string).collect();
        let ledgers = ledgers.join(" ");
        writeln!(
            out,
            "copies are missing of ledgers {ledgers}; see georepl ledger check {ledgers}"
        )?;
    }
    let mut shown = table(&[
        "topic",
        "state",
        "entries",
        "bytes",
        "cursor",
        "mark-delete",
        "backlog",
        "quarantine",
    ]);
    for topic in topics {
        let state = with_reason(&topic.state, topic.reason.as_deref());
        let mut first =
            [topic.topic.clone(), state, topic.entries.to_string(), topic.bytes.to_string()];
        // What a topic keeps for itself is nobody's backlog.
        let mut cursors = topic.cursors.iter().filter(|cursor| !cursor.is_own()).peekable();
        if cursors.peek().is_none() {
            shown.add_row(first.clone());
        }
        for cursor in cursors {
            let mark_delete = cursor.mark_delete.clone().unwrap_or_else(|| "none".to_owned());
            // In its place, why it is not known.
            let backlog = match (cursor.backlog, cursor.reason.as_deref()) {
                (Some(backlog), reason) => with_reason(&backlog.to_string(), reason),
                (None, reason) => reason.unwrap_or_default().to_owned(),
            };
            let quarantine = cursor.quarantine.as_ref();
            let quarantine = quarantine.map_or_else(String::new, |lies| lies.entries.to_string());
            let rest = [cursor.cursor.clone(), mark_delete, backlog, quarantine];
            shown.add_row(first.clone().into_iter().chain(rest));
            // Said once.
            first = Default::default();
        }
    }
    writeln!(out, "{shown}")?;
    for warning in warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(if *healthy { Health::Healthy } else { Health::Unhealthy })
}

pub(super) fn quorums(out: &mut dyn Write, Quorums { ensemble, write, ack }: &Quorums) -> Shown {
    writeln!(out, "ensemble size {ensemble}, write quorum {write}, ack quorum {ack}")?;
    Ok(Health::Healthy)
}

pub(super) fn why(out: &mut dyn Write, links: &Vec<Link>) -> Shown {
    if links.is_empty() {
        writeln!(out, "no topic is replicated; see georepl replicate --help")?;
    }
    for Link { topic, remote, why, quarantine, .. } in links {
        let lane = match remote {
            Some(remote) => format!("{topic} to {remote}"),
            None => topic.clone(),
        };
        writeln!(out, "{lane}: {why}")?;
        match quarantine {
            None => {}
            Some(InQuarantine { entries: 1, first, list }) => {
                writeln!(out, "{lane}: 1 entry lies in quarantine, {first}; see {list}")?;
            }
            Some(InQuarantine { entries, first, list }) => {
                writeln!(
                    out,
                    "{lane}: {entries} entries lie in quarantine, from {first} on; see {list}"
                )?;
            }
        }
    }
    let stuck = links.iter().any(|link| link.stuck);
    Ok(if stuck { Health::Unhealthy } else { Health::Healthy })
}

pub(super) fn internal(_: &mut dyn Write, report: &Internal) -> Shown {
    Ok(if report.unopened_cursors.is_empty() { Health::Healthy } else { Health::Unhealthy })
}

pub(super) fn all_internal(_: &mut dyn Write, all: &BTreeMap<String, InternalOrError>) -> Shown {
    let bad = all.values().any(|one| match one {
        InternalOrError::Known(state) => !state.unopened_cursors.is_empty(),
        InternalOrError::Unknown { .. } => true,
    });
    Ok(if bad { Health::Unhealthy } else { Health::Healthy })
}

pub(super) fn ledgers(out: &mut dyn Write, records: &Vec<LedgerRecord>) -> Shown {
    let mut table = table(&["ledger", "state", "entries", "bytes", "fragments", "belongs to"]);
    for record in records {
        let number = |number: Option<u64>| number.map_or_else(String::new, |n| n.to_string());
        let cursor = record.custom.get("pulsar/cursor").map(|name| format!(", cursor {name}"));
        let owner = record.custom.get("pulsar/managed-ledger").cloned().unwrap_or_default();
        table.add_row([
            record.ledger.to_string(),
            with_reason(&record.state, record.reason.as_deref()),
            number(record.entries),
            number(record.bytes),
            record.ensembles.len().to_string(),
            owner + &cursor.unwrap_or_default(),
        ]);
    }
    writeln!(out, "{table}")?;
    let bad = records.iter().any(|record| record.reason.is_some());
    Ok(if bad { Health::Unhealthy } else { Health::Healthy })
}

/// A state, and what is wrong with it.
fn with_reason(state: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| state.to_owned(), |reason| format!("{state}: {reason}"))
}

pub(super) fn ledger(out: &mut dyn Write, record: &LedgerRecord) -> Shown {
    let LedgerRecord { ledger, state, quorums, .. } = record;
    writeln!(out, "ledger {ledger}, {state}")?;
    if let Some(Quorums { ensemble, write, ack }) = quorums {
        writeln!(out, "ensemble of {ensemble}, write quorum {write}, ack quorum {ack}")?;
    }
    if let (Some(format), Some(digest)) = (&record.format, &record.digest) {
        writeln!(out, "record {format}, digest {digest}")?;
    }
    if let (Some(entries), Some(bytes)) = (record.entries, record.bytes) {
        writeln!(out, "{entries} entries with {bytes} bytes")?;
    }
    for (key, value) in &record.custom {
        writeln!(out, "{key}: {value}")?;
    }
    let mut table = table(&["from entry", "bookies"]);
    for ensemble in &record.ensembles {
        table.add_row([ensemble.first_entry.to_string(), ensemble.bookies.join(", ")]);
    }
    writeln!(out, "{table}")?;
    Ok(Health::Healthy)
}

pub(super) fn checks(out: &mut dyn Write, checks: &Vec<LedgerCheck>) -> Shown {
    let mut table =
        table(&["ledger", "state", "entries", "under-replicated", "copies not present"]);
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

/// Where the copies of a ledger are.
fn fragments(out: &mut dyn Write, check: &LedgerCheck) -> io::Result<()> {
    if check.fragments.is_empty() {
        return Ok(());
    }
    writeln!(out, "ledger {}:", check.ledger)?;
    let mut table = table(&["fragment", "state", "bookie", "entries", "copies"]);
    for fragment in &check.fragments {
        let last = fragment.last_entry.map_or_else(String::new, |last| last.to_string());
        let closed = if fragment.closed { "closed" } else { "open" };
        let mut begins = [format!("{} to {last}", fragment.first_entry), closed.to_owned()];
        if fragment.copies.is_empty() {
            let bookies = fragment.bookies.join(", ");
            table.add_row(begins.clone().into_iter().chain([bookies, "none".to_owned()]));
        }
        for copies in &fragment.copies {
            let Copies { bookie, first_entry, last_entry, entries, state } = copies;
            let which = format!("{entries} of {first_entry} to {last_entry}");
            table.add_row(begins.into_iter().chain([bookie.clone(), which, state.clone()]));
            // Said once.
            begins = Default::default();
        }
    }
    writeln!(out, "{table}")
}

pub(super) fn deleted(out: &mut dyn Write, record: &LedgerRecord) -> Shown {
    writeln!(out, "ledger {} is deleted; its bookies drop its entries later", record.ledger)?;
    Ok(Health::Healthy)
}

pub(super) fn recovered(out: &mut dyn Write, end: &LedgerEnd) -> Shown {
    writeln!(out, "ledger {} is closed with {} entries", end.ledger, end.entries)?;
    Ok(Health::Healthy)
}

pub(super) fn renewed(out: &mut dyn Write, report: &Renewed) -> Shown {
    let Renewed { bookie, next } = report;
    writeln!(out, "bookie {bookie} begins again, empty, with the next command; now run {next}")?;
    Ok(Health::Healthy)
}

pub(super) fn topics(out: &mut dyn Write, topics: &[String]) -> Shown {
    topics.iter().try_for_each(|topic| writeln!(out, "{topic}"))?;
    Ok(Health::Healthy)
}

pub(super) fn moved(out: &mut dyn Write, report: &Moved) -> Shown {
    let Moved { topic, remote, done, passed_over, sent_again, may_repeat, given_up, gone, backlog } =
        report;
    let would = if *done { "" } else { "would be " };
    writeln!(
        out,
        "{topic} to {remote}: {passed_over} entries {would}passed over, {sent_again} {would}sent again, \
         backlog {would}{backlog}"
    )?;
    if *may_repeat > 0 {
        writeln!(out, "up to {may_repeat} that are under way may arrive twice")?;
    }
    if *given_up > 0 {
        writeln!(out, "{given_up} that the remote has lost {would}given up")?;
    }
    gone.iter().try_for_each(|gone| writeln!(out, "{gone}"))?;
    Ok(Health::Healthy)
}

pub(super) fn retained(out: &mut dyn Write, report: &Retained) -> Shown {
    let Retained { topic, seconds, bytes, done, deleted_ledgers, deleted_entries } = report;
    let time = seconds.map_or_else(|| "for ever".to_owned(), |time| format!("for {time} s"));
    let bytes = bytes.map_or_else(String::new, |bytes| format!(", up to {bytes} bytes"));
    let deleted = if *done { "deleted" } else { "would be deleted" };
    writeln!(
        out,
        "{topic}: what every cursor has acknowledged stays {time}{bytes}; \
         {deleted_entries} entries in {deleted_ledgers} ledgers {deleted}"
    )?;
    Ok(Health::Healthy)
}

pub(super) fn quarantine(out: &mut dyn Write, entries: &[KeptEntry]) -> Shown {
    if entries.is_empty() {
        writeln!(out, "nothing lies in quarantine")?;
    }
    entries.iter().try_for_each(|KeptEntry { position, state, reason }| {
        writeln!(out, "{position} {}", with_reason(state, reason.as_deref()))
    })?;
    Ok(Health::Healthy)
}

pub(super) fn settled(out: &mut dyn Write, report: &Settled) -> Shown {
    let Settled { topic, remote, position, how, done } = report;
    let would = if *done { "" } else { "would be " };
    let what = match how {
        Settle::Release => "released, and is sent before anything else",
        Settle::Discard => "given up, and is never sent",
    };
    writeln!(out, "{topic} to {remote}: {position} {would}{what}")?;
    Ok(Health::Healthy)
}

pub(super) fn changed(out: &mut dyn Write, report: &Changed) -> Shown {
    writeln!(out, "{}: {}", report.topic, report.what)?;
    Ok(Health::Healthy)
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_BORDERS_ONLY_CONDENSED);
    table.set_header(header);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_far_a_command_has_come_is_told_in_its_own_terms() {
        let entries = json!({ "checked": 1, "of": 2, "ledger": 7, "entries": 640 });
        for (how_far, words) in [
            (json!({ "messages": 3, "bytes": 9 }), "3 messages published"),
            (json!({ "checked": 1, "of": 2 }), "1 of 2 ledgers checked"),
            (entries, "1 of 2 ledgers checked, and 640 entries of ledger 7"),
            (json!({ "found": 5, "written_back": 4 }), "5 entries found, 4 written back"),
            (json!({ "looked_at": 32, "of": 10_000 }), "32 of 10000 topics looked at"),
            (json!({ "topics": [{ "topic": "a", "why": "b" }] }), "a: b"),
        ] {
            assert_eq!(progress(&how_far), words);
        }
    }
}
