//! Checks this build against the released one. See `tests/fixtures/released/README.md`.

mod api;
mod commands;
mod compare;
mod migration;
mod socket;
mod stored;

use std::process::Command;

use georepl_tests::released;
use tempfile::TempDir;

/// A fresh copy of the released regions `west` and `east`.
struct Regions(TempDir);

impl Regions {
    fn new() -> Self {
        Self::of("regions.tar.gz")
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

    #[track_caller]
    fn stdout(&self, line: &str) -> String {
        let output = self.command(line).output().expect("the binary runs");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }
}
