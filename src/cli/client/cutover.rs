//! The `cutover` command.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::admin::{Blocker, Cutover, PolicyOutcome};

use super::connection::print_response;
use super::show::{policies, some_of, table};
use crate::cli::args::CutoverArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::protocol::{Command, CutoverRequest, Run};
use crate::control::{Exit, Failure};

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
    let request = CutoverRequest {
        to,
        map,
        topics,
        subscriptions,
        accept,
        run,
        forward,
        full,
        terminate,
        policies: args.policies.into(),
    };
    let command = Command::Cutover(request).matching(args.patterns);
    print_response(&from, command, &args.output, interrupt, show).await
}

fn show(out: &mut dyn Write, report: &Cutover) -> io::Result<Health> {
    let Cutover { from, to, partitions, .. } = report;
    let mut sums = BTreeMap::<_, [u64; 4]>::new();
    for it in partitions.iter().flat_map(|it| &it.subscriptions) {
        let counts = [1, it.backlog, it.would_lose, it.would_repeat];
        let sum = sums.entry(&it.subscription).or_default();
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let compared: u64 = partitions.iter().flat_map(|it| &it.comparison).map(|it| it.matched).sum();
    writeln!(
        out,
        "from {from} to {to}: {} partitions, {compared} entries compared",
        partitions.len()
    )?;
    if !sums.is_empty() {
        let mut rows =
            table(&["subscription", "partitions", "backlog", "would lose", "would repeat"]);
        for (name, sum) in sums {
            rows.add_row([name.clone()].into_iter().chain(sum.map(|it| it.to_string())));
        }
        writeln!(out, "{rows}")?;
    }
    let mut warnings = BTreeMap::<_, Vec<_>>::new();
    for it in partitions {
        it.warnings.iter().for_each(|text| warnings.entry(text).or_default().push(&*it.topic));
    }
    for (text, topics) in warnings {
        writeln!(out, "warning: {}: {text}", some_of(&topics))?;
    }
    report.warnings.iter().try_for_each(|text| writeln!(out, "warning: {text}"))?;
    // The others are blockers.
    let passed = report.policies.iter().filter(|it| {
        use PolicyOutcome::{ClusterSpecific, Copied, Kept, Waiting};
        matches!(it.outcome, Copied | Waiting | Kept | ClusterSpecific)
    });
    policies(out, passed)?;
    writeln!(out, "not carried over: {}", report.not_carried.join("; "))?;
    for Blocker { reason, topic, subscription, detail, remedy, accepted, .. } in &report.blockers {
        let topic = topic.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
        let name =
            subscription.as_ref().map(|it| format!(", subscription {it}")).unwrap_or_default();
        let (verb, reason) = (if *accepted { "accepted" } else { "blocked" }, reason.name());
        writeln!(out, "{verb} ({reason}){topic}{name}: {detail}")?;
        if !accepted {
            writeln!(out, "  remedy: {remedy}")?;
        }
    }
    let terminated = partitions.iter().filter(|it| it.terminated).count();
    if terminated > 0 {
        writeln!(out, "{terminated} partitions are terminated in {from}")?;
    }
    let answer = if report.go { "GO" } else { "NO-GO" };
    writeln!(out, "{answer}{}", if report.dry_run { " (dry run)" } else { "" })?;
    Ok(if report.go { Health::Healthy } else { Health::Unhealthy })
}
