//! The server side of one request: accept it, report progress, and respond.

use std::convert::Infallible;
use std::time::Duration;

use futures::future;
use georepl::Error;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;

use super::failure::Failure;
use super::framing::{self, Duplex, FramingError, Inbox, Outbox};
use super::protocol::{Command, Reply, Request, VERSION, Versioned};

/// The time between two progress reports.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The latest progress of a long operation.
pub(super) type ProgressSender = watch::Sender<Value>;

/// A command that the server has accepted.
pub(super) struct Accepted {
    pub(super) command: Command,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
}

/// Reads a request and accepts it if `ready` allows. `None` if it is refused or the client has left.
pub(super) async fn accept(
    stream: Box<dyn Duplex>,
    ready: impl FnOnce() -> Result<(), Failure>,
) -> Option<Accepted> {
    let read = tokio::time::timeout(framing::HANDSHAKE_TIMEOUT, framing::read_request(stream));
    let Ok(Ok((line, inbox, mut outbox))) = read.await else { return None };
    match parse(&line).and_then(|command| ready().map(|()| command)) {
        Ok(command) => {
            outbox.send(&Reply::Accepted).await.ok()?;
            Some(Accepted { command, inbox, outbox })
        }
        Err(failure) => {
            respond(&mut outbox, Err(failure)).await;
            None
        }
    }
}

/// Sends the final response. The client may have left.
pub(super) async fn respond(outbox: &mut Outbox, outcome: Result<Value, Failure>) {
    let reply = outcome.map_or_else(Reply::Failed, Reply::Done);
    if let Err(too_large @ FramingError::TooLarge { .. }) = outbox.send(&reply).await {
        let _ = outbox.send(&Reply::Failed(Failure::failed(too_large))).await;
    }
}

/// Runs a read-only operation with progress reports, until the client cancels it.
pub(super) async fn cancellable<T: Serialize>(
    inbox: &mut Inbox,
    outbox: &mut Outbox,
    progress: &ProgressSender,
    operation: impl Future<Output = Result<T, Error>>,
) -> Result<Value, Failure> {
    until_cancelled(inbox.end(), outbox, progress, operation).await
}

/// As [`cancellable`], for a command that reads the client's messages itself.
pub(super) async fn until_cancelled<T: Serialize>(
    cancelled: impl Future<Output = ()>,
    outbox: &mut Outbox,
    progress: &ProgressSender,
    operation: impl Future<Output = Result<T, Error>>,
) -> Result<Value, Failure> {
    tokio::select! {
        result = with_progress(outbox, progress.subscribe(), Value::clone, operation) => Ok(report(result?)),
        () = cancelled => Err(Failure::failed("interrupted before the report was complete")),
    }
}

/// Runs `work` and reports its progress. A slow or absent client does not delay the work.
/// Cancel-safe if the work is, because a progress report fits into one frame.
pub(super) async fn with_progress<P, T>(
    outbox: &mut Outbox,
    mut progress: watch::Receiver<P>,
    to_json: impl Fn(&P) -> Value,
    work: impl Future<Output = T>,
) -> T {
    let reporting = async {
        while progress.changed().await.is_ok() {
            let latest = to_json(&progress.borrow_and_update());
            if outbox.send(&Reply::Progress(latest)).await.is_err() {
                break;
            }
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        }
        future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        done = work => done,
        never = reporting => match never {},
    }
}

pub(super) fn report(report: impl Serialize) -> Value {
    serde_json::to_value(report).expect("all maps in reports have string keys")
}

fn parse(line: &[u8]) -> Result<Command, Failure> {
    let invalid = |error: serde_json::Error| Failure::failed(format!("invalid request: {error}"));
    let Versioned { georepl } = serde_json::from_slice(line).map_err(invalid)?;
    if georepl != VERSION {
        return Err(other_version(georepl));
    }
    Ok(serde_json::from_slice::<Request>(line).map_err(invalid)?.command)
}

/// The client may be a daemon too, which replicates to this region.
fn other_version(version: u64) -> Failure {
    let (process, release) = (std::process::id(), env!("CARGO_PKG_VERSION"));
    let remedy = if version > VERSION {
        "restart the daemon or command that owns the region with the newer program".to_owned()
    } else {
        format!("use georepl {release} here too, and restart the daemon if this is one")
    };
    Failure::failed(format!(
        "the request has control protocol version {version}, but the region's owner (process {process}, \
         georepl {release}) has version {VERSION}; {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_of_this_version_are_parsed() {
        let topics =
            |version| parse(format!(r#"{{"georepl":{version},"command":"topics"}}"#).as_bytes());
        assert!(matches!(topics(VERSION), Ok(Command::Topics)));
        for (version, remedy) in [(VERSION - 1, "here too"), (VERSION + 1, "the newer program")] {
            let Failure { message, .. } = topics(version).unwrap_err();
            assert!(
                message.contains("restart the daemon") && message.contains(remedy),
                "{message}"
            );
        }
    }
}
