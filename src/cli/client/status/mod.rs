//! The `status` command.

mod text;

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use georepl::Absent;
use georepl::admin::Status;
use serde_json::{Value, json};

use super::connection::call;
use super::show;
use super::view::View;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Pulsar};
use crate::control::protocol::{Command, Configured, Globs, StandbyRequest};
use crate::control::{Exit, Failure};

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(super) struct Request {
    pub(super) location: Location,
    pub(super) remotes: Vec<Pulsar>,
    pub(super) standbys: Vec<StandbyRequest>,
    pub(super) configured: Vec<Configured>,
    pub(super) topics: Vec<String>,
    pub(super) globs: Globs,
    pub(super) is_verbose: bool,
}

pub(super) async fn run(
    request: &Request,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    show::print(&read(request, interrupt).await?, output, |out, it| write(out, request, it))
}

fn write(out: &mut dyn Write, request: &Request, report: &Status) -> io::Result<Health> {
    View::new(Some(&request.location), request.is_verbose)
        .with_remotes(&request.remotes)
        .selected(&request.topics, &request.globs, report.topics.iter().map(|it| &it.topic))
        .fit(out, |out, view| text::write(out, report, view))
}

async fn read(request: &Request, interrupt: Interrupt) -> Result<Value, Failure> {
    if !request.standbys.is_empty() && !matches!(request.location, Location::Pulsar(_)) {
        return Err(georepl::Error::invalid(
            "--to needs a Pulsar cluster as the source; leave it out",
        )
        .into());
    }
    let (topics, standbys) = (request.topics.clone(), request.standbys.clone());
    let configured = request.configured.clone();
    let command = Command::Status { topics, standbys, configured }.matching(request.globs.clone());
    let called = call(&request.location, Absent::Refuse, command, interrupt).await;
    let mut report = called.map_err(|mut failure| {
        if failure.exit == Exit::Unreachable && !request.standbys.is_empty() {
            failure.message += "; the standby's readiness is unknown; if the source is lost, \
                                georepl failover --dry-run shows what the standby has";
        }
        failure
    })?;
    // This process owned the region only for this command.
    if report["process"] == std::process::id() {
        report["process"] = Value::Null;
    }
    Ok(report)
}

/// Returns the last result. It owns the region only during a round, so that a daemon can restart.
pub(super) async fn watch(
    request: &Request,
    output: &Output,
    mut interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut report = Ok(read(request, interrupt.clone()).await?);
    loop {
        let (mut text, now) = (Vec::new(), humantime::format_rfc3339_seconds(SystemTime::now()));
        let health = match &report {
            Ok(report) => write(&mut text, request, &show::parse(report)?),
            Err(failure) => writeln!(text, "{failure}").map(|()| Health::Unhealthy),
        };
        let (health, text) =
            (health.expect("writing to memory succeeds"), String::from_utf8_lossy(&text));
        let mut out = io::stdout();
        let written = match &report {
            Ok(report) if output.json => writeln!(out, "{report}"),
            Err(Failure { message, .. }) if output.json => {
                writeln!(out, "{}", json!({ "healthy": false, "error": message }))
            }
            _ if out.is_terminal() => write!(out, "{CLEAR_SCREEN}{now}\n{text}"),
            _ => writeln!(out, "{now}\n{text}"),
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(health),
            written => written
                .map_err(|error| Failure::failed(format!("cannot write the report: {error}")))?,
        }
        if tokio::time::timeout(WATCH_INTERVAL, interrupt.wait()).await.is_ok() {
            return Ok(health);
        }
        report = read(request, interrupt.clone()).await;
        if interrupt.wait().now_or_never().is_some() {
            return Ok(health);
        }
    }
}
