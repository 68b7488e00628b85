//! The `check` command.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::{Finding, counted, group};
use georepl::Absent;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{self, Aspect, Grade, Needs};
use serde::Deserialize;

use super::connection::{call, print_response};
use super::show;
use super::view::View;
use crate::cli::args::CheckArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Remote};
use crate::control::protocol::{CheckRow, Command, PolicyFlags, Renames};
use crate::control::{Exit, Failure};

const LINES_PER_ASPECT: usize = 5;

pub(super) async fn run(args: CheckArgs, mut interrupt: Interrupt) -> Result<Health, Failure> {
    let CheckArgs { from, to, topics, matching, policies, map, verbose, output } = args;
    let patterns = matching.globs();
    let view = View::new(from.as_ref(), verbose).cut_at(LINES_PER_ASPECT);
    let format =
        |out: &mut dyn Write, all: &Vec<CheckRow>| show::wrapped(out, |out| write(out, all, &view));
    let (map, policies) = (Renames::from(map), PolicyFlags::from(policies));
    let usage = |why| Failure::new(Exit::Usage, why);
    let to = match to {
        Some(Remote::Peer(to)) => {
            if policies.policies {
                Remote::Peer(to.clone()).check_policies(true).map_err(usage)?;
            }
            let from = from.ok_or_else(|| {
                usage("a peer admits a region by its name; add --from or --config")
            })?;
            let command = Command::CheckPeer { to: to.absolute(), map, topics, patterns };
            return print_response(&from, command, &output, interrupt, format).await;
        }
        Some(Remote::Region(_)) => {
            return Err(usage(
                "use pulsar://host:6650, pulsar+ssl://host:6651 or a peer's georepl:// address as --to; georepl status checks a region",
            ));
        }
        Some(Remote::Pulsar(to)) => Some(to),
        None => None,
    };
    if policies.policies {
        let to = to.clone().filter(|_| matches!(from, Some(Location::Pulsar(_))));
        let to =
            to.ok_or_else(|| usage("check --policies needs Pulsar clusters as --from and --to"))?;
        Remote::Pulsar(to).check_policies(true).map_err(usage)?;
    }
    if let Some(from @ Location::Pulsar(_)) = &from {
        let command = Command::CheckSource { to, policies, map, topics, patterns };
        return print_response(from, command, &output, interrupt, format).await;
    }
    let to = to.ok_or_else(|| usage("check needs --to, unless --from is a Pulsar cluster"))?;
    if from.is_none() && !(map.is_empty() && patterns.is_empty()) {
        return Err(usage("--map and --match apply to a source's topics; add --from"));
    }
    let report = match from {
        // The owner would do the replication, so its environment and network are what counts.
        Some(from) => {
            let command = Command::Check { to: to.clone().absolute(), topics, map, patterns };
            call(&from, Absent::Refuse, command, interrupt).await?
        }
        None => {
            let remote = to.remote(None)?;
            let needs: Vec<_> =
                topics.into_iter().map(|topic| Needs { topic, ..Needs::default() }).collect();
            tokio::select! {
                findings = remote.check(&needs) => serde_json::to_value(findings).map_err(Failure::failed)?,
                () = interrupt.wait() => return Err(Failure::failed("interrupted before the report was complete")),
            }
        }
    };
    let health = show::print(&report, &output, format)?;
    match Vec::deserialize(report).map_err(Failure::failed)?[..] {
        [pulsar::Finding { aspect: Aspect::Connection, grade: Grade::Failed, .. }] => {
            Err(Failure::new(Exit::Unreachable, format!("{} is unreachable", to.url())))
        }
        _ => Ok(health),
    }
}

/// The worst come first. One cause counts once, however many topics have it.
fn write(out: &mut dyn Write, all: &[CheckRow], view: &View) -> io::Result<Health> {
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    for CheckRow { checked: Checked { topic, aspect, grade, detail, .. }, finding } in all {
        let finding =
            finding.clone().unwrap_or_else(|| Finding::new(aspect, detail)).topic(topic.as_deref());
        sections.entry((Reverse(*grade), aspect)).or_default().push(finding);
    }
    let (mut passed, mut warnings, mut failed) = (0, 0, 0);
    for ((Reverse(grade), aspect), findings) in sections {
        let causes: usize = group(&findings).iter().map(|it| it.lines(usize::MAX).len()).sum();
        match grade {
            Grade::Ok => passed += causes,
            Grade::Warning => warnings += causes,
            Grade::Failed => failed += causes,
        }
        if view.is_verbose || grade != Grade::Ok {
            writeln!(out, "{} ({aspect})", show::name(grade))?;
            view.findings(out, "  ", &findings)?;
        }
    }
    let hint = if view.is_verbose { "" } else { "; --verbose shows all" };
    writeln!(
        out,
        "{} ok, {warnings} with a warning, {failed} failed{hint}",
        counted(passed, "check")
    )?;
    Ok(if failed > 0 { Health::Unhealthy } else { Health::Healthy })
}
