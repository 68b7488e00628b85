//! The `publish` command.

use std::mem;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use georepl::cursor::Position;
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::{EmbeddedTopics, PublishError};

use super::failure::Failure;
use super::framing::{FramingError, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{Published, Reply, Rest};
use super::request::report;

/// Publishes the client's messages and adds them to `published`. It reports a batch once it is durable.
///
/// A full batch does not wait for the previous one, so the bookies have work when they finish a commit.
pub(super) async fn run(
    owner: &Owner,
    published: Published,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Published, Failure> {
    let mut progress = Progress { owner, outbox, published };
    tokio::select! {
        appended = append_all(&mut progress, inbox) => appended.map(|()| progress.published),
        failure = owner.metadata_fails() => Err(progress.with_remedy(failure, Rest::InDoubt)),
    }
}

async fn append_all(progress: &mut Progress<'_>, inbox: &mut Inbox) -> Result<(), Failure> {
    // Created with the first message, so that invalid input leaves no topic behind.
    let (mut topic, name, owner) = (None, progress.published.topic.clone(), progress.owner);
    let mut next = Batch::starting_at(progress.published.messages);
    let mut in_flight: Option<(Append, usize)> = None;
    loop {
        if let Some((append, bytes)) = &mut in_flight {
            let is_closing = owner.closing().now_or_never().is_some();
            tokio::select! {
                biased;
                appended = append => {
                    progress.record(appended, *bytes).await?;
                    in_flight = None;
                    continue;
                }
                () = next.fill(inbox), if !is_closing => {}
            }
        } else {
            tokio::select! {
                () = next.wait(inbox) => {}
                () = owner.closing() => {
                    return Err(owner.shut_down(progress.published.remedy(Rest::NotWritten)));
                }
            }
            // Batch what has already arrived, without waiting.
            next.fill(inbox).now_or_never();
        }
        let (frames, bytes) = next.take();
        let enqueue = async {
            if frames.is_empty() {
                return Ok(None);
            }
            owner.writable()?;
            let topic = match &topic {
                Some(topic) => topic,
                None => topic.insert(owner.region()?.topic(&name).await.map_err(Failure::failed)?),
            };
            Ok(Some(topic.enqueue_batch(frames).await))
        };
        let previous = async {
            let Some((mut append, bytes)) = in_flight.take() else { return Ok(()) };
            let appended = tokio::select! {
                biased;
                appended = &mut append => appended,
                () = next.fill(inbox) => append.await,
            };
            progress.record(appended, bytes).await
        };
        // If the previous batch fails, this cancels `enqueue`, so nothing is written after it.
        match tokio::try_join!(previous, enqueue.map(Ok))?.1 {
            Ok(Some(Ok(append))) => in_flight = Some((Box::pin(append), bytes)),
            Ok(Some(Err(error))) => return Err(progress.append_failure(&error)),
            Ok(None) => return next.end.unwrap_or(Ok(())).map_err(Failure::failed),
            Err(failure) => return Err(progress.with_remedy(failure, Rest::NotWritten)),
        }
    }
}

type Append = BoxFuture<'static, Result<Vec<Position>, PublishError>>;

/// What is durable, and the client that is told.
struct Progress<'a> {
    owner: &'a Owner,
    outbox: &'a mut Outbox,
    published: Published,
}

impl Progress<'_> {
    async fn record(
        &mut self,
        appended: Result<Vec<Position>, PublishError>,
        bytes: usize,
    ) -> Result<(), Failure> {
        let positions = appended.map_err(|error| self.append_failure(&error))?;
        let published = &mut self.published;
        published.messages += positions.len() as u64;
        published.bytes += bytes as u64;
        published.first.get_or_insert_with(|| positions[0].to_string());
        published.last = positions.last().map(ToString::to_string);
        Ok(self.outbox.send(&Reply::Progress(report(&*published))).await?)
    }

    fn append_failure(&self, error: &PublishError) -> Failure {
        // If the directory has vanished, the bookies report only that they failed.
        match self.owner.writable() {
            Ok(()) => failure(&self.published, error),
            Err(misplaced) => self.with_remedy(misplaced, Rest::InDoubt),
        }
    }

    fn with_remedy(&self, failure: Failure, rest: Rest) -> Failure {
        Failure { message: format!("{failure}; {}", self.published.remedy(rest)), ..failure }
    }
}

/// Messages that were received and not appended yet.
struct Batch {
    frames: Vec<Bytes>,
    /// The size of their payloads.
    bytes: usize,
    next_number: u64,
    /// How the input ended.
    end: Option<Result<(), FramingError>>,
}

impl Batch {
    const fn starting_at(next_number: u64) -> Self {
        Self { frames: Vec::new(), bytes: 0, next_number, end: None }
    }

    /// Waits until the batch has a message or the input ends. Cancel-safe.
    async fn wait(&mut self, inbox: &mut Inbox) {
        if self.frames.is_empty() && self.end.is_none() {
            self.receive(inbox).await;
        }
    }

    async fn receive(&mut self, inbox: &mut Inbox) {
        match inbox.data().await {
            Ok(Some(message)) => {
                self.frames.push(frame(self.next_number, &message));
                self.bytes += message.len();
                self.next_number += 1;
            }
            end => self.end = Some(end.map(drop)),
        }
    }

    /// Receives until the batch is full or the input ends. Cancel-safe.
    async fn fill(&mut self, inbox: &mut Inbox) {
        while self.end.is_none()
            && self.frames.len() < BATCH_ENTRIES_MAX
            && self.bytes < BATCH_BYTES
        {
            self.receive(inbox).await;
        }
    }

    fn take(&mut self) -> (Vec<Bytes>, usize) {
        (mem::take(&mut self.frames), mem::take(&mut self.bytes))
    }
}

/// The error, with advice on how to resume.
fn failure(published: &Published, error: &PublishError) -> Failure {
    let (what, rest) = match error {
        PublishError::TooLarge { index, .. } => {
            let line = published.messages + *index as u64 + 1;
            (too_long(line, "the input"), Rest::TooLong(line))
        }
        PublishError::Append(append) if !append.outcome_known() => {
            (error.to_string(), Rest::InDoubt)
        }
        PublishError::Append(_) | PublishError::Frame { .. } => {
            (error.to_string(), Rest::NotWritten)
        }
    };
    Failure::failed(format!("{what}; {}", published.remedy(rest)))
}

/// The error for a line over the size limit.
pub(crate) fn too_long(line: u64, of: &str) -> String {
    format!("line {line} of {of} is longer than the largest message, {LINE_BYTES_MAX} bytes")
}

fn frame(number: u64, payload: &Bytes) -> Bytes {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let metadata = MessageMetadata {
        producer_name: "georepl-publish".to_owned(),
        sequence_id: number,
        publish_time: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        ..MessageMetadata::default()
    };
    compose(&metadata, payload)
}

/// The largest line that a topic accepts once [`frame`] has added the header.
pub(crate) const LINE_BYTES_MAX: usize = (5 << 20) - (32 << 10) - HEAD_BYTES_MAX;
/// The largest header that [`frame`] adds.
const HEAD_BYTES_MAX: usize = 64;
/// Enough to amortize the syncs of an append.
const BATCH_ENTRIES_MAX: usize = 10_000;
/// A batch is complete with the message that reaches this.
const BATCH_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use georepl::replicator::EmbeddedTopicConfig;

    use super::*;

    #[test]
    fn largest_line_is_a_message_that_a_topic_takes_whatever_its_number() {
        let bytes_max = EmbeddedTopicConfig::default().frame_bytes_max;
        let line = Bytes::from(vec![0; LINE_BYTES_MAX]);
        for number in [0, 127, 128, u64::MAX] {
            assert!(frame(number, &line).len() <= bytes_max, "{number}");
        }
        assert_eq!(LINE_BYTES_MAX + HEAD_BYTES_MAX, bytes_max);
    }

    #[test]
    fn oversized_line_is_named_with_the_line_to_resume_at() {
        let at = |messages, index| {
            let last = (messages > 0).then(|| "0:1".to_owned());
            let published = Published { messages, last, ..Published::default() };
            let error = PublishError::TooLarge { index, bytes: 6 << 20, bytes_max: 5 << 20 };
            failure(&published, &error).message
        };
        assert!(at(0, 0).starts_with("line 1 of the input is longer than the largest message, "));
        assert!(
            at(0, 0)
                .ends_with("; no line was published; split or remove line 1, and resume at line 1")
        );
        assert!(at(2, 5).starts_with("line 8 of the input "));
        assert!(
            at(2, 5).ends_with("the last at 0:1; split or remove line 8, and resume at line 3")
        );
    }
}
