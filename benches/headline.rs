//! `cargo bench`: builds and runs the headline benchmarks with the same profile. See `README.md` here.
//!
//! They are in a package of their own, so that `cargo test` does not compile their dependencies.

use std::path::Path;
use std::process::{Command, ExitCode};

const GEOREPL: &str = env!("CARGO_BIN_EXE_georepl");
const DIRECTORY: &str = env!("CARGO_TARGET_TMPDIR");

const BENCHMARKS: [(&str, &[&str]); 5] = [
    ("disk", &["--directory", DIRECTORY, "--georepl", GEOREPL]),
    ("append", &["--directory", DIRECTORY]),
    ("nats", &["--directory", DIRECTORY, "--georepl", GEOREPL, "--rounds", "3"]),
    ("replicate", &["--sizes", "1024", "--topics", "1", "--rounds", "3"]),
    ("peer", &["--directory", DIRECTORY, "--cases", "backlog,live,logs,files", "--tls"]),
];

fn main() -> ExitCode {
    let (flags, names): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|a| a.starts_with('-'));
    // `cargo test --all-targets` runs this program without the flag.
    if !flags.iter().any(|flag| flag == "--bench") {
        return ExitCode::SUCCESS;
    }
    let profile =
        Path::new(GEOREPL).parent().and_then(Path::file_name).expect("a profile's folder");
    for (name, arguments) in BENCHMARKS {
        if !names.is_empty() && !names.iter().any(|wanted| wanted == name) {
            continue;
        }
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["run", "-p", "georepl-benches", "--bin", name, "--profile"]).arg(profile);
        if !cargo.arg("--").args(arguments).status().is_ok_and(|status| status.success()) {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
