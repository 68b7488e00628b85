//! The `check` command.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::Absent;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{Aspect, Finding, Grade, Needs};
use serde::Deserialize;

use super::connection::{call, print_response};
use super::findings::Group;
use super::show;
use crate::cli::args::CheckArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Remote};
use crate::control::protocol::{Command, PolicyFlags, Renames};
use crate::control::{Exit, Failure};

pub(super) async fn run(args: CheckArgs, mut interrupt: Interrupt) -> Result<Health, Failure> {
    let CheckArgs { from, to, topics, matching, policies, map, verbose, output } = args;
    let patterns = matching.globs();
    let format: show::Format<Vec<Checked>> = match verbose {
        true => |out, all| findings(out, all, true),
        false => |out, all| findings(out, all, false),
    };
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
        [Finding { aspect: Aspect::Connection, grade: Grade::Failed, .. }] => {
            Err(Failure::new(Exit::Unreachable, format!("{} is unreachable", to.url())))
        }
        _ => Ok(health),
    }
}

/// The worst come first.
fn findings(out: &mut dyn Write, all: &[Checked], is_verbose: bool) -> io::Result<Health> {
    let mut groups = BTreeMap::<_, Group>::new();
    let mut counts = [0; 3];
    for Checked { topic, aspect, grade, detail, .. } in all {
        let rank = match grade {
            Grade::Failed => 0,
            Grade::Ok => 2,
            _ => 1,
        };
        counts[rank] += 1;
        if is_verbose || *grade != Grade::Ok {
            let heading = format!("{} ({aspect})", show::name(grade));
            groups
                .entry((rank, heading))
                .or_default()
                .add(topic.as_deref().unwrap_or_default(), detail);
        }
    }
    for ((_, heading), group) in groups {
        group.write_under(out, &heading, is_verbose)?;
    }
    let [failed, warnings, passed] = counts;
    let hint = if is_verbose { "" } else { "; --verbose shows all" };
    writeln!(out, "{passed} checks ok, {warnings} with a warning, {failed} failed{hint}")?;
    Ok(if failed > 0 { Health::Unhealthy } else { Health::Healthy })
}
