//! Both ends of a request for a region's digests over the control socket.

use futures::{StreamExt, TryStreamExt, stream};
use georepl::Error;
use georepl::replicator::Source;
use georepl::replicator::verify::{
    Copied, CopyReader, Item, Scan, VerifyError, decode_copies, encode_copies,
};
use tokio::net::UnixStream;

use super::client::{self, ClientError, Response};
use super::failure::{Exit, Failure};
use super::framing::{Frame, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{Command, Request};
use crate::config::Location;

/// Sends one data frame per batch. The first is empty, and shows that the topic's end is fixed.
pub(super) async fn send(
    owner: &Owner,
    source: Source,
    outbox: &mut Outbox,
) -> Result<(), Failure> {
    let mut copies = owner.region()?.copies(&source).await.map_err(Error::from)?;
    let mut batch = Some(Vec::new());
    while let Some(items) = batch {
        outbox.feed(Frame::Data(encode_copies(&items))).await?;
        outbox.flush().await?;
        batch = tokio::select! {
            biased;
            () = owner.closing() => return Err(owner.shut_down("run the command again")),
            next = copies.try_next() => next.map_err(Error::from)?,
        };
    }
    Ok(())
}

/// Reads the copies in a region that another process owns.
pub(super) async fn request(
    location: &Location,
    stream: UnixStream,
    source: &Source,
) -> Result<Scan<Copied>, VerifyError> {
    let (cluster, topic) = (source.cluster.to_string(), source.topic.to_string());
    let request = Request::new(Command::Copies { cluster, topic });
    let sent = client::send(location, Box::new(stream), &request).await;
    let (mut inbox, outbox) = sent.map_err(|error| interrupted(location, error))?;
    next_copies(location, &mut inbox).await?;
    let state = (location.clone(), inbox, outbox);
    let batches = stream::try_unfold(state, |(location, mut inbox, outbox)| async {
        let batch = next_copies(&location, &mut inbox).await?;
        Ok(batch.map(|batch| (batch, (location, inbox, outbox))))
    });
    Ok(batches.boxed())
}

async fn next_copies(
    location: &Location,
    inbox: &mut Inbox,
) -> Result<Option<Vec<Item<Copied>>>, VerifyError> {
    loop {
        match client::next(inbox).await.map_err(|error| interrupted(location, error))? {
            Response::Data(data) => return decode_copies(&data).map(Some),
            Response::Progress(_) => {}
            Response::Done(_) => return Ok(None),
        }
    }
}

fn interrupted(location: &Location, error: ClientError) -> VerifyError {
    match error {
        ClientError::Failed(failure) if failure.exit != Exit::Unreachable => {
            VerifyError::failed(failure)
        }
        _ => VerifyError::Unreachable(format!("{location}: {error}; run the command again")),
    }
}
