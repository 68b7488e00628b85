//! A copy of what is committed, in which tests are built and run with and without a mutant.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

use serde_json::Value;

use crate::patch::{Build, Mutant};

/// How often a test that runs is looked at.
const PAUSE: Duration = Duration::from_millis(20);

/// What is built anew with a mutant, and quickly, because a fault is few steps away. What these depend on is built as it
/// is for all tests, and not again where those were run.
const PACKAGES: [&str; 5] =
    ["georepl-storage", "georepl-cursor", "georepl-replicator", "georepl", "georepl-tests"];

/// The copy: always the same one, so that what does not change is built once.
pub(crate) struct Copy {
    folder: PathBuf,
    target_dir: PathBuf,
}

/// How a run of one test ended. The texts are the test's output.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Passed,
    Failed(String),
    TimedOut(String),
    /// The name selects no test, or the process ended without a result.
    NoResult(String),
}

/// The diagnostics of git or cargo about a patch or code that they refuse.
pub(crate) type Refusal = String;

/// Why there is no copy, or nothing can be run in it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{what}: {error}")]
    Io { what: String, error: io::Error },
    #[error("{command} failed:\n{output}")]
    Command { command: String, output: String },
}

impl Error {
    fn io(what: impl ToString) -> impl FnOnce(io::Error) -> Self {
        let what = what.to_string();
        |error| Self::Io { what, error }
    }
}

/// The work tree around the current folder. Not where this was built: a copy builds it too, and puts it in the place of
/// what it was copied from.
pub(crate) fn root() -> Result<PathBuf, Error> {
    let root = succeed(Command::new("git").args(["rev-parse", "--show-toplevel"]))?;
    Ok(root.trim_end().into())
}

impl Copy {
    /// Copies what is committed.
    pub(crate) fn make(root: &Path, target_dir: &Path) -> Result<Self, Error> {
        let target_dir =
            std::path::absolute(target_dir).map_err(Error::io(target_dir.display()))?;
        let folder = target_dir.join("mutants");
        let copy = Self { folder: folder.join("copy"), target_dir };
        fs::create_dir_all(&folder).map_err(Error::io(folder.display()))?;
        if !copy.folder.exists() {
            let clone = ["clone", "--quiet", "--no-checkout"];
            succeed(Command::new("git").args(clone).arg(root).arg(&copy.folder))?;
        }
        succeed(copy.git(&["fetch", "--quiet"]).arg(root).arg("HEAD"))?;
        succeed(&mut copy.git(&["checkout", "--quiet", "--force", "FETCH_HEAD"]))?;
        copy.restore()?;
        Ok(copy)
    }

    pub(crate) fn apply(&self, mutant: &Mutant) -> Result<Result<(), Refusal>, Error> {
        Ok(attempt(self.git(&["apply"]).arg(&mutant.path))?.map(drop))
    }

    /// Takes a mutant back. Also removes the files that a test has left, such as the failing cases of proptest.
    pub(crate) fn restore(&self) -> Result<(), Error> {
        succeed(&mut self.git(&["checkout", "--quiet", "."]))?;
        succeed(&mut self.git(&["clean", "--quiet", "--force", "-d"]))?;
        Ok(())
    }

    /// Builds the copy as it is now. The next build may replace the executable.
    pub(crate) fn build(&self, build: Build<'_>) -> Result<Result<Executable, Refusal>, Error> {
        let unnamed = || "cargo names no executable of the test".to_owned();
        let messages = attempt(&mut self.cargo(build))?;
        Ok(messages.and_then(|messages| executable(&messages).ok_or_else(unnamed)))
    }

    fn cargo(&self, Build { opt_level, package, target }: Build<'_>) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo
            .args(["test", "--quiet", "--no-run", "--message-format", "json-render-diagnostics"])
            // Without -p, a named suite reuses the dependencies that `cargo test` has built.
            .args(["-p", package].into_iter().filter(|_| target[0] == "--lib"))
            .args(target)
            .current_dir(&self.folder)
            // Each mutant changes a few lines.
            .env("CARGO_INCREMENTAL", "1")
            .env("CARGO_TARGET_DIR", &self.target_dir);
        for package in PACKAGES {
            let profile = format!("profile.test.package.{package}");
            cargo.arg("--config").arg(format!("{profile}.opt-level={opt_level}"));
            // Cargo tells packages in one place of their workspaces apart by their profiles alone: with one of the
            // workspace's own, a mutant would be taken there for what it was made from.
            cargo.arg("--config").arg(format!("{profile}.codegen-units=255"));
            cargo.arg("--config").arg(format!("{profile}.debug=\"none\""));
        }
        cargo
    }

    /// Runs the test that `mutant` names, for at most `limit`.
    pub(crate) fn run(
        &self,
        test: &Executable,
        mutant: &Mutant,
        limit: Duration,
    ) -> Result<Ending, Error> {
        let log = self.target_dir.join("mutants/test.log");
        let file = File::create(&log).map_err(Error::io(log.display()))?;
        let other = file.try_clone().map_err(Error::io(log.display()))?;
        let mut child = Command::new(&test.path)
            .args(["--exact", "--include-ignored", &mutant.catcher.test])
            .current_dir(&test.package)
            .env("CARGO_MANIFEST_DIR", &test.package)
            .envs(mutant.env.clone())
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(other)
            .spawn()
            .map_err(Error::io(test.path.display()))?;
        let status = wait(&mut child, limit).map_err(Error::io(test.path.display()))?;
        let output = fs::read(&log).map_err(Error::io(log.display()))?;
        Ok(ending(status, String::from_utf8_lossy(&output).into_owned()))
    }

    fn git(&self, args: &[&str]) -> Command {
        let mut git = Command::new("git");
        git.arg("-C").arg(&self.folder).args(args);
        git
    }
}

/// How it ended, unless it took too long.
fn wait(child: &mut Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let begun = Instant::now();
    while begun.elapsed() < limit {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        thread::sleep(PAUSE);
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// A test that was killed at its time limit has no `status`.
fn ending(status: Option<ExitStatus>, output: String) -> Ending {
    let Some(status) = status else { return Ending::TimedOut(output) };
    // A test that starts its own executable may print the results of those processes first.
    let result = output.lines().rev().find_map(|line| line.strip_prefix("test result: "));
    match result {
        Some(result) if status.success() && result.starts_with("ok. 1 passed;") => Ending::Passed,
        Some(result) if !status.success() && result.starts_with("FAILED. 0 passed; 1 failed;") => {
            Ending::Failed(output)
        }
        _ => Ending::NoResult(format!("{status}\n{output}")),
    }
}

/// The test that cargo has built.
pub(crate) struct Executable {
    path: PathBuf,
    /// The folder of its package, in which cargo runs it.
    package: PathBuf,
}

/// The last executable of a test: what it depends on comes before it.
fn executable(messages: &str) -> Option<Executable> {
    messages.lines().rev().find_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        let is_test = message["profile"]["test"].as_bool()?;
        let path = message["executable"].as_str()?.into();
        let manifest = Path::new(message["manifest_path"].as_str()?);
        is_test.then(|| Executable { path, package: manifest.with_file_name("") })
    })
}

/// Like [`succeed`], for a command whose failure is a finding about the code or the patch.
fn attempt(command: &mut Command) -> Result<Result<String, Refusal>, Error> {
    match succeed(command) {
        Ok(output) => Ok(Ok(output)),
        Err(Error::Command { output, .. }) => Ok(Err(output)),
        Err(error) => Err(error),
    }
}

/// Runs it to its end. Returns what it wrote to its standard output.
fn succeed(command: &mut Command) -> Result<String, Error> {
    let name = || format!("{command:?}");
    let name = name();
    let output = command.stdin(Stdio::null()).output().map_err(Error::io(&name))?;
    if !output.status.success() {
        let output = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(Error::Command { command: name, output });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn only_the_last_result_of_exactly_one_test_is_a_pass_or_a_failure() {
        let (passed, failed) = (ExitStatus::from_raw(0), ExitStatus::from_raw(101 << 8));
        let aborted = ExitStatus::from_raw(6);
        let failure = "test x ... FAILED\n\ntest result: FAILED. 0 passed; 1 failed; 0 ignored\n";
        let success = "test x ... ok\n\ntest result: ok. 1 passed; 0 failed; 0 ignored\n";
        assert_eq!(ending(Some(failed), failure.into()), Ending::Failed(failure.into()));
        assert_eq!(ending(Some(passed), success.into()), Ending::Passed);
        assert_eq!(ending(None, success.into()), Ending::TimedOut(success.into()));
        let nothing = "test result: ok. 0 passed; 0 failed; 0 ignored; 9 filtered out\n";
        let nested = format!("{success}{nothing}");
        let others = [(passed, nothing), (passed, &nested), (aborted, "memory"), (failed, success)];
        for (status, output) in others {
            assert!(matches!(ending(Some(status), output.into()), Ending::NoResult(_)), "{output}");
        }
    }

    #[test]
    fn executable_of_the_test_is_found_among_the_messages_of_cargo() {
        let message = |test: bool, path: &str| {
            format!(
                r#"{{"manifest_path":"/copy/tests/Cargo.toml","profile":{{"test":{test}}},"executable":{path}}}"#
            )
        };
        let messages = [
            message(false, "null"),
            message(true, r#""/target/ledgers-1""#),
            message(false, r#""/target/mutants""#),
            r#"{"reason":"build-finished","success":true}"#.into(),
        ];
        let found = executable(&messages.join("\n")).expect("there is one");
        assert_eq!(found.path, Path::new("/target/ledgers-1"));
        assert_eq!(found.package, Path::new("/copy/tests/"));
    }
}
