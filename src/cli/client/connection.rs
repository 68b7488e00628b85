//! The client's end of a control connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use georepl::Absent;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::show;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
pub(super) use crate::control::client::Response;
use crate::control::client::{self, ClientError};
use crate::control::framing::{Duplex, Frame, Inbox, Outbox};
use crate::control::protocol::{Command, Purpose, Request};
use crate::control::{
    ATTACH_TIMEOUT, Attached, Exit, Failure, LedgerServer, Owner, RETRY_DELAY, attach,
};
use crate::terminal::Bar;

/// The buffer of an in-memory connection.
const DUPLEX_BYTES: usize = 256 << 10;

/// A connection whose command the owner has accepted.
pub(super) struct Connection {
    /// The region's address, as the user gave it.
    pub(super) location: Location,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
    pub(super) interrupt: Interrupt,
    interrupted: bool,
}

/// Runs a command on an existing region and prints its report.
pub(super) async fn print_response<T: DeserializeOwned>(
    location: &Location,
    command: Command,
    output: &Output,
    interrupt: Interrupt,
    format: impl FnOnce(&mut dyn std::io::Write, &T) -> std::io::Result<Health>,
) -> Result<Health, Failure> {
    show::print(&call(location, Absent::Refuse, command, interrupt).await?, output, format)
}

/// Runs a command that responds with one report.
pub(super) async fn call(
    location: &Location,
    absent: Absent,
    command: Command,
    interrupt: Interrupt,
) -> Result<Value, Failure> {
    let exchange = async |connection: &mut Connection| connection.report().await;
    with_connection(location, absent, ATTACH_TIMEOUT, command, interrupt, exchange).await
}

/// Sends a command to the region's owner and runs `exchange` on the connection. If there is no
/// owner, this process owns the region until `exchange` returns.
pub(super) async fn with_connection<R>(
    location: &Location,
    absent: Absent,
    timeout: Duration,
    command: Command,
    interrupt: Interrupt,
    exchange: impl AsyncFnOnce(&mut Connection) -> Result<R, Failure>,
) -> Result<R, Failure> {
    let (request, start) = (Request::new(command), Instant::now());
    let (outcome, owner) = loop {
        let (client, server) = tokio::io::duplex(DUPLEX_BYTES);
        let (stream, owner): (Box<dyn Duplex>, Option<LocalOwner>) =
            match (&request.command, location) {
                // A cluster's ledgers need no region.
                (Command::Ledger(_) | Command::AutoRecovery(_), Location::Cluster(cluster)) => {
                    tokio::spawn(LedgerServer::on(cluster).await?.serve(Box::new(server)));
                    (Box::new(client), None)
                }
                _ => match attach(location, absent, timeout, Purpose::Command).await? {
                    Attached::Remote(stream) => (Box::new(stream), None),
                    Attached::Local(owner) => {
                        owner.serve(Box::new(server));
                        (Box::new(client), Some(LocalOwner::new(owner, &request.command)))
                    }
                },
            };
        match client::send(location, stream, &request).await {
            Ok((inbox, outbox)) => {
                let location = location.clone();
                let mut connection =
                    Connection { location, inbox, outbox, interrupt, interrupted: false };
                break (exchange(&mut connection).await, owner);
            }
            Err(ClientError::Failed(failure)) => break (Err(failure), owner),
            Err(error) if owner.is_some() || start.elapsed() > timeout => {
                break (Err(Failure::new(Exit::Unreachable, error)), owner);
            }
            // The owner was exiting.
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    let Some(owner) = owner else { return outcome };
    let closed = owner.close().await;
    outcome.and_then(|value| closed.map(|()| value))
}

/// This process as the region's owner. It has a task, because a command may block on its output
/// while a daemon asks for the region. The region stays locked until that task drops it.
struct LocalOwner {
    done: oneshot::Sender<()>,
    closed: JoinHandle<Result<(), Failure>>,
}

impl LocalOwner {
    fn new(owner: Arc<Owner>, command: &Command) -> Self {
        let asked = OptionFuture::from(command.is_resumable().then(|| owner.offer_handover()));
        let (done, finished) = oneshot::channel();
        let closed = tokio::spawn(async move {
            tokio::select! {
                _ = finished => {}
                Some(true) = asked => {}
            }
            owner.close().await
        });
        Self { done, closed }
    }

    async fn close(self) -> Result<(), Failure> {
        drop(self.done);
        self.closed.await.map_err(Failure::failed)?
    }
}

impl Connection {
    /// Waits for the final report.
    pub(super) async fn report(&mut self) -> Result<Value, Failure> {
        self.report_with(|_| {}).await
    }

    /// Waits for the final report, and passes each progress report to `on_progress`.
    pub(super) async fn report_with(
        &mut self,
        mut on_progress: impl FnMut(Value),
    ) -> Result<Value, Failure> {
        let spinner = Spinner::new();
        loop {
            match self.next().await? {
                Response::Done(report) => return Ok(report),
                Response::Progress(progress) => {
                    spinner.show(&progress);
                    on_progress(progress);
                }
                Response::Data(_) => return Err(Failure::failed("unexpected data frame")),
            }
        }
    }

    /// Whether the command was cancelled, so that its report may be incomplete.
    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupted
    }

    /// The next response. It prints the owner's notes itself. After a signal it cancels the command and keeps reading.
    pub(super) async fn next(&mut self) -> Result<Response, Failure> {
        loop {
            // An earlier call may have been dropped before it flushed.
            if self.interrupted {
                let _ = self.outbox.flush().await;
            }
            tokio::select! {
                response = next_response(&self.location, &mut self.inbox) => match response {
                    Ok(Response::Progress(progress)) if progress["notes"].is_array() => {
                        let notes = progress["notes"].as_array().into_iter().flatten();
                        notes.filter_map(Value::as_str).for_each(say_once);
                    }
                    response => return response,
                },
                () = self.interrupt.wait() => {
                    self.interrupted = true;
                    // The next read detects a broken connection.
                    let _ = self.outbox.feed(Frame::End).await;
                }
            }
        }
    }
}

/// Each request of `migrate` has the same notes.
fn say_once(note: &str) {
    static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if SAID.lock().insert(note.into()) {
        crate::control::say(note);
    }
}

pub(super) async fn next_response(
    location: &Location,
    inbox: &mut Inbox,
) -> Result<Response, Failure> {
    client::next(inbox).await.map_err(|error| match error {
        ClientError::Failed(failure) => failure,
        lost => Failure::new(Exit::Gone, format!("the region in {location}: {lost}")),
    })
}

/// Shows a command's progress on a terminal.
pub(super) struct Spinner(Bar);

impl Spinner {
    pub(super) fn new() -> Self {
        let style = ProgressStyle::with_template("{spinner} {wide_msg}");
        let style = style.expect("the template is well formed");
        Self(Bar::show(ProgressBar::new_spinner().with_style(style)))
    }

    pub(super) fn show(&self, progress: &Value) {
        self.0.set_message(show::progress(progress));
        self.0.tick();
    }
}
