//! Sends the input of `publish` and `ledger write`.

use std::collections::VecDeque;

use bytes::Bytes;
use georepl::Absent;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::connection::{Connection, Response, Spinner, next_response, with_connection};
use super::input::{Chunks, Cut, Input};
use super::show;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::framing::{Frame, FramingError, Inbox, Outbox};
use crate::control::protocol::{Command, Published, Rest};
use crate::control::{ATTACH_TIMEOUT, HANDOVER_TIMEOUT};
use crate::control::{Exit, Failure};

pub(super) async fn run(
    location: &Location,
    topic: String,
    input: Input,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut lines = Lines::new(input.spawn());
    // The owner's last report.
    let mut known = Published { topic, ..Published::default() };
    let (mut absent, mut timeout) = (Absent::Create, ATTACH_TIMEOUT);
    let outcome = loop {
        let command = Command::Publish { so_far: known.clone() };
        let mut explained = false;
        let publish = async |connection: &mut Connection| {
            let outcome = exchange(connection, &mut known, &mut lines).await;
            explained = outcome.is_err();
            outcome
        };
        let result =
            with_connection(location, absent, timeout, command, interrupt.clone(), publish).await;
        match result {
            // The owner reported all that it wrote. The next owner, or this process, gets the rest.
            Err(ended) if ended.exit == Exit::Ended => {
                (absent, timeout) = (Absent::Refuse, HANDOVER_TIMEOUT);
            }
            // The takeover or the close failed, but the earlier lines are in the topic.
            Err(failure) if !explained && known.messages > 0 => {
                let message = format!("{failure}; {}", known.remedy(Rest::NotWritten));
                break Err(Failure { message, ..failure });
            }
            outcome => break outcome,
        }
    };
    report(known, outcome, output)
}

/// Sends lines with a command that cannot be resumed.
pub(super) async fn run_once(
    location: &Location,
    command: Command,
    input: Input,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut lines = Lines::new(input.spawn());
    let mut known = Published::default();
    let publish =
        async |connection: &mut Connection| exchange(connection, &mut known, &mut lines).await;
    let result =
        with_connection(location, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, publish);
    let outcome = result.await;
    report(known, outcome, output)
}

/// Reports what was published, and what was not.
fn report(
    mut known: Published,
    outcome: Result<(), Failure>,
    output: &Output,
) -> Result<Health, Failure> {
    known.failed = outcome.as_ref().err().map(|failure| failure.message.clone());
    if outcome.is_err() && !output.json {
        return outcome.map(|()| Health::Healthy);
    }
    let report = serde_json::to_value(&known).expect("a report of text and numbers");
    let printed = show::print(&report, output, show::published);
    outcome?;
    printed.map_err(|failure| Failure {
        message: format!("{failure}; {}", known.durable()),
        ..failure
    })
}

/// Lines that are not known to be durable, and those that are still to be read.
struct Lines {
    /// Sent, or to be sent again. Bounded by the connection's buffers.
    unconfirmed: Mutex<VecDeque<Bytes>>,
    source: Chunks,
    cut: Option<Cut>,
}

impl Lines {
    fn new(source: Chunks) -> Self {
        Self { unconfirmed: Mutex::default(), source, cut: None }
    }
}

/// Sends lines and reads reports concurrently, so that neither side blocks the other.
async fn exchange(
    connection: &mut Connection,
    known: &mut Published,
    lines: &mut Lines,
) -> Result<(), Failure> {
    let Connection { location, inbox, outbox, interrupt, .. } = connection;
    let Lines { unconfirmed, source, cut } = lines;
    let sending = async {
        // If sending fails, the reading half reports the cause.
        let _: Result<(), FramingError> = send(unconfirmed, source, cut, outbox, interrupt).await;
        std::future::pending::<Result<(), Failure>>().await
    };
    let outcome = tokio::select! {
        outcome = read_reports(location, inbox, known, unconfirmed) => outcome,
        never = sending => never,
    };
    let (failure, rest) = match outcome {
        Ok(()) => match cut.take() {
            Some(Cut { failure, rest }) => (failure, rest),
            None => return Ok(()),
        },
        // An owner's own error already says how to resume.
        Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::Gone) => {
            (failure, Rest::InDoubt)
        }
        Err(failure) => return Err(failure),
    };
    Err(Failure { message: format!("{failure}; {}", known.remedy(rest)), ..failure })
}

/// Resends the unconfirmed lines, and then sends the rest of the input.
async fn send(
    unconfirmed: &Mutex<VecDeque<Bytes>>,
    source: &mut Chunks,
    cut: &mut Option<Cut>,
    outbox: &mut Outbox,
    interrupt: &mut Interrupt,
) -> Result<(), FramingError> {
    let again: Vec<_> = unconfirmed.lock().iter().cloned().collect();
    for line in again {
        outbox.feed(Frame::Data(line)).await?;
    }
    outbox.flush().await?;
    while cut.is_none() {
        let chunk = tokio::select! {
            biased;
            // Lines that were already sent are still published.
            () = interrupt.wait() => {
                let failure = Failure::failed("interrupted before the last line");
                // The input may have ended just before the signal.
                let ended = source.is_closed() && source.is_empty();
                *cut = (!ended).then_some(Cut { failure, rest: Rest::NotWritten });
                break;
            }
            chunk = source.recv() => chunk,
        };
        let Some(chunk) = chunk else { break };
        // The whole chunk is recorded before the first await, which a handover may cancel.
        let lines: Vec<_> =
            chunk.into_iter().map_while(|line| line.map_err(|why| *cut = Some(why)).ok()).collect();
        unconfirmed.lock().extend(lines.iter().cloned());
        for line in lines {
            outbox.feed(Frame::Data(line)).await?;
        }
        if source.is_empty() {
            outbox.flush().await?;
        }
    }
    outbox.feed(Frame::End).await?;
    outbox.flush().await
}

/// Reads reports until all sent lines are durable.
async fn read_reports(
    location: &Location,
    inbox: &mut Inbox,
    known: &mut Published,
    unconfirmed: &Mutex<VecDeque<Bytes>>,
) -> Result<(), Failure> {
    let mut update = |report: &Value| {
        let reported = Published::deserialize(report).map_err(Failure::failed)?;
        let durable = reported.messages.saturating_sub(known.messages);
        let mut unconfirmed = unconfirmed.lock();
        let durable =
            usize::try_from(durable).map_or(unconfirmed.len(), |n| n.min(unconfirmed.len()));
        unconfirmed.drain(..durable);
        *known = reported;
        Ok::<_, Failure>(())
    };
    let spinner = Spinner::new();
    loop {
        match next_response(location, inbox).await? {
            Response::Done(report) => return update(&report),
            Response::Progress(progress) => {
                spinner.show(&progress);
                update(&progress)?;
            }
            Response::Data(_) => return Err(Failure::failed("unexpected data frame")),
        }
    }
}
