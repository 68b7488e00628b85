//! Beside the Java client of Apache BookKeeper: the same bookies, in turns.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use georepl::storage::fault::{Fault, FaultTransport};
use georepl::storage::wire::{Limits, Protocol, TcpConfig};
use georepl::storage::{
    BookKeeperConfig, ClientConfig, EntryId, LedgerClient, LedgerId, LedgerReader, Password,
    Storage,
};
use georepl_benches::{
    Appender, Failed, Figure, Report, Row, Sample, Unit, at_least_one, count, in_turns,
    machine_limits, measure, null_bookies, payload, payloads, progress, raw_appends, spread,
};
use georepl_tests::rig::{Rig, Running};
use indicatif::ProgressBar;
use serde_json::Value;

/// Appends, reads and recoveries of a ledger on Apache BookKeeper, by us and by its Java client, in turns.
///
/// Each entry is on three bookies and acknowledged when two have it, with 5,000 entries or 16 MiB unconfirmed. Appends go
/// to bookies that keep nothing, a process of this program, and to real ones, which do not sync; reads are in order, 1,000
/// entries a call. The processor time is that of the client's process. Each case has a Java process of its own, which warms up
/// first. RAW writes ready frames to the same bookies and reads the answers without looking at them. A recovery finds entries
/// of 1 KiB on three bookies of which none is known to be confirmed; a turn is the median of the last 3 of 6. A turn of appends
/// to real bookies ends early at 1 GiB. A bookie is killed under 100 unconfirmed entries, with a spare.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  TMPDIR=/dev/shm cargo run --release -p georepl-benches --features interop --bin bookkeeper -- --sizes 1024\n\nIt needs a JDK 25, Maven, and 12 GB in TMPDIR."
)]
struct Arguments {
    /// What is measured
    #[arg(long, value_delimiter = ',', default_value = "null,real,read,recovery,failover")]
    only: Vec<Part>,
    /// Sizes of payloads, in bytes
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1024, 65_536])]
    sizes: Vec<usize>,
    /// How often each is measured
    #[arg(long, default_value_t = 11, value_parser = at_least_one)]
    rounds: usize,
    /// How long each turn is measured, in seconds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How long the Java client warms up before the turns of a case, in seconds; real bookies do once, as long
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    warm_up: u64,
    /// Entries of the ledger that is read
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// Unconfirmed entries of the ledgers that are recovered
    #[arg(long, value_delimiter = ',', default_values_t = [1_000])]
    unconfirmed: Vec<u64>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Serve bookies that keep nothing, registered at this ZooKeeper, until the standard input ends
    #[arg(long, hide = true, value_name = "HOST:PORT")]
    null_bookies: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Appends to bookies that keep nothing
    Null,
    /// Appends to real bookies
    Real,
    /// Reads, by an entry a request and by batches
    Read,
    /// Recoveries
    Recovery,
    /// The longest wait for an acknowledgement when a bookie is killed
    Failover,
}

impl Part {
    fn steps(self, arguments: &Arguments) -> usize {
        let cases = match self {
            Self::Null | Self::Real => PROTOCOLS.len() * arguments.sizes.len(),
            Self::Read => READS.len(),
            Self::Recovery => arguments.unconfirmed.len(),
            Self::Failover => 1,
        };
        cases * arguments.rounds
    }
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let arguments = Arguments::parse();
    if let Some(zookeeper) = &arguments.null_bookies {
        let _bookies = null_bookies(zookeeper, BOOKIES).await?;
        println!("serving");
        // Ends with whoever started it.
        tokio::task::spawn_blocking(|| std::io::stdin().lines().for_each(drop)).await?;
        return Ok(());
    }
    let limits = machine_limits(&[])?;
    let (rounds, json) = (arguments.rounds, arguments.json);
    let mut report =
        Report { bench: "bookkeeper", rounds, limits, rows: Vec::new(), figures: Vec::new() };
    let progress = progress(arguments.only.iter().map(|part| part.steps(&arguments)).sum());
    for part in &arguments.only {
        let cluster = Cluster::up(*part)?;
        if *part != Part::Null {
            cluster.warm_up(*part, &arguments).await?;
        }
        match part {
            Part::Null | Part::Real => {
                report.rows.extend(appends(&cluster, &arguments, &progress).await?);
            }
            Part::Read => report.rows.extend(reads(&cluster, &arguments, &progress).await?),
            Part::Failover => {
                report.figures.extend(failovers(&cluster, &arguments, &progress).await?);
            }
            Part::Recovery => {
                report.figures.extend(recoveries(&cluster, &arguments, &progress).await?);
            }
        }
    }
    progress.finish_and_clear();
    report.print(json)?;
    Ok(())
}

async fn appends(
    cluster: &Cluster,
    arguments: &Arguments,
    progress: &ProgressBar,
) -> Result<Vec<Row>, Failed> {
    let mut rows = Vec::new();
    for protocol in PROTOCOLS {
        for &size in &arguments.sizes {
            progress.set_message(format!("append {}", payload(size)));
            let (mut turns, mut java) = (Turns::default(), cluster.java(protocol, arguments));
            for round in 0..arguments.rounds {
                let ours = cluster.appended(protocol, size, arguments);
                let java = async { java.appended(size, cluster.kind) };
                let (ours, java) = in_turns(round, Box::pin(ours), java).await;
                turns.push(ours?, java?);
                if cluster.kind == Kind::Null {
                    turns.raw.push(cluster.raw(protocol, size, arguments).await?);
                }
                progress.inc(1);
            }
            let what =
                format!("append {}, {}, {}", payload(size), cluster.kind.name(), name(protocol));
            rows.extend(turns.rows(&what));
        }
    }
    Ok(rows)
}

async fn reads(
    cluster: &Cluster,
    arguments: &Arguments,
    progress: &ProgressBar,
) -> Result<Vec<Row>, Failed> {
    let mut rows = Vec::new();
    for (protocol, batch) in READS {
        progress.set_message("read");
        let (mut turns, mut java) = (Turns::default(), cluster.java(protocol, arguments));
        for round in 0..arguments.rounds {
            let ours = cluster.read(protocol, batch, arguments);
            let java = async { java.read(batch) };
            let (ours, java) = in_turns(round, Box::pin(ours), java).await;
            turns.push(ours?, java?);
            progress.inc(1);
        }
        let read = if batch > 1 { "batch read" } else { "read" };
        rows.extend(turns.rows(&format!("{read} {}, {}", payload(SIZE), name(protocol))));
    }
    Ok(rows)
}

async fn recoveries(
    cluster: &Cluster,
    arguments: &Arguments,
    progress: &ProgressBar,
) -> Result<Vec<Figure>, Failed> {
    let mut figures = Vec::new();
    for &entries in &arguments.unconfirmed {
        progress.set_message(format!("recovery of {}", count(entries)));
        let (mut ours, mut java) = (Vec::new(), Vec::new());
        let mut client = cluster.java(Protocol::V3, arguments);
        for round in 0..arguments.rounds {
            let theirs = async { BATCHES.map(|(_, set)| client.recovery(entries, set)) };
            let (own, [single, batched]) =
                in_turns(round, Box::pin(cluster.recovery(entries)), theirs).await;
            ours.push(own?);
            java.push([single?, batched?]);
            progress.inc(1);
        }
        let mut note = |by: &str, unit, value| {
            let what = format!("recovery of {}, {by}", count(entries));
            figures.push(Figure { what, unit, value });
        };
        note("georepl", Unit::Nanoseconds, spread(ours.iter().copied()));
        for (index, (by, _)) in BATCHES.into_iter().enumerate() {
            let times = || java.iter().map(|times| times[index]);
            note(by, Unit::Nanoseconds, spread(times()));
            let ratios = times().zip(&ours).map(|(java, ours)| java / ours);
            note(&format!("times as fast as {by}"), Unit::Ratio, spread(ratios));
        }
    }
    Ok(figures)
}

async fn failovers(
    cluster: &Cluster,
    arguments: &Arguments,
    progress: &ProgressBar,
) -> Result<Vec<Figure>, Failed> {
    progress.set_message("a bookie is killed");
    let (mut java, mut gaps) = (cluster.java(Protocol::V3, arguments), Vec::new());
    java.appended(SIZE, cluster.kind)?;
    for round in 0..arguments.rounds {
        let theirs = cluster.java_failover(&mut java);
        let (ours, theirs) = in_turns(round, Box::pin(cluster.failover()), Box::pin(theirs)).await;
        gaps.push([ours?, theirs?]);
        progress.inc(1);
    }
    let figure = |(at, by)| Figure {
        what: format!("longest wait when a bookie is killed, {by}"),
        unit: Unit::Nanoseconds,
        value: spread(gaps.iter().map(|round: &[f64; 2]| round[at])),
    };
    Ok(["georepl", "Java"].into_iter().enumerate().map(figure).collect())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Null,
    Real,
}

impl Kind {
    /// How many entries of a size a turn may append, and its warm-up.
    fn entries_max(self, size: usize) -> u64 {
        match self {
            Self::Null => u32::MAX.into(),
            Self::Real => (1 << 30) / size.max(1) as u64,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Null => "null bookies",
            Self::Real => "real bookies",
        }
    }
}

const fn name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::V2 => "v2",
        Protocol::V3 => "v3",
    }
}

/// What turns have found.
#[derive(Default)]
struct Turns {
    ours: Vec<Sample>,
    java: Vec<Sample>,
    raw: Vec<Sample>,
}

impl Turns {
    fn push(&mut self, ours: Sample, java: Sample) {
        self.ours.push(ours);
        self.java.push(java);
    }

    fn rows(&self, what: &str) -> Vec<Row> {
        let mut rows = vec![
            Row::new(format!("{what}, georepl"), &self.ours, &self.raw, &self.java),
            Row::new(format!("{what}, Java"), &self.java, &[], &[]),
        ];
        if !self.raw.is_empty() {
            rows.push(Row::new(format!("{what}, RAW"), &self.raw, &[], &self.java));
        }
        rows
    }
}

/// A cluster that is up.
struct Cluster {
    rig: Rig,
    kind: Kind,
    /// Serves the bookies, if they keep nothing.
    _bookies: Option<Process>,
}

/// A process that ends when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Neither fails, except for a process that has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Cluster {
    fn up(part: Part) -> Result<Self, Failed> {
        let kind = if part == Part::Null { Kind::Null } else { Kind::Real };
        let options = ["--fast", "--no-sync", "--no-autorecovery", "--bookies"];
        match kind {
            Kind::Null => {
                let rig = Rig::up(&[&options[..], &["0"]].concat());
                let mut process = Command::new(std::env::current_exe()?)
                    .args(["--null-bookies", rig.zookeeper()])
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .spawn()?;
                let said = process.stdout.take().ok_or("its output is piped")?;
                let process = Process(process);
                let mut line = String::new();
                BufReader::new(said).read_line(&mut line)?;
                if line.trim() != "serving" {
                    return Err("the bookies that keep nothing do not serve".into());
                }
                Ok(Self { rig, kind, _bookies: Some(process) })
            }
            Kind::Real => {
                let settings = SETTINGS.map(|setting| ["--set", setting]);
                let bookies = if part == Part::Failover { "4" } else { "3" };
                let rig = Rig::up(
                    &[&options[..], &[bookies, "--heap", "2048"], settings.as_flattened()].concat(),
                );
                Ok(Self { rig, kind, _bookies: None })
            }
        }
    }

    async fn storage(&self, protocol: Protocol, batch_entries_max: u32) -> Result<Storage, Failed> {
        let limits = Limits {
            protocol,
            batch_entries_max,
            request_timeout: PATIENCE,
            pending_bytes_max: 2 << 30,
            ..Limits::default()
        };
        let bookies = TcpConfig { limits, ..TcpConfig::default() };
        let config = BookKeeperConfig { bookies, ..BookKeeperConfig::new(self.rig.uri()) };
        Ok(Storage::bookkeeper(config).await?)
    }

    async fn client(&self, protocol: Protocol, batch: u32) -> Result<LedgerClient, Failed> {
        let config = ClientConfig {
            request_timeout: PATIENCE,
            bookie_backlog_bytes_max: 2 << 30,
            ..ClientConfig::default()
        };
        Ok(self.storage(protocol, batch).await?.client(config))
    }

    /// Real bookies are Java as well: whoever had the first turn would wait for their compiler.
    async fn warm_up(&self, part: Part, arguments: &Arguments) -> Result<(), Failed> {
        let end = Instant::now() + Duration::from_secs(arguments.warm_up);
        while Instant::now() < end {
            for protocol in PROTOCOLS {
                match part {
                    Part::Null | Part::Real | Part::Failover => {
                        _ = self.appended(protocol, SIZE, arguments).await?
                    }
                    Part::Read => _ = self.read(protocol, 1, arguments).await?,
                    Part::Recovery => _ = self.recovery(1_000).await?,
                }
            }
        }
        Ok(())
    }

    async fn appended(
        &self,
        protocol: Protocol,
        size: usize,
        arguments: &Arguments,
    ) -> Result<Sample, Failed> {
        let client = self.client(protocol, 1).await?;
        let mut appender = Appender::create(&client).await?;
        let (payloads, most) = (payloads(size), self.kind.entries_max(size));
        let payloads = &payloads[..payloads.len().min(PAYLOADS)];
        let before = appender.append(payloads, in_flight(size), during(OWN_WARM_UP, most)).await?;
        let seconds = during(Duration::from_secs(arguments.seconds), before + most);
        let work = appender.append(payloads, in_flight(size), seconds);
        let (confirmed, sample) = measure(0, work).await;
        appender.writer().close().await?;
        client.delete(appender.writer().id()).await?;
        if appender.writer().stats().entries_below_write_quorum > 0 {
            return Err(
                "a bookie was given up, so that fewer copies were written than by Java".into()
            );
        }
        Ok(Sample { entries: confirmed? - before, ..sample })
    }

    async fn raw(
        &self,
        protocol: Protocol,
        size: usize,
        arguments: &Arguments,
    ) -> Result<Sample, Failed> {
        let listed = self.storage(protocol, 1).await?.registry().bookies().borrow().clone();
        let bookies = Vec::from_iter(listed.iter().map(|bookie| bookie.id.to_string()));
        let (payload, time) = (vec![7; size].into(), Duration::from_secs(arguments.seconds));
        let (entries, sample) =
            measure(0, async { raw_appends(&bookies, protocol, &payload, time) }).await;
        Ok(Sample { entries: entries?, ..sample })
    }

    async fn read(
        &self,
        protocol: Protocol,
        batch: u32,
        arguments: &Arguments,
    ) -> Result<Sample, Failed> {
        let client = self.client(protocol, batch).await?;
        let mut appender = Appender::create(&client).await?;
        let (entries, payloads) = (arguments.entries, payloads(SIZE));
        appender.append(&payloads, in_flight(SIZE), |sent| entries - sent).await?;
        appender.writer().close().await?;
        let ledger = appender.writer().id();
        let reader = client.open(ledger, &Password::default()).await?;
        // Within the time both clients check digests, and no more.
        let found = reader.read(EntryId::FIRST, EntryId(entries - 1)).await?;
        let expected = payloads.iter().cycle().take(usize::try_from(entries)?);
        assert!(found.into_iter().map(|it| it.payload).eq(expected), "every entry is its own");
        let reader = Arc::new(reader);
        let all = |time| tokio::spawn(read_for(reader.clone(), entries, time));
        all(OWN_WARM_UP).await??;
        let (read, sample) =
            measure(0, async { all(Duration::from_secs(arguments.seconds)).await? }).await;
        client.delete(ledger).await?;
        Ok(Sample { entries: read?, ..sample })
    }

    /// How many nanoseconds a ledger takes to recover whose writer is gone.
    async fn recovery(&self, entries: u64) -> Result<f64, Failed> {
        let storage = self.storage(Protocol::V3, 1).await?;
        let client = storage.client(ClientConfig::default());
        let mut times = Vec::new();
        for _ in 0..RECOVERIES {
            let ledger = self.abandoned(&storage, entries).await?;
            let begun = Instant::now();
            let reader = client.recover(ledger, &Password::default()).await?;
            times.push(begun.elapsed().as_nanos() as f64);
            assert_eq!(reader.last_add_confirmed().map(|last| last.get() + 1), Some(entries));
            client.delete(ledger).await?;
        }
        Ok(spread(times.split_off(RECOVERIES / 2)).median)
    }

    /// A ledger of entries that are on every bookie, and that nobody knows to be confirmed.
    async fn abandoned(&self, storage: &Storage, entries: u64) -> Result<LedgerId, Failed> {
        let faulty = Arc::new(FaultTransport::new(storage.transport().clone()));
        let bookies: Vec<_> = self.rig.bookies().iter().map(|id| id.as_str().into()).collect();
        for id in &bookies {
            faulty.inject(id, Fault::HoldResponses);
        }
        let client = storage.client_through(faulty.clone(), ClientConfig::default());
        let appender = Appender::create(&client).await?;
        let (payload, entries) = (Bytes::from(vec![7; SIZE]), usize::try_from(entries)?);
        appender.writer().append(std::iter::repeat_n(payload, entries))?;
        while bookies.iter().any(|id| faulty.held(id) < entries) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(appender.writer().id())
    }

    /// The longest time between two acknowledgements, in nanoseconds.
    async fn failover(&self) -> Result<f64, Failed> {
        let client = self.client(Protocol::V3, 1).await?;
        let mut appender = Appender::create(&client).await?;
        let appending = tokio::spawn(async move {
            let (payloads, mut more) = (payloads(SIZE), during(FAILOVER, u64::MAX));
            let (mut asked, mut gap) = (Instant::now(), Duration::ZERO);
            // It is asked each time that something was acknowledged.
            let timed = |sent| {
                gap = gap.max(std::mem::replace(&mut asked, Instant::now()).elapsed());
                more(sent)
            };
            appender.append(&payloads, FAILOVER_IN_FLIGHT, timed).await?;
            appender.writer().close().await?;
            assert!(appender.writer().metadata().ensembles().len() > 1, "it has lost a bookie");
            client.delete(appender.writer().id()).await?;
            Ok(gap.as_nanos() as f64)
        });
        self.with_a_member_killed(async { appending.await? }).await
    }

    async fn java_failover(&self, java: &mut Java<'_>) -> Result<f64, Failed> {
        let times = format!("--warmup 0 --seconds {}", FAILOVER.as_secs());
        java.tell(&format!(
            "bench-append --delete --size {SIZE} --window {FAILOVER_IN_FLIGHT} {times}"
        ));
        self.with_a_member_killed(async {
            Ok(number(&java.answer()?, "longest_ack_gap_ms")? * 1e6)
        })
        .await
    }

    /// Kills a bookie of the one ledger there is, and starts it again when its writer is done.
    async fn with_a_member_killed(
        &self,
        writer: impl Future<Output = Result<f64, Failed>>,
    ) -> Result<f64, Failed> {
        let storage = self.storage(Protocol::V3, 1).await?;
        let client = storage.client(ClientConfig::default());
        tokio::time::sleep(FAILOVER / 3).await;
        let name = storage.store().children("ledgers").await?.pop();
        let ledger = name.and_then(|name| LedgerId::of_name(&name)).ok_or("nobody writes")?;
        let record = client.open(ledger, &Password::default()).await?.metadata();
        let member = record.last_ensemble().1[0].as_str();
        let index = self.rig.bookies().iter().position(|id| id == member);
        let number = (index.ok_or("a member is not of the rig")? + 1).to_string();
        self.rig.run(&["kill-bookie", &number]);
        let gap = writer.await;
        self.rig.run(&["start-bookie", &number]);
        gap
    }

    fn java<'a>(&self, protocol: Protocol, arguments: &'a Arguments) -> Java<'a> {
        Java { process: self.rig.serve(), protocol, arguments, warm_up: arguments.warm_up }
    }
}

/// The Java client, for the turns of one case.
struct Java<'a> {
    process: Running,
    protocol: Protocol,
    arguments: &'a Arguments,
    /// Seconds before its next turn.
    warm_up: u64,
}

impl Java<'_> {
    fn appended(&mut self, size: usize, bookies: Kind) -> Result<Sample, Failed> {
        let most = 2 * bookies.entries_max(size);
        self.turn(&format!("bench-append --delete --size {size} --max-entries {most}"))
    }

    fn read(&mut self, batch: u32) -> Result<Sample, Failed> {
        let (entries, how) = (self.arguments.entries, if batch > 1 { " --batch" } else { "" });
        self.turn(&format!(
            "bench-read --entries {entries} --size {SIZE} --chunk {READ_ENTRIES}{how}"
        ))
    }

    fn recovery(&mut self, entries: u64, setting: &str) -> Result<f64, Failed> {
        let found =
            self.warm(&format!("bench-recovery --runs {RECOVERIES} --entries {entries}{setting}"))?;
        Ok(number(&found, "warm_median_ms")? * 1e6)
    }

    fn turn(&mut self, what: &str) -> Result<Sample, Failed> {
        let found =
            self.warm(&format!("{what} --warmup 1 --seconds {}", self.arguments.seconds))?;
        let entries = number(&found, "entries")?;
        let cpu_ns = number(&found, "client_cpu_ns_per_entry")? * entries;
        let wall = Duration::from_secs_f64(number(&found, "seconds")?);
        Ok(Sample { wall, cpu: Duration::from_nanos(cpu_ns as u64), entries: entries as u64 })
    }

    /// The answer to a command, after it was repeated for as long as the warm-up takes.
    fn warm(&mut self, command: &str) -> Result<Value, Failed> {
        let end = Instant::now() + Duration::from_secs(std::mem::take(&mut self.warm_up));
        while Instant::now() < end {
            self.tell(command);
            self.answer()?;
        }
        self.tell(command);
        self.answer()
    }

    fn tell(&mut self, command: &str) {
        match self.protocol {
            Protocol::V2 => self.process.tell(&[command, "--v2"]),
            Protocol::V3 => self.process.tell(&[command]),
        }
    }

    fn answer(&mut self) -> Result<Value, Failed> {
        let found = self.process.line();
        if ["failed", "wrong"].iter().any(|key| found[key].as_i64().is_some_and(|n| n != 0)) {
            return Err(format!("the Java client has failed: {found}").into());
        }
        Ok(found)
    }
}

/// Reads a ledger of so many entries over and over, and returns how many were read. In a task, as a cursor does.
async fn read_for(reader: Arc<LedgerReader>, entries: u64, time: Duration) -> Result<u64, Failed> {
    let (mut read, end) = (0, Instant::now() + time);
    while Instant::now() < end {
        let first = read % entries;
        let last = (first + READ_ENTRIES).min(entries) - 1;
        read += reader.read(EntryId(first), EntryId(last)).await?.len() as u64;
    }
    Ok(read)
}

fn number(found: &Value, key: &str) -> Result<f64, Failed> {
    found[key].as_f64().ok_or_else(|| format!("the Java client says no {key}: {found}").into())
}

/// More entries at a time for as long, until so many are sent.
fn during(time: Duration, most: u64) -> impl FnMut(u64) -> u64 {
    let end = Instant::now() + time;
    move |sent| if Instant::now() < end { 1_000.min(most - sent) } else { 0 }
}

fn in_flight(size: usize) -> u64 {
    5_000.min(((16 << 20) / size.max(1) as u64).max(1))
}

const PROTOCOLS: [Protocol; 2] = [Protocol::V3, Protocol::V2];
/// Java's recoveries: with one read at a time, and with more.
const BATCHES: [(&str, &str); 2] =
    [("Java", ""), ("Java with batches of 100", " --conf recoveryReadBatchSize=100")];
/// In which protocol entries are read, and how many a request may ask for.
const READS: [(Protocol, u32); 3] = [(Protocol::V3, 1), (Protocol::V2, 1), (Protocol::V2, 1_000)];
/// Real bookies refuse no add, which would end a Java writer, and soon give back the room of deleted ledgers.
const SETTINGS: [&str; 4] = [
    "maxPendingAddRequestsPerThread=10000000",
    "gcWaitTime=2000",
    "flushInterval=2000",
    "logSizeLimit=134217728",
];
/// As many different ones as the Java client appends.
const PAYLOADS: usize = 256;
const FAILOVER: Duration = Duration::from_secs(3);
const FAILOVER_IN_FLIGHT: u64 = 100;
/// Of one turn.
const RECOVERIES: usize = 6;
/// The rig lets the Java client wait so long for a bookie, and that keeps for it whatever it is behind.
const PATIENCE: Duration = Duration::from_secs(120);
const BOOKIES: usize = 3;
/// Of what is read and recovered.
const SIZE: usize = 1 << 10;
const READ_ENTRIES: u64 = 1_000;
/// There is nothing to compile, but connections to make and buffers to grow.
const OWN_WARM_UP: Duration = Duration::from_millis(300);
