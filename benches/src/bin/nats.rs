//! Draining a backlog beside a peer in the same run: a NATS JetStream mirror.

use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use async_nats::Client;
use async_nats::jetstream::consumer::pull::OrderedConfig;
use async_nats::jetstream::context::GetStreamErrorKind;
use async_nats::jetstream::stream::{Config, External, Source, StorageType, Stream};
use async_nats::jetstream::{self, Context};
use bytes::Bytes;
use clap::Parser;
use futures::StreamExt;
use futures::future::try_join_all;
use georepl_benches::binary::{
    Binary, Process, TOPIC, line_payloads, run, synced_copies, write_lines,
};
use georepl_benches::{
    Failed, Report, Row, Sample, at_least_one, cpu_of, entries_of, in_turns, machine_limits,
    payload, progress,
};
use tempfile::TempDir;

/// Drains a backlog from one georepl server to another, and from one NATS server to a mirror on another, in turns.
///
/// Each side runs two processes, joined over TCP on 127.0.0.1, and keeps one replica in files. georepl syncs every entry
/// before it acknowledges it. NATS has its default sync policy, which is a timer, so its time includes no sync.
///
/// The time runs from the start of the replication or the creation of the mirror until the last message has arrived.
/// Every payload is compared afterwards. The processor time is that of both servers. RAW is one synced copy with dd.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo build --release -p georepl -p georepl-benches\n  target/release/nats --sizes 1024 --rounds 3\n\nTo build the server:\n  go install github.com/nats-io/nats-server/v2@v2.15.4"
)]
struct Arguments {
    /// Sizes of payloads, in bytes
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1024, 65_536])]
    sizes: Vec<usize>,
    /// A directory on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// How often each is measured
    #[arg(long, default_value_t = 11, value_parser = at_least_one)]
    rounds: usize,
    /// Messages of a round [default: 200000, or what makes 256 MiB]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    entries: Option<u64>,
    /// The server's program
    #[arg(long, value_name = "FILE", default_value = "nats-server")]
    server: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let Arguments { sizes, directory, rounds, entries, server, binary, json } = Arguments::parse();
    let limits = machine_limits(&[&directory])?;
    let version = match version(&server) {
        Ok(version) => Some(version),
        Err(error) => {
            let program = server.display();
            eprintln!("no peer: {program} does not run ({error}); see --help");
            None
        }
    };
    let directory = tempfile::tempdir_in(directory)?;
    let input = directory.path().join("input");
    let progress = progress(sizes.len() * rounds);
    let mut rows = Vec::new();
    for size in sizes {
        let (entries, payloads) = (entries_of(size, entries, ENTRIES), line_payloads(size));
        write_lines(&input, &payloads, entries)?;
        progress.set_message(payload(size));
        let mut found = Turns::default();
        for round in 0..rounds {
            found.limits.push(synced_copies(&input, 1, entries)?.sample);
            let ours = async { drain(&binary, &input, &payloads, entries) };
            if version.is_some() {
                let peer = Box::pin(async {
                    let servers = Servers::start(&server, directory.path()).await?;
                    servers.mirror(&payloads, entries).await
                });
                let (ours, peer) = in_turns(round, ours, peer).await;
                found.ours.push(ours?);
                found.peers.push(peer?);
            } else {
                found.ours.push(ours.await?);
            }
            progress.inc(1);
        }
        rows.append(&mut found.rows(&payload(size), version.as_deref()));
    }
    progress.finish_and_clear();
    Report { bench: "nats", rounds, limits, rows, figures: Vec::new() }.print(json)?;
    Ok(())
}

/// Publishes the input to one georepl server, and times its replication to another. Blocks.
fn drain(
    binary: &Binary,
    input: &Path,
    payloads: &[Bytes],
    entries: u64,
) -> Result<Sample, Failed> {
    let directory = tempfile::tempdir_in(input.parent().ok_or("the input is in a directory")?)?;
    let [west, east] = ["west", "east"].map(|name| directory.path().join(name));
    let address = format!("127.0.0.1:{}", free_ports()?[0]);
    let mut servers = Vec::new();
    let listen = format!("serve --listen {address} --allow-plaintext --allow west=*");
    for (region, serve) in [(&west, "serve".into()), (&east, listen)] {
        run(&mut [&mut binary.on(region, "quorums --set 1,1,1")?], 0)?;
        servers.push(Process(binary.on(region, &serve)?.stderr(Stdio::null()).spawn()?));
    }
    let begun = Instant::now();
    while !west.join("socket").exists() || TcpStream::connect(&address).is_err() {
        if begun.elapsed() > START_TIME_MAX {
            return Err("georepl serve did not start".into());
        }
        std::thread::sleep(POLL);
    }
    run(&mut [binary.on(&west, &format!("publish {TOPIC}"))?.arg("--input").arg(input)], 0)?;
    let cpu = || servers.iter().map(|server| cpu_of(server.0.id())).sum::<Result<Duration, _>>();
    let mut replicate =
        binary.on(&west, &format!("replicate {TOPIC} --to georepl://{address}#east"))?;
    let before = cpu()?;
    let client = run(&mut [&mut replicate], entries)?.sample;
    let sample = Sample { cpu: client.cpu + cpu()? - before, ..client };
    binary.verify(&east, payloads, entries)?;
    Ok(sample)
}

/// What the turns of one case have found.
#[derive(Default)]
struct Turns {
    limits: Vec<Sample>,
    ours: Vec<Sample>,
    peers: Vec<Sample>,
}

impl Turns {
    fn rows(&self, what: &str, version: Option<&str>) -> Vec<Row> {
        let Self { limits, ours, peers } = self;
        let mut rows = vec![
            Row::new(format!("{what}, RAW"), limits, &[], &[]),
            Row::new(format!("{what}, georepl"), ours, limits, peers),
        ];
        if let Some(version) = version {
            rows.push(Row::new(format!("{what}, {version}"), peers, limits, &[]));
        }
        rows
    }
}

/// What the program says that it is.
fn version(program: &Path) -> io::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().replace(": ", " "))
}

/// A pair of servers, the second of which is a leaf of the first.
struct Servers {
    west: Server,
    east: Server,
    /// After the servers, which use it.
    _directory: TempDir,
}

struct Server {
    process: Process,
    client: Client,
    context: Context,
}

impl Servers {
    async fn start(program: &Path, directory: &Path) -> Result<Self, Failed> {
        let directory = tempfile::tempdir_in(directory)?;
        let ports = free_ports()?;
        let [_, _, leaf] = ports;
        let accepts = format!("leafnodes {{ listen: \"127.0.0.1:{leaf}\" }}");
        let joins = format!("leafnodes {{ remotes: [ {{ url: \"nats://127.0.0.1:{leaf}\" }} ] }}");
        let west = Server::start(program, directory.path(), "west", ports[0], &accepts).await?;
        let east = Server::start(program, directory.path(), "east", ports[1], &joins).await?;
        let from_east = jetstream::with_domain(east.client.clone(), "west");
        within(START_TIME_MAX, || answer(&from_east)).await?;
        Ok(Self { west, east, _directory: directory })
    }

    /// Fills a stream, and times how long a mirror takes until it has all of it.
    async fn mirror(&self, payloads: &[Bytes], entries: u64) -> Result<Sample, Failed> {
        let storage = StorageType::File;
        let stream = Config {
            name: STREAM.into(),
            subjects: vec![STREAM.into()],
            storage,
            ..Config::default()
        };
        let stream = self.west.context.create_stream(stream).await?;
        let mut all = payloads.iter().cycle();
        let mut left = entries;
        while left > 0 {
            let batch = left.min(BATCH_ENTRIES);
            let mut acknowledgements = Vec::new();
            for payload in all.by_ref().take(usize::try_from(batch)?) {
                let sent = self.west.context.publish(STREAM, payload.clone()).await?;
                acknowledgements.push(sent.into_future());
            }
            try_join_all(acknowledgements).await?;
            left -= batch;
        }
        let filled = stream.get_info().await?.state;
        assert_eq!(filled.messages, entries, "the stream has every message once");

        // The client would send its own field `domain` along, which a current server rejects.
        let external = External { api_prefix: "$JS.west.API".into(), delivery_prefix: None };
        let source = Source { name: STREAM.into(), external: Some(external), ..Source::default() };
        let mirror =
            Config { name: MIRROR.into(), storage, mirror: Some(source), ..Config::default() };
        let (begun, cpu) = (Instant::now(), self.cpu()?);
        let mirror = self.east.context.create_stream(mirror).await?;
        loop {
            let state = mirror.get_info().await?.state;
            if state.messages == entries {
                assert_eq!(state.bytes, filled.bytes, "and so has the mirror");
                break;
            }
            if begun.elapsed() > MIRROR_TIME_MAX {
                return Err(format!("the mirror has {} of {entries}", state.messages).into());
            }
            tokio::time::sleep(POLL).await;
        }
        let sample = Sample { wall: begun.elapsed(), cpu: self.cpu()? - cpu, entries };
        verify(&mirror, payloads, entries).await?;
        Ok(sample)
    }

    fn cpu(&self) -> Result<Duration, Failed> {
        Ok(cpu_of(self.west.process.0.id())? + cpu_of(self.east.process.0.id())?)
    }
}

/// Reads a stream from its beginning, and compares every payload with the one that was published.
async fn verify(stream: &Stream, payloads: &[Bytes], entries: u64) -> Result<(), Failed> {
    let consumer = stream.create_consumer(OrderedConfig::default()).await?;
    let mut messages = consumer.messages().await?;
    for (number, payload) in (0..entries).zip(payloads.iter().cycle()) {
        let message = messages.next().await.ok_or("the mirror has no more")??;
        assert!(message.payload == *payload, "message {number} is the one that was published");
    }
    Ok(())
}

impl Server {
    /// Starts one and waits until it answers.
    async fn start(
        program: &Path,
        directory: &Path,
        name: &str,
        port: u16,
        leaf: &str,
    ) -> Result<Self, Failed> {
        let store = directory.join(name);
        let (config, log) = (store.with_extension("conf"), store.with_extension("log"));
        let store = store.display();
        let text = format!(
            "server_name: {name}\nlisten: \"127.0.0.1:{port}\"\n{leaf}\njetstream {{ \
             store_dir: \"{store}\", domain: {name}, max_file: {FILES_MAX} }}\n"
        );
        fs::write(&config, text)?;
        let process = Command::new(program)
            .arg("--config")
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        let process = Process(process);
        let client = match within(START_TIME_MAX, || connect(port)).await {
            Ok(client) => client,
            Err(error) => {
                let log = fs::read_to_string(&log)?;
                return Err(format!("server {name} does not answer: {error}\n{log}").into());
            }
        };
        let context = jetstream::new(client.clone());
        within(START_TIME_MAX, || answer(&context)).await?;
        Ok(Self { process, client, context })
    }
}

/// Tries until it works, for as long.
async fn within<R, F: Future<Output = Result<R, Failed>>>(
    time: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<R, Failed> {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begun.elapsed() < time => tokio::time::sleep(POLL).await,
            outcome => return outcome,
        }
    }
}

async fn connect(port: u16) -> Result<Client, Failed> {
    Ok(async_nats::connect(format!("nats://127.0.0.1:{port}")).await?)
}

/// Whether its streams are served: there is none yet.
async fn answer(context: &Context) -> Result<(), Failed> {
    match context.get_stream(STREAM).await {
        Ok(_) => Err(format!("there is a stream {STREAM} already").into()),
        Err(error) if matches!(error.kind(), GetStreamErrorKind::JetStream(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Three ports that nobody listens to just now.
fn free_ports() -> io::Result<[u16; 3]> {
    let listen = || TcpListener::bind(("127.0.0.1", 0));
    let listening = [listen()?, listen()?, listen()?];
    let [one, two, three] = listening.each_ref().map(TcpListener::local_addr);
    Ok([one?.port(), two?.port(), three?.port()])
}

const ENTRIES: u64 = 200_000;
const STREAM: &str = "bench";
const MIRROR: &str = "copy";
const BATCH_ENTRIES: u64 = 1_024;
const FILES_MAX: u64 = 8 << 30;
/// How often a mirror is asked how far it is.
const POLL: Duration = Duration::from_millis(5);
const START_TIME_MAX: Duration = Duration::from_secs(10);
const MIRROR_TIME_MAX: Duration = Duration::from_secs(120);
