//! Checks this build against the released ones. See `tests/fixtures/released/README.md`.

#![cfg(test)]

mod api;
mod commands;
mod daemon;
mod migration;
mod peer;
mod protobuf;
mod stored;

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use georepl_tests::released;
use tempfile::TempDir;

/// A fresh copy of released regions.
struct Regions(TempDir);

/// A `serve` process. Dropping it kills the process.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The name of a fixture of the last release.
fn in_last_release(name: &str) -> String {
    format!("0.1.5/{name}")
}

impl Regions {
    /// The regions `west` and `east` of each release.
    fn all() -> [Self; 6] {
        released::in_each_release("regions.tar.gz").map(|archive| Self::of(&archive))
    }

    /// Those of the last release.
    fn last() -> Self {
        Self::of(&in_last_release("regions.tar.gz"))
    }

    fn of(archive: &str) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        released::unpack(archive, directory.path());
        std::fs::write(directory.path().join("input"), "x\ny\n").expect("disk space");
        Self(directory)
    }

    /// A command with the lines `x` and `y` on standard input.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_georepl"));
        command.args(line.split_whitespace()).current_dir(&self.0).env_remove("RUST_LOG");
        command.stdin(std::fs::File::open(self.0.path().join("input")).expect("the input exists"));
        command
    }

    /// Serves `east`. Returns the server with its first line, which it prints when it listens.
    fn serve_east(&self, flags: &str) -> (Server, String) {
        let mut command = self.command(&format!("serve --region east {flags}"));
        let mut server = Server(command.stderr(Stdio::piped()).spawn().expect("the binary runs"));
        let (stderr, mut line) = (server.0.stderr.as_mut().expect("it is piped"), String::new());
        BufReader::new(stderr).read_line(&mut line).expect("UTF-8");
        (server, line)
    }

    #[track_caller]
    fn stdout(&self, line: &str) -> String {
        let output = self.command(line).output().expect("the binary runs");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }
}
