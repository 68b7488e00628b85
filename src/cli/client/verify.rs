//! The `verify` command.

use std::io::{self, Write};

use georepl::replicator::verify::FindingKind;

use super::connection::print_response;
use super::findings::Group;
use super::layout::table;
use super::show::Format;
use crate::cli::args::VerifyArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::Failure;
use crate::control::protocol::{Command, Verified, VerifiedTopic};

pub(super) async fn run(args: VerifyArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let VerifyArgs { from, to, topics, matching, ignore_backlog, bookies, map, output } = args;
    let from = bookies.apply(from, None)?;
    let format: Format<Verified> = if ignore_backlog {
        |out, report| show(out, report, true)
    } else {
        |out, report| show(out, report, false)
    };
    let command =
        Command::Verify { to: to.absolute(), map: map.into(), topics, patterns: matching.globs() };
    print_response(&from, command, &output, interrupt, format).await
}

fn show(out: &mut dyn Write, report: &Verified, ignore_backlog: bool) -> io::Result<Health> {
    let Verified { from, to, topics } = report;
    let mut table = table(&[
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
    ]);
    let (mut lines, mut failed, mut matched) = (Vec::new(), 0, 0);
    let mut has_backlog = false;
    let mut backlogs = Group::default();
    for VerifiedTopic { topic, report, error } in topics {
        let mut note = |line: &str| lines.push(format!("{topic}: {line}"));
        let Some(it) = report else {
            note(error.as_deref().unwrap_or_default());
            failed += 1;
            continue;
        };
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
        table.add_row([topic.clone()].into_iter().chain(counts.map(|count| count.to_string())));
        for finding in &it.findings {
            match finding.kind {
                FindingKind::Backlog => backlogs.add(topic, finding.describe(from, to)),
                _ => note(&finding.describe(from, to)),
            }
        }
        if it.findings_truncated {
            note("further findings are counted but not listed");
        }
        let listed = it.findings.iter().filter(|it| it.kind == FindingKind::Backlog);
        let hidden = it.backlog.saturating_sub(listed.map(|it| it.entries).sum());
        if hidden > 0 && !it.findings_truncated {
            note(&format!(
                "{hidden} entries are missing in {to}: an open transaction or an entry filter in {from} \
                 holds them back"
            ));
        }
        if it.matched == 0 && it.backlog > 0 && topics.len() > 1 {
            backlogs.add(
                topic,
                "if no rule sends this topic there, select the others by name or with --match",
            );
        }
        if it.transactional > 0 {
            let count = it.transactional;
            note(&format!("{count} transactional entries are not in {to}; they may be aborted"));
        }
        it.problems.iter().for_each(|problem| note(problem));
        let differs = it.faults() > 0 || !it.problems.is_empty();
        if !differs && it.matched == 0 && it.trimmed_at_source + it.trimmed_at_remote > 0 {
            note("nothing was compared, because no entry is still on both sides");
        }
        failed += usize::from(differs || it.backlog > 0 && !ignore_backlog);
        has_backlog |= it.backlog > 0;
        matched += it.matched;
    }
    table.omit_columns(4, "0");
    writeln!(out, "entries from {from} to {to}:\n{table}")?;
    lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
    backlogs.write_plain(out, false)?;
    if has_backlog && !ignore_backlog {
        writeln!(out, "under live traffic, --ignore-backlog accepts what is not replicated yet")?;
    }
    if failed > 0 {
        writeln!(out, "{failed} of {} topics failed the comparison", topics.len())?;
        return Ok(Health::Unhealthy);
    }
    match matched {
        0 => writeln!(out, "no entries were compared: the two sides have none in common")?,
        _ => writeln!(out, "no differences in the {matched} comparable entries")?,
    }
    Ok(Health::Healthy)
}
