//! Sends a request to a region's owner process, and decodes its responses.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::failure::Failure;
use super::framing::{self, Duplex, Frame, FramingError, HANDSHAKE_TIMEOUT, Inbox, Outbox};
use super::protocol::{Command, Reply, Request};
use crate::config::Location;

/// What the owner sends while it runs a command.
pub(crate) enum Response {
    Data(Bytes),
    Progress(Value),
    Done(Value),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The command has failed, or the owner does not respond.
    #[error("{0}")]
    Failed(Failure),
    #[error("the owner process exited unexpectedly")]
    Exited,
    #[error(transparent)]
    Framing(#[from] FramingError),
}

/// Returns when the owner has accepted the request.
pub(crate) async fn send(
    location: &Location,
    stream: Box<dyn Duplex>,
    request: &Request,
) -> Result<(Inbox, Outbox), ClientError> {
    let handshake = async {
        let (mut inbox, outbox) = framing::send_request(stream, request).await?;
        match next_json(&mut inbox).await? {
            Reply::Accepted => Ok((inbox, outbox)),
            Reply::Failed(failure) => Err(ClientError::Failed(failure)),
            Reply::Progress(_) | Reply::Done(_) => Err(unexpected()),
        }
    };
    let accepted = timeout(HANDSHAKE_TIMEOUT, handshake).await;
    accepted.map_err(|_| ClientError::Failed(framing::timed_out(location)))?
}

/// Cancel-safe.
pub(crate) async fn next(inbox: &mut Inbox) -> Result<Response, ClientError> {
    match inbox.next().await? {
        Some(Frame::Data(data)) => Ok(Response::Data(data)),
        Some(Frame::Json(message)) => match framing::parse(&message)? {
            Reply::Progress(progress) => Ok(Response::Progress(progress)),
            Reply::Done(report) => Ok(Response::Done(report)),
            Reply::Failed(failure) => Err(ClientError::Failed(failure)),
            Reply::Accepted => Err(unexpected()),
        },
        Some(Frame::End) | None => Err(ClientError::Exited),
    }
}

pub(super) async fn next_json<T: DeserializeOwned>(inbox: &mut Inbox) -> Result<T, ClientError> {
    match inbox.next().await? {
        Some(Frame::Json(message)) => Ok(framing::parse(&message)?),
        Some(Frame::Data(_)) => Err(unexpected()),
        Some(Frame::End) | None => Err(ClientError::Exited),
    }
}

/// Sends a command that has a quick response. `None` if the owner is exiting.
pub(super) async fn ask<T: DeserializeOwned>(
    location: &Location,
    stream: UnixStream,
    command: Command,
) -> Result<Option<T>, Failure> {
    let response = async {
        let (mut inbox, _outbox) = send(location, Box::new(stream), &Request::new(command)).await?;
        loop {
            if let Response::Done(report) = next(&mut inbox).await? {
                return Ok(report);
            }
        }
    };
    match timeout(HANDSHAKE_TIMEOUT, response).await.map_err(|_| framing::timed_out(location))? {
        Ok(report) => serde_json::from_value(report).map(Some).map_err(Failure::failed),
        Err(ClientError::Exited | ClientError::Framing(FramingError::Connection(_))) => Ok(None),
        Err(ClientError::Framing(error)) => Err(error.into()),
        Err(ClientError::Failed(failure)) => Err(failure),
    }
}

fn unexpected() -> ClientError {
    FramingError::Invalid("unexpected response".into()).into()
}
