//! Lag and processor time while a replicator keeps up with live traffic.
//!
//! Lag runs from the time at which a message is due at west's producer until east's consumer has it.
//! The processor time is that of both clusters and georepl, per message.
//! A subscription's lag is its backlog in east at the end of a round, as a time of traffic.

use std::thread::sleep;
use std::time::{Duration, Instant};

use georepl_benches::{Failed, Figure, Report, Row, Sample, Unit, spread};

use super::testbed::{Link, Replicator, Testbed, number, take_turns};

const PARTITIONS: u32 = 100;
/// It includes each of georepl's periodic requests.
const MEASURED_TIME: Duration = Duration::from_secs(30);
/// The start is over after so many seconds in a row with less than this lag.
const SETTLED_SECONDS: u32 = 3;
const SETTLED_LAG_NS: u64 = 1_000_000_000;
/// A replicator that has not caught up by then is measured with its backlog.
const START_TIME_MAX: Duration = Duration::from_secs(45);
/// As a rate, it lets the producer publish as fast as messages are replicated.
const UNLIMITED: u64 = 0;

struct Traffic<'a> {
    testbed: &'a Testbed<'a>,
    bytes: usize,
    /// Messages per second.
    rate: u64,
}

struct Round {
    total: Sample,
    /// georepl's share of the processor time.
    own: Duration,
    p50_ns: u64,
    p99_ns: u64,
    /// The bytes from east for each byte to east, if they cross the long link.
    returned: Option<f64>,
    /// A sync that falls behind would save processor time.
    subscription_lag: Option<Duration>,
}

/// Pulsar and georepl without subscriptions, and then with them.
const REPLICATORS: [Replicator<'static>; 4] = [
    Replicator::Pulsar,
    Replicator::ThroughBroker,
    Replicator::ReplicatedSubscriptions,
    Replicator::WithSubscriptions,
];

/// It needs clusters that have not replicated yet.
pub(crate) fn measure(
    testbed: &mut Testbed<'_>,
    bytes: usize,
    link: Link,
    report: &mut Report,
) -> Result<(), Failed> {
    if link == Link::Far {
        testbed.separate_clusters()?;
    }
    let mut traffic = Traffic { testbed, bytes, rate: UNLIMITED };
    // The JVMs compile the code of both replicators first.
    take_turns(&REPLICATORS[2..], 1, |replicator| traffic.round(replicator, link))?;
    let top = traffic.round(Replicator::Pulsar, link)?.total;
    report.rows.push(Row::new(format!("{link}, Pulsar at its top rate"), &[top], &[], &[]));
    traffic.rate = (top.rate() / 2.0) as u64;

    let results =
        take_turns(&REPLICATORS, report.rounds, |replicator| traffic.round(replicator, link))?;
    let totals = |rounds: &[Round]| Vec::from_iter(rounds.iter().map(|round| round.total));
    for (replicator, rounds) in REPLICATORS.iter().zip(&results) {
        let name = format!("{link}, {replicator}");
        report.figures.extend(figures(&name, rounds));
        report.rows.push(Row::new(name, &totals(rounds), &[], &totals(&results[0])));
    }
    let [_, without, pulsar, with] = [0, 1, 2, 3].map(|index| &results[index][..]);
    let ratio = |what: &str, others: &[Round], of: fn(&Round) -> f64| Figure {
        what: format!("{link}, with --subscriptions: {what}"),
        unit: Unit::Ratio,
        value: spread(with.iter().zip(others).map(|(ours, other)| of(ours) / of(other))),
    };
    report.figures.extend([
        ratio("CPU ÷ without", without, |round| round.total.cpu_ns()),
        ratio("lag p50 ÷ replicated subscriptions", pulsar, |round| round.p50_ns as f64),
        ratio("lag p99 ÷ replicated subscriptions", pulsar, |round| round.p99_ns as f64),
    ]);
    Ok(())
}

impl Traffic<'_> {
    fn round(&self, replicator: Replicator<'_>, link: Link) -> Result<Round, Failed> {
        let Self { testbed, bytes, rate } = self;
        let clusters = &testbed.clusters;
        let topic = clusters.topic("west,east") + "-steady";
        let partitions =
            Vec::from_iter((0..PARTITIONS).map(|index| format!("{topic}-partition-{index}")));
        for cluster in ["west", "east"] {
            clusters.java(format!("admin {cluster} partitioned {topic} {PARTITIONS}"));
        }
        // Pulsar starts a replicator only for a topic that is loaded.
        clusters.java(format!("admin west subscribe {topic} app"));
        let replication = testbed.start(replicator, link, &topic)?;
        replication.wait_until_connected(&partitions);
        let state =
            if replicator == Replicator::ReplicatedSubscriptions { " --replicated" } else { "" };
        clusters
            .java(format!("traffic west {topic} --rate {rate} --size {bytes} --to east{state}"));
        if *rate != UNLIMITED {
            self.settle(&topic)?;
        }

        clusters.java(format!("sample west {topic}"));
        let (start, cpu_before) = (Instant::now(), replication.cpu()?);
        let carried_before = testbed.carried()?;
        sleep(MEASURED_TIME);
        let arrived = clusters.java(format!("sample west {topic}"));
        let (wall, cpu) = (start.elapsed(), replication.cpu()?.since(cpu_before));
        let carried = testbed.carried()?;
        let [sent, returned] = [0, 1].map(|it| (carried[it] - carried_before[it]) as f64);
        let entries = number(&arrived, "messages")?;
        let mut subscription_lag = None;
        if REPLICATORS[2..].contains(&replicator) {
            let backlog = clusters.java(format!("admin east backlog-bytes {topic} app"));
            let backlog = backlog.as_u64().ok_or_else(|| format!("{backlog} is no backlog"))?;
            let traffic = entries.max(1) * *bytes as u64;
            subscription_lag = Some(wall.mul_f64(backlog as f64 / traffic as f64));
        }

        // This fails unless each message has arrived once.
        clusters.java(format!("stop west {topic}"));
        replication.stop(&partitions);
        for cluster in ["west", "east"] {
            clusters.java(format!("admin {cluster} delete-partitioned {topic}"));
        }
        Ok(Round {
            total: Sample { wall, cpu: cpu.west + cpu.east + cpu.georepl, entries },
            own: cpu.georepl,
            p50_ns: number(&arrived, "p50")?,
            p99_ns: number(&arrived, "p99")?,
            returned: (link == Link::Far).then(|| returned / sent),
            subscription_lag,
        })
    }

    fn settle(&self, topic: &str) -> Result<(), Failed> {
        let (start, mut seconds) = (Instant::now(), 0);
        while seconds < SETTLED_SECONDS && start.elapsed() < START_TIME_MAX {
            sleep(Duration::from_secs(1));
            let arrived = self.testbed.clusters.java(format!("sample west {topic}"));
            let keeps_up = number(&arrived, "messages")? > self.rate * 9 / 10
                && number(&arrived, "p99")? < SETTLED_LAG_NS;
            seconds = if keeps_up { seconds + 1 } else { 0 };
        }
        Ok(())
    }
}

fn figures(name: &str, rounds: &[Round]) -> Vec<Figure> {
    let figure = |what: &str, of: fn(&Round) -> f64| Figure {
        what: format!("{name}: {what}"),
        unit: Unit::Nanoseconds,
        value: spread(rounds.iter().map(of)),
    };
    let mut figures = vec![
        figure("lag p50", |round| round.p50_ns as f64),
        figure("lag p99", |round| round.p99_ns as f64),
        figure("georepl's own CPU", |round| Sample { cpu: round.own, ..round.total }.cpu_ns()),
    ];
    let lags = Vec::from_iter(rounds.iter().filter_map(|round| round.subscription_lag));
    if !lags.is_empty() {
        let value = spread(lags.iter().map(|lag| lag.as_nanos() as f64));
        figures.push(Figure {
            what: format!("{name}: subscription lag"),
            unit: Unit::Nanoseconds,
            value,
        });
    }
    if let Some(returned) = rounds.iter().map(|round| round.returned).collect::<Option<Vec<_>>>() {
        let what = format!("{name}: bytes from east ÷ bytes to east");
        figures.push(Figure { what, unit: Unit::Ratio, value: spread(returned) });
    }
    figures
}
