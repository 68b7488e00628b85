//! The `check` command.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::{Finding, counted, group};
use georepl::Absent;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{self, Aspect, Grade, Needs};
use serde::Deserialize;

use super::connection::{call, print_response};
use super::next::Invocation;
use super::show;
use super::view::View;
use crate::cli::args::{CheckArgs, PolicyArgs};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Remote};
use crate::control::protocol::{CheckRow, Command, Globs, PolicyFlags, Renames};
use crate::control::{Exit, Failure};

const LINES_PER_ASPECT: usize = 5;

pub(super) async fn run(args: CheckArgs, mut interrupt: Interrupt) -> Result<Health, Failure> {
    let patterns = args.matching.clone().globs();
    let next = next_command(&args, &patterns);
    let CheckArgs { from, to, topics, policies, map, verbose, output, .. } = args;
    let view = match (View::new(from.as_ref(), verbose), &to) {
        (view, Some(Remote::Pulsar(to))) => view.to(to),
        (view, _) => view,
    };
    let format = |out: &mut dyn Write, rows: &Vec<CheckRow>| {
        show::wrapped(out, |out| write(out, rows, &view, next.as_ref()))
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
        [pulsar::Finding { aspect: Aspect::Connection, grade: Grade::Failed, .. }] => {
            Err(Failure::new(Exit::Unreachable, format!("{} is unreachable", to.url())))
        }
        _ => Ok(health),
    }
}

/// The command that a passed check leads to, if that is clear.
fn next_command(args: &CheckArgs, globs: &Globs) -> Option<(Invocation, &'static str)> {
    let (from, to) = args.from.as_ref().zip(args.to.as_ref())?;
    let is_selected = !(args.topics.is_empty() && globs.matching.is_empty());
    let own = Invocation::own().replace("--verbose", &[]).replace("-v", &[]);
    if !globs.planned.is_empty() {
        return None;
    }
    let PolicyArgs { policies, permissions, .. } = args.policies;
    if policies && matches!((from, to), (Location::Pulsar(_), Remote::Pulsar(_))) {
        let migrate = own
            .replace("check", &["migrate"])
            .replace("--policies", &[])
            .replace("--permissions", &[]);
        let migrate = migrate.add((!permissions).then_some("--no-permissions"));
        return Some((migrate.add((!is_selected).then_some("--match=*")), "to migrate, run"));
    }
    Some((
        own.replace("check", &["replicate"]).add((!is_selected).then_some("--all")),
        "to replicate, run",
    ))
}

/// A check's findings, by grade and aspect.
pub(super) struct Sections(BTreeMap<(Grade, String), Vec<Finding>>);

impl Sections {
    pub(super) fn new(rows: &[CheckRow], view: &View) -> Self {
        let (mut sections, mut unseen) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for CheckRow { checked, finding, .. } in rows {
            let Checked { topic, aspect, grade, detail, .. } = checked;
            if let Some(subject) = checked.unseen.as_deref().filter(|_| !view.is_verbose) {
                unseen.push(subject);
                continue;
            }
            let finding = finding.clone().unwrap_or_else(|| Finding::new(aspect, detail));
            sections
                .entry((*grade, aspect.clone()))
                .or_default()
                .push(finding.topic(topic.as_deref()));
        }
        if let Some(warning) = View::unseen(unseen) {
            sections.insert((Grade::Warning, "role".into()), vec![Finding::new("role", warning)]);
        }
        Self(sections)
    }

    fn of(&self, grade: Grade) -> impl Iterator<Item = (&String, &Vec<Finding>)> {
        let sections = self.0.iter().filter(move |((graded, _), _)| *graded == grade);
        sections.map(|((_, aspect), findings)| (aspect, findings))
    }

    /// One cause counts once, however many topics have it.
    pub(super) fn count(&self, grade: Grade) -> usize {
        let groups = self.of(grade).flat_map(|(_, findings)| group(findings));
        groups.map(|group| group.lines(usize::MAX).len()).sum()
    }

    pub(super) fn write(&self, out: &mut dyn Write, grade: Grade, view: &View) -> io::Result<()> {
        for (aspect, findings) in self.of(grade) {
            writeln!(out, "{} ({aspect})", show::name(grade))?;
            view.cut_at(LINES_PER_ASPECT).findings(out, "  ", findings)?;
        }
        Ok(())
    }
}

/// The failures come last, where a terminal shows them.
fn write(
    out: &mut dyn Write,
    rows: &[CheckRow],
    view: &View,
    next: Option<&(Invocation, &str)>,
) -> io::Result<Health> {
    let sections = Sections::new(rows, view);
    if view.is_verbose {
        sections.write(out, Grade::Ok, view)?;
    }
    sections.write(out, Grade::Warning, view)?;
    let [passed, warnings, failed] =
        [Grade::Ok, Grade::Warning, Grade::Failed].map(|grade| sections.count(grade));
    view.fit(out, |out, view| {
        sections.write(out, Grade::Failed, view)?;
        match next {
            _ if failed > 0 => Invocation::own().write(out, "remove each cause, and run again")?,
            Some((command, purpose)) => command.write(out, purpose)?,
            None => {}
        }
        let hint = if view.is_verbose { "" } else { "; --verbose shows all" };
        writeln!(
            out,
            "{} ok, {warnings} with a warning, {failed} failed{hint}",
            counted(passed, "check")
        )
    })?;
    Ok(if failed > 0 { Health::Unhealthy } else { Health::Healthy })
}
