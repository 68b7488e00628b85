//! Runs a command in a terminal of 100 columns and 30 rows, and shows what an operator sees.

use std::io::{Read, Write};
use std::num::NonZero;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const ROWS: NonZero<u16> = NonZero::new(30).unwrap();
const COLUMNS: NonZero<u16> = NonZero::new(100).unwrap();
const TIMEOUT: Duration = Duration::from_secs(180);

/// A running command and its screen.
pub struct Terminal {
    child: Child,
    parser: Arc<Mutex<vt100::Parser>>,
    reader: Option<JoinHandle<()>>,
}

impl Terminal {
    /// `script` from util-linux provides the pseudo-terminal.
    pub fn run(shell_line: &str, directory: &Path) -> Self {
        let line = format!("stty rows {ROWS} cols {COLUMNS}; exec {shell_line}");
        let mut script = Command::new("script");
        script
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .current_dir(directory);
        script.envs([("TERM", "xterm"), ("SHELL", "/bin/sh")]).env_remove("COLUMNS");
        let mut child = script
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("script is installed");
        let parser = Arc::new(Mutex::new(vt100::Parser::new(ROWS, COLUMNS, 0)));
        let (mut output, shared) =
            (child.stdout.take().expect("the output is piped"), parser.clone());
        let reader = std::thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(bytes @ 1..) = output.read(&mut buffer) {
                shared.lock().process(&buffer[..bytes]);
            }
        });
        Self { child, parser, reader: Some(reader) }
    }

    /// The visible text. A line that the terminal has wrapped is one line.
    pub fn screen(&self) -> String {
        self.parser.lock().screen().contents()
    }

    /// Waits until the screen shows all of these phrases at once, and returns it.
    #[track_caller]
    pub fn shows(&self, phrases: &[&str]) -> String {
        let start = Instant::now();
        loop {
            let has_ended = self.reader.as_ref().is_none_or(JoinHandle::is_finished);
            let screen = self.screen();
            if phrases.iter().all(|phrase| screen.contains(phrase)) {
                return screen;
            }
            assert!(!has_ended && start.elapsed() < TIMEOUT, "no {phrases:?} in:\n{screen}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Types these characters.
    pub fn press(&mut self, keys: &str) {
        let input = self.child.stdin.as_mut().expect("the input is piped");
        input.write_all(keys.as_bytes()).expect("the command runs");
    }

    /// Waits for the command's end. Returns the exit code and the last screen.
    pub fn end(mut self) -> (Option<i32>, String) {
        let status = crate::daemon::until("the command's end", || {
            self.child.try_wait().expect("the command is a child")
        });
        if let Some(reader) = self.reader.take() {
            reader.join().expect("the reader does not panic");
        }
        (status.code(), self.screen())
    }
}

impl Drop for Terminal {
    /// The command gets SIGHUP.
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
