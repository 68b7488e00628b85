//! Tells the operator how far `cutover --wait` is, and sends the declaration of the stop.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::Fuse;
use georepl::admin::DowntimeEstimate;
use serde_json::Value;

use super::super::connection::{Connection, Response, Spinner};
use super::super::layout::paragraph;
use super::super::progress_log::ProgressLog;
use super::super::show;
use super::stop::{Awaited, Stop, Unconfirmed};
use crate::control::protocol::Declaration;
use crate::control::{Failure, say};
use crate::terminal;

/// Scripts wait for this line.
const READY: &str = "ready: stop the applications";
const LIST_INTERVAL: Duration = Duration::from_secs(3);

/// Shows the operator a cut-over that waits.
pub(in crate::cli::client) trait Display {
    /// The applications can be stopped. That line follows.
    fn on_ready(&mut self, state: &Value);

    fn on_progress(&mut self, progress: &Value, awaited: Option<Awaited>);
}

/// Waits for the final report.
pub(in crate::cli::client) async fn report(
    connection: &mut Connection,
    mut stop: Option<&mut Stop>,
    is_json: bool,
    display: &mut impl Display,
) -> Result<Value, Failure> {
    let (mut declaration, mut awaited, mut was_ready) = (Fuse::terminated(), None, false);
    let mut unconfirmed = None;
    loop {
        let response = tokio::select! {
            response = connection.next() => response?,
            declared = &mut declaration => {
                awaited = None;
                unconfirmed = Result::err(declared).inspect(|stop: &Unconfirmed| say(&stop.cause));
                let declared = if unconfirmed.is_some() { Declaration::NotConfirmed } else { Declaration::Stopped };
                // The next read detects a broken connection.
                let _ = connection.outbox.send(&declared).await;
                continue;
            }
        };
        let (mut state, is_done) = match response {
            Response::Progress(progress) => (progress, false),
            Response::Data(_) => return Err(Failure::failed("unexpected data frame")),
            Response::Done(report) if stop.is_some() => return Ok(report),
            Response::Done(report) => (report, true),
        };
        if state["ready"] == true
            && !connection.is_interrupted()
            && !std::mem::replace(&mut was_ready, true)
        {
            if let Some(stop) = stop.take() {
                awaited = Some(stop.awaited());
                declaration = stop.declaration().boxed().fuse();
            }
            display.on_ready(&state);
            let out: &mut dyn Write = if is_json { &mut io::stderr() } else { &mut io::stdout() };
            // The switch goes on if a script has closed the pipe.
            let _ = terminal::above(|| writeln!(out, "{READY}"));
        }
        if is_done {
            unconfirmed.inspect(|stop| stop.explain(&mut state));
            return Ok(state);
        }
        if state["step"].is_string() {
            display.on_progress(&state, awaited);
        }
    }
}

/// Prints what changes, below a spinner if there is a terminal.
#[derive(Default)]
pub(in crate::cli::client) struct Lines {
    spinner: Option<Spinner>,
    log: ProgressLog,
    has_problem: bool,
    /// It replaces the progress until the stop is declared.
    prompt: Option<&'static str>,
    /// The clients that were listed last, and when.
    listed: Option<(Instant, Value)>,
}

impl Display for Lines {
    fn on_ready(&mut self, state: &Value) {
        self.log = ProgressLog::default();
        say(describe_downtime(serde_json::from_value(state["estimate"].clone()).ok().as_ref()));
    }

    fn on_progress(&mut self, progress: &Value, awaited: Option<Awaited>) {
        let prompt = awaited.map(Awaited::prompt);
        if std::mem::replace(&mut self.prompt, prompt).is_none() {
            prompt.into_iter().for_each(say);
        }
        self.announce_problem(progress["problem"].as_str());
        if prompt.is_some() {
            // The operator or the stop command has the terminal.
            self.spinner = None;
        } else {
            self.spinner.get_or_insert_with(Spinner::new).show(progress);
            self.log.update(show::progress(progress));
        }
        self.list_clients(&progress["connected"]);
    }
}

impl Lines {
    fn announce_problem(&mut self, problem: Option<&str>) {
        match (std::mem::replace(&mut self.has_problem, problem.is_some()), problem) {
            (false, Some(cause)) => {
                say(format_args!("warning: the switch cannot finish at the moment: {cause}"))
            }
            (true, None) => say("the switch is possible again"),
            _ => {}
        }
    }

    fn list_clients(&mut self, connected: &Value) {
        let clients =
            Vec::from_iter(connected.as_array().into_iter().flatten().filter_map(Value::as_str));
        let is_due = self
            .listed
            .as_ref()
            .is_none_or(|(time, listed)| listed != connected && time.elapsed() >= LIST_INTERVAL);
        if is_due && !clients.is_empty() {
            let lines =
                Vec::from_iter(clients.iter().map(|client| paragraph(&format!("  {client}"))));
            say(format_args!("still in use:\n{}", lines.join("\n")));
            self.listed = Some((Instant::now(), connected.clone()));
        } else if is_due
            && let Some(prompt) = self.prompt
            && self.listed.take().is_some()
        {
            say(format_args!("no application is connected; {prompt}"));
        }
    }
}

pub(in crate::cli::client) fn describe_downtime(estimate: Option<&DowntimeEstimate>) -> String {
    let Some(DowntimeEstimate { seconds, largest_part, .. }) = estimate else {
        return "the downtime is unknown, because a request to the source has failed".into();
    };
    format!("estimated downtime: about {} s; the largest part is {largest_part}", seconds.ceil())
}
