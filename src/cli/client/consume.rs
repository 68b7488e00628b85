//! Prints the entries of `consume` and `ledger read`.

use std::fmt::Write as _;
use std::io::{self, Write};

use bytes::Bytes;
use futures::FutureExt;
use georepl::Absent;
use georepl::cursor::Position;
use georepl::replicator::message::{Frame, Message};
use serde::Deserialize;
use serde_json::{Value, json};

use super::connection::{Connection, Response, with_connection};
use super::show;
use crate::cli::args::{EntryForm, Output};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::protocol::{Command, ConsumeRequest, Consumed, Start, Until};
use crate::control::{
    ATTACH_TIMEOUT, ConsumedEntry, Exit, Failure, HANDOVER_TIMEOUT, decode_entry, say,
};

/// How an entry is printed.
#[derive(Clone, Copy)]
enum Form {
    /// Its bytes, and a new line.
    Line,
    /// A line for each message of a stored entry.
    Payloads,
    /// Its bytes alone.
    Raw,
    Json,
    /// JSON with the metadata of a stored message.
    Message,
    /// Position, and its bytes in hexadecimal.
    Hexadecimal,
}

/// Prints messages. If the owner exits, it resumes with the next owner or in this process.
pub(super) async fn run(
    location: &Location,
    mut request: ConsumeRequest,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let mut printer = Printer::new(if output.json { Form::Message } else { Form::Payloads });
    let mut timeout = ATTACH_TIMEOUT;
    loop {
        printer.reset();
        let print = async |connection: &mut Connection| printer.print(connection).await;
        let (command, interrupt) = (Command::Consume(request.clone()), interrupt.clone());
        match with_connection(location, Absent::Refuse, timeout, command, interrupt, print).await {
            Err(ended) if printer.can_resume(&ended, &request) => {
                match printer.remainder(request) {
                    Some(rest) => (request, timeout) = (rest, HANDOVER_TIMEOUT),
                    None => return Err(ended),
                }
            }
            Err(failure) => return Err(failure),
            Ok(Printed::All) => return Ok(Health::Healthy),
            Ok(Printed::Some(report)) => {
                let left = Consumed::deserialize(&report).map_err(Failure::failed)?.left;
                return Ok(show::interrupted(left));
            }
        }
    }
}

/// Prints entries as they are stored.
pub(super) async fn run_stored(
    location: &Location,
    command: Command,
    form: EntryForm,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let form = match form {
        EntryForm::Hex => Form::Hexadecimal,
        EntryForm::Text => Form::Line,
        EntryForm::Raw => Form::Raw,
    };
    let mut printer = Printer::new(if output.json { Form::Json } else { form });
    let print = async |connection: &mut Connection| printer.print(connection).await;
    match with_connection(location, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, print)
        .await?
    {
        Printed::All => Ok(Health::Healthy),
        Printed::Some(_) => {
            let entries = printer.entries;
            say(format_args!("interrupted after {entries} entries; there may be more"));
            Ok(Health::Unhealthy)
        }
    }
}

/// Whether there is more than was printed.
enum Printed {
    All,
    /// It was interrupted. The owner's report says what is left.
    Some(Value),
}

struct Printer {
    form: Form,
    /// Entries printed in this connection.
    entries: u64,
    /// The start and size of this connection's range, once the owner has reported them.
    start: Option<Start>,
    wanted: Option<u64>,
    last: Option<Position>,
    /// The entries of the original range that are not printed yet.
    missing: Option<u64>,
    is_trimmed: bool,
}

impl Printer {
    fn new(form: Form) -> Self {
        Self {
            form,
            entries: 0,
            start: None,
            wanted: None,
            last: None,
            missing: None,
            is_trimmed: false,
        }
    }

    fn reset(&mut self) {
        (self.entries, self.start, self.wanted) = (0, None, None);
    }

    /// Whether to continue with the next owner. After a crash it requires progress or `--follow`,
    /// so that a crash loop ends the command.
    fn can_resume(&self, failure: &Failure, request: &ConsumeRequest) -> bool {
        let follows = request.until == Until::Stopped;
        match failure.exit {
            Exit::Ended => true,
            Exit::Gone => self.entries > 0 || (follows && self.start.is_some()),
            Exit::Failed | Exit::Usage | Exit::Unreachable | Exit::Refused => false,
        }
    }

    /// Prints entries until the command ends or standard output is closed.
    async fn print(&mut self, connection: &mut Connection) -> Result<Printed, Failure> {
        let mut out = io::BufWriter::new(io::stdout());
        loop {
            // Flush only when no entry is ready.
            let ready = connection.next().now_or_never();
            let answer = match ready {
                Some(answer) => answer?,
                None => {
                    if let Err(error) = out.flush() {
                        return written(error);
                    }
                    connection.next().await?
                }
            };
            let printed = match answer {
                Response::Data(data) => {
                    let entry = decode_entry(data).map_err(Failure::failed)?;
                    self.entries += 1;
                    self.missing = self.missing.map(|it| it.saturating_sub(1));
                    self.last = Some(entry.position);
                    put(&mut out, &entry, self.form)
                }
                Response::Progress(progress) => {
                    self.start = Start::deserialize(&progress["from"]).ok();
                    self.wanted = progress["wanted"].as_u64();
                    self.missing = self.missing.or(self.wanted);
                    if progress["trimmed"] == true {
                        self.is_trimmed = true;
                        say("warning: retention may have deleted messages before they were read");
                    }
                    Ok(())
                }
                Response::Done(report) => {
                    if let Err(error) = out.flush() {
                        return written(error);
                    }
                    let interrupted = connection.is_interrupted();
                    if !interrupted && self.missing.is_some_and(|it| it > 0 || self.is_trimmed) {
                        return Err(Failure::failed(
                            "the output is incomplete, because the topic was trimmed or deleted during the read",
                        ));
                    }
                    return Ok(if interrupted { Printed::Some(report) } else { Printed::All });
                }
            };
            if let Err(error) = printed {
                return written(error);
            }
        }
    }

    /// The request for the rest of the original range. `None` if `latest` was not resolved yet.
    fn remainder(&self, request: ConsumeRequest) -> Option<ConsumeRequest> {
        let ConsumeRequest { topic, from, count, until } = request;
        let from = match (self.last, from) {
            (Some(last), _) => Start::after(last),
            (None, from) => match self.start.unwrap_or(from) {
                Start::Latest => return None,
                from => from,
            },
        };
        let wanted = self.wanted.filter(|_| until == Until::End);
        let count = wanted.into_iter().chain(count).min();
        let count = count.map(|count| count.saturating_sub(self.entries));
        Some(ConsumeRequest { topic, from, count, until })
    }
}

/// A closed pipe is a normal end.
fn written(error: io::Error) -> Result<Printed, Failure> {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(Printed::All),
        _ => Err(Failure::failed(format!("cannot write the entries: {error}"))),
    }
}

fn put(out: &mut impl Write, entry: &ConsumedEntry, form: Form) -> io::Result<()> {
    let ConsumedEntry { position, payload } = entry;
    match form {
        Form::Line => {
            out.write_all(payload)?;
            out.write_all(b"\n")
        }
        Form::Payloads => payloads(payload).iter().try_for_each(|payload| {
            out.write_all(payload)?;
            out.write_all(b"\n")
        }),
        Form::Raw => out.write_all(payload),
        Form::Json | Form::Message => {
            let message = matches!(form, Form::Message).then(|| describe(payload)).flatten();
            let mut entry = message.unwrap_or_else(|| with_bytes(json!({}), "payload", payload));
            entry["position"] = position.to_string().into();
            writeln!(out, "{entry}")
        }
        Form::Hexadecimal => writeln!(out, "{position} {}", hexadecimal(payload)),
    }
}

/// An entry that cannot be unpacked, such as a compressed one, has one payload as it is stored.
fn payloads(entry: &Bytes) -> Vec<Bytes> {
    match Message::decode(entry.clone()) {
        Ok(messages) => messages.into_iter().map(|message| message.payload).collect(),
        Err(_) => {
            vec![Frame::parse(entry.clone()).map_or_else(|_| entry.clone(), |it| it.payload())]
        }
    }
}

/// `None` if the entry is no message.
fn describe(entry: &Bytes) -> Option<Value> {
    let content = |message: &Message| {
        let mut fields = json!({ "properties": message.properties });
        if let Some(time) = message.event_time_ms {
            fields["event_time"] = time.into();
        }
        let fields = message.key.iter().fold(fields, |fields, key| with_bytes(fields, "key", key));
        with_bytes(fields, "payload", &message.payload)
    };
    let frame = Frame::parse(entry.clone()).ok()?;
    let Ok(metadata) = frame.metadata() else {
        return Some(with_bytes(json!({}), "payload", &frame.payload()));
    };
    let mut fields = match Message::decode(entry.clone()).as_deref() {
        Ok([message]) if metadata.num_messages_in_batch.is_none() => content(message),
        Ok(batch) => json!({ "messages": Value::from_iter(batch.iter().map(content)) }),
        Err(error) => json!({ "error": error.to_string() }),
    };
    fields["publish_time"] = metadata.publish_time.into();
    fields["origin"] = metadata.replicated_from.into();
    fields["source_position"] =
        frame.facts().ok().and_then(|it| it.source_position()).map(|it| it.to_string()).into();
    Some(with_bytes(fields, "payload", &frame.payload()))
}

/// Bytes that are not UTF-8 are printed in hexadecimal.
fn with_bytes(mut fields: Value, name: &str, bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => fields[name] = text.into(),
        Err(_) => fields[format!("{name}_hex")] = hexadecimal(bytes).into(),
    }
    fields
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string takes any text");
        text
    })
}
