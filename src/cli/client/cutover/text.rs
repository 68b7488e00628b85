//! Writes the report of a cut-over for people. The last lines are the causes, the next command and the answer.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::{Finding, Remedy, counted, group};
use georepl::admin::{Cutover, PartitionEvidence, PolicyOutcome};

use super::{blockers, waiting};
use crate::cli::client::layout::table;
use crate::cli::client::next::Invocation;
use crate::cli::client::show::policies;
use crate::cli::client::view::View;
use crate::cli::exit::Health;

/// What the text needs to know of the command.
#[derive(Default)]
pub(in crate::cli::client) struct Context {
    /// The values of `--subscription`, unless they select all.
    pub(in crate::cli::client) subscriptions: Vec<String>,
    /// The values of `--map`.
    pub(in crate::cli::client) renames: Vec<String>,
    /// The warnings that the command has printed already, each after its topics.
    pub(in crate::cli::client) shown: Vec<String>,
    /// It has also said what the role cannot see.
    pub(in crate::cli::client) has_checked: bool,
    /// After NO-GO, the command offers another attempt.
    pub(in crate::cli::client) retries: bool,
}

pub(in crate::cli::client) fn write(
    out: &mut dyn Write,
    report: &Cutover,
    view: &View,
    context: &Context,
) -> io::Result<Health> {
    warnings(out, report, view, context)?;
    counts(out, report)?;
    let (answer, health) = match (report.dry_run, report.ready, report.go) {
        (true, Some(true), _) => ("READY", Health::Healthy),
        (true, Some(false), _) => ("NOT READY", Health::Unhealthy),
        (true, None, true) => ("GO (dry run)", Health::Healthy),
        (true, None, false) => ("NO-GO (dry run)", Health::Unhealthy),
        (false, _, true) => ("GO", Health::Healthy),
        (false, _, false) => ("NO-GO", Health::Unhealthy),
    };
    view.fit(out, |out, view| {
        blockers::write(out, &report.blockers, &report.to, view)?;
        if let Some(seconds) = report.downtime_seconds {
            writeln!(out, "{seconds:.1} s from the last disconnection to this answer")?;
        }
        match (health, report.dry_run, report.ready) {
            (Health::Unhealthy, ..) if context.retries => {}
            (Health::Unhealthy, ..) => {
                Invocation::own().write(out, "apply each remedy, and run again")?
            }
            (_, false, _) => next_steps(out, report, view, context)?,
            (_, true, None) => {
                Invocation::own().replace("--dry-run", &[]).write(out, "to switch, run")?
            }
            (_, true, Some(_)) => {
                writeln!(out, "{}", waiting::describe_downtime(report.estimate.as_ref()))?;
                Invocation::own()
                    .replace("--rehearse", &["--wait", "--confirm"])
                    .write(out, "to switch, run")?;
            }
        }
        writeln!(out, "{answer}").map(|()| health)
    })
}

fn warnings(
    out: &mut dyn Write,
    report: &Cutover,
    view: &View,
    context: &Context,
) -> io::Result<()> {
    use PolicyOutcome::{ClusterSpecific, Copied, Kept, Waiting};
    let warning = |text: &String| Finding::new("warning", text);
    let (mut findings, mut unseen) = (Vec::new(), Vec::new());
    for partition in &report.partitions {
        findings
            .extend(partition.warnings.iter().map(|text| warning(text).topic(&*partition.topic)));
    }
    for text in &report.warnings {
        match report.unseen.get(text).filter(|_| !view.is_verbose) {
            Some(subject) => unseen.push(subject.as_str()),
            None => findings.push(warning(text)),
        }
    }
    let mut noted = Vec::new();
    // The others are blockers.
    for policy in report
        .policies
        .iter()
        .filter(|policy| matches!(policy.outcome, Copied | Waiting | Kept | ClusterSpecific))
    {
        match policy.unseen().filter(|_| !view.is_verbose) {
            Some(subject) => unseen.push(subject),
            None => noted.push(policy),
        }
    }
    findings.retain(|finding| {
        view.is_verbose || !context.shown.iter().any(|line| line.ends_with(&finding.detail))
    });
    findings.extend(View::unseen(unseen).filter(|_| !context.has_checked).as_ref().map(warning));
    view.findings(out, "warning: ", &findings)?;
    policies(out, noted.into_iter(), view)?;
    writeln!(out, "not carried over: {}", report.not_carried.join("; "))
}

fn counts(out: &mut dyn Write, report: &Cutover) -> io::Result<()> {
    let Cutover { from, to, partitions, .. } = report;
    let total = |count: fn(&PartitionEvidence) -> u64| partitions.iter().map(count).sum::<u64>();
    let compared = total(|it| it.comparison.as_ref().map_or(0, |it| it.matched));
    writeln!(
        out,
        "from {from} to {to}: {}, {} compared",
        counted(partitions.len(), "partition"),
        counted(compared, "entry")
    )?;

    let mut sums = BTreeMap::<_, [u64; 4]>::new();
    for it in partitions.iter().flat_map(|it| &it.subscriptions) {
        let counts = [1, it.backlog, it.would_lose, it.would_repeat];
        let sum = sums.entry(&it.subscription).or_default();
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let mut rows =
        table(&["subscription", "partitions", "backlog (entries)", "would lose", "would repeat"]);
    for (name, sum) in sums {
        rows.add_row([name.clone()].into_iter().chain(sum.map(|it| it.to_string())));
    }
    if !rows.is_empty() {
        writeln!(out, "{rows}\nan entry is one message or a whole batch")?;
    }

    let producers = total(|it| it.producers as u64);
    let consumers = total(|it| it.consumers as u64);
    let in_flight = total(|it| it.in_flight);
    if producers + consumers + in_flight > 0 {
        writeln!(
            out,
            "{from} has {producers} producer and {consumers} consumer connections, and {} in flight",
            counted(in_flight, "entry")
        )?;
    }
    if let terminated @ 1.. = total(|it| it.terminated.into()) {
        writeln!(out, "{} terminated in {from}", counted(terminated, "partition"))?;
    }
    Ok(())
}

/// Empty without partitions.
pub(in crate::cli::client) fn command_for_all(
    partitions: &[String],
    remote: &str,
    remedy: Remedy,
    view: &View,
) -> String {
    let finding = Finding::default().remote(remote).remedy(remedy);
    let findings =
        Vec::from_iter(partitions.iter().map(|partition| finding.clone().topic(&**partition)));
    let steps =
        group(&findings).into_iter().flat_map(|group| group.steps(view.scope(), usize::MAX));
    steps.flat_map(|step| step.commands).collect()
}

fn next_steps(
    out: &mut dyn Write,
    report: &Cutover,
    view: &View,
    context: &Context,
) -> io::Result<()> {
    let Cutover { from, to, partitions, .. } = report;
    let names = Vec::from_iter(partitions.iter().map(|partition| partition.topic.clone()));
    let command = |remedy| command_for_all(&names, to, remedy, view);
    let mut steps = Vec::new();
    if report.stop_inferred {
        let moved = if report.consumers_only { "these consumers" } else { "the applications" };
        steps.push(format!(
            "make sure that {moved} have stopped on {from}: an outage disconnects them too; if they still run, \
             stop them, and run this again"
        ));
    }
    if report.consumers_only || partitions.iter().any(|partition| partition.producers > 0) {
        steps.push(format!("start the consumers of these subscriptions on {to}"));
        steps.push(format!(
            "once they run, delete these subscriptions in {from}, or their backlog fills it"
        ));
        steps.push("keep replicate --follow running".into());
        steps.push("run cutover again when the other applications move".into());
    } else {
        // A broker refuses an Exclusive producer while a replication is connected.
        if partitions.iter().any(|partition| partition.replicating) {
            steps.push("stop the running replication; if other topics follow, restart it with --except for these".into());
        }
        steps.push(format!(
            "start the consumers on {to}, each with a restart, and then the producers"
        ));
        steps.push(match context.subscriptions.is_empty() {
            true => format!(
                "delete georepl's subscriptions in {from}:\n    {}",
                command(Remedy::RemoveIfDrained)
            ),
            false => {
                "once no other subscription has to move, clean up with georepl remote remove".into()
            }
        });
    }
    writeln!(out, "next steps:")?;
    for (number, step) in (1..).zip(steps) {
        writeln!(out, "  {number}. {step}")?;
    }
    if partitions.iter().any(|partition| partition.terminated) {
        return Ok(());
    }
    let renames = context.renames.iter().flat_map(|rename| ["--map", rename]);
    let selected = context.subscriptions.iter().flat_map(|glob| ["--subscription", glob]);
    let stage = ["--consumers-only"].into_iter().chain(selected).filter(|_| report.consumers_only);
    let options = renames.chain(stage).map(Into::into).collect();
    writeln!(out, "to stay on {from} instead, run\n    {}", command(Remedy::Undo { options }))
}
