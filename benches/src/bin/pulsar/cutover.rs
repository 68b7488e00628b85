//! How long applications are down for `cutover --wait` or `failover` beside `replicate --follow`.
//!
//! Each partition has two subscriptions, of which one is behind, and a producer. The limit is curl reading each
//! partition's `stats` and `internalStats` once from both clusters.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use georepl_benches::binary::{Process, run};
use georepl_benches::{Failed, Figure, Report, Unit, count, progress, spread};

use super::testbed::namespace;
use super::{Case, Clusters};

const PARTITIONS_PER_TOPIC: u64 = 10;
/// Messages of 1 KiB.
const BATCH: u64 = 10;
/// Each topic's producer with --consumers. It makes batches of about four messages.
const LOAD: &str = "--rate 100 --batch-ms 40 --size 1024";

/// With --consumers, from "ready" on.
const TIME_UNTIL_STOP: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Backlog {
    /// With --cutover: the backlog of all partitions, in batches [default: ten single messages in each]
    #[arg(long, value_name = "MIB", requires = "cutover")]
    backlog_mib: Option<u64>,
    /// Also measure with so many partly acknowledged batches in each partition
    #[arg(long, value_name = "BATCHES", requires = "backlog_mib")]
    partial: Option<u64>,
    /// With --cutover: Java producers and consumers run until the stop, and the consumers stop first
    #[arg(long, requires = "cutover", conflicts_with_all = ["partial", "failover"])]
    consumers: bool,
    /// Measure failover instead
    #[arg(long, requires = "cutover", conflicts_with = "partial")]
    failover: bool,
    /// Compare the downtime of migrate with that of cutover --wait instead
    #[arg(long, requires = "cutover", conflicts_with_all = ["partial", "failover"])]
    migrate: bool,
}

struct Migration<'a> {
    binary: &'a Path,
    clusters: Clusters,
    namespace: String,
    topics: Vec<String>,
    has_consumers: bool,
}

pub(crate) fn measure(
    binary: &Path,
    partitions: u64,
    backlog: &Backlog,
    report: &mut Report,
) -> Result<(), Failed> {
    let migration =
        Migration::new(binary, partitions.div_ceil(PARTITIONS_PER_TOPIC), backlog.consumers);
    migration.fill(backlog.backlog_mib);
    run(&mut [&mut migration.georepl("replicate --policies --subscriptions")], partitions)?;
    if backlog.migrate {
        return migration.compare_migrate(&format!("{} partitions", count(partitions)), report);
    }
    let _follower = migration.follow()?;
    if backlog.failover {
        return migration.measure_failover(&format!("{} partitions", count(partitions)), report);
    }
    migration.measure(&format!("{} partitions", count(partitions)), report)?;
    if let Some(batches) = backlog.partial {
        let left = Vec::from_iter((0..batches).map(|batch| (batch * BATCH).to_string())).join(",");
        for partition in migration.partitions() {
            migration.clusters.java(format!(
                "consume west {partition} behind --count {} --leave {left}",
                batches * BATCH
            ));
        }
        migration.measure(
            &format!("{} partly acknowledged batches", count(batches * partitions)),
            report,
        )?;
    }
    Ok(())
}

impl<'a> Migration<'a> {
    fn new(binary: &'a Path, topics: u64, has_consumers: bool) -> Self {
        let clusters = Clusters::up();
        let first = clusters.topic("west");
        clusters.java(format!("admin west delete {first}"));
        let namespace = namespace(&first).to_owned();
        clusters.java(format!("admin west retain {namespace}"));
        clusters.java(format!("admin west ttl {namespace} 86400"));
        Self {
            binary,
            clusters,
            namespace,
            has_consumers,
            topics: (0..topics).map(|it| format!("{first}{it}")).collect(),
        }
    }

    fn partitions(&self) -> impl Iterator<Item = String> {
        self.topics.iter().flat_map(|topic| {
            (0..PARTITIONS_PER_TOPIC).map(move |it| format!("{topic}-partition-{it}"))
        })
    }

    fn for_each_topic(&self, line: &str) {
        for topic in &self.topics {
            self.clusters.java(line.replace("TOPIC", topic));
        }
    }

    fn fill(&self, mib: Option<u64>) {
        self.for_each_topic(&format!("admin west partitioned TOPIC {PARTITIONS_PER_TOPIC}"));
        self.for_each_topic("admin west subscribe TOPIC behind");
        self.for_each_topic("admin west subscribe TOPIC current");
        match mib {
            Some(mib) => {
                let entries = ((mib << 10) / BATCH).div_ceil(self.partitions().count() as u64);
                for partition in self.partitions() {
                    self.clusters
                        .produce(&partition, Case { bytes: 1 << 10, batch: BATCH, entries });
                }
            }
            None => self.for_each_topic(&format!(
                "produce west TOPIC --size 1024 --count {}",
                10 * PARTITIONS_PER_TOPIC
            )),
        }
        self.for_each_topic("admin west clear TOPIC current");
    }

    fn variable(&self, cluster: &str, name: &str) -> String {
        self.clusters.servers.variable(&format!("{}_{name}", cluster.to_uppercase()))
    }

    fn georepl(&self, words: &str) -> Command {
        let [from, to] = ["west", "east"].map(|it| {
            format!("{}?admin={}#{it}", self.variable(it, "BROKER"), self.variable(it, "ADMIN"))
        });
        let mut command = Command::new(self.binary);
        command.args(words.split(' ')).args(["--from", &from, "--to", &to]);
        command.args(["--match", &format!("{}/*", self.namespace)]).stdout(Stdio::null());
        command
    }

    fn curl(&self) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-sSfZ", "--no-progress-meter", "--parallel-max", "32", "--noproxy", "*"])
            .stdout(Stdio::null());
        let partitions = format!(
            "{}/t[0-{}]-partition-[0-{}]",
            self.namespace,
            self.topics.len() - 1,
            PARTITIONS_PER_TOPIC - 1
        );
        curl.args(["west", "east"].map(|it| {
            format!(
                "{}/admin/v2/persistent/{partitions}/{{stats,internalStats}}",
                self.variable(it, "ADMIN")
            )
        }));
        curl
    }

    fn follow(&self) -> Result<Process, Failed> {
        let follower =
            Process(self.georepl("replicate --policies --subscriptions --follow").spawn()?);
        self.await_follower();
        Ok(follower)
    }

    /// It starts its topics in order.
    fn await_follower(&self) {
        let last = format!("admin west stats {}", self.partitions().max().unwrap_or_default());
        while self.clusters.java(last.clone())["subscriptions"]["georepl.east"]["consumers"][0]
            .is_null()
        {
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    fn measure(&self, what: &str, report: &mut Report) -> Result<(), Failed> {
        let progress = progress(report.rounds);
        let rounds = progress
            .wrap_iter(0..report.rounds)
            .map(|_| self.round("cutover --wait").inspect(|_| self.await_follower()))
            .collect::<Result<Vec<_>, _>>()?;
        progress.finish_and_clear();
        let figures = [
            ("time to ready", Unit::Nanoseconds),
            ("downtime", Unit::Nanoseconds),
            ("downtime ÷ curl", Unit::Ratio),
            ("peak resident memory", Unit::Bytes),
        ];
        for (index, (name, unit)) in figures.into_iter().enumerate() {
            let value = spread(rounds.iter().map(|it| it[index]));
            report.figures.push(Figure { what: format!("{what}: {name}"), unit, value });
        }
        Ok(())
    }

    /// The two commands take turns. A first round, which does not count, warms the brokers up.
    fn compare_migrate(&self, what: &str, report: &mut Report) -> Result<(), Failed> {
        let cutover = || self.follow().and_then(|_follower| self.round("cutover --wait"));
        cutover()?;
        let mut rounds = Vec::new();
        for _ in progress(report.rounds).wrap_iter(0..report.rounds) {
            let [migrate, cutover] =
                [self.round("migrate")?, cutover()?].map(|[_, downtime, ..]| downtime);
            rounds.push([migrate, cutover, migrate / cutover]);
        }
        let figures = [
            ("downtime of migrate", Unit::Nanoseconds),
            ("downtime of cutover --wait", Unit::Nanoseconds),
            ("migrate ÷ cutover --wait", Unit::Ratio),
        ];
        for (index, (name, unit)) in figures.into_iter().enumerate() {
            let value = spread(rounds.iter().map(|round| round[index]));
            report.figures.push(Figure { what: format!("{what}: {name}"), unit, value });
        }
        Ok(())
    }

    /// An undo follows each round, so that each applies the waiting TTL.
    fn measure_failover(&self, what: &str, report: &mut Report) -> Result<(), Failed> {
        let time = |mut command: Command| run(&mut [&mut command], 1).map(|it| it.sample.wall);
        let mut rounds = Vec::new();
        for _ in 0..report.rounds {
            let failover = time(self.georepl("failover --yes"))?;
            rounds
                .push([failover.as_nanos() as f64, failover.div_duration_f64(time(self.curl())?)]);
            time(self.georepl("cutover --undo"))?;
            self.await_follower();
        }
        for (index, (name, unit)) in
            [("failover", Unit::Nanoseconds), ("failover ÷ curl", Unit::Ratio)]
                .into_iter()
                .enumerate()
        {
            let value = spread(rounds.iter().map(|it| it[index]));
            report.figures.push(Figure { what: format!("{what}: {name}"), unit, value });
        }
        Ok(())
    }

    fn start_applications(&self) {
        if self.has_consumers {
            self.for_each_topic("listen west TOPIC current");
            self.for_each_topic(&format!("load west TOPIC {LOAD}"));
        } else {
            self.for_each_topic("connect west TOPIC");
        }
    }

    /// Each partition gets at least one more message first.
    fn stop_applications(&self) {
        if self.has_consumers {
            std::thread::sleep(TIME_UNTIL_STOP);
            self.for_each_topic("leave west TOPIC current");
            self.for_each_topic("finish west TOPIC");
        } else {
            self.for_each_topic(&format!(
                "produce west TOPIC --size 1024 --count {PARTITIONS_PER_TOPIC}"
            ));
            self.for_each_topic("detach west TOPIC");
        }
    }

    fn round(&self, words: &str) -> Result<[f64; 4], Failed> {
        self.start_applications();
        let (output, input) = std::io::pipe()?;
        let (keys, mut keyboard) = std::io::pipe()?;
        let mut command = self.georepl(words);
        command.stdin(keys).stdout(input);
        let start = Instant::now();
        let cutover =
            std::thread::spawn(move || run(&mut [&mut command], 1).map_err(|it| it.to_string()));
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        let mut said = Vec::from_iter(lines.next());
        let preparation = start.elapsed();
        self.stop_applications();
        let stopped = Instant::now();
        // A command that has failed before "ready" reads no confirmation.
        let _ = writeln!(keyboard);
        let mut downtime = Duration::ZERO;
        // The answer is the last line.
        for line in lines {
            downtime = stopped.elapsed();
            said.push(line);
        }
        let usage = cutover
            .join()
            .map_err(|_| "cutover's thread has panicked")?
            .map_err(|it| format!("{it}: {}", said.join("\n")))?;
        let limit = run(&mut [&mut self.curl()], 1)?.sample.wall;
        if self.has_consumers {
            // The next round's consumers use the source again.
            run(&mut [&mut self.georepl("cutover --undo")], 1)?;
        }
        Ok([
            preparation.as_nanos() as f64,
            downtime.as_nanos() as f64,
            downtime.div_duration_f64(limit),
            usage.peak_bytes as f64,
        ])
    }
}
