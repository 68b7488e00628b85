//! Runs the binary in a temporary directory.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::west::PATIENCE;

/// A directory in which commands are run, with a file of five lines.
pub(crate) struct Shell(pub(crate) TempDir);

pub(crate) struct Background(std::process::Child);

impl Background {
    pub(crate) fn says(&mut self, words: &str) -> String {
        let lines = BufReader::new(self.0.stderr.as_mut().unwrap()).lines();
        let line = lines.map(Result::unwrap).find(|line| line.contains(words));
        line.unwrap_or_else(|| panic!("it exited without {words:?}"))
    }

    pub(crate) fn signal(&self, name: &str) {
        georepl_tests::signal(self.0.id(), name);
    }

    pub(crate) fn stop(mut self) {
        self.signal("TERM");
        self.0.wait().unwrap();
    }

    pub(crate) fn until(&mut self, condition: impl Fn() -> bool) {
        let begun = std::time::Instant::now();
        while !condition() {
            assert!(begun.elapsed() < PATIENCE && self.0.try_wait().unwrap().is_none());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Shell {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("lines"), "m-0-\nm-1-\nm-2-\nm-3-\nm-4-\n").unwrap();
        Self(directory)
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new("timeout");
        command.args(["300", env!("CARGO_BIN_EXE_georepl")]).args(line.split(' '));
        // The tests search the output for whole phrases.
        command.current_dir(self.0.path()).env("COLUMNS", "10000");
        command
    }

    /// Without `timeout`, which cannot pass SIGSTOP on.
    pub(crate) fn direct_command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_georepl"));
        command.args(line.split(' ')).current_dir(self.0.path());
        command
    }

    /// Starts a command that runs until the result is dropped.
    pub(crate) fn spawn(&self, line: &str) -> Background {
        Self::background(&mut self.direct_command(line))
    }

    pub(crate) fn background(command: &mut Command) -> Background {
        Background(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// What a command prints and what it complains of, which has to end with this status.
    pub(crate) fn run(&self, line: &str, status: i32) -> [String; 2] {
        let output = self.command(line).output().unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert_eq!(output.status.code(), Some(status), "{line}\n{out}{err}");
        [out, err]
    }

    pub(crate) fn json(&self, line: &str, status: i32) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"), status)[0]).unwrap()
    }

    /// A command's report, whether or not it is healthy.
    pub(crate) fn report(&self, line: &str) -> Value {
        let output = self.command(&format!("{line} --json")).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    pub(crate) fn publish(&self, topic: &str) {
        self.run(&format!("publish --region west {topic} --input lines"), 0);
    }

    /// The aspects that a check finds to have this grade.
    pub(crate) fn check(&self, arguments: &str, status: i32, grade: &str) -> Vec<String> {
        let findings = self.json(&format!("check {arguments}"), status);
        println!("{findings}");
        let graded =
            findings.as_array().unwrap().iter().filter(|finding| finding["grade"] == grade);
        graded.map(|finding| finding["aspect"].as_str().unwrap().to_owned()).collect()
    }
}
