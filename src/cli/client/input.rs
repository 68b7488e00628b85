//! Splits the input of `publish` and `ledger write` into lines.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::control::protocol::Rest;
use crate::control::{Failure, say};
use crate::control::{LINE_BYTES_MAX, too_long};

const READ_BYTES: usize = 256 << 10;
const READ_AHEAD_CHUNKS: usize = 4;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Why the input stopped before its last line.
pub(super) struct Cut {
    pub(super) failure: Failure,
    pub(super) rest: Rest,
}

/// Lines in input order. Only the very last can be a [`Cut`].
pub(super) type Chunks = mpsc::Receiver<Vec<Result<Bytes, Cut>>>;

/// A file or standard input.
pub(super) struct Input {
    name: String,
    reader: BufReader<Box<dyn Read + Send>>,
    /// Whether to strip a byte order mark and the `\r` of CRLF line endings.
    text: bool,
    warned: bool,
}

impl Input {
    pub(super) fn open(path: &Path, text: bool) -> Result<Self, Failure> {
        let (name, reader): (_, Box<dyn Read + Send>) = if path == Path::new("-") {
            ("standard input".to_owned(), Box::new(io::stdin()))
        } else {
            let name = path.display().to_string();
            let file = File::open(path).map_err(|error| unreadable(&name, error).failure)?;
            (name, Box::new(file))
        };
        Ok(Self { name, reader: BufReader::with_capacity(READ_BYTES, reader), text, warned: false })
    }

    /// Reads on a detached thread, because a read from a terminal cannot be cancelled.
    ///
    /// It sends chunks of lines. A chunk ends where the next line would need another read, which may block.
    pub(super) fn spawn(mut self) -> Chunks {
        let (sender, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        std::thread::spawn(move || {
            let mut chunk = Vec::new();
            for number in 1_u64.. {
                let Some(line) = self.next_line(number).transpose() else { return };
                let failed = line.is_err();
                chunk.push(line);
                if !failed && self.reader.buffer().contains(&b'\n') {
                    continue;
                }
                if sender.blocking_send(std::mem::take(&mut chunk)).is_err() || failed {
                    return;
                }
            }
        });
        receiver
    }

    fn next_line(&mut self, number: u64) -> Result<Option<Bytes>, Cut> {
        let mut line = Vec::new();
        let stripped_max = if self.text { UTF8_BOM.len() + "\r\n".len() } else { "\n".len() };
        let mut reader = self.reader.by_ref().take((LINE_BYTES_MAX + stripped_max) as u64);
        reader.read_until(b'\n', &mut line).map_err(|error| unreadable(&self.name, error))?;
        if number == 1 {
            self.check_encoding(&mut line)?;
        }
        if line.is_empty() {
            return Ok(None);
        }
        line.pop_if(|byte| *byte == b'\n');
        if self.text {
            line.pop_if(|byte| *byte == b'\r');
        } else if line.ends_with(b"\r") {
            self.warn_once(
                r"has CRLF line endings; the \r stays in each payload (--text strips it)",
            );
        }
        if line.len() > LINE_BYTES_MAX {
            let failure = Failure::failed(too_long(number, &self.name));
            return Err(Cut { failure, rest: Rest::TooLong(number) });
        }
        Ok(Some(line.into()))
    }

    fn check_encoding(&mut self, first_line: &mut Vec<u8>) -> Result<(), Cut> {
        let unsupported = match &first_line[..] {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                Some("starts with a UTF-16 byte order mark; convert text to UTF-8 first")
            }
            [before @ .., last] if *last != b'\n' && before.contains(&b'\r') => {
                Some("has CR but no LF, so it is one line; convert line endings to LF first")
            }
            _ => None,
        };
        match unsupported {
            Some(why) if self.text => return Err(unreadable(&self.name, format!("it {why}"))),
            Some(why) => self.warn_once(why),
            None if !first_line.starts_with(UTF8_BOM) => {}
            None if self.text => drop(first_line.drain(..UTF8_BOM.len())),
            None => self.warn_once(
                "starts with a byte order mark (BOM); it stays in the payload, as does the \\r of \
                 CRLF line endings (--text strips both)",
            ),
        }
        Ok(())
    }

    fn warn_once(&mut self, finding: &str) {
        if !std::mem::replace(&mut self.warned, true) {
            say(format_args!("warning: {} {finding}", self.name));
        }
    }
}

fn unreadable(name: &str, reason: impl std::fmt::Display) -> Cut {
    let failure = Failure::failed(format!("cannot read {name}: {reason}"));
    Cut { failure, rest: Rest::NotWritten }
}
