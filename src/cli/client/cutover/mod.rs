//! The `cutover` command.

mod blockers;
mod stop;
mod undo;
mod waiting;

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::{Finding, Remedy, counted, group};
use georepl::Absent;
use georepl::admin::{Cutover, PartitionEvidence, PolicyOutcome};

use self::stop::Stop;
use super::connection::{Connection, with_connection};
use super::layout::table;
use super::show::{self, policies};
use super::view::View;
use crate::cli::args::CutoverArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::protocol::{Command, CutoverRequest, LiveFlags, Run};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure};

pub(super) async fn run(args: CutoverArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let CutoverArgs { from, to, topics, subscriptions, accept, forward, full, terminate, .. } =
        args;
    if terminate && !args.yes {
        let cost =
            "the source's topics would never accept a message again; confirm that with --yes";
        return Err(georepl::Error::new(georepl::ErrorKind::Unconfirmed, cost).into());
    }
    if !matches!(from, crate::config::Location::Pulsar(_)) {
        return Err(Failure::new(Exit::Usage, "cutover needs a Pulsar cluster as its source"));
    }
    let from = args.bookies.apply(from, None)?;
    let (map, run) = (args.map.into(), if args.dry_run { Run::Dry } else { Run::Real });
    let moves_all = subscriptions.iter().all(|glob| glob == "*");
    let stop =
        args.stop.map(Stop::command).transpose()?.or_else(|| args.confirm.then(Stop::confirm));
    let request = CutoverRequest {
        to: to.clone(),
        map,
        topics: topics.clone(),
        subscriptions,
        accept,
        run,
        forward,
        full,
        terminate,
        policies: args.policies.into(),
        undo: args.undo,
        live: LiveFlags {
            rehearse: args.rehearse,
            wait: args.wait,
            timeout: args.timeout,
            consumers_only: args.consumers_only,
            declares_stop: stop.is_some(),
        },
    };
    let globs = args.except.from(args.patterns);
    let command = Command::Cutover(request).matching(globs.clone());
    let exchange = async |connection: &mut Connection| match args.wait {
        true => waiting::report(connection, stop, args.output.json).await,
        false => connection.report().await,
    };
    let report =
        with_connection(&from, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, exchange)
            .await?;
    if args.undo {
        let view = View::new(Some(&from), args.verbose);
        return show::print(&report, &args.output, |out, report| {
            show::wrapped(out, |out| undo::write(out, report, &view))
        });
    }
    show::print(&report, &args.output, |out, report: &Cutover| {
        let partitions = report.partitions.iter().map(|it| &it.topic);
        let view =
            View::new(Some(&from), args.verbose).to(&to).selected(&topics, &globs, partitions);
        show::wrapped(out, |out| write(out, report, &view, moves_all))
    })
}

fn write(
    out: &mut dyn Write,
    report: &Cutover,
    view: &View,
    moves_all: bool,
) -> io::Result<Health> {
    blockers::write(out, &report.blockers, &report.to, view)?;
    warnings(out, report, view)?;
    counts(out, report)?;
    if report.go && !report.dry_run {
        next_steps(out, report, view, moves_all)?;
    }
    if let Some(seconds) = report.downtime_seconds {
        writeln!(out, "{seconds:.1} s from the last disconnection to this answer")?;
    }
    if report.dry_run && report.ready == Some(true) {
        writeln!(out, "{}", waiting::describe_downtime(report.estimate.as_ref()))?;
    }
    let (answer, health) = match (report.dry_run, report.ready, report.go) {
        (true, Some(true), _) => ("READY", Health::Healthy),
        (true, Some(false), _) => ("NOT READY", Health::Unhealthy),
        (true, None, true) => ("GO (dry run)", Health::Healthy),
        (true, None, false) => ("NO-GO (dry run)", Health::Unhealthy),
        (false, _, true) => ("GO", Health::Healthy),
        (false, _, false) => ("NO-GO", Health::Unhealthy),
    };
    writeln!(out, "{answer}").map(|()| health)
}

fn warnings(out: &mut dyn Write, report: &Cutover, view: &View) -> io::Result<()> {
    use PolicyOutcome::{ClusterSpecific, Copied, Kept, Waiting};
    let warning = |text| Finding::new("warning", text);
    let mut findings = Vec::new();
    for it in &report.partitions {
        findings.extend(it.warnings.iter().map(|text| warning(text).topic(&*it.topic)));
    }
    findings.extend(report.warnings.iter().map(warning));
    view.findings(out, "warning: ", &findings)?;
    // The others are blockers.
    policies(
        out,
        report
            .policies
            .iter()
            .filter(|it| matches!(it.outcome, Copied | Waiting | Kept | ClusterSpecific)),
        view,
    )?;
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

fn next_steps(
    out: &mut dyn Write,
    report: &Cutover,
    view: &View,
    moves_all: bool,
) -> io::Result<()> {
    let Cutover { from, to, partitions, .. } = report;
    let mut steps = Vec::new();
    if report.stop_inferred {
        let moved = if report.consumers_only { "these consumers" } else { "the applications" };
        steps.push(format!("make sure that {moved} have stopped on {from}: an outage disconnects them too; if they \
             still run, stop them, and run cutover again"));
    }
    if report.consumers_only || partitions.iter().any(|it| it.producers > 0) {
        steps.push(format!("start the consumers of these subscriptions on {to}"));
        steps.push(format!(
            "once they run, delete these subscriptions in {from}, or their backlog fills it"
        ));
        steps.push("keep replicate --follow running".into());
        steps.push("run cutover again when the other applications move".into());
    } else {
        let is_replicating = partitions.iter().any(|it| it.replicating);
        // A broker refuses such a producer while any other is connected.
        let exclusive = if is_replicating {
            "; one with an Exclusive access mode can start only after the next step"
        } else {
            ""
        };
        steps.push(format!("start the consumers on {to}, and then the producers{exclusive}"));
        if is_replicating {
            steps.push("stop the running replication; if other topics follow, restart it with --except for these".into());
        }
        let moved = Finding::default().remote(&**to).remedy(Remedy::RemoveIfDrained);
        let moved = Vec::from_iter(partitions.iter().map(|it| moved.clone().topic(&*it.topic)));
        for step in group(&moved).iter().flat_map(|it| it.steps(view.scope(), usize::MAX)) {
            steps.push(match moves_all {
                true => {
                    format!("delete georepl's subscriptions in {from}:\n    {}", step.commands[0])
                }
                false => {
                    "once no other subscription has to move, clean up with georepl remote remove"
                        .into()
                }
            });
        }
    }
    writeln!(out, "next steps:")?;
    for (number, step) in (1..).zip(steps) {
        writeln!(out, "  {number}. {step}")?;
    }
    let stage = if report.consumers_only { " --consumers-only" } else { "" };
    match partitions.iter().any(|it| it.terminated) {
        true => Ok(()),
        false => writeln!(out, "to stay on {from} instead, run cutover --undo{stage}"),
    }
}
