//! Runs the `georepl` binary, and measures its processes.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::process::{cpu_of_children, field_of};
use crate::{Failed, Sample};

/// The topic of all runs.
pub const TOPIC: &str = "bench";

/// Which binary to measure.
#[derive(Debug, clap::Args)]
pub struct Binary {
    /// The georepl binary [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    georepl: Option<PathBuf>,
}

/// A process that is killed when it is dropped.
#[derive(Debug)]
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Neither fails, except for a process that has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What some processes used from start to exit.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Their time.
    pub sample: Sample,
    /// The highest peak resident size among them.
    pub peak_bytes: u64,
    /// What they sent to the block layer.
    pub written_bytes: u64,
}

impl Binary {
    /// A subcommand on a region. Its words are separated by spaces.
    ///
    /// # Errors
    /// If the binary is missing.
    pub fn on(&self, region: &Path, words: &str) -> Result<Command, Failed> {
        let beside = std::env::current_exe()?.with_file_name("georepl");
        let program = self.georepl.as_ref().unwrap_or(&beside);
        if !program.exists() {
            let remedy = "build it with the same profile, or pass --georepl";
            return Err(format!("{} is missing; {remedy}", program.display()).into());
        }
        let mut command = Command::new(program);
        let flag = if words.starts_with("replicate") { "--from" } else { "--region" };
        command.args(words.split(' ')).arg(flag).arg(region);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }

    /// Checks that a region has exactly these payloads.
    ///
    /// # Errors
    /// If it has others.
    pub fn verify(&self, region: &Path, payloads: &[Bytes], entries: u64) -> Result<(), Failed> {
        let mut consume = self.on(region, &format!("consume {TOPIC}"))?;
        let mut consume = Process(consume.stdout(Stdio::piped()).spawn()?);
        let output = consume.0.stdout.take().ok_or("the output is piped")?;
        let mut count = 0;
        for (line, payload) in BufReader::new(output).split(b'\n').zip(payloads.iter().cycle()) {
            if line? != *payload {
                return Err(format!("message {count} differs").into());
            }
            count += 1;
        }
        if count != entries {
            return Err(format!("the region has {count} of {entries} messages").into());
        }
        Ok(())
    }
}

/// Like [`payloads`](crate::payloads), but each is a line that `publish` takes without a warning.
#[must_use]
pub fn line_payloads(size: usize) -> Vec<Bytes> {
    let plain = |byte: &u8| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte };
    crate::payloads(size).iter().map(|payload| payload.iter().map(plain).collect()).collect()
}

/// Writes and syncs the input of `publish`.
///
/// # Errors
/// The file system's.
pub fn write_lines(file: &Path, payloads: &[Bytes], entries: u64) -> io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, File::create(file)?);
    for (_, payload) in (0..entries).zip(payloads.iter().cycle()) {
        file.write_all(payload)?;
        file.write_all(b"\n")?;
    }
    file.into_inner()?.sync_all()
}

/// Runs commands in parallel until all have succeeded. No other child process may exit meanwhile.
///
/// # Errors
/// If one fails.
pub fn run(commands: &mut [&mut Command], entries: u64) -> Result<Usage, Failed> {
    // Linux adds the counters of a child to its parent's when the child is reaped.
    let written = || field_of(&fs::read_to_string("/proc/self/io")?, "write_bytes:");
    let (cpu, written_before, begun) = (cpu_of_children()?, written()?, Instant::now());
    let started = commands.iter_mut().map(|command| command.spawn().map(Process));
    let mut peak_bytes = 0;
    for (at, mut process) in started.collect::<Result<Vec<_>, _>>()?.into_iter().enumerate() {
        let status = loop {
            if let Some(status) = process.0.try_wait()? {
                break status;
            }
            let status = fs::read_to_string(format!("/proc/{}/status", process.0.id()))?;
            // A process that has just exited has no memory.
            peak_bytes = peak_bytes.max(field_of(&status, "VmHWM:").unwrap_or(0) << 10);
            std::thread::sleep(Duration::from_millis(5));
        };
        if !status.success() {
            return Err(format!("{:?} failed: {status}", commands[at]).into());
        }
    }
    let sample = Sample { wall: begun.elapsed(), cpu: cpu_of_children()? - cpu, entries };
    Ok(Usage { sample, peak_bytes, written_bytes: written()? - written_before })
}

/// RAW for a disk: parallel synced copies of a file with `dd`.
///
/// # Errors
/// If a copy fails.
pub fn synced_copies(input: &Path, copies: usize, entries: u64) -> Result<Usage, Failed> {
    let directory = tempfile::tempdir_in(input.parent().ok_or("the input is in a directory")?)?;
    let copy = |number| {
        let mut dd = Command::new("dd");
        dd.args(["bs=1M", "conv=fdatasync", "status=none"]).arg(format!("of={number}"));
        dd.stdin(File::open(input)?).current_dir(&directory);
        Ok(dd)
    };
    let mut commands = (0..copies).map(copy).collect::<io::Result<Vec<_>>>()?;
    run(&mut Vec::from_iter(&mut commands), entries)
}
