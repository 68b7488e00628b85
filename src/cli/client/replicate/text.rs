//! Writes the report of `replicate` for people.

use std::cmp::Reverse;
use std::io::{self, Write};

use georepl::__private::{Finding, Remedy, finding_of_progress};
use georepl::manager::Progress;

use crate::cli::client::show;
use crate::cli::client::totals::{Cell, Row, summarize};
use crate::cli::client::view::View;
use crate::cli::exit::Health;
use crate::control::protocol::Replicated;

/// `has_drained`: the run ended by itself, so a remaining backlog is newer than the run.
pub(super) fn write(
    out: &mut dyn Write,
    report: &Replicated,
    has_drained: bool,
    view: &View,
) -> io::Result<Health> {
    let Replicated { from, to, topics, policies } = report;
    let header = ["topic", "published", "duplicates", "filtered", "rewinds", "backlog"];
    let table = summarize(&header, topics.iter().map(row).collect(), view);
    writeln!(out, "entries from {from} to {to}:\n{table}")?;
    let health = show::policies(out, policies.iter(), view)?;

    let mut worst_first = Vec::from_iter(topics);
    worst_first.sort_by_key(|it| Reverse((has_failed(it), it.backlog)));
    let findings =
        Vec::from_iter(worst_first.into_iter().flat_map(|it| findings(it, to, has_drained)));
    view.findings(out, "", &findings)?;
    Ok(if topics.iter().any(has_failed) { Health::Unhealthy } else { health })
}

const fn has_failed(topic: &Progress) -> bool {
    topic.failed.is_some() || topic.gap.is_some()
}

fn row(it: &Progress) -> Row {
    let mut cells = [it.published, it.duplicate, it.filtered, it.rewinds].map(Cell::count).to_vec();
    cells.push(Cell::Count((!it.backlog_unknown).then_some(it.backlog)));
    let severity = match has_failed(it) {
        true => [u64::MAX, it.backlog],
        false => [it.backlog, it.published],
    };
    Row { topic: it.topic.clone(), cells, severity }
}

fn findings(it: &Progress, remote: &str, has_drained: bool) -> Vec<Finding> {
    let mut found = Vec::from_iter(match finding_of_progress(it) {
        Some(finding) if it.failed.is_some() => Some(finding.context("not replicated")),
        None if it.backlog > 0 && has_drained => {
            let detail = "the backlog arrived during this run, and the next run sends it";
            Some(Finding::new("backlog", detail))
        }
        None if it.backlog > 0 => Some(Finding::with_figures("backlog", &it.why)),
        finding => finding,
    });
    if it.repeats_possible || it.unresolved_doubts > 0 {
        let effect = "repeats are possible: entries may have arrived twice, because read-back was incomplete";
        let cause = it.read_back_problem.as_deref().unwrap_or("see georepl check");
        found.push(Finding::new("repeats", cause).context(effect));
    }
    for (kind, count, text, remedy) in [
        (
            "quarantine",
            it.quarantined,
            "quarantined and not replicated",
            Some(Remedy::ListQuarantine),
        ),
        ("expired", it.expired, "older than the TTL and not replicated", None),
        ("out-of-order", it.out_of_order, "rejected at first and arrived out of order", None),
    ] {
        if count > 0 {
            let detail = format!("entries that were {text}: {count}");
            found.push(Finding::with_figures(kind, detail).remedy(remedy));
        }
    }
    found.into_iter().map(|finding| finding.topic(&*it.topic).remote(remote)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_run_does_not_claim_to_wait_for_entries() {
        let mut topic = Progress::default();
        (topic.backlog, topic.why) = (1, "waiting for new entries".into());
        assert!(findings(&topic, "east", true)[0].detail.contains("arrived during this run"));
        assert_eq!(findings(&topic, "east", false)[0].detail, topic.why);
    }
}
