//! Replication between two processes through the peer protocol, beside a bare socket.

mod proxy;
mod raw;
mod receiver;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser;
use georepl::Region;
use georepl::cursor::{ManagedCursor, StartAt};
use georepl::peer::{PeerConfig, PeerRemote};
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::{EmbeddedTopic, EmbeddedTopics, Replicator};
use georepl_benches::{
    Copies, Failed, Figure, Report, Row, Sample, Storage, Unit, at_least_one, composed, in_turns,
    lane_name, machine_limits, measure, payloads, progress, publish, region, replicator_config,
    spread,
};

use self::proxy::LINK_BYTES_PER_SECOND;
use self::receiver::{Receiver, Task, stamped};

const PAYLOAD_BYTES: usize = 1024;
const LAG_INTERVAL: Duration = Duration::from_millis(1);

/// Replicates 1 KiB entries from this process to a child process. Both regions are in memory.
///
/// "backlog" drains a full topic over loopback, and "live" also publishes it meanwhile. "link" drains
/// a topic through a proxy that limits the rate to 1 Gb/s and adds 150 ms of round trip; its share
/// counts payload bytes only. "lag" runs from before a publish to the read in the other process, at
/// 1,000 messages per second. RAW sends the same payloads over a plain socket, without TLS.
#[derive(Debug, Parser)]
#[command(after_help = "Example:\n  cargo run --release -p georepl-benches --bin peer -- --tls")]
struct Arguments {
    /// How often each case is measured
    #[arg(long, default_value_t = 3, value_parser = at_least_one)]
    rounds: usize,
    /// Entries per round; the lag case sends a hundredth of them
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// Use mutual TLS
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    Backlog,
    Live,
    Link,
}

/// A whole transfer, and the entries per second in its second half.
type Transfer = (Sample, f64);

struct Sender {
    topic: EmbeddedTopic,
    cursor: Arc<ManagedCursor>,
    replicator: Replicator,
    region: Arc<Region>,
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let Arguments { rounds, entries, tls, json, receive, certificates } = Arguments::parse();
    if let Some(task) = receive {
        return receiver::run(task, entries, certificates.as_deref()).await;
    }
    let directory = tls.then(receiver::write_certificate).transpose()?;
    let tls = directory.as_ref().map(tempfile::TempDir::path);
    let (limits, progress) = (machine_limits(&[])?, progress(4 * rounds));
    let (payloads, mut rows, mut figures) = (payloads(PAYLOAD_BYTES), Vec::new(), Vec::new());
    for (case, name) in [(Case::Backlog, "backlog"), (Case::Live, "live"), (Case::Link, "link")] {
        progress.set_message(name);
        let (mut raws, mut ours) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            let raw = raw::transfer(case == Case::Link, &payloads, entries);
            let our = Box::pin(transfer(case, tls, &payloads, entries));
            let (raw, our) = in_turns(round, raw, our).await;
            raws.push(raw?);
            ours.push(our?);
            progress.inc(1);
        }
        let samples = |all: &[Transfer]| all.iter().map(|it| it.0).collect::<Vec<_>>();
        rows.push(Row::new(format!("{name}, RAW"), &samples(&raws), &[], &[]));
        rows.push(Row::new(format!("{name}, georepl"), &samples(&ours), &samples(&raws), &[]));
        for (who, all) in [("RAW", raws), ("georepl", ours)].iter().filter(|_| case == Case::Link) {
            let share = |what, rate: fn(&Transfer) -> f64| Figure {
                what: format!("share of the link, {what}, {who}"),
                unit: Unit::Share,
                value: spread(
                    all.iter().map(|it| rate(it) * PAYLOAD_BYTES as f64 / LINK_BYTES_PER_SECOND),
                ),
            };
            figures.extend([share("whole run", |it| it.0.rate()), share("second half", |it| it.1)]);
        }
    }
    progress.set_message("lag");
    let (mut raws, mut ours) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let our = Box::pin(lag(tls, entries.div_ceil(100)));
        let (raw, our) = in_turns(round, raw::lag(entries.div_ceil(100)), our).await;
        raws.push(raw?);
        ours.push(our?);
        progress.inc(1);
    }
    for (who, all) in [("RAW", raws), ("georepl", ours)] {
        for (index, percentile) in ["p50", "p99"].into_iter().enumerate() {
            let value = spread(all.iter().map(|lags| lags[index]));
            figures.push(Figure {
                what: format!("lag {percentile}, {who}"),
                unit: Unit::Nanoseconds,
                value,
            });
        }
    }
    progress.finish_and_clear();
    Ok(Report { bench: "peer", rounds, limits, rows, figures }.print(json)?)
}

async fn transfer(
    case: Case,
    tls: Option<&Path>,
    payloads: &[Bytes],
    entries: u64,
) -> Result<Transfer, Failed> {
    let receiver = Receiver::spawn(Task::Store, entries, tls)?;
    let address =
        if case == Case::Link { proxy::start(receiver.address)? } else { receiver.address };
    let (sender, frames) = (Sender::connect(address, tls).await?, composed(payloads));
    let published = if case == Case::Live { 0 } else { entries };
    publish(&sender.topic, &frames, 0..published).await?;
    let acknowledged = async |count| {
        while sender.cursor.mark_delete_offset().get() < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Instant::now()
    };
    let work = async {
        sender.replicator.start();
        let (live, half) = tokio::join!(
            publish(&sender.topic, &frames, published..entries),
            acknowledged(entries / 2)
        );
        live?;
        sender.replicator.drained().await?;
        Ok::<_, Failed>(half.elapsed())
    };
    let (second_half, sample) = measure(entries, work).await;
    let transfer = receiver.add_cpu(sample, second_half?)?;
    sender.close().await?;
    receiver.finish()?;
    Ok(transfer)
}

/// The median and the 99th percentile, in nanoseconds.
async fn lag(tls: Option<&Path>, entries: u64) -> Result<Vec<f64>, Failed> {
    let receiver = Receiver::spawn(Task::Tail, entries, tls)?;
    let sender = Sender::connect(receiver.address, tls).await?;
    sender.replicator.start();
    let mut ticks = tokio::time::interval(LAG_INTERVAL);
    for _ in 0..entries {
        ticks.tick().await;
        sender.topic.publish(compose(&MessageMetadata::default(), &stamped())).await?;
    }
    sender.replicator.drained().await?;
    sender.close().await?;
    receiver.finish()
}

impl Sender {
    /// Connects, but does not start the replicator.
    async fn connect(address: SocketAddr, tls: Option<&Path>) -> Result<Self, Failed> {
        let scheme = if tls.is_some() { "georepl+tls" } else { "georepl" };
        let mut config = PeerConfig::new(format!("{scheme}://{address}"));
        config.tls = tls.map(receiver::tls);
        let remote = Arc::new(PeerRemote::new(config)?);
        remote.name("west").await?;
        let region = region("west", &Storage::Memory, Copies::Three).await?;
        let topic = region.topic(&lane_name(0)).await.map_err(|error| error.to_string())?;
        let cursor =
            ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest).await?;
        let config = replicator_config(lane_name(0), None);
        let replicator = Replicator::new(config, cursor.clone(), remote).await?;
        Ok(Self { topic, cursor, replicator, region })
    }

    async fn close(self) -> Result<(), Failed> {
        assert_eq!(self.replicator.shutdown(Duration::from_secs(10)).await.backlog, 0);
        Ok(self.region.close().await?)
    }
}
