//! Has libFuzzer look for bytes that break a promise: one target after the other, from what real clusters have sent.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use std::{fs, hash};

use clap::Parser as _;
use georepl_fuzz::{INPUT_BYTES_MAX, TARGETS, Target};
use indicatif::{ProgressBar, ProgressStyle};

/// Has libFuzzer look for bytes that break a promise: one target after the other, from what real clusters have sent.
#[derive(clap::Parser)]
#[command(name = "fuzz", after_help = EXAMPLES)]
struct Args {
    /// The targets; all of them if none is given
    targets: Vec<String>,
    /// How long to look, for each target
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// Where it is built and where what was found is kept
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/fuzz"))]
    target_dir: PathBuf,
}

const EXAMPLES: &str = "\
Examples:
  cargo run -p georepl-fuzz --bin fuzz                                   # all of them, ten minutes each
  cargo run -p georepl-fuzz --bin fuzz -- v3_frames connection --minutes 60

It needs cargo-fuzz (cargo install cargo-fuzz) and a C++ compiler.

Exit status: 0 nothing was found, 1 something was, or a target could not be run, 2 usage.";

/// What is shown of a target that failed.
const LAST_LINES: usize = 40;

fn main() -> ExitCode {
    let args = Args::parse();
    let mut chosen = Vec::new();
    for name in &args.targets {
        match TARGETS.iter().find(|target| target.name == name) {
            Some(target) => chosen.push(*target),
            None => {
                let known = TARGETS.map(|target| target.name).join(", ");
                eprintln!("there is no target {name:?}; there are {known}");
                return ExitCode::from(2);
            }
        }
    }
    if chosen.is_empty() {
        chosen.extend(TARGETS);
    }
    let time = Duration::from_secs(60 * args.minutes);
    for target in chosen {
        match look(target, time, &args.target_dir) {
            Ok(inputs) => println!("{}: nothing found in {inputs} inputs", target.name),
            Err(error) => {
                eprintln!("{}: {error}", target.name);
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

#[derive(Debug, thiserror::Error)]
enum LookError {
    #[error("cannot keep inputs in {folder}: {cause}", folder = folder.display())]
    Folder { folder: PathBuf, cause: io::Error },
    #[error("cannot run cargo fuzz: {0}; is it installed? cargo install cargo-fuzz")]
    Run(io::Error),
    #[error("it ended with {status}; an input that it found is in {found}\n{last}", found = found.display())]
    Failed { status: std::process::ExitStatus, found: PathBuf, last: String },
}

/// Runs one target for as long, and counts the inputs that it tried.
fn look(target: Target, time: Duration, target_dir: &Path) -> Result<String, LookError> {
    let (corpus, found) = (target_dir.join("corpus").join(target.name), target_dir.join("found"));
    let folder = |folder: &Path| {
        fs::create_dir_all(folder)
            .map_err(|cause| LookError::Folder { folder: folder.to_owned(), cause })
    };
    folder(&corpus)?;
    folder(&found)?;
    for seed in (target.seeds)() {
        let file = corpus.join(format!("seed-{:016x}", hash_of(&seed)));
        fs::write(&file, &seed).map_err(|cause| LookError::Folder { folder: file, cause })?;
    }
    let mut running = Command::new("cargo")
        // It would only make the build longer.
        .env("CARGO_PROFILE_RELEASE_LTO", "false")
        .args(["fuzz", "run", "--sanitizer", "none", "--features", "libfuzzer"])
        .args(["--fuzz-dir", env!("CARGO_MANIFEST_DIR"), "--target-dir"])
        .arg(target_dir)
        .arg(target.name)
        .arg(&corpus)
        .arg("--")
        .arg(format!("-max_total_time={}", time.as_secs()))
        .arg(format!("-max_len={INPUT_BYTES_MAX}"))
        .arg(format!("-artifact_prefix={}/{}-", found.display(), target.name))
        .args(["-timeout=10", "-rss_limit_mb=1024", "-print_final_stats=1"])
        .stderr(Stdio::piped())
        .spawn()
        .map_err(LookError::Run)?;
    let lines = BufReader::new(running.stderr.take().expect("it is piped")).lines();
    let mut last = VecDeque::new();
    let mut inputs = String::from("an unknown number of");
    let bar = ProgressBar::new(time.as_secs()).with_prefix(target.name);
    let style = ProgressStyle::with_template("{prefix} {elapsed} of {len} s {wide_bar} {msg}");
    bar.set_style(style.expect("the template is good"));
    for line in lines.map_while(Result::ok) {
        bar.set_position(bar.elapsed().as_secs().min(time.as_secs()));
        if let Some((_, count)) = line.split_once("number_of_executed_units:") {
            count.trim().clone_into(&mut inputs);
        }
        match line.split_once(" cov: ").filter(|_| line.starts_with('#')) {
            Some((_, figures)) => bar.set_message(format!("cov: {figures}")),
            None => bar.set_message(line.clone()),
        }
        last.push_back(line);
        last.drain(..last.len().saturating_sub(LAST_LINES));
    }
    bar.finish_and_clear();
    let status = running.wait().map_err(LookError::Run)?;
    if status.success() {
        return Ok(inputs);
    }
    let last = last.into_iter().collect::<Vec<_>>().join("\n");
    Err(LookError::Failed { status, found, last })
}

fn hash_of(seed: &[u8]) -> u64 {
    use hash::{DefaultHasher, Hasher as _};
    let mut hasher = DefaultHasher::new();
    hasher.write(seed);
    hasher.finish()
}
