//! Lines on their way to a topic.

use std::collections::VecDeque;

use bytes::Bytes;
use georepl::Absent;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::mpsc;

use super::connection::{Answer, Progress, Talk, answer, ask};
use super::input::{Cut, Input};
use super::{Health, show, shown};
use crate::cli::args::Output;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::framing::{Broken, Frame, Inbox, Outbox};
use crate::control::protocol::{Command, Published, Rest};
use crate::control::{ENDING, PATIENCE};
use crate::control::{Exit, Failure};

pub(super) async fn run(
    location: &Location,
    topic: String,
    input: Input,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut lines = Lines::new(input.spawn());
    // As far as the other side has told, for when it tells no more.
    let mut known = Published { topic, ..Published::default() };
    let (mut absent, mut patience) = (Absent::Create, PATIENCE);
    let outcome = loop {
        let command = Command::Publish { so_far: known.clone() };
        let mut told = false;
        let publish = async |talk: &mut Talk| {
            let outcome = published(talk, &mut known, &mut lines).await;
            told = outcome.is_err();
            outcome
        };
        let asked = ask(location, absent, patience, command, interrupt.clone(), publish).await;
        match asked {
            // It has told of all that it wrote. The rest is for whoever holds the region next, or for this process.
            Err(ended) if ended.exit == Exit::Ended => {
                (absent, patience) = (Absent::Refuse, ENDING);
            }
            // The region was not taken over, or not closed: what was written is in the topic all the same.
            Err(failure) if !told && known.messages > 0 => {
                let message = format!("{failure}; {}", known.then(Rest::NotWritten));
                break Err(Failure { message, ..failure });
            }
            outcome => break outcome,
        }
    };
    report(known, outcome, output)
}

/// Sends lines with a command that is not carried out a second time.
pub(super) async fn run_once(
    location: &Location,
    command: Command,
    input: Input,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut lines = Lines::new(input.spawn());
    let mut known = Published::default();
    let publish = async |talk: &mut Talk| published(talk, &mut known, &mut lines).await;
    let asked = ask(location, Absent::Refuse, PATIENCE, command, interrupt, publish);
    let outcome = asked.await;
    report(known, outcome, output)
}

/// Says what was published, and what was not.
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
    let shown = shown(&report, output, show::published);
    outcome?;
    shown.map_err(|failure| Failure {
        message: format!("{failure}; {}", known.durable()),
        ..failure
    })
}

/// Lines that are not known to be durable, and those that are still to be read.
struct Lines {
    /// Sent, or to be sent again. As many as fit between here and there.
    unanswered: Mutex<VecDeque<Bytes>>,
    source: mpsc::Receiver<Result<Bytes, Cut>>,
    cut: Option<Cut>,
}

impl Lines {
    fn new(source: mpsc::Receiver<Result<Bytes, Cut>>) -> Self {
        Self { unanswered: Mutex::default(), source, cut: None }
    }
}

/// Sends lines and learns which are durable, both at once, so that neither side waits for the other to read.
async fn published(
    talk: &mut Talk,
    known: &mut Published,
    lines: &mut Lines,
) -> Result<(), Failure> {
    let Talk { location, inbox, outbox, interrupt, .. } = talk;
    let Lines { unanswered, source, cut } = lines;
    let sending = async {
        // If it fails, what comes back says why, or that nothing will.
        let _: Result<(), Broken> = send(unanswered, source, cut, outbox, interrupt).await;
        std::future::pending::<Result<(), Failure>>().await
    };
    let outcome = tokio::select! {
        outcome = learn(location, inbox, known, unanswered) => outcome,
        never = sending => never,
    };
    let (failure, rest) = match outcome {
        Ok(()) => match cut.take() {
            Some(Cut { failure, rest }) => (failure, rest),
            None => return Ok(()),
        },
        // It has said itself how to go on, unless it has gone without a word.
        Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::Gone) => {
            (failure, Rest::InDoubt)
        }
        Err(failure) => return Err(failure),
    };
    Err(Failure { message: format!("{failure}; {}", known.then(rest)), ..failure })
}

/// Sends what was not answered once more, and then what there is to read.
async fn send(
    unanswered: &Mutex<VecDeque<Bytes>>,
    source: &mut mpsc::Receiver<Result<Bytes, Cut>>,
    cut: &mut Option<Cut>,
    outbox: &mut Outbox,
    interrupt: &mut Interrupt,
) -> Result<(), Broken> {
    let again: Vec<_> = unanswered.lock().iter().cloned().collect();
    for line in again {
        outbox.feed(Frame::Data(line)).await?;
    }
    outbox.flush().await?;
    while cut.is_none() {
        let line = tokio::select! {
            biased;
            // What was read before is published; what comes later is not read.
            () = interrupt.wait() => {
                let failure = Failure::failed("interrupted before the last line");
                // All of them were taken, and their end was not seen yet.
                let ended = source.is_closed() && source.is_empty();
                *cut = (!ended).then_some(Cut { failure, rest: Rest::NotWritten });
                break;
            }
            line = source.recv() => line,
        };
        match line {
            Some(Ok(line)) => {
                unanswered.lock().push_back(line.clone());
                outbox.feed(Frame::Data(line)).await?;
            }
            Some(Err(why)) => *cut = Some(why),
            None => break,
        }
        if source.is_empty() {
            outbox.flush().await?;
        }
    }
    outbox.feed(Frame::End).await?;
    outbox.flush().await
}

/// Learns what is durable, until all is that was sent.
async fn learn(
    location: &Location,
    inbox: &mut Inbox,
    known: &mut Published,
    unanswered: &Mutex<VecDeque<Bytes>>,
) -> Result<(), Failure> {
    let mut note = |report: &Value| {
        let told = Published::deserialize(report).map_err(Failure::failed)?;
        let durable = told.messages.saturating_sub(known.messages);
        let mut unanswered = unanswered.lock();
        let durable =
            usize::try_from(durable).map_or(unanswered.len(), |n| n.min(unanswered.len()));
        unanswered.drain(..durable);
        *known = told;
        Ok::<_, Failure>(())
    };
    let progress = Progress::new();
    loop {
        match answer(location, inbox).await? {
            Answer::Done(report) => return note(&report),
            Answer::Progress(how_far) => {
                progress.show(&how_far);
                note(&how_far)?;
            }
            Answer::Data(_) => return Err(Failure::failed("data where none was asked for")),
        }
    }
}
