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
use super::stop::Stop;
use crate::control::{Failure, say};
use crate::terminal;

/// Scripts wait for this line.
const READY: &str = "ready: stop the applications";
const LIST_INTERVAL: Duration = Duration::from_secs(3);

/// Waits for the final report.
pub(super) async fn report(
    connection: &mut Connection,
    mut stop: Option<Stop>,
    is_json: bool,
) -> Result<Value, Failure> {
    let mut announcer = Announcer { is_json, ..Announcer::default() };
    let (mut spinner, mut declaration) = (Some(Spinner::new()), Fuse::terminated());
    loop {
        let response = tokio::select! {
            response = connection.next() => response?,
            declared = &mut declaration => {
                announcer.prompt = None;
                spinner = Some(Spinner::new());
                // The next read detects a broken connection.
                let _ = connection.outbox.send(&declared).await;
                continue;
            }
        };
        let progress = match response {
            Response::Progress(progress) => progress,
            Response::Data(_) => return Err(Failure::failed("unexpected data frame")),
            Response::Done(report) => {
                drop(spinner);
                if stop.is_none() {
                    announcer.announce_ready(&report);
                }
                return Ok(report);
            }
        };
        let is_ready = progress["ready"] == true && !connection.is_interrupted();
        if let Some(stop) = stop.take_if(|_| is_ready) {
            announcer.prompt = Some(stop.prompt());
            declaration = stop.declaration().boxed().fuse();
            // The operator or the stop command has the terminal.
            spinner = None;
        }
        spinner.iter().for_each(|spinner| spinner.show(&progress));
        announcer.on_progress(&progress);
    }
}

/// Prints what an operator or a script needs to know during `--wait`.
#[derive(Default)]
struct Announcer {
    is_json: bool,
    is_ready: bool,
    log: ProgressLog,
    has_problem: bool,
    /// It replaces the progress until the stop is declared.
    prompt: Option<&'static str>,
    /// The clients that were listed last, and when.
    listed: Option<(Instant, Value)>,
}

impl Announcer {
    fn on_progress(&mut self, progress: &Value) {
        if progress["step"].is_string() {
            self.announce_ready(progress);
            self.announce_problem(progress["problem"].as_str());
            if self.prompt.is_none() {
                self.log.update(show::progress(progress));
            }
            self.list_clients(&progress["connected"]);
        }
    }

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

    fn announce_ready(&mut self, state: &Value) {
        if self.is_ready || state["ready"] != true {
            return;
        }
        self.is_ready = true;
        self.log = ProgressLog::default();
        let estimate = serde_json::from_value(state["estimate"].clone()).ok();
        say(describe_downtime(estimate.as_ref()));
        let out: &mut dyn Write = if self.is_json { &mut io::stderr() } else { &mut io::stdout() };
        // The switch goes on if a script has closed the pipe.
        let _ = terminal::above(|| writeln!(out, "{READY}"));
        self.prompt.into_iter().for_each(say);
    }
}

pub(super) fn describe_downtime(estimate: Option<&DowntimeEstimate>) -> String {
    let Some(DowntimeEstimate { seconds, largest_part, .. }) = estimate else {
        return "the downtime is unknown, because a request to the source has failed".into();
    };
    format!("estimated downtime: about {} s; the largest part is {largest_part}", seconds.ceil())
}
