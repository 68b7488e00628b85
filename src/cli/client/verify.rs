//! The `verify` command.

use std::cmp::Reverse;
use std::io::{self, Write};

use georepl::__private::{Finding, Remedy, counted};
use georepl::replicator::verify::{FindingKind, Report};

use super::connection::print_response;
use super::show::name;
use super::totals::{Cell, Row, summarize};
use super::view::View;
use crate::cli::args::VerifyArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::Failure;
use crate::control::protocol::{Command, Verified, VerifiedTopic};

pub(super) async fn run(args: VerifyArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let VerifyArgs { from, to, topics, matching, ignore_backlog, bookies, map, verbose, output } =
        args;
    let from = bookies.apply(from, None)?;
    let globs = matching.globs();
    let command = Command::Verify {
        to: to.absolute(),
        map: map.into(),
        topics: topics.clone(),
        patterns: globs.clone(),
    };
    let format = |out: &mut dyn Write, report: &Verified| {
        View::new(Some(&from), verbose)
            .selected(&topics, &globs, report.topics.iter().map(|it| &it.topic))
            .fit(out, |out, view| write(out, report, ignore_backlog, view))
    };
    print_response(&from, command, &output, interrupt, format).await
}

fn write(
    out: &mut dyn Write,
    report: &Verified,
    ignore_backlog: bool,
    view: &View,
) -> io::Result<Health> {
    let Verified { from, to, topics } = report;
    let header = [
        "topic",
        "matched",
        "missing",
        "backlog",
        "repeated",
        "reordered",
        "different",
        "unexpected",
        "unreadable",
        "not comparable",
    ];
    let mut table = summarize(&header, topics.iter().filter_map(row).collect(), view);
    table.omit_columns(4, "0");
    writeln!(out, "entries from {from} to {to}:\n{table}")?;

    let mut worst_first = Vec::from_iter(topics);
    worst_first.sort_by_key(|it| it.report.as_ref().map(|it| Reverse(severity(it))));
    let mut found = Vec::new();
    for it in worst_first {
        found.extend(findings(it, report).into_iter().map(|finding| finding.topic(&*it.topic)));
    }
    view.findings(out, "", &found)?;

    let compared = topics.iter().filter_map(|it| it.report.as_ref());
    if !ignore_backlog && compared.clone().any(|it| it.backlog > 0) {
        writeln!(out, "under live traffic, --ignore-backlog accepts what is not replicated yet")?;
    }
    let passed = compared.clone().filter(|it| !differs(it) && (ignore_backlog || it.backlog == 0));
    if let failed @ 1.. = topics.len() - passed.count() {
        writeln!(out, "{failed} of {} failed the comparison", counted(topics.len(), "topic"))?;
        return Ok(Health::Unhealthy);
    }
    match compared.map(|it| it.matched).sum::<u64>() {
        0 => writeln!(out, "no entries were compared: the two sides have none in common")?,
        matched => writeln!(out, "no differences in the {}", counted(matched, "comparable entry"))?,
    }
    Ok(Health::Healthy)
}

fn differs(report: &Report) -> bool {
    report.faults() > 0 || !report.problems.is_empty()
}

fn severity(report: &Report) -> [u64; 2] {
    [report.faults().max(differs(report).into()), report.backlog]
}

fn row(topic: &VerifiedTopic) -> Option<Row> {
    let it = topic.report.as_ref()?;
    let counts = [
        it.matched,
        it.missing,
        it.backlog,
        it.repeated,
        it.reordered,
        it.different,
        it.unexpected,
        it.unreadable,
        it.trimmed_at_source + it.trimmed_at_remote + it.transactional,
    ];
    Some(Row {
        topic: topic.topic.clone(),
        cells: counts.map(Cell::count).into(),
        severity: severity(it),
    })
}

fn findings(topic: &VerifiedTopic, all: &Verified) -> Vec<Finding> {
    let Verified { from, to, topics } = all;
    let Some(it) = &topic.report else {
        return Vec::from_iter(topic.error.iter().map(|error| Finding::new("error", error)));
    };
    let mut found = Vec::new();
    for (index, range) in it.findings.iter().enumerate() {
        let finding = Finding::new(&name(range.kind), range.describe(from, to));
        // A topic's ranges have a line each, which they share with those of other topics.
        let earlier = it.findings[..index].iter().filter(|it| it.kind == range.kind).count();
        found.push(if range.reason.is_some() { finding } else { finding.variant(earlier) });
    }
    let mut note = |kind, detail: &str| found.push(Finding::with_figures(kind, detail));
    if it.findings_truncated {
        note("truncated", "further findings are counted but not listed");
    }
    let listed = it.findings.iter().filter(|it| it.kind == FindingKind::Backlog);
    let hidden = it.backlog.saturating_sub(listed.map(|it| it.entries).sum());
    if hidden > 0 && !it.findings_truncated {
        note(
            "hidden",
            &format!(
                "{hidden} entries are missing in {to}: an open transaction or an entry filter in {from} \
                 holds them back"
            ),
        );
    }
    if it.matched == 0 && it.backlog > 0 && topics.len() > 1 {
        note(
            "unselected",
            "if no rule sends this topic there, select the others by name or with --match",
        );
    }
    if it.transactional > 0 {
        let count = it.transactional;
        note(
            "transactional",
            &format!("{count} transactional entries are not in {to}; they may be aborted"),
        );
    }
    if !differs(it) && it.matched == 0 && it.trimmed_at_source + it.trimmed_at_remote > 0 {
        note("trimmed", "nothing was compared, because no entry is still on both sides");
    }
    found.extend(it.problems.iter().map(|it| Finding::new("problem", it).remedy(Remedy::Why)));
    found
}
