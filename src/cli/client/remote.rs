//! The clients of `remote`, `pause`, `resume` and `resend`.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::{Finding, counted};
use georepl::admin::{RemoteChange, RemoteSummary, Remotes};

use super::connection::print_response;
use super::layout::table;
use super::show;
use super::view::View;
use crate::cli::args::{Confirmation, PauseArgs, RemoteCommand};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Remote};
use crate::control::Failure;
use crate::control::protocol::Command;

pub(super) async fn run(command: RemoteCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    match command {
        RemoteCommand::List { at, matching, output } => {
            let command = Command::Remotes.matching(matching.globs());
            print_response(&at.region, command, &output, interrupt, remotes).await
        }
        RemoteCommand::Remove { at, remote, topics, matching, if_drained, confirm, output } => {
            let (run, consent) = (confirm.run(), confirm.consent());
            let command = Command::RemoveRemote { remote, topics, run, consent, if_drained }
                .matching(matching.globs());
            print_response(&at.region, command, &output, interrupt, removed).await
        }
    }
}

pub(super) async fn set_paused(
    PauseArgs { at, topics, matching, remote, output }: PauseArgs,
    paused: bool,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let format: show::Format<RemoteChange> = match paused {
        true => |out, report| changes(out, report, "paused", "was already paused"),
        false => |out, report| changes(out, report, "resumed", "was not paused"),
    };
    let command = Command::Pause { remote, topics, paused }.matching(matching.globs());
    print_response(&at.region, command, &output, interrupt, format).await
}

pub(super) async fn resend(
    args: PauseArgs,
    to: Option<Remote>,
    confirm: &Confirmation,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let PauseArgs { at, topics, matching, remote, output } = args;
    let to = to.map(Remote::absolute);
    let command =
        Command::Resend { remote, to, topics, run: confirm.run(), consent: confirm.consent() };
    let write = if matches!(at.region, Location::Pulsar(_)) { recopied } else { resent };
    print_response(&at.region, command.matching(matching.globs()), &output, interrupt, write).await
}

fn recopied(out: &mut dyn Write, report: &RemoteChange) -> io::Result<Health> {
    let RemoteChange { remote, done, changed, backlog, .. } = report;
    let deleted = if *done { "deleted there" } else { "would be deleted there" };
    let health = changes(out, report, deleted, "")?;
    if !changed.is_empty() {
        let will = if *done { "will" } else { "would" };
        writeln!(
            out,
            "a running or the next replication {will} send {} to {remote}",
            counted(*backlog, "entry")
        )?;
    }
    Ok(health)
}

fn resent(out: &mut dyn Write, report: &RemoteChange) -> io::Result<Health> {
    let RemoteChange { remote, done, changed, unchanged, backlog, holes, .. } = report;
    let will = if *done { "will" } else { "would" };
    let (entries, topics) = (counted(*backlog, "entry"), counted(changed.len(), "topic"));
    if !changed.is_empty() {
        // The replicator filters some of them again, such as the remote's own.
        writeln!(out, "{entries} of {topics}, at most, {will} be sent to {remote} again")?;
    }
    if !unchanged.is_empty() {
        writeln!(out, "{remote} has lost nothing of {}", counted(unchanged.len(), "topic"))?;
    }
    by_topic(out, if *done { "keeps a hole" } else { "would keep a hole" }, holes)?;
    by_topic(out, "not selected", &report.unselected)?;
    failures(out, "not changed", &report.failed)
}

fn remotes(out: &mut dyn Write, report: &Remotes) -> io::Result<Health> {
    let mut table =
        table(&["remote", "topics", "replicating", "paused", "backlog (entries)", "stuck"]);
    for RemoteSummary { remote, topics, replicating, paused, backlog, stuck, .. } in &report.remotes
    {
        let counts = [topics, replicating, paused].map(ToString::to_string);
        table.add_row(
            [remote.clone()]
                .into_iter()
                .chain(counts)
                .chain([backlog.to_string(), stuck.to_string()]),
        );
    }
    match report.remotes.is_empty() {
        true if !report.unopened.is_empty() || report.owned_elsewhere > 0 => {}
        true => writeln!(out, "no topic is replicated; see georepl replicate --help")?,
        false => writeln!(out, "{table}")?,
    }
    if report.remotes.iter().any(|remote| remote.stuck > 0) {
        writeln!(out, "a stuck topic needs an operator; see georepl why")?;
    }
    if report.owned_elsewhere > 0 {
        writeln!(
            out,
            "not counted: {} of other daemons",
            counted(report.owned_elsewhere, "topic")
        )?;
    }
    failures(out, "not counted", &report.unopened)
}

fn removed(out: &mut dyn Write, report: &RemoteChange) -> io::Result<Health> {
    let RemoteChange { done, backlog, quarantined, lost, .. } = report;
    let would = if *done { "" } else { "would be " };
    let health = changes(out, report, &format!("{would}removed"), "")?;
    writeln!(
        out,
        "{} in the backlog and {quarantined} in quarantine {would}given up",
        counted(*backlog, "entry")
    )?;
    if *lost > 0 {
        writeln!(out, "{lost} entries that the remote has lost {would}given up")?;
    }
    Ok(health)
}

fn changes(
    out: &mut dyn Write,
    report: &RemoteChange,
    changed: &str,
    unchanged: &str,
) -> io::Result<Health> {
    let mut findings = Vec::new();
    for (topics, what) in [(&report.changed, changed), (&report.unchanged, unchanged)] {
        findings.extend(
            topics
                .iter()
                .map(|it| Finding::new("change", what).topic(&**it).remote(&*report.remote)),
        );
    }
    // A dry run shows what a pattern selects.
    View::new(None, !report.done).findings(out, "", &findings)?;
    failures(out, "not changed", &report.failed)
}

pub(super) fn failures(
    out: &mut dyn Write,
    effect: &str,
    causes: &BTreeMap<String, String>,
) -> io::Result<Health> {
    by_topic(out, effect, causes)?;
    Ok(if causes.is_empty() { Health::Healthy } else { Health::Unhealthy })
}

/// Prints each topic's cause after its `effect`.
pub(super) fn by_topic(
    out: &mut dyn Write,
    effect: &str,
    causes: &BTreeMap<String, String>,
) -> io::Result<()> {
    let findings = causes
        .iter()
        .map(|(topic, cause)| Finding::new("failed", cause).context(effect).topic(&**topic));
    View::new(None, false).findings(out, "", &Vec::from_iter(findings))
}
