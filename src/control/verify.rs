//! The `verify` command, and both ends of a request for digests over the control socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use georepl::manager::NameMap;
use georepl::replicator::Source;
use georepl::replicator::verify::{
    Copied, CopyReader, Item, Scan, VerifyError, decode_copies, encode_copies,
};
use georepl::{Absent, Error, ErrorKind, Region};
use serde_json::{Value, json};

use super::attach::{ATTACH_TIMEOUT, Attached, connect_or_open, identify};
use super::failure::{Exit, Failure};
use super::framing::{self, Frame, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{Command, Purpose, Reply, Request, Verified, VerifiedTopic};
use super::request::{ProgressSender, cancellable};
use super::socket;
use crate::config::{Location, Remote};

/// Each comparison has its own window of entries in memory.
const CONCURRENT_TOPICS: usize = 4;
/// The number of entries between two progress updates.
const PROGRESS_ENTRIES: u64 = 10_000;

/// The remote, and the region that this process has opened for it.
struct Target {
    name: Arc<str>,
    reader: Arc<dyn CopyReader>,
    opened: Option<Arc<Owner>>,
}

pub(super) async fn run(
    owner: &Owner,
    (to, names, topics): (Remote, NameMap, Vec<String>),
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Value, Failure> {
    let topics = if topics.is_empty() { owner.admin.topics().await? } else { topics };
    let topics = owner.admin.partitions_of(&topics).await?;
    let renamed: Vec<_> = topics.iter().map(|topic| names.apply(topic)).collect();
    let mut target = Box::pin(Target::connect(owner, &to, &renamed)).await?;
    target.reader = names.copies(target.reader);
    let progress = ProgressSender::default();
    let verification = Box::pin(verify(owner, &target, topics, &progress));
    let outcome = tokio::select! {
        outcome = cancellable(inbox, outbox, &progress, verification) => outcome,
        () = owner.closing() => Err(owner.shut_down("run the command again")),
    };
    if let Some(opened) = target.opened {
        Box::pin(opened.close()).await?;
    }
    outcome
}

/// A topic that fails does not affect the others, unless the remote is unreachable.
async fn verify(
    owner: &Owner,
    Target { name, reader, .. }: &Target,
    topics: Vec<String>,
    progress: &ProgressSender,
) -> Result<Verified, Error> {
    owner.admin.manager().check_remote_name(name)?;
    let (total, done, compared) = (topics.len(), AtomicU64::new(0), AtomicU64::new(0));
    let count = |counter: &AtomicU64, step: u64| {
        if (counter.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(step) {
            progress.send_replace(json!({ "compared": compared, "verified": done, "of": total }));
        }
    };
    let (count, done, compared) = (&count, &done, &compared);
    let verify = |topic: String| async move {
        let on_entry = || count(compared, PROGRESS_ENTRIES);
        let (report, error) = match owner.admin.verify(&topic, name, &**reader, on_entry).await {
            Ok(report) => (Some(report), None),
            Err(error) if total == 1 || error.kind() == ErrorKind::Unreachable => {
                return Err(error);
            }
            Err(error) => (None, Some(error.to_string())),
        };
        count(done, 1);
        Ok(VerifiedTopic { topic, report, error })
    };
    let topics = stream::iter(topics).map(verify).buffered(CONCURRENT_TOPICS).try_collect().await?;
    Ok(Verified { from: owner.region().name().to_string(), to: name.to_string(), topics })
}

impl Target {
    async fn connect(owner: &Owner, to: &Remote, topics: &[String]) -> Result<Self, Failure> {
        let target = |name, reader| Self { name, reader, opened: None };
        match to {
            Remote::Peer(address) => {
                let client = address.client()?;
                let name = client.name(owner.region().name()).await.map_err(Error::from)?;
                Ok(target(name, Arc::new(client)))
            }
            Remote::Pulsar(address) => {
                let client = address.remote(None)?;
                client.log_in().await.map_err(Error::from)?;
                let mut name = address.name().map(Arc::from);
                // Asking through a topic that does not exist would create it.
                for topic in topics {
                    if name.is_none() && client.look_up(topic).await == Ok(true) {
                        name = Some(client.name(topic).await.map_err(Error::from)?);
                    }
                }
                let url = address.url();
                let unnamed = || {
                    Failure::failed(format!(
                        "{url} has none of the topics; add #CLUSTER to its address"
                    ))
                };
                Ok(target(name.ok_or_else(unnamed)?, Arc::new(client)))
            }
            Remote::Region(location) => {
                let (builder, purpose) =
                    (Region::builder().absent(Absent::Refuse), Purpose::Command);
                match connect_or_open(location, builder, ATTACH_TIMEOUT, purpose, owner.handler)
                    .await?
                {
                    Attached::Local(opened) => {
                        let region = opened.region().clone();
                        Ok(Self {
                            name: region.name().clone(),
                            reader: region,
                            opened: Some(opened),
                        })
                    }
                    Attached::Remote(stream) => {
                        let gone = || Failure::new(Exit::Unreachable, exited(location));
                        let name = identify(location, stream).await?.ok_or_else(gone)?.region;
                        Ok(target(name.into(), Arc::new(OwnedElsewhere(location.clone()))))
                    }
                }
            }
        }
    }
}

fn exited(location: &Location) -> String {
    format!("the owner process of {location} exited; run the command again")
}

/// Sends one data frame per batch. The first is empty, and shows that the topic's end is fixed.
pub(super) async fn send_copies(
    owner: &Owner,
    source: Source,
    outbox: &mut Outbox,
) -> Result<(), Failure> {
    let mut copies = owner.region().copies(&source).await.map_err(Error::from)?;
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

/// A region that another process owns.
struct OwnedElsewhere(Location);

#[async_trait]
impl CopyReader for OwnedElsewhere {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        let stream =
            socket::connect(&self.0.socket_directory()).await.map_err(VerifyError::failed)?;
        let stream = stream.ok_or_else(|| VerifyError::Unreachable(exited(&self.0)))?;
        let (cluster, topic) = (source.cluster.to_string(), source.topic.to_string());
        let request = Request::new(Command::Copies { cluster, topic });
        let sent = framing::send_request(Box::new(stream), &request).await;
        let (mut inbox, outbox) = sent.map_err(VerifyError::failed)?;
        next_copies(&self.0, &mut inbox).await?;
        let state = (self.0.clone(), inbox, outbox);
        let batches = stream::try_unfold(state, |(location, mut inbox, outbox)| async {
            let batch = next_copies(&location, &mut inbox).await?;
            Ok(batch.map(|batch| (batch, (location, inbox, outbox))))
        });
        Ok(batches.boxed())
    }
}

async fn next_copies(
    location: &Location,
    inbox: &mut Inbox,
) -> Result<Option<Vec<Item<Copied>>>, VerifyError> {
    loop {
        match inbox.next().await {
            Ok(Some(Frame::Data(data))) => return decode_copies(&data).map(Some),
            Ok(Some(Frame::Json(message))) => {
                match framing::parse(&message).map_err(VerifyError::failed)? {
                    Reply::Accepted | Reply::Progress(_) => {}
                    Reply::Done(_) => return Ok(None),
                    Reply::Failed(failure) => return Err(VerifyError::failed(failure)),
                }
            }
            Ok(Some(Frame::End) | None) | Err(_) => {
                return Err(VerifyError::Unreachable(exited(location)));
            }
        }
    }
}
