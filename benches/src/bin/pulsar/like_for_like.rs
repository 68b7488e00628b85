//! Pulsar → georepl → Pulsar beside Pulsar's own replicator, on equal backlogs.
//!
//! Each backlog is in closed ledgers. A rate runs from the first entry that east stores to the last.
//! The processor time is that of west's JVM, with its bookie, plus that of the georepl process.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use georepl_benches::{
    Failed, Figure, Report, Row, Sample, Unit, count, cpu_of, payload, peak_resident_bytes,
    progress, spread,
};

use super::{Case, Clusters, at_rate, long_link, start_server};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Measure this georepl binary with a Pulsar cluster as its source, and nothing else
    #[arg(long, value_name = "PATH", conflicts_with = "null_only")]
    pub(crate) georepl: Option<PathBuf>,
    /// With --georepl: the entries of each backlog
    #[arg(long, default_value_t = 100_000)]
    entries: u64,
    /// With --georepl: the bytes of each entry
    #[arg(long, default_value_t = 1 << 10)]
    bytes: usize,
    /// With --georepl: the messages of each entry, which then have --bytes each
    #[arg(long, default_value_t = 1)]
    batch: u64,
    /// With --georepl: the topics whose memory is measured; 0 skips that
    #[arg(long, default_value_t = 1_000)]
    topics: u64,
    /// With --georepl: Pulsar's tuned replicationProducerQueueSize
    #[arg(long, default_value_t = 50_000)]
    queue: u32,
}

#[derive(Clone, Copy)]
enum Replicator<'a> {
    Georepl(&'a Path, Through),
    /// With this producer queue size.
    Pulsar(u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Through {
    Broker,
    Bookies,
}

struct Drain {
    total: Sample,
    /// georepl's share of the processor time.
    own: Option<Duration>,
    /// The p99 publish latency of another topic in west, in nanoseconds.
    latency: f64,
}

/// The way to east: its cluster name at west, and its service URL.
type Link<'a> = (&'a str, &'a str);

/// A process that is killed when this is dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

const DEFAULT_QUEUE: u32 = 1_000;
const MESSAGES_PER_TOPIC: u64 = 100;
const TOPICS_TIMEOUT: Duration = Duration::from_secs(600);

impl Arguments {
    pub(crate) async fn measure(&self, binary: &Path, report: &mut Report) -> Result<(), Failed> {
        Command::new(binary)
            .arg("--version")
            .output()
            .map_err(|error| format!("{}: {error}", binary.display()))?;
        let clusters = Clusters::up();
        let [near, admin] =
            ["EAST_BROKER", "EAST_ADMIN"].map(|name| clusters.servers.variable(name));
        let (_link, far) = start_server(&near)?;
        clusters.java(format!("admin west cluster far {far} {admin}"));
        let case = Case { bytes: self.bytes, batch: self.batch, entries: self.entries };
        let replicators = [
            Replicator::Georepl(binary, Through::Bookies),
            Replicator::Georepl(binary, Through::Broker),
            Replicator::Pulsar(DEFAULT_QUEUE),
            Replicator::Pulsar(self.queue),
        ];
        let progress = progress(2 * report.rounds + 2);
        // The JVMs compile the code of both replicators first.
        for replicator in replicators.iter().cycle().take(5) {
            clusters.drain(*replicator, case, ("east", &near))?;
        }
        progress.inc(1);
        for (link, round_trip) in
            [(("east", &*near), Duration::ZERO), (("far", &*far), long_link::ROUND_TRIP)]
        {
            let what =
                format!("{} x {}, {} ms", case.batch, payload(case.bytes), round_trip.as_millis());
            progress.set_message(what.clone());
            let mut drains: [Vec<Drain>; 4] = Default::default();
            for round in 0..report.rounds {
                for turn in if round % 2 == 0 { [0, 1, 2, 3] } else { [3, 2, 1, 0] } {
                    drains[turn].push(clusters.drain(replicators[turn], case, link)?);
                }
                progress.inc(1);
            }
            let totals = drains.each_ref().map(|all| Vec::from_iter(all.iter().map(|it| it.total)));
            let tuned = format!("Pulsar, queue of {}", count(self.queue.into()));
            let names =
                ["georepl from the bookies", "georepl through the broker", "Pulsar", &tuned];
            for ((name, drains), total) in names.into_iter().zip(&drains).zip(&totals) {
                let name = format!("{what}, {name}");
                let own = drains.iter().filter_map(|it| Some(Sample { cpu: it.own?, ..it.total }));
                let own = Vec::from_iter(own);
                if own.is_empty() {
                    report.rows.push(Row::new(name.clone(), total, &[], &[]));
                } else {
                    report.rows.extend([
                        Row::new(format!("{name} ÷ Pulsar"), total, &[], &totals[2]),
                        Row::new(format!("{name} ÷ tuned"), total, &[], &totals[3]),
                        Row::new(format!("{name}, its own process"), &own, &[], &[]),
                    ]);
                }
                report.figures.push(Figure {
                    what: format!("{name}: p99 publish latency of another topic"),
                    unit: Unit::Nanoseconds,
                    value: spread(drains.iter().map(|it| it.latency)),
                });
            }
        }
        if self.topics > 0 {
            progress.set_message("memory");
            let peak = clusters.peak_memory(binary, self.topics, self.bytes, &near).await?;
            let what = format!("peak resident memory with {} topics", count(self.topics));
            report.figures.push(Figure::once(what, Unit::Bytes, peak as f64));
        }
        progress.finish_and_clear();
        Ok(())
    }
}

impl Clusters {
    /// Replicates a new backlog.
    fn drain(
        &self,
        replicator: Replicator<'_>,
        case: Case,
        (name, url): Link<'_>,
    ) -> Result<Drain, Failed> {
        let (topic, beside) = (self.topic("west,east"), self.topic("west"));
        self.produce(&topic, case);
        self.java(format!("admin west unload {topic}"));
        self.java(format!("admin west internals {topic}"));
        if let Replicator::Pulsar(queue) = replicator {
            self.java(format!("admin west configure replicationProducerQueueSize {queue}"));
        }
        let west = self.servers.variable("WEST_PID").parse()?;
        let before = cpu_of(west)?;
        let process = match replicator {
            Replicator::Georepl(binary, through) => {
                Some(self.follow((binary, through), url, &topic)?)
            }
            Replicator::Pulsar(_) => {
                self.java(format!("admin west replicate {} west,{name}", namespace(&topic)));
                None
            }
        };
        let arrived = self.java(format!("arrive east {topic} {} west {beside}", case.entries));
        let own = process.map(|process| cpu_of(process.0.id())).transpose()?;
        let cpu = cpu_of(west)?.saturating_sub(before) + own.unwrap_or_default();
        let numbers: Vec<u64> = serde_json::from_value(self.java(format!("numbers east {topic}")))?;
        assert!(
            numbers.into_iter().eq(0..case.entries * case.batch),
            "every message arrives once and in order"
        );
        let [nanos, timed] = ["nanos", "entries"].map(|name| arrived[name].as_u64().unwrap_or(0));
        let whole = Sample { wall: Duration::ZERO, cpu, entries: case.entries };
        let latency = arrived["p99"].as_f64().ok_or("the tool has reported no latency")?;
        Ok(Drain { total: at_rate(whole, Duration::from_nanos(nanos), timed)?, own, latency })
    }

    /// The topics are the partitions of one topic, and each has a backlog.
    async fn peak_memory(
        &self,
        binary: &Path,
        topics: u64,
        bytes: usize,
        url: &str,
    ) -> Result<u64, Failed> {
        let (topic, entries) = (self.topic("west,east") + "-many", topics * MESSAGES_PER_TOPIC);
        for cluster in ["west", "east"] {
            self.java(format!("admin {cluster} retain {}", namespace(&topic)));
            self.java(format!("admin {cluster} partitioned {topic} {topics}"));
        }
        self.produce(&topic, Case { bytes, batch: 1, entries });
        self.java(format!("admin west unload {topic}"));
        let (mut process, start) =
            (self.follow((binary, Through::Bookies), url, &topic)?, Instant::now());
        while self.java.lock().ask(&["admin east received", &topic]).as_u64() < Some(entries) {
            if process.0.try_wait()?.is_some() || start.elapsed() > TOPICS_TIMEOUT {
                return Err(format!("georepl has not replicated {topic}").into());
            }
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        peak_resident_bytes(process.0.id())
    }

    fn follow(
        &self,
        (binary, through): (&Path, Through),
        url: &str,
        topic: &str,
    ) -> Result<Process, Failed> {
        let [broker, admin] = ["WEST_BROKER", "WEST_ADMIN"].map(|name| self.servers.variable(name));
        let (from, to) =
            (format!("{broker}?admin={admin}&timeout=30#west"), format!("{url}?timeout=30#east"));
        let arguments = ["replicate", "--from", &from, "--to", &to, topic, "--follow"];
        let bookies =
            format!("--from-bookies=zk://{}/ledgers", self.servers.variable("WEST_ZOOKEEPER"));
        let mut command = Command::new(binary);
        command.args(arguments).args((through == Through::Bookies).then_some(bookies));
        Ok(Process(command.stdout(Stdio::null()).spawn()?))
    }
}

pub(crate) fn namespace(topic: &str) -> &str {
    topic
        .trim_start_matches("persistent://")
        .rsplit_once('/')
        .map_or(topic, |(namespace, _)| namespace)
}
