//! Replication to Apache Pulsar, beside Pulsar's own replicator on the same clusters.

mod backlog;
mod cutover;
mod long_link;
mod null_broker;
mod repeats;
mod server;
mod steady;
mod testbed;

use std::io::{self, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use clap::Parser;
use georepl::Region;
use georepl::cursor::{ManagedCursor, Position, StartAt};
use georepl::replicator::message::{Frame, MessageMetadata, Splicer, compose};
use georepl::replicator::pulsar::{PulsarConfig, PulsarRemote, wire};
use georepl::replicator::{EmbeddedTopic, EmbeddedTopics, Replicator};
use georepl::storage::{EntryId, LedgerId};
use georepl_benches::{
    Failed, Figure, Report, Row, Sample, Unit, at_least_one, composed, cpu_of, cpu_of_threads,
    in_turns, lane_name, machine_limits, measure, payload, payloads, progress, publish,
    replicator_config, spread,
};
use georepl_tests::rig::{Running, Servers};
use parking_lot::Mutex;
use serde_json::Value;

use self::server::Server;
use self::testbed::{Link, Testbed};

/// Drains a backlog to a real broker, from a region in memory and from another Pulsar cluster, in turns.
///
/// A rate is of messages, from the first acknowledgement to the last. The processor time is that of this process with its
/// bookies, or of the threads of west's broker: without its bookie, ZooKeeper, collector and compiler. The rows "east" have that of
/// the receiving JVM while this process sends. The null broker and the long link are in a process of their own. Lag is from
/// before a message is published until a Java reader in east has it, at 1,000 messages a second. RAW makes one checksum of a
/// backlog of ready packets and writes it to the null broker.
///
/// With --georepl, the source is a Pulsar cluster for both replicators, and georepl runs as its own process.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo run --release -p georepl-benches --features interop --bin pulsar -- --rounds 1\n\nIt needs a JDK 25 and Maven, unless --null-only is given."
)]
struct Arguments {
    /// How often each is measured
    #[arg(long, default_value_t = 3, value_parser = at_least_one)]
    rounds: usize,
    /// Only against the broker that keeps nothing
    #[arg(long)]
    null_only: bool,
    /// Measure this georepl binary with a Pulsar cluster as its source, and nothing else
    #[arg(long, value_name = "PATH", conflicts_with = "null_only")]
    georepl: Option<PathBuf>,
    /// With --georepl: the links to east
    #[arg(long, value_delimiter = ',', default_value = "near,far")]
    links: Vec<Link>,
    #[command(flatten)]
    drain: backlog::Arguments,
    /// With --georepl: measure only live traffic on 100 partitions, at half of Pulsar's top rate
    #[arg(long, requires = "georepl", conflicts_with = "cutover")]
    steady: bool,
    /// With --georepl: measure only the work that a failover repeats, with 2 % negative acknowledgements
    #[arg(long, requires = "georepl", conflicts_with_all = ["cutover", "steady"])]
    repeats: bool,
    /// With --georepl: measure only cutover, on so many partitions
    #[arg(long, value_name = "PARTITIONS", requires = "georepl", value_parser = at_least_one)]
    cutover: Option<usize>,
    #[command(flatten)]
    backlog: cutover::Backlog,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Be the null broker, or the long link to this URL, until standard input ends. Each line there asks for its traffic.
    #[arg(long, hide = true)]
    serve: Option<String>,
}

/// A backlog.
#[derive(Clone, Copy)]
struct Case {
    bytes: usize,
    /// Messages of an entry.
    batch: u64,
    entries: u64,
}

const CASES: [Case; 4] = [
    Case { bytes: 100, batch: 1, entries: 100_000 },
    Case { bytes: 1 << 10, batch: 1, entries: 100_000 },
    Case { bytes: 64 << 10, batch: 1, entries: 3_000 },
    Case { bytes: 100, batch: 100, entries: 10_000 },
];

/// Bytes and entries of the backlogs for the null broker. The third is about a batch of 100 times 100 bytes.
const NULL_CASES: [(usize, u64); 4] =
    [(100, 500_000), (1 << 10, 500_000), (11 << 10, 40_000), (64 << 10, 8_000)];

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let Arguments {
        rounds,
        null_only,
        georepl,
        links,
        drain,
        steady,
        repeats,
        cutover,
        backlog,
        json,
        serve,
    } = Arguments::parse();
    if let Some(to) = serve {
        let url = if to == NULL { null_broker::start().await } else { long_link::start(to).await };
        println!("{}", url?);
        for request in io::stdin().lines() {
            request?;
            println!("{:?}", long_link::carried());
        }
        return Ok(());
    }
    let limits = machine_limits(&[])?;
    let mut report =
        Report { bench: "pulsar", rounds, limits, rows: Vec::new(), figures: Vec::new() };
    if let Some(binary) = &georepl {
        match cutover {
            Some(partitions) => cutover::measure(binary, partitions as u64, &backlog, &mut report)?,
            None if repeats => repeats::measure(&Testbed::up(binary)?, &mut report)?,
            None if steady => {
                for link in links {
                    steady::measure(&mut Testbed::up(binary)?, drain.bytes, link, &mut report)?;
                }
            }
            None => drain.measure(&Testbed::up(binary)?, &links, &mut report)?,
        }
        return Ok(report.print(json)?);
    }
    let null = Server::start(NULL)?;
    let url = &null.url;
    for (bytes, entries) in NULL_CASES {
        let (frames, mut ours, mut raw) = (composed(&payloads(bytes)), Vec::new(), Vec::new());
        for round in 0..rounds {
            let drain =
                async { Source::new(url, lane_name(0)).await?.drain(&frames, entries).await };
            let (own, bare) =
                in_turns(round, Box::pin(drain), raw_drain(url, &frames[0], entries)).await;
            ours.push(own?);
            raw.push(bare?);
        }
        let what = format!("{}, null broker", payload(bytes));
        report.rows.push(Row::new(what.clone(), &ours, &raw, &[]));
        report.rows.push(Row::new(format!("{what}, RAW"), &raw, &[], &[]));
    }
    if !null_only {
        Clusters::up().measure(&mut report).await?;
    }
    Ok(report.print(json)?)
}

/// What the bytes alone cost: a backlog of ready packets is checksummed once and written, and the answers are thrown away.
async fn raw_drain(url: &str, frame: &Bytes, entries: u64) -> Result<Sample, Failed> {
    let position = Position::new(LedgerId(1), EntryId(entries));
    let sent = Splicer::new("west").splice(&Frame::parse(frame.clone())?.facts()?, position);
    let mut packet = BytesMut::new();
    wire::put(&mut packet, wire::Send::default(), &[&sent.head, &sent.payload]);
    let backlog = packet.repeat(usize::try_from(entries)?);
    let mut to = TcpStream::connect(url.trim_start_matches("pulsar://"))?;
    let mut from = BufReader::with_capacity(RAW_BYTES, to.try_clone()?);
    let work = async {
        let answers = tokio::task::spawn_blocking(move || io::copy(&mut from, &mut io::sink()));
        for bytes in backlog.chunks(RAW_BYTES) {
            std::hint::black_box(crc32c::crc32c(bytes));
            to.write_all(bytes)?;
        }
        to.shutdown(Shutdown::Write)?;
        answers.await?
    };
    let (answered, sample) = measure(entries, work).await;
    assert!(answered? > entries, "the broker has answered");
    Ok(sample)
}

/// A topic in memory, and its replicator.
struct Source {
    region: Region,
    topic: EmbeddedTopic,
    replicator: Replicator,
}

impl Source {
    async fn new(url: &str, name: String) -> Result<Self, Failed> {
        let region = Region::builder().name("west").in_memory();
        let topic = region.topic(&name).await.map_err(|error| error.to_string())?;
        let cursor =
            ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest).await?;
        let remote = Arc::new(PulsarRemote::connect(PulsarConfig::new(url)).await?);
        let replicator =
            Replicator::builder(replicator_config(name, None)).build(cursor, remote).await?;
        Ok(Self { region, topic, replicator })
    }

    async fn drain(self, frames: &[Bytes], entries: u64) -> Result<Sample, Failed> {
        publish(&self.topic, frames, 0..entries).await?;
        let work = async {
            self.replicator.start();
            while self.replicator.accounting().published == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let (begun, timed) = (Instant::now(), self.replicator.why().backlog);
            self.replicator.drained().await.map(|()| (begun.elapsed(), timed))
        };
        let (drained, whole) = measure(entries, tokio::time::timeout(DRAIN_MAX, work)).await;
        let (wall, timed) = drained.map_err(|_| self.replicator.why().to_string())??;
        self.region.close().await?;
        at_rate(whole, wall, timed)
    }
}

/// All of a drain, at the rate of the part that was timed.
fn at_rate(whole: Sample, wall: Duration, timed: u64) -> Result<Sample, Failed> {
    if timed == 0 {
        return Err("the backlog was gone before it could be timed".into());
    }
    Ok(Sample { wall: wall.mul_f64(whole.entries as f64 / timed as f64), ..whole })
}

struct Clusters {
    java: Mutex<Running>,
    servers: Servers,
    namespaces: AtomicU32,
}

impl Clusters {
    fn up() -> Self {
        let servers = Servers::up("pulsar", &["--jit", "--heap", "2048"]);
        Self { java: Mutex::new(servers.serve()), servers, namespaces: AtomicU32::new(0) }
    }

    async fn measure(&self, report: &mut Report) -> Result<(), Failed> {
        let near = self.servers.variable("EAST_BROKER");
        let link = Server::start(&near)?;
        let far = link.url.clone();
        self.java(format!("admin west cluster far {far} {}", self.servers.variable("EAST_ADMIN")));
        let progress = progress(2 * CASES.len() * report.rounds);
        // Until the JVMs have compiled what they run.
        for case in [CASES[0], CASES[1], CASES[0]] {
            self.theirs(case, "east")?;
        }
        for (remote, url, round_trip) in
            [("east", &near, Duration::ZERO), ("far", &far, long_link::ROUND_TRIP)]
        {
            for case in CASES {
                let what = format!(
                    "{} x {}, {} ms",
                    case.batch,
                    payload(case.bytes),
                    round_trip.as_millis()
                );
                progress.set_message(what.clone());
                let (mut ours, mut theirs, mut east) = (Vec::new(), Vec::new(), Vec::new());
                for round in 0..report.rounds {
                    let peer = async { self.theirs(case, remote) };
                    let (own, peer) = in_turns(round, Box::pin(self.ours(case, url)), peer).await;
                    let [own, receiving] = own?;
                    ours.push(own);
                    east.push(receiving);
                    theirs.push(peer?);
                    progress.inc(1);
                }
                report.rows.push(Row::new(format!("{what}, georepl"), &ours, &[], &theirs));
                report.rows.push(Row::new(format!("{what}, Pulsar"), &theirs, &[], &[]));
                report.rows.push(Row::new(format!("{what}, east"), &east, &[], &[]));
            }
        }
        progress.finish_and_clear();
        report.figures = self.lags(&near, report.rounds).await?;
        Ok(())
    }

    /// What it costs here, and in east.
    async fn ours(&self, case: Case, url: &str) -> Result<[Sample; 2], Failed> {
        let (topic, model) = (self.topic("east"), self.topic("west"));
        // The entry as the Java client makes it.
        self.produce(&model, Case { entries: 1, ..case });
        let west =
            PulsarRemote::connect(PulsarConfig::new(self.servers.variable("WEST_BROKER"))).await?;
        let (_, entry) =
            west.reader(&model).await?.read().await?.pop().ok_or("it was published")?;
        let source = Source::new(url, topic.clone()).await?;
        let before = self.cpu("EAST_PID")?;
        let sample = source.drain(std::slice::from_ref(&entry), case.entries).await?;
        let cpu = self.cpu("EAST_PID")? - before;
        self.verify(&topic, &Frame::parse(entry)?.payload(), case.entries).await?;
        let sample = Sample { entries: case.entries * case.batch, ..sample };
        Ok([sample, Sample { cpu, ..sample }])
    }

    async fn verify(&self, topic: &str, payload: &Bytes, entries: u64) -> Result<(), Failed> {
        let east =
            PulsarRemote::connect(PulsarConfig::new(self.servers.variable("EAST_BROKER"))).await?;
        let (mut reader, mut found) = (east.reader(topic).await?, 0);
        while let read @ [_, ..] = &reader.read().await?[..] {
            for (_, entry) in read {
                assert!(
                    Frame::parse(entry.clone())?.payload() == payload,
                    "it is what was published"
                );
                found += 1;
            }
        }
        assert_eq!(found, entries, "every entry is there, once");
        Ok(())
    }

    fn theirs(&self, case: Case, remote: &str) -> Result<Sample, Failed> {
        let topic = self.topic("west,east");
        self.produce(&topic, case);
        let west = self.servers.variable("WEST_PID").parse()?;
        let before = cpu_of_threads(west, &BROKER_THREADS)?;
        let drained = self.java(format!("drain west {topic} {remote}"));
        let cpu = cpu_of_threads(west, &BROKER_THREADS)?.saturating_sub(before);
        let [nanos, timed] = ["nanos", "entries"].map(|name| drained[name].as_u64().unwrap_or(0));
        let whole = Sample { wall: Duration::ZERO, cpu, entries: case.entries * case.batch };
        at_rate(whole, Duration::from_nanos(nanos), timed * case.batch)
    }

    async fn lags(&self, url: &str, rounds: usize) -> Result<Vec<Figure>, Failed> {
        let [direct, ours, theirs] =
            ["east", "east", "west,east"].map(|clusters| self.topic(clusters));
        self.produce(&theirs, Case { entries: 1, ..CASES[0] });
        self.java(format!("drain west {theirs} east"));
        let source = Source::new(url, ours.clone()).await?;
        source.replicator.start();
        let lag =
            |of: String| 1e3 * self.java(format!("lag east {of}")).as_f64().unwrap_or(f64::NAN);
        let round = |_| {
            let (direct, theirs) = (lag(format!("{direct} east")), lag(format!("{theirs} west")));
            let publisher = tokio::spawn(publish_the_time(source.topic.clone()));
            let ours = lag(ours.clone());
            publisher.abort();
            [direct, ours - direct, theirs - direct]
        };
        let lags: Vec<_> = (0..rounds).map(round).collect();
        let names = ["lag p50 of a producer in east", "added by georepl", "added by Pulsar"];
        let figure = |(at, what): (usize, &str)| {
            let value = spread(lags.iter().map(|round| round[at]));
            Figure { what: what.into(), unit: Unit::Nanoseconds, value }
        };
        Ok(names.into_iter().enumerate().map(figure).collect())
    }

    /// A new topic in each of these clusters, which is not replicated.
    fn topic(&self, clusters: &str) -> String {
        let namespace = format!("public/b{}", self.namespaces.fetch_add(1, Ordering::Relaxed));
        let topic = format!("persistent://{namespace}/t");
        for cluster in clusters.split(',') {
            self.java(format!("admin {cluster} namespace {namespace} {cluster}"));
            self.java(format!("admin {cluster} topic {topic}"));
        }
        topic
    }

    fn produce(&self, topic: &str, Case { bytes, batch, entries }: Case) {
        let options = format!("--size {bytes} --batch {}", if batch > 1 { batch } else { 0 });
        // The tool keeps each message's receipt until the command ends.
        let (end, step) = (entries * batch, 100_000_u64.next_multiple_of(batch));
        for from in (0..end).step_by(step as usize) {
            let count = step.min(end - from);
            self.java(format!("produce west {topic} --from {from} --count {count} {options}"));
        }
    }

    fn java(&self, line: String) -> Value {
        self.java.lock().must(&line)
    }

    fn cpu(&self, process: &str) -> Result<Duration, Failed> {
        cpu_of(self.servers.variable(process).parse()?)
    }
}

/// 1,000 messages a second, of 100 bytes that begin with the microseconds since 1970.
async fn publish_the_time(topic: EmbeddedTopic) -> Result<(), Failed> {
    let mut clock = tokio::time::interval(Duration::from_millis(1));
    loop {
        clock.tick().await;
        let mut payload = u64::try_from(UNIX_EPOCH.elapsed()?.as_micros())?.to_be_bytes().to_vec();
        payload.resize(100, 0);
        topic.publish(compose(&MessageMetadata::default(), &payload)).await?;
    }
}

/// Those that read, send and acknowledge.
const BROKER_THREADS: [&str; 5] =
    ["pulsar-io", "pulsar-client", "broker-", "BookKeeperClien", "bookkeeper-ml"];
const RAW_BYTES: usize = 256 << 10;
const NULL: &str = "null";
const DRAIN_MAX: Duration = Duration::from_secs(120);
