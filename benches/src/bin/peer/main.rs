//! Replication between two processes through the peer protocol, beside a bare socket.

mod logs;
#[path = "../../../../examples/own_log"]
#[allow(dead_code, reason = "the benchmark uses only the example's storage")]
mod own_log {
    mod record;
    mod recovery;
    mod replication;
    pub(crate) mod store;
}
mod proxy;
mod raw;
mod receiver;
mod regions;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use georepl_benches::{
    Failed, Figure, Report, Row, Sample, Unit, at_least_one, machine_limits, payloads, progress,
    spread,
};

use self::proxy::LINK_BYTES_PER_SECOND;
use self::receiver::{Load, Task};

const PAYLOAD_BYTES: usize = 1024;
const LAG_INTERVAL: Duration = Duration::from_millis(1);

/// Replicates 1 KiB entries from this process to a child process.
///
/// RAW sends the same payloads over a plain socket, without TLS. For the files, RAW appends and syncs the same batches
/// in one process.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo run --release -p georepl-benches --bin peer -- --tls --cases backlog,logs"
)]
struct Arguments {
    /// What to measure [default: all]
    #[arg(long, value_delimiter = ',')]
    cases: Vec<Case>,
    /// The numbers of topics, for the cases logs and files
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100], value_parser = clap::value_parser!(u64).range(1..))]
    topics: Vec<u64>,
    /// How often each case is measured
    #[arg(long, default_value_t = 3, value_parser = at_least_one)]
    rounds: usize,
    /// Entries per round; the lag case sends a hundredth of them
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// A directory on the disk to measure, for the case files [default: the current one]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Measure mutual TLS beside plain TCP
    #[arg(long)]
    tls: bool,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Run as the child process
    #[arg(long, hide = true)]
    receive: Option<Task>,
    #[arg(long, hide = true)]
    certificates: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Case {
    /// Drain a full topic from a region in memory to another
    Backlog,
    /// The same, while the topic is published
    Live,
    /// Drain a broker's own logs in memory into another broker's
    Logs,
    /// The same into the files of the example own_log
    Files,
    /// Drain a region through a proxy with 1 Gb/s and a round trip of 150 ms; the share counts only payloads
    Link,
    /// The time from before a publish to the read in the other region, at 1,000 messages per second
    Lag,
}

/// A whole transfer, and the entries per second in its second half.
type Transfer = (Sample, f64);

#[derive(Clone, Copy)]
enum Contender<'a> {
    Raw,
    /// With the directory of its certificate, if it uses TLS.
    Georepl(Option<&'a Path>),
}

struct Bench<'a> {
    /// RAW is the first.
    contenders: Vec<Contender<'a>>,
    payloads: Vec<Bytes>,
    progress: indicatif::ProgressBar,
    report: Report,
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let Arguments { cases, topics, rounds, entries, directory, tls, json, receive, certificates } =
        Arguments::parse();
    if let Some(task) = receive {
        let load = Load { topics: topics[0], entries, directory: directory.as_deref() };
        return receiver::run(task, load, certificates.as_deref()).await;
    }
    let cases = if cases.is_empty() { Case::value_variants() } else { &cases };
    let directory = directory.as_deref().unwrap_or_else(|| Path::new("."));
    let mut runs = Vec::new();
    for &case in cases {
        let directory = (case == Case::Files).then_some(directory);
        let counts = if matches!(case, Case::Logs | Case::Files) { &topics[..] } else { &[1] };
        let load = |&topics| Load { topics, entries: entries.div_ceil(topics), directory };
        runs.extend(counts.iter().map(|count| (case, load(count))));
    }
    let certificates = tls.then(receiver::write_certificate).transpose()?;
    let mut contenders = vec![Contender::Raw, Contender::Georepl(None)];
    contenders.extend(certificates.iter().map(|files| Contender::Georepl(Some(files.path()))));
    let limits = machine_limits(cases.contains(&Case::Files).then_some(directory).as_slice())?;
    let mut bench = Bench {
        contenders,
        payloads: payloads(PAYLOAD_BYTES),
        progress: progress(runs.len() * rounds),
        report: Report { bench: "peer", rounds, limits, rows: Vec::new(), figures: Vec::new() },
    };
    for (case, load) in runs {
        Box::pin(bench.run(case, load)).await?;
    }
    bench.progress.finish_and_clear();
    Ok(bench.report.print(json)?)
}

impl Bench<'_> {
    async fn run(&mut self, case: Case, load: Load<'_>) -> Result<(), Failed> {
        let (payloads, entries) = (&self.payloads, load.topics * load.entries);
        let mut name = format!("{case:?}").to_lowercase();
        match case {
            Case::Backlog | Case::Live | Case::Link => {
                let transfer = async |contender| match contender {
                    Contender::Raw => raw::transfer(case == Case::Link, payloads, entries).await,
                    Contender::Georepl(tls) => {
                        regions::transfer(case, tls, payloads, entries).await
                    }
                };
                let results = self.take_turns(&name, transfer).await?;
                let samples = |all: &Vec<Transfer>| all.iter().map(|(sample, _)| *sample).collect();
                self.add_rows(&name, &Vec::from_iter(results.iter().map(samples)));
                if case == Case::Link {
                    let share = |rate: f64| rate * PAYLOAD_BYTES as f64 / LINK_BYTES_PER_SECOND;
                    let whole = |(sample, _): &Transfer| share(sample.rate());
                    self.add_figures("share of the link, whole run", Unit::Share, &results, whole);
                    let half = |(_, rate): &Transfer| share(*rate);
                    self.add_figures("share of the link, second half", Unit::Share, &results, half);
                }
            }
            Case::Logs | Case::Files => {
                name = format!("{name}, topics: {}", load.topics);
                let transfer = async |contender| match contender {
                    Contender::Raw if case == Case::Files => {
                        logs::append_directly(load, payloads).await
                    }
                    Contender::Raw => Ok(raw::transfer(false, payloads, entries).await?.0),
                    Contender::Georepl(tls) => logs::transfer(load, tls, payloads).await,
                };
                let results = self.take_turns(&name, transfer).await?;
                self.add_rows(&name, &results);
            }
            Case::Lag => {
                let lag = async |contender| match contender {
                    Contender::Raw => raw::lag(entries.div_ceil(100)).await,
                    Contender::Georepl(tls) => regions::lag(tls, entries.div_ceil(100)).await,
                };
                let results = self.take_turns(&name, lag).await?;
                self.add_figures("lag p50", Unit::Nanoseconds, &results, |lags| lags[0]);
                self.add_figures("lag p99", Unit::Nanoseconds, &results, |lags| lags[1]);
            }
        }
        Ok(())
    }

    /// Each contender's results. Every second round runs in reverse order.
    async fn take_turns<'a, T>(
        &'a self,
        name: &str,
        measure: impl AsyncFn(Contender<'a>) -> Result<T, Failed>,
    ) -> Result<Vec<Vec<T>>, Failed> {
        self.progress.set_message(name.to_owned());
        let mut results = Vec::from_iter(self.contenders.iter().map(|_| Vec::new()));
        let mut order = Vec::from_iter(self.contenders.iter().copied().enumerate());
        for _ in 0..self.report.rounds {
            for &(index, contender) in &order {
                results[index].push(Box::pin(measure(contender)).await?);
            }
            order.reverse();
            self.progress.inc(1);
        }
        Ok(results)
    }

    fn add_rows(&mut self, name: &str, results: &[Vec<Sample>]) {
        for (index, (contender, samples)) in self.contenders.iter().zip(results).enumerate() {
            let raw = if index == 0 { &[][..] } else { &results[0] };
            let what = format!("{name}, {}", contender.name());
            self.report.rows.push(Row::new(what, samples, raw, &[]));
        }
    }

    fn add_figures<T>(
        &mut self,
        name: &str,
        unit: Unit,
        results: &[Vec<T>],
        value_of: impl Fn(&T) -> f64,
    ) {
        for (contender, all) in self.contenders.iter().zip(results) {
            let what = format!("{name}, {}", contender.name());
            self.report.figures.push(Figure {
                what,
                unit,
                value: spread(all.iter().map(&value_of)),
            });
        }
    }
}

impl Contender<'_> {
    const fn name(self) -> &'static str {
        match self {
            Self::Raw => "RAW",
            Self::Georepl(None) => "georepl",
            Self::Georepl(Some(_)) => "georepl with TLS",
        }
    }
}
