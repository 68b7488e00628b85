//! Pulsar → georepl → Pulsar beside Pulsar's own replicator, on equal backlogs.
//!
//! A rate runs from the first entry that east stores to the last. The processor time is that of
//! west's broker threads, plus all of the georepl process.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use georepl_benches::{
    Failed, Figure, Report, Row, Sample, Unit, count, cpu_of, cpu_of_threads, payload,
    peak_resident_bytes, progress,
};

use super::{BROKER_THREADS, Case, Clusters, at_rate, long_link, start_server};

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
    /// With --georepl: the topics whose memory is measured; 0 skips that
    #[arg(long, default_value_t = 1_000)]
    topics: u64,
    /// With --georepl: Pulsar's tuned replicationProducerQueueSize
    #[arg(long, default_value_t = 50_000)]
    queue: u32,
}

#[derive(Clone, Copy)]
enum Replicator<'a> {
    Georepl(&'a Path),
    /// With this producer queue size.
    Pulsar(u32),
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
        let case = Case { bytes: self.bytes, batch: 1, entries: self.entries };
        let replicators = [
            Replicator::Georepl(binary),
            Replicator::Pulsar(DEFAULT_QUEUE),
            Replicator::Pulsar(self.queue),
        ];
        let progress = progress(2 * report.rounds + 2);
        // The JVMs compile the code of both replicators first.
        for replicator in replicators.iter().cycle().take(4) {
            clusters.drain(*replicator, case, ("east", &near))?;
        }
        progress.inc(1);
        for (link, round_trip) in
            [(("east", &*near), Duration::ZERO), (("far", &*far), long_link::ROUND_TRIP)]
        {
            let what = format!("{}, {} ms", payload(case.bytes), round_trip.as_millis());
            progress.set_message(what.clone());
            let (mut totals, mut own): ([Vec<Sample>; 3], Vec<Sample>) = Default::default();
            for round in 0..report.rounds {
                for turn in if round % 2 == 0 { [0, 1, 2] } else { [2, 1, 0] } {
                    let (total, cpu) = clusters.drain(replicators[turn], case, link)?;
                    totals[turn].push(total);
                    own.extend(cpu.map(|cpu| Sample { cpu, ..total }));
                }
                progress.inc(1);
            }
            let [ours, default, tuned] = &totals;
            report.rows.extend([
                Row::new(format!("{what}, georepl and west's broker ÷ Pulsar"), ours, &[], default),
                Row::new(
                    format!("{what}, georepl and west's broker ÷ tuned Pulsar"),
                    ours,
                    &[],
                    tuned,
                ),
                Row::new(format!("{what}, georepl alone"), &own, &[], &[]),
                Row::new(format!("{what}, Pulsar"), default, &[], &[]),
                Row::new(
                    format!("{what}, Pulsar, queue of {}", count(self.queue.into())),
                    tuned,
                    &[],
                    &[],
                ),
            ]);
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
    /// Replicates a new backlog. Also returns georepl's share of the processor time.
    fn drain(
        &self,
        replicator: Replicator<'_>,
        case: Case,
        (name, url): Link<'_>,
    ) -> Result<(Sample, Option<Duration>), Failed> {
        let topic = self.topic("west,east");
        self.produce(&topic, case);
        if let Replicator::Pulsar(queue) = replicator {
            self.java(format!("admin west configure replicationProducerQueueSize {queue}"));
        }
        let west = self.servers.variable("WEST_PID").parse()?;
        // The admin API serves georepl too.
        let threads = [&BROKER_THREADS[..], &["pulsar-web"]].concat();
        let before = cpu_of_threads(west, &threads)?;
        let process = match replicator {
            Replicator::Georepl(binary) => Some(self.follow(binary, url, &topic)?),
            Replicator::Pulsar(_) => {
                self.java(format!("admin west replicate {} west,{name}", namespace(&topic)));
                None
            }
        };
        let arrived = self.java(format!("arrive east {topic} {}", case.entries));
        let own = process.map(|process| cpu_of(process.0.id())).transpose()?;
        let cpu = cpu_of_threads(west, &threads)?.saturating_sub(before) + own.unwrap_or_default();
        let numbers: Vec<u64> = serde_json::from_value(self.java(format!("numbers east {topic}")))?;
        assert!(numbers.into_iter().eq(0..case.entries), "every message arrives once and in order");
        let [nanos, timed] = ["nanos", "entries"].map(|name| arrived[name].as_u64().unwrap_or(0));
        let whole = Sample { wall: Duration::ZERO, cpu, entries: case.entries };
        Ok((at_rate(whole, Duration::from_nanos(nanos), timed)?, own))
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
        let (mut process, start) = (self.follow(binary, url, &topic)?, Instant::now());
        while self.java.lock().ask(&["admin east received", &topic]).as_u64() < Some(entries) {
            if process.0.try_wait()?.is_some() || start.elapsed() > TOPICS_TIMEOUT {
                return Err(format!("georepl has not replicated {topic}").into());
            }
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        peak_resident_bytes(process.0.id())
    }

    fn follow(&self, binary: &Path, url: &str, topic: &str) -> Result<Process, Failed> {
        let [broker, admin] = ["WEST_BROKER", "WEST_ADMIN"].map(|name| self.servers.variable(name));
        let (from, to) =
            (format!("{broker}?admin={admin}&timeout=30#west"), format!("{url}?timeout=30#east"));
        let arguments = ["replicate", "--from", &from, "--to", &to, topic, "--follow"];
        Ok(Process(Command::new(binary).args(arguments).stdout(Stdio::null()).spawn()?))
    }
}

pub(crate) fn namespace(topic: &str) -> &str {
    topic
        .trim_start_matches("persistent://")
        .rsplit_once('/')
        .map_or(topic, |(namespace, _)| namespace)
}
