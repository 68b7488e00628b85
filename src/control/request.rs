//! One command on a connection: it is taken, carried out, and its outcome is told.

use std::convert::Infallible;
use std::time::Duration;

use futures::future;
use serde_json::Value;
use tokio::sync::watch;

use super::framing::{self, Broken, Duplex, Inbox, Outbox};
use super::protocol::{Command, Reply, Request, VERSION, Versioned};
use crate::control::failure::Failure;

/// A command that somebody was told is carried out.
pub(super) struct Taken {
    pub(super) command: Command,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
}

/// Waits for a command, and says that it is taken. None if it was refused, or whoever asked went away.
pub(super) async fn take(
    stream: Box<dyn Duplex>,
    may: impl FnOnce(&Command) -> Result<(), Failure>,
) -> Option<Taken> {
    // Who asked and went away needs no answer.
    let asked = tokio::time::timeout(framing::ANSWER, framing::asked(stream)).await;
    let Ok(Ok((line, inbox, mut outbox))) = asked else { return None };
    match understood(&line).and_then(|command| may(&command).map(|()| command)) {
        Ok(command) => {
            outbox.word(&Reply::Taken).await.ok()?;
            Some(Taken { command, inbox, outbox })
        }
        Err(failure) => {
            tell(&mut outbox, Err(failure)).await;
            None
        }
    }
}

/// Tells what came of a command. There may be nobody any more.
pub(super) async fn tell(outbox: &mut Outbox, outcome: Result<Value, Failure>) {
    let reply = match outcome {
        Ok(value) => Reply::Done(value),
        Err(failure) => Reply::Failed(failure),
    };
    if let Err(too_large @ Broken::TooLarge { .. }) = outbox.word(&reply).await {
        let _ = outbox.word(&Reply::Failed(Failure::failed(too_large))).await;
    }
}

/// Where something that takes long says how far it has come.
pub(super) type HowFar = watch::Sender<Value>;

/// The outcome of looking at something, unless whoever asked does not want it any more.
pub(super) async fn looked<T>(
    inbox: &mut Inbox,
    outbox: &mut Outbox,
    how_far: &HowFar,
    look: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        result = telling(outbox, how_far.subscribe(), Value::clone, look) => result,
        () = inbox.end() => Err(Failure::failed("interrupted before the report was complete")),
    }
}

/// Waits for what takes long, and tells meanwhile how far it has come. It does not wait for whoever is told, and goes on
/// without them. Cancel-safe if the work is: what is told fits into a frame, which is sent whole or not at all.
pub(super) async fn telling<P, T>(
    outbox: &mut Outbox,
    mut progress: watch::Receiver<P>,
    in_words: impl Fn(&P) -> Value,
    work: impl Future<Output = T>,
) -> T {
    let tell = async {
        while progress.changed().await.is_ok() {
            let how_far = in_words(&progress.borrow_and_update());
            if outbox.word(&Reply::Progress(how_far)).await.is_err() {
                break;
            }
            tokio::time::sleep(PROGRESS).await;
        }
        future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        done = work => done,
        never = tell => match never {},
    }
}

/// Between two words on how far a command has come.
pub(super) const PROGRESS: Duration = Duration::from_millis(200);

/// A report as it is told.
pub(super) fn told(report: impl serde::Serialize) -> Result<Value, Failure> {
    Ok(serde_json::to_value(report).expect("reports have no maps with strange keys"))
}

fn understood(line: &[u8]) -> Result<Command, Failure> {
    let garbage = |error: serde_json::Error| {
        Failure::failed(format!("the request is not understood: {error}"))
    };
    let Versioned { georepl } = serde_json::from_slice(line).map_err(garbage)?;
    if georepl > VERSION {
        return Err(Failure::failed(format!(
            "the request has version {georepl}, and the process that holds the region speaks up to \
             version {VERSION}; run that process with the newer program"
        )));
    }
    Ok(serde_json::from_slice::<Request>(line).map_err(garbage)?.command)
}

#[cfg(test)]
mod tests {
    use super::super::protocol::{Digest, OnLedgers};
    use super::*;

    #[test]
    fn requests_of_older_programs_are_understood_and_those_of_newer_ones_refused() {
        let write = |version: u64, more: &str| {
            let command =
                format!(r#"{{"ledger":{{"write":{{"quorums":null,"password":null{more}}}}}}}"#);
            understood(format!(r#"{{"georepl":{version},"command":{command}}}"#).as_bytes())
        };
        let digest = |command| match command {
            Command::Ledger(OnLedgers::Write { digest, .. }) => digest,
            other => panic!("{other:?}"),
        };
        assert_eq!(write(2, "").map(digest), Ok(Digest::Crc32c));
        assert_eq!(write(VERSION, r#","digest":"hmac""#).map(digest), Ok(Digest::Hmac));
        let refused = write(VERSION + 1, "").map(digest).unwrap_err();
        assert!(refused.message.contains("with the newer program"), "{refused}");
    }
}
