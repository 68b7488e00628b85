//! Repair beside BookKeeper's Java AutoRecovery, on the same bookies.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use georepl::storage::autorecovery::{AutoRecovery, Options};
use georepl::storage::{
    BookKeeperConfig, BookieId, ClientConfig, EntryId, Expected, LedgerClient, LedgerId,
    LedgerMetadata, MemoryBookieRegistry, Password, QuorumSizes, Storage, encode_metadata,
    ledger_key,
};
use georepl_benches::{
    Appender, Failed, Figure, Report, Row, Sample, Unit, at_least_one, count, cpu_of,
    machine_limits, measure, payloads, progress, spread,
};
use georepl_tests::rig::Rig;

/// Measures the time from the loss of a bookie to full redundancy, and how an audit scales.
///
/// Each ledger has 1 KiB entries on three bookies, one of which stops. A fourth is the spare. The
/// daemons run one after the other, each as its own process, and each repairs a warm-up load first.
/// The CPU time is the daemon's. Every replica is verified after each repair.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  TMPDIR=/dev/shm cargo run --release -p georepl-benches --features interop --bin autorecovery\n\nIt needs a JDK 25, Maven, and 20 GB in TMPDIR."
)]
struct Arguments {
    /// Small ledgers, of 10 entries each
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    small_ledgers: u64,
    /// MiB in the 8 large ledgers together
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..))]
    mebibytes: u64,
    /// How often each repair is measured
    #[arg(long, default_value_t = 1, value_parser = at_least_one)]
    rounds: usize,
    /// Ledger counts at which an audit is timed, ascending
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 30_000, 100_000])]
    audits: Vec<u64>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Run georepl's daemon on this cluster until standard input ends
    #[arg(long, hide = true)]
    daemon: Option<String>,
}

/// The Java daemon's settings in each of its turns.
const JAVA: [(&str, &str); 2] = [
    ("Java", ""),
    (
        "tuned Java",
        "rereplicationEntryBatchSize=500\nuseV2WireProtocol=true\nrecoveryBatchReadEnabled=true\n",
    ),
];

const LOST: &str = "bk3";

#[derive(Clone, Copy)]
struct Load {
    ledgers: u64,
    entries: u64,
}

struct Cluster {
    rig: Rig,
    storage: Storage,
    client: LedgerClient,
    admin: AutoRecovery,
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let arguments = Arguments::parse();
    if let Some(uri) = &arguments.daemon {
        let storage = Storage::bookkeeper(BookKeeperConfig::new(uri.parse()?)).await?;
        let stop = tokio::task::spawn_blocking(|| std::io::stdin().lines().for_each(drop));
        let recovery =
            AutoRecovery::new(storage.client(ClientConfig::default()), Options::default());
        recovery.run(async { drop(stop.await) }).await;
        return Ok(());
    }
    let (rounds, limits) = (arguments.rounds, machine_limits(&[])?);
    let mut report =
        Report { bench: "autorecovery", rounds, limits, rows: Vec::new(), figures: Vec::new() };
    let small = Load { ledgers: arguments.small_ledgers, entries: 10 };
    let loads = [small, Load { ledgers: 8, entries: arguments.mebibytes * 128 }];
    let names =
        [format!("{} small ledgers", count(small.ledgers)), format!("{} MiB", arguments.mebibytes)];
    let (cluster, progress) = (Cluster::up().await?, progress(4));

    progress.set_message("georepl");
    let mut daemon = Command::new(std::env::current_exe()?);
    let mut daemon =
        daemon.args(["--daemon", &cluster.rig.uri().to_string()]).stdin(Stdio::piped()).spawn()?;
    let ours = cluster.turn(daemon.id(), loads, rounds).await;
    let peak = peak_resident_bytes(daemon.id());
    drop(daemon.stdin.take());
    daemon.wait()?;
    let ours = ours?;
    report.figures.push(Figure::once("georepl, peak resident memory", Unit::Bytes, peak?));
    report.figures.extend(times("georepl", &names, &ours));
    for (java, settings) in JAVA {
        progress.inc(1);
        progress.set_message(java);
        std::fs::write(cluster.rig.path("cluster/ar.set"), settings)?;
        cluster.rig.run(&["start-autorecovery"]);
        let process = cluster.rig.variable("RIG_AUTORECOVERY_PID").parse()?;
        let theirs = cluster.turn(process, loads, rounds).await?;
        let peak = peak_resident_bytes(process)?;
        cluster.rig.run(&["stop-autorecovery"]);
        report.figures.push(Figure::once(
            format!("{java}, peak resident memory"),
            Unit::Bytes,
            peak,
        ));
        report.figures.extend(times(java, &names, &theirs));
        for ((name, ours), theirs) in names.iter().zip(&ours).zip(&theirs) {
            report.rows.push(Row::new(format!("{name}, against {java}"), ours, &[], theirs));
        }
    }
    progress.inc(1);
    progress.set_message("audit");
    report.figures.extend(cluster.audits(&arguments.audits).await?);
    progress.finish_and_clear();
    Ok(report.print(arguments.json)?)
}

fn times(daemon: &str, names: &[String], samples: &[Vec<Sample>]) -> Vec<Figure> {
    let figures = |(name, samples): (&String, &Vec<Sample>)| {
        let figure = |what, of: fn(&Sample) -> Duration| Figure {
            what: format!("{daemon}, {name}, {what}"),
            unit: Unit::Nanoseconds,
            value: spread(samples.iter().map(|sample| of(sample).as_nanos() as f64)),
        };
        [figure("time", |sample| sample.wall), figure("CPU", |sample| sample.cpu)]
    };
    names.iter().zip(samples).flat_map(figures).collect()
}

impl Cluster {
    async fn up() -> Result<Self, Failed> {
        let rig =
            Rig::up(&["--no-autorecovery", "--fast", "--no-sync", "--ids", "bk", "--bookies", "4"]);
        let storage = Storage::bookkeeper(BookKeeperConfig::new(rig.uri())).await?;
        let config =
            ClientConfig { request_timeout: Duration::from_secs(15), ..ClientConfig::default() };
        let admin = AutoRecovery::new(storage.client(config.clone()), Options::default());
        // New ledgers leave the spare out.
        let registry = Arc::new(MemoryBookieRegistry::new([]));
        let registered = storage.registry().bookies().borrow().clone();
        registry.set(registered.iter().filter(|bookie| bookie.id.as_str() != "bk4").cloned());
        let client = LedgerClient::new(
            storage.transport().clone(),
            storage.store().clone(),
            registry,
            config,
        );
        Ok(Self { rig, storage, client, admin })
    }

    /// Measures the daemon with this process ID on each load.
    async fn turn(
        &self,
        daemon: u32,
        loads: [Load; 2],
        rounds: usize,
    ) -> Result<Vec<Vec<Sample>>, Failed> {
        wait(async || Ok(self.admin.status().await?.auditor.is_some())).await?;
        let [small, large] = loads;
        self.repair(
            daemon,
            Load { entries: large.entries.div_ceil(small.ledgers).min(200), ..small },
        )
        .await?;
        let mut samples = vec![Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for (load, samples) in loads.into_iter().zip(&mut samples) {
                samples.push(self.repair(daemon, load).await?);
            }
        }
        Ok(samples)
    }

    async fn repair(&self, daemon: u32, load: Load) -> Result<Sample, Failed> {
        let writes = stream::iter(0..load.ledgers).map(|_| self.write(load.entries));
        let ledgers: Vec<_> = writes.buffer_unordered(8).try_collect().await?;
        let (lost, mut registry) = (BookieId::from(LOST), self.storage.registry().bookies());
        // The clock starts when the bookie deregisters, which is before its process ends.
        let process = self.rig.environment()["bookies"][2]["pid"].as_u64().filter(|pid| *pid > 0);
        Command::new("kill").arg(process.ok_or("bookie 3 is not running")?.to_string()).status()?;
        registry.wait_for(|bookies| bookies.iter().all(|bookie| bookie.id != lost)).await?;

        let cpu_before = cpu_of(daemon)?;
        let repaired = async {
            for ledger in &ledgers {
                wait(async || {
                    Ok(!self.client.metadata(*ledger).await?.last_ensemble().1.contains(&lost))
                })
                .await?;
            }
            wait(async || Ok(self.admin.status().await?.marked == 0)).await
        };
        let (result, sample) = measure(load.ledgers * load.entries, repaired).await;
        result?;
        let sample = Sample { cpu: cpu_of(daemon)? - cpu_before, ..sample };

        stream::iter(ledgers)
            .map(Ok)
            .try_for_each_concurrent(8, |ledger| self.verify_and_delete(ledger))
            .await?;
        self.rig.run(&["stop-bookie", "3"]);
        self.rig.run(&["start-bookie", "3"]);
        registry.wait_for(|bookies| bookies.iter().any(|bookie| bookie.id == lost)).await?;
        Ok(sample)
    }

    async fn write(&self, entries: u64) -> Result<LedgerId, Failed> {
        static PAYLOADS: std::sync::LazyLock<Vec<bytes::Bytes>> =
            std::sync::LazyLock::new(|| payloads(1024));
        // Every bookie acknowledges every entry, so that only the lost one lacks any.
        let sizes = QuorumSizes::new(3, 3, 3)?;
        let mut appender = Appender::create_with(&self.client, sizes).await?;
        appender.append(&PAYLOADS, 500, |sent| entries - sent).await?;
        appender.writer().close().await?;
        Ok(appender.writer().id())
    }

    async fn verify_and_delete(&self, ledger: LedgerId) -> Result<(), Failed> {
        if self.client.check(ledger, |_| {}).await?.under_replicated().next().is_some() {
            return Err(format!("ledger {ledger} lacks replicas after its repair").into());
        }
        Ok(self.client.delete(ledger).await?)
    }

    /// Times an audit that finds nothing, on ledgers that have only metadata.
    async fn audits(&self, counts: &[u64]) -> Result<Vec<Figure>, Failed> {
        const FIRST: u64 = 10_000_000;
        let (sizes, members) =
            (QuorumSizes::new(3, 3, 2)?, ["bk1", "bk2", "bk4"].map(BookieId::from));
        let metadata = LedgerMetadata::created(
            sizes,
            Password::default(),
            members.into(),
            1,
            BTreeMap::new(),
        )?;
        let value = &encode_metadata(&metadata.closed(Some(EntryId(9)), 10)?);
        let (mut figures, mut stored) = (Vec::new(), 0);
        for &ledgers in counts {
            let store = |id| async move {
                let key = ledger_key(LedgerId(FIRST + id));
                self.storage.store().put(&key, value.clone(), Expected::Absent).await.map(drop)
            };
            stream::iter(stored..ledgers).map(Ok).try_for_each_concurrent(128, store).await?;
            stored = stored.max(ledgers);
            let mut nanos = Vec::new();
            for _ in 0..5 {
                let (report, sample) = measure(ledgers, self.admin.run_once(|_| {})).await;
                report?;
                nanos.push(sample.wall.as_nanos() as f64);
            }
            let what = format!("audit of {} ledgers", count(stored));
            figures.push(Figure { what, unit: Unit::Nanoseconds, value: spread(nanos) });
        }
        Ok(figures)
    }
}

async fn wait(mut is_so: impl AsyncFnMut() -> Result<bool, Failed>) -> Result<(), Failed> {
    let poll = async {
        while !is_so().await? {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(600), poll).await?
}

fn peak_resident_bytes(process: u32) -> Result<f64, Failed> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? * 1024.0)
}
