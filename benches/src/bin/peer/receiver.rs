//! The child process. It prints its address, and its result once its standard input is closed.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use clap::ValueEnum;
use georepl::Manager;
use georepl::cursor::{ManagedCursor, ReadLimits, StartAt};
use georepl::peer::{self, ListenerConfig, PeerConfig, PeerRemote, PeerTls, Secret};
use georepl::replicator::EmbeddedTopics;
use georepl::replicator::message::Frame;
use georepl::replicator::source::Logs;
use georepl_benches::{
    Copies, Failed, MemoryLogs, Sample, Storage, cpu_of, lane_name, log_name, payloads, percentile,
    region, verify, verify_log,
};
use tempfile::TempDir;

use crate::own_log::store::Store;
use crate::{PAYLOAD_BYTES, Transfer};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Task {
    /// Stores entries in a region, and compares every payload afterwards.
    Store,
    /// The same in a broker's own logs.
    StoreInLogs,
    /// Reads entries from a region as they arrive, and reports their lag.
    Tail,
    /// Reads a socket, and acknowledges the number of bytes after each read.
    RawStore,
    /// Reads payloads from a socket, and reports their lag.
    RawTail,
}

/// What the receiver gets.
#[derive(Clone, Copy)]
pub(crate) struct Load<'a> {
    pub(crate) topics: u64,
    /// Of each topic.
    pub(crate) entries: u64,
    /// For a broker's files. Without it, its logs are in memory.
    pub(crate) directory: Option<&'a Path>,
}

impl Load<'_> {
    pub(crate) const fn one_topic(entries: u64) -> Self {
        Self { topics: 1, entries, directory: None }
    }
}

/// The parent's handle.
pub(crate) struct Receiver {
    pub(crate) address: SocketAddr,
    child: Child,
    output: BufReader<ChildStdout>,
    startup_cpu: Duration,
}

impl Receiver {
    pub(crate) fn spawn(task: Task, load: Load<'_>, tls: Option<&Path>) -> Result<Self, Failed> {
        let task = task.to_possible_value().ok_or("the task has no name")?;
        let mut command = Command::new(env::current_exe()?);
        command.args(["--receive", task.get_name(), "--entries", &load.entries.to_string()]);
        command.args(["--topics", &load.topics.to_string()]);
        if let Some(directory) = load.directory {
            command.arg("--directory").arg(directory);
        }
        if let Some(directory) = tls {
            command.arg("--certificates").arg(directory);
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(child.stdout.take().ok_or("no standard output")?);
        let mut address = String::new();
        output.read_line(&mut address)?;
        Ok(Self {
            address: address.trim().parse()?,
            startup_cpu: cpu_of(child.id())?,
            child,
            output,
        })
    }

    /// Completes a sample with the child's CPU time.
    pub(crate) fn add_cpu(&self, sample: Sample) -> Result<Sample, Failed> {
        Ok(Sample { cpu: sample.cpu + cpu_of(self.child.id())? - self.startup_cpu, ..sample })
    }

    /// As [`add_cpu`](Self::add_cpu), with the rate of the second half.
    pub(crate) fn transfer(
        &self,
        sample: Sample,
        second_half: Duration,
    ) -> Result<Transfer, Failed> {
        Ok((self.add_cpu(sample)?, (sample.entries / 2) as f64 / second_half.as_secs_f64()))
    }

    /// The lag percentiles, if the task measures them.
    pub(crate) fn finish(mut self) -> Result<Vec<f64>, Failed> {
        // Waiting closes its standard input.
        if !self.child.wait()?.success() {
            return Err("the receiver failed".into());
        }
        let numbers = io::read_to_string(&mut self.output)?;
        Ok(numbers.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // It has exited unless the round failed.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

pub(crate) async fn run(
    task: Task,
    Load { topics, entries, directory }: Load<'_>,
    certificates: Option<&Path>,
) -> Result<(), Failed> {
    let (any_port, mut lags) = (SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), Vec::new());
    let parent_is_done = || io::copy(&mut io::stdin(), &mut io::sink());
    let mut config = ListenerConfig::new(any_port);
    config.tls = certificates.map(tls);
    config.allow_plaintext = config.tls.is_none();
    config.access = Some(peer::Access::default().allow("*", ["*"]));
    if matches!(task, Task::RawStore | Task::RawTail) {
        let listener = TcpListener::bind(any_port)?;
        println!("{}", listener.local_addr()?);
        let (mut stream, mut buffer) = (listener.accept()?.0, vec![0; 256 << 10]);
        stream.set_nodelay(true)?;
        while task == Task::RawTail && (lags.len() as u64) < entries {
            stream.read_exact(&mut buffer[..PAYLOAD_BYTES])?;
            lags.push(lag_of(&buffer)?);
        }
        let mut received = 0;
        while let bytes @ 1.. = stream.read(&mut buffer)? {
            received += bytes as u64;
            stream.write_all(&received.to_be_bytes())?;
        }
        parent_is_done()?;
    } else if task == Task::StoreInLogs {
        let logs: Arc<dyn Logs> = match directory {
            Some(directory) => Arc::new(Store::open(directory)?),
            None => Arc::new(MemoryLogs::empty(topics, entries, PAYLOAD_BYTES)),
        };
        let manager = Manager::for_logs("east", logs.clone());
        let listener = peer::listen_for("east", manager.log_remote()?, config).await?;
        println!("{}", listener.local_addr());
        tokio::task::spawn_blocking(parent_is_done).await??;
        let payloads = payloads(PAYLOAD_BYTES);
        for number in 0..topics {
            verify_log(&*logs.open(&log_name(number)).await?, &payloads, entries).await?;
        }
    } else {
        let east = region("east", &Storage::Memory, Copies::Three).await?;
        let topic = east.topic(&lane_name(0)).await.map_err(|error| error.to_string())?;
        let listener = peer::listen(east, config).await?;
        println!("{}", listener.local_addr());
        let reader = ManagedCursor::reader(topic.ledger(), StartAt::Earliest)?;
        while task == Task::Tail && (lags.len() as u64) < entries {
            for entry in
                reader.read_entries_or_wait(ReadLimits { entries: 100, bytes: 1 << 20 }).await?
            {
                lags.push(lag_of(&Frame::parse(entry.payload)?.payload())?);
            }
        }
        tokio::task::spawn_blocking(parent_is_done).await??;
        if task == Task::Store {
            verify(&topic, &payloads(PAYLOAD_BYTES), entries).await?;
        }
    }
    if !lags.is_empty() {
        let [p50, p99] = [0.5, 0.99].map(|part| percentile(&mut lags, part).as_nanos());
        println!("{p50} {p99}");
    }
    Ok(())
}

/// A payload that starts with the current time.
pub(crate) fn stamped() -> [u8; PAYLOAD_BYTES] {
    let mut payload = [0; PAYLOAD_BYTES];
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    payload[..16].copy_from_slice(&now.as_nanos().to_be_bytes());
    payload
}

fn lag_of(payload: &[u8]) -> Result<Duration, Failed> {
    let sent = u64::try_from(u128::from_be_bytes(payload[..16].try_into()?))?;
    Ok((UNIX_EPOCH + Duration::from_nanos(sent)).elapsed()?)
}

/// One self-signed certificate for both sides.
pub(crate) fn write_certificate() -> Result<TempDir, Failed> {
    let directory = tempfile::tempdir()?;
    let issued = rcgen::generate_simple_self_signed(["west".into(), "127.0.0.1".into()])?;
    fs::write(directory.path().join("cert"), issued.cert.pem())?;
    fs::write(directory.path().join("key"), issued.signing_key.serialize_pem())?;
    Ok(directory)
}

/// Completes the connection's handshake.
pub(crate) async fn connect(
    address: SocketAddr,
    certificates: Option<&Path>,
) -> Result<PeerRemote, Failed> {
    let scheme = if certificates.is_some() { "georepl+tls" } else { "georepl" };
    let mut config = PeerConfig::new(format!("{scheme}://{address}"));
    config.tls = certificates.map(tls);
    let remote = PeerRemote::new(config)?;
    remote.name("west").await?;
    Ok(remote)
}

fn tls(directory: &Path) -> PeerTls {
    let [ca, cert, key] = ["cert", "cert", "key"].map(|name| Secret::File(directory.join(name)));
    PeerTls::new(ca, cert, key)
}
