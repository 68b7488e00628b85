//! The `why` command.

use std::cmp::Reverse;
use std::io::{self, Write};

use georepl::__private::{Finding, Remedy, counted, finding_of_why};
use georepl::Absent;
use georepl::admin::{QuarantineSummary, ReplicationStatus};

use super::connection::call;
use super::show;
use super::view::View;
use crate::cli::args::WhyArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::Failure;
use crate::control::protocol::Command;

pub(super) async fn run(args: WhyArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let WhyArgs { at, verbose, topics, matching, remote_address, configured, output } = args;
    let globs = matching.globs();
    let command = Command::Why { topics: topics.clone(), configured }.matching(globs.clone());
    let report = call(&at.region, Absent::Refuse, command, interrupt.clone()).await?;
    let statuses: Vec<ReplicationStatus> = show::parse(&report)?;

    let mut view = View::new(Some(&at.region), verbose).with_remotes(&remote_address);
    // The report lacks the topics without a replication, and a remedy must not start one for them.
    if statuses.len() > 1 && !output.json {
        let list = Command::Topics.matching(globs.and(&topics));
        // Without the list, the remedies name each topic.
        if let Ok(all) = call(&at.region, Absent::Refuse, list, interrupt).await {
            view = view.selected(&topics, &globs, show::parse::<Vec<String>>(&all)?.iter());
        }
    }
    if let Some(selection) = view.selection() {
        selection.topics.values_mut().for_each(|remotes| *remotes = Some(Vec::new()));
        for ReplicationStatus { topic, remote, .. } in statuses {
            match (selection.topics.entry(topic).or_default(), remote) {
                (Some(remotes), Some(remote)) => remotes.push(remote),
                (remotes, _) => *remotes = None,
            }
        }
    }
    show::print(&report, &output, |out, statuses: &Vec<_>| {
        view.fit(out, |out, view| write(out, statuses, view))
    })
}

fn write(out: &mut dyn Write, statuses: &[ReplicationStatus], view: &View) -> io::Result<Health> {
    if statuses.is_empty() {
        writeln!(out, "no selected topic is replicated; see georepl replicate --help")?;
    }
    let mut worst_first = Vec::from_iter(statuses);
    worst_first.sort_by_key(|it| Reverse((it.stuck, it.backlog)));
    let mut findings = Vec::from_iter(worst_first.into_iter().map(finding_of_why));
    // A replication that has sent everything need not run again, as after a cut-over.
    if statuses.iter().all(|it| !it.stuck) {
        findings.iter_mut().for_each(|it| it.remedies.retain(|it| *it == Remedy::Resume));
    }
    findings.extend(statuses.iter().filter_map(quarantine));
    view.findings(out, "", &findings)?;
    Ok(if statuses.iter().any(|it| it.stuck) { Health::Unhealthy } else { Health::Healthy })
}

fn quarantine(status: &ReplicationStatus) -> Option<Finding> {
    let QuarantineSummary { entries, first, .. } = status.quarantine.as_ref()?;
    let detail = format!("{} in quarantine, starting at {first}", counted(*entries, "entry"));
    let finding = Finding::with_figures("quarantine", detail).remedy(Remedy::ListQuarantine);
    Some(finding.topic(&*status.topic).remote(status.remote.as_deref()))
}
