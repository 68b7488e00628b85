//! Finds the messages that a Pulsar remote has already, before a restore or a migration repeats them.
//!
//! Pulsar keeps no watermark, so only its topic's content can show that.

use futures::TryStreamExt;
use futures::stream::BoxStream;
use georepl_cursor::{Place, Position};
use georepl_replicator::pulsar::__private::scan_from;
use georepl_replicator::pulsar::{PulsarError, PulsarRemote, Remedy, ServerError};
use georepl_replicator::verify::{ContentIndex, Digest, Scan, Search, Stored, Unsearched};

use crate::error::Error;
use crate::manager::job::Job;
use crate::source::pulsar::ORIGIN;

/// The first messages of each side that are looked for in the whole other side. Two topics with
/// the same order overlap at the start of one of them.
const SAMPLE: usize = 1 << 16;

/// A topic's messages in their order.
pub(crate) type Digests = BoxStream<'static, Result<(Position, Digest), Error>>;

/// An attempt to read a remote's topic.
pub(crate) enum Reading {
    Open(Scan<Stored>),
    NoTopic,
    /// The role or a policy allows no reader.
    Refused,
}

impl Reading {
    /// It does not create the topic.
    pub(crate) async fn open(client: &PulsarRemote, topic: &str) -> Result<Self, Error> {
        Self::open_at(client, topic, ORIGIN).await
    }

    /// The same, for the entries after a place.
    pub(crate) async fn open_at(
        client: &PulsarRemote,
        topic: &str,
        from: Place,
    ) -> Result<Self, Error> {
        match client.has_topic(topic).await {
            Ok(true) => Self::of(Box::pin(scan_from(client, topic, from)).await),
            Ok(false) => Ok(Self::NoTopic),
            Err(error) => Self::of(Err(error)),
        }
    }

    pub(crate) fn of(opened: Result<Scan<Stored>, PulsarError>) -> Result<Self, Error> {
        match opened {
            Ok(scan) => Ok(Self::Open(scan)),
            Err(error) if error.is(ServerError::TopicNotFound) => Ok(Self::NoTopic),
            // The topic allows no further consumer.
            Err(error) if error.is(ServerError::ConsumerBusy) => Ok(Self::Refused),
            // These may pass, as while a broker unloads the topic.
            Err(error)
                if error.is(ServerError::MetadataError) || error.remedy() == Remedy::Reconnect =>
            {
                Err(error.into())
            }
            Err(_) => Ok(Self::Refused),
        }
    }
}

/// Whether both sides have a message in common. `ours` is read at most twice.
pub(crate) async fn overlaps<F: Future<Output = Result<Digests, Error>>>(
    ours: impl Fn() -> F,
    mut theirs: Digests,
) -> Result<bool, Error> {
    let our_first = sample(ours().await?).await?;
    if our_first.is_empty() {
        return Ok(false);
    }
    let mut undecided = ContentIndex::new(SAMPLE);
    while let Some((_, digest)) = theirs.try_next().await? {
        match our_first.find(&digest) {
            Search::Found(_) => return Ok(true),
            Search::Absent => {}
            Search::Unknown(_) => _ = undecided.insert(digest, ()),
        }
    }
    if undecided.is_empty() {
        return Ok(false);
    }
    let mut all = ours().await?;
    while let Some((_, digest)) = all.try_next().await? {
        if let Search::Found(_) = undecided.find(&digest) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn sample(mut messages: Digests) -> Result<ContentIndex<()>, Error> {
    let mut index = ContentIndex::new(SAMPLE);
    while let Some((_, digest)) = messages.try_next().await? {
        if index.insert(digest, ()).is_break() {
            break;
        }
    }
    Ok(index)
}

/// It is no failure, because a role that may only produce is supported.
pub(crate) fn warn_unsearched(job: &Job, cause: Unsearched) {
    let (topic, remote) = job.link();
    tracing::warn!(topic, remote, "{}", describe_unsearched(cause));
    job.replication.add_notice(describe_unsearched(cause));
}

pub(crate) const fn describe_unsearched(cause: Unsearched) -> &'static str {
    match cause {
        Unsearched::Refused => {
            "the remote allows georepl no reader, so it may have copies of an earlier replication; \
             if there was one, messages can be repeated or missing"
        }
        Unsearched::TooLarge => {
            "the remote's topic is too large to search it for copies of an earlier replication; if \
             there was one, run georepl verify"
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures::StreamExt;

    use super::*;

    fn messages(numbers: Range<usize>) -> Digests {
        let position = "3:0".parse().unwrap();
        let message = move |number: usize| {
            let mut digest = Digest([0; 32]);
            digest.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
            Ok((position, digest))
        };
        futures::stream::iter(numbers.map(message)).boxed()
    }

    #[tokio::test]
    async fn overlap_is_found_at_the_start_of_either_side() {
        let end = SAMPLE + 20;
        for (theirs, expected) in [(0..11, true), (end - 1..end + 5, true), (end..end + 5, false)] {
            let ours = || std::future::ready(Ok(messages(10..end)));
            assert_eq!(overlaps(ours, messages(theirs)).await, Ok(expected));
        }
    }

    #[test]
    fn refused_reader_is_no_missing_topic() {
        let reading = |code| Reading::of(Err(PulsarError::Server { code, message: String::new() }));
        assert!(matches!(reading(ServerError::AuthorizationError), Ok(Reading::Refused)));
        assert!(matches!(reading(ServerError::TopicNotFound), Ok(Reading::NoTopic)));
        assert!(reading(ServerError::ServiceNotReady).is_err());
    }
}
