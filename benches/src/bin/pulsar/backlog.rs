//! Pulsar → georepl → Pulsar beside Pulsar's own replicator, on one backlog in closed ledgers.
//!
//! A drain is timed for a fixed span after the first entry that east stores. The processor time is
//! that of west's JVM, with its bookie, plus that of the georepl process.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use georepl_benches::{
    Failed, Figure, Report, Row, Sample, Unit, count, payload, peak_resident_bytes, spread,
};
use georepl_tests::daemon::until;

use super::Case;
use super::testbed::{Link, Replicator, Testbed, namespace, number, run, take_turns};

const DRAIN_TIME: Duration = Duration::from_secs(10);
/// The default backlog outlasts a drain on two cores. An entry costs about as much as 2 KiB of payload.
const BACKLOG_BYTES: u64 = 2_500 << 20;
const ENTRY_COST_BYTES: u64 = 2 << 10;
/// Each poll costs the broker as much as a hundred entries.
const COPY_POLL: Duration = Duration::from_millis(150);
const MESSAGES_PER_TOPIC: u64 = 100;
const TOPICS_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// With --georepl: the entries of the backlog [default: up to 2.5 GiB]
    #[arg(long)]
    entries: Option<u64>,
    /// With --entries: time whole commands from their start, and not the sustained rate
    #[arg(long, requires = "entries")]
    whole: bool,
    /// With --georepl: the bytes of each message
    #[arg(long, default_value_t = 1 << 10)]
    pub(crate) bytes: usize,
    /// With --georepl: the messages of each entry
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    batch: u64,
    /// With --georepl: the topics whose memory is measured; 0 skips that
    #[arg(long, default_value_t = 1_000)]
    topics: u64,
    /// With --georepl: Pulsar's tuned replicationProducerQueueSize, for the far link
    #[arg(long, default_value_t = 50_000)]
    queue: u32,
}

struct Backlog<'a> {
    testbed: &'a Testbed<'a>,
    case: Case,
    topic: String,
    /// Another topic in west, whose publish latency shows how much a drain disturbs the broker.
    neighbour: String,
}

struct Drain {
    total: Sample,
    /// georepl's share of the processor time.
    own: Duration,
    neighbour_p99_ns: u64,
}

/// How the copy is checked. Reading it all takes longer than the drain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    EveryMessage,
    /// A loss or a repeat would give it another number.
    LastMessage,
}

impl Arguments {
    pub(crate) fn measure(
        &self,
        testbed: &Testbed<'_>,
        links: &[Link],
        report: &mut Report,
    ) -> Result<(), Failed> {
        let fitting = BACKLOG_BYTES / (self.batch * self.bytes as u64 + ENTRY_COST_BYTES);
        let case =
            Case { bytes: self.bytes, batch: self.batch, entries: self.entries.unwrap_or(fitting) };
        let directory = tempfile::tempdir()?;
        let region = directory.path().join("copy");
        let backlog = Backlog::publish(testbed, case, &region)?;

        // The JVMs compile the code of each replicator first.
        let compared = [Replicator::FromBookies, Replicator::ThroughBroker, Replicator::Pulsar];
        if self.whole {
            return backlog.measure_whole(&compared, links, report);
        }
        for check in [Check::EveryMessage, Check::LastMessage] {
            take_turns(&compared, 1, |replicator| backlog.drain(replicator, Link::Near, check))?;
        }
        for &link in links {
            let mut replicators = vec![Replicator::RemoteLimit(&region)];
            replicators.extend(compared);
            if link == Link::Far {
                replicators.push(Replicator::TunedPulsar { queue: self.queue });
            }
            let drains = take_turns(&replicators, report.rounds, |replicator| {
                backlog.drain(replicator, link, Check::LastMessage)
            })?;
            let [limit, _, _, pulsar, ..] = &drains[..] else {
                unreachable!("each replicator has results")
            };
            for (replicator, rounds) in replicators.iter().zip(&drains) {
                let name =
                    format!("{} x {}, {link}, {replicator}", case.batch, payload(case.bytes));
                report.figures.extend(figures(&name, rounds));
                report.rows.push(Row::new(name, &totals(rounds), &totals(limit), &totals(pulsar)));
            }
        }
        if self.topics > 0 {
            let what = format!("peak resident memory with {} topics", count(self.topics));
            report.figures.push(Figure::once(what, Unit::Bytes, self.peak_memory(testbed)? as f64));
        }
        Ok(())
    }

    /// The topics are the partitions of one topic, and each has a backlog.
    fn peak_memory(&self, testbed: &Testbed<'_>) -> Result<u64, Failed> {
        let clusters = &testbed.clusters;
        let topic = clusters.topic("west,east") + "-many";
        let entries = self.topics * MESSAGES_PER_TOPIC;
        for cluster in ["west", "east"] {
            clusters.java(format!("admin {cluster} retain {}", namespace(&topic)));
            clusters.java(format!("admin {cluster} partitioned {topic} {}", self.topics));
        }
        clusters.produce(&topic, Case { bytes: self.bytes, batch: 1, entries });
        clusters.java(format!("admin west unload {topic}"));
        let replication = testbed.start(Replicator::FromBookies, Link::Near, &topic)?;
        let mut process = replication.process.ok_or("georepl is a process")?;
        let start = Instant::now();
        while clusters.java.lock().ask(&["admin east received", &topic]).as_u64() < Some(entries) {
            if process.0.try_wait()?.is_some() || start.elapsed() > TOPICS_TIMEOUT {
                return Err(format!("georepl has not replicated {topic}").into());
            }
            sleep(Duration::from_secs(3));
        }
        peak_resident_bytes(process.0.id())
    }
}

impl<'a> Backlog<'a> {
    /// Fills a topic in west, and copies it to a new region with one replica.
    fn publish(testbed: &'a Testbed<'a>, case: Case, region: &Path) -> Result<Self, Failed> {
        let clusters = &testbed.clusters;
        let (topic, neighbour) = (clusters.topic("west,east"), clusters.topic("west"));
        clusters.produce(&topic, case);
        clusters.java(format!("admin west unload {topic}"));
        run(testbed.georepl(&["publish", "empty", "--region"]).arg(region))?;
        run(testbed.georepl(&["quorums", "--set", "1,1,1", "--region"]).arg(region))?;
        let copy =
            ["replicate", &topic, "--from", &testbed.west(), &testbed.bookies_flag(), "--to"];
        run(testbed.georepl(&copy).arg(region))?;
        Ok(Self { testbed, case, topic, neighbour })
    }

    fn drain(&self, replicator: Replicator<'_>, link: Link, check: Check) -> Result<Drain, Failed> {
        let Self { testbed, topic, neighbour, .. } = self;
        let clusters = &testbed.clusters;
        // The broker's cache starts empty.
        clusters.java(format!("admin west unload {topic}"));
        clusters.java(format!("admin west internals {topic}"));
        clusters.java(format!("traffic west {neighbour} --rate 100"));
        let replication = testbed.start(replicator, link, topic)?;

        let first = until("the first copy", || self.copies().ok().filter(|copies| *copies > 0));
        let (start, cpu_before) = (Instant::now(), replication.cpu()?);
        clusters.java(format!("sample west {neighbour}"));
        sleep(DRAIN_TIME);
        let last = self.copies()?;
        let (wall, cpu) = (start.elapsed(), replication.cpu()?.since(cpu_before));
        let neighbour_p99_ns = number(&clusters.java(format!("sample west {neighbour}")), "p99")?;

        replication.stop(std::slice::from_ref(topic));
        clusters.java(format!("stop west {neighbour}"));
        if last >= self.case.entries {
            return Err(
                format!("{last} entries did not last for {DRAIN_TIME:?}; raise --entries").into()
            );
        }
        self.check(check)?;
        self.reset(replicator)?;
        let total = Sample { wall, cpu: cpu.west + cpu.georepl, entries: last - first };
        Ok(Drain { total, own: cpu.georepl, neighbour_p99_ns })
    }

    /// The last of the `replicators` is Pulsar's.
    fn measure_whole(
        &self,
        replicators: &[Replicator<'_>],
        links: &[Link],
        report: &mut Report,
    ) -> Result<(), Failed> {
        take_turns(replicators, 1, |it| self.copy_whole(it, Link::Near, Check::EveryMessage))?;
        for &link in links {
            let times = take_turns(replicators, report.rounds, |replicator| {
                self.copy_whole(replicator, link, Check::LastMessage)
            })?;
            for (replicator, rounds) in replicators.iter().zip(&times) {
                let what = format!("{} entries, {link}, {replicator}", count(self.case.entries));
                let time = spread(rounds.iter().map(|it| it.as_nanos() as f64));
                let pairs = rounds.iter().zip(&times[times.len() - 1]);
                let ratio = spread(pairs.map(|(ours, pulsar)| pulsar.div_duration_f64(*ours)));
                report.figures.extend([
                    Figure { what: format!("{what}: time"), unit: Unit::Nanoseconds, value: time },
                    Figure {
                        what: format!("{what}: rate ÷ Pulsar"),
                        unit: Unit::Ratio,
                        value: ratio,
                    },
                ]);
            }
        }
        Ok(())
    }

    /// From the start of `replicate` to its exit, or from the namespace's change to Pulsar's last copy.
    fn copy_whole(
        &self,
        replicator: Replicator<'_>,
        link: Link,
        check: Check,
    ) -> Result<Duration, Failed> {
        let Self { testbed, topic, case, .. } = self;
        testbed.clusters.java(format!("admin west unload {topic}"));
        testbed.clusters.java(format!("admin west internals {topic}"));
        let (start, mut running) = (Instant::now(), None);
        if replicator == Replicator::Pulsar {
            running = Some(testbed.start(replicator, link, topic)?);
        } else {
            run(&mut testbed.replicate(replicator, link, topic))?;
        }
        until("the last copy", || {
            let is_copied = self.copies().is_ok_and(|copies| copies >= case.entries);
            if !is_copied {
                sleep(COPY_POLL);
            }
            is_copied.then_some(())
        });
        let time = start.elapsed();
        running.into_iter().for_each(|it| it.stop(std::slice::from_ref(topic)));
        self.check(check)?;
        self.reset(replicator)?;
        Ok(time)
    }

    fn copies(&self) -> Result<u64, Failed> {
        let stats = self.testbed.clusters.java(format!("admin east internals {}", self.topic));
        number(&stats, "numberOfEntries")
    }

    fn check(&self, check: Check) -> Result<(), Failed> {
        let (clusters, topic) = (&self.testbed.clusters, &self.topic);
        // No write is pending afterwards.
        clusters.java(format!("admin east unload {topic}"));
        let messages = self.copies()? * self.case.batch;
        assert_eq!(clusters.java(format!("last east {topic}")), messages - 1, "the last message");
        if check == Check::EveryMessage {
            let numbers: Vec<u64> =
                serde_json::from_value(clusters.java(format!("numbers east {topic}")))?;
            assert!(numbers.into_iter().eq(0..messages), "every message arrives once and in order");
        }
        Ok(())
    }

    /// Makes the next drain start from the first entry.
    fn reset(&self, replicator: Replicator<'_>) -> Result<(), Failed> {
        let (clusters, topic) = (&self.testbed.clusters, &self.topic);
        match replicator {
            Replicator::Pulsar | Replicator::TunedPulsar { .. } => {
                until("Pulsar to delete its cursor", || {
                    let stats = clusters.java(format!("admin west stats {topic}"));
                    stats["replication"].as_object()?.is_empty().then_some(())
                })
            }
            Replicator::RemoteLimit(region) => {
                run(self
                    .testbed
                    .georepl(&["remote", "remove", "east", "--yes", "--region"])
                    .arg(region))?;
            }
            _ => drop(clusters.java(format!("admin west unsubscribe {topic} georepl.east"))),
        }
        clusters.java(format!("admin east delete {topic}"));
        clusters.java(format!("admin east topic {topic}"));
        Ok(())
    }
}

fn totals(rounds: &[Drain]) -> Vec<Sample> {
    rounds.iter().map(|drain| drain.total).collect()
}

fn figures(name: &str, rounds: &[Drain]) -> Vec<Figure> {
    let figure = |what: &str, of: fn(&Drain) -> f64| Figure {
        what: format!("{name}: {what}"),
        unit: Unit::Nanoseconds,
        value: spread(rounds.iter().map(of)),
    };
    let mut figures = vec![figure("p99 of another topic", |drain| drain.neighbour_p99_ns as f64)];
    if !rounds[0].own.is_zero() {
        figures.push(figure("georepl's own CPU", |drain| {
            Sample { cpu: drain.own, ..drain.total }.cpu_ns()
        }));
    }
    figures
}
