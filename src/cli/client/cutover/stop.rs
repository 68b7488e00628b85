//! Learns from the operator that the applications have stopped.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::thread;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::control::{Exit, Failure, say};

const SHELL: &str = "/bin/sh";
const PRESS_ENTER: &str =
    "press Enter once you have stopped the applications, or Ctrl-C to call the switch off";

pub(in crate::cli::client) enum Stop {
    /// The lines of standard input.
    Confirm(mpsc::UnboundedReceiver<String>),
    Command(String),
}

/// Why the stop was not declared.
pub(in crate::cli::client) struct Unconfirmed {
    pub(super) cause: String,
    remedy: &'static str,
}

/// What has yet to declare the stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::client) enum Awaited {
    Enter,
    /// The command has the terminal.
    Command,
}

impl Awaited {
    pub(in crate::cli::client) const fn prompt(self) -> &'static str {
        match self {
            Self::Enter => PRESS_ENTER,
            Self::Command => "waiting for the stop command",
        }
    }
}

/// Ends a stop command that outlasts the cut-over. It could otherwise stop applications that were started again.
struct Running {
    /// `None` once it has exited.
    id: Option<Pid>,
    has_own_group: bool,
}

impl Stop {
    /// Fails at once, instead of after the preparation, in an image without a shell.
    pub(in crate::cli::client) fn command(line: String) -> Result<Self, Failure> {
        if Path::new(SHELL).exists() {
            return Ok(Self::Command(line));
        }
        let cause = format!(
            "--stop needs {SHELL}, which this system lacks; use --confirm, and write an empty line \
             to its input once the applications have stopped"
        );
        Err(Failure::new(Exit::Usage, cause))
    }

    pub(in crate::cli::client) fn confirm() -> Self {
        let (sender, lines) = mpsc::unbounded_channel();
        // A blocking task would keep the runtime from shutting down.
        thread::spawn(move || {
            // A script answers once.
            let count = if io::stdin().is_terminal() { usize::MAX } else { 1 };
            std::iter::from_fn(read_line).take(count).try_for_each(|line| sender.send(line))
        });
        Self::Confirm(lines)
    }

    pub(super) const fn awaited(&self) -> Awaited {
        match self {
            Self::Confirm(_) => Awaited::Enter,
            Self::Command(_) => Awaited::Command,
        }
    }

    /// Call it just before "ready" is printed.
    pub(in crate::cli::client) fn declaration(
        &mut self,
    ) -> impl Future<Output = Result<(), Unconfirmed>> {
        self.discard_typed();
        self.wait()
    }

    /// Waits for the next line at the terminal. Returns false at the end of the input.
    pub(in crate::cli::client) async fn next_line(&mut self) -> bool {
        self.discard_typed();
        if let Self::Confirm(lines) = self {
            return lines.recv().await.is_some();
        }
        // The stop command may ask for a password later, so the thread reads only this line.
        let _ = rustix::termios::tcflush(io::stdin(), rustix::termios::QueueSelector::IFlush);
        let (sender, line) = oneshot::channel();
        thread::spawn(move || sender.send(read_line()));
        line.await.is_ok_and(|line| line.is_some())
    }

    /// People press Enter while they wait.
    fn discard_typed(&mut self) {
        if let Self::Confirm(lines) = self
            && io::stdin().is_terminal()
        {
            while lines.try_recv().is_ok() {}
        }
    }

    async fn wait(&mut self) -> Result<(), Unconfirmed> {
        match self {
            Self::Confirm(lines) => {
                while let Some(line) = lines.recv().await {
                    if ["", "y", "yes"].contains(&&*line.trim().to_lowercase()) {
                        return Ok(());
                    }
                    say(format_args!("only an empty line confirms; {PRESS_ENTER}"));
                }
                Err(Unconfirmed {
                    cause: "the input has ended without a confirmation".into(),
                    remedy: "run this at a terminal, or use --stop COMMAND in a script",
                })
            }
            Self::Command(line) => {
                let cause = match run(line).await {
                    Ok(status) if status.success() => return Ok(()),
                    Ok(status) => format!("the stop command has failed ({status})"),
                    Err(error) => format!("cannot run the stop command: {error}"),
                };
                Err(Unconfirmed {
                    cause,
                    remedy: "check which applications still run, and repair the stop command",
                })
            }
        }
    }
}

impl Unconfirmed {
    /// The cut-over only learns that the stop was not confirmed, so its blocker gets the cause here.
    pub(super) fn explain(&self, report: &mut Value) {
        let mut blockers = report["blockers"].as_array_mut().into_iter().flatten();
        let is_general =
            |blocker: &&mut Value| blocker["reason"] == "unchecked" && blocker["topic"].is_null();
        if let Some(blocker) = blockers.find(is_general) {
            blocker["detail"] =
                format!("{}: {}", blocker["detail"].as_str().unwrap_or_default(), self.cause)
                    .into();
            blocker["remedy"] = self.remedy.into();
        }
    }
}

/// `None` at the end of the input, also inside a line.
fn read_line() -> Option<String> {
    let mut line = String::new();
    io::stdin().read_line(&mut line).ok()?;
    line.ends_with('\n').then_some(line)
}

async fn run(line: &str) -> io::Result<ExitStatus> {
    let mut command = Command::new(SHELL);
    // Standard output has the report.
    command.args(["-c", line]).stdout(io::stderr());
    // Only a terminal's foreground group can ask for a password.
    let has_own_group = File::open("/dev/tty").is_err();
    if has_own_group {
        command.process_group(0);
    }
    let mut child = command.spawn()?;
    let mut running = Running { id: Some(Pid::from_child(&child)), has_own_group };
    let (sender, exited) = oneshot::channel();
    thread::spawn(move || sender.send(child.wait()));
    let status = exited.await.map_err(io::Error::other)?;
    running.id.take();
    status
}

/// A shell does not pass a signal on to the script that it waits for. Parents come first.
fn with_descendants(root: Pid) -> Vec<Pid> {
    let listing = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).output();
    let listing = listing.map(|it| it.stdout).unwrap_or_default();
    let parse = |line: &str| {
        let mut ids = line.split_whitespace().map(|id| Pid::from_raw(id.parse().ok()?));
        Some((ids.next()??, ids.next()??))
    };
    let mut others = Vec::from_iter(String::from_utf8_lossy(&listing).lines().filter_map(parse));
    let mut found = vec![root];
    while let Some(index) = others.iter().position(|(_, parent)| found.contains(parent)) {
        found.push(others.swap_remove(index).0);
    }
    found
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        // A process may have just exited.
        if self.has_own_group {
            let _ = kill_process_group(id, Signal::TERM);
        } else {
            for id in with_descendants(id) {
                let _ = kill_process(id, Signal::TERM);
            }
        }
        say(
            "the stop command has not finished, and has got SIGTERM; check which applications still run",
        );
    }
}
