//! Checks a Pulsar remote before a Pulsar source sends to it, for `replicate` and for `check`.
//!
//! The remote may have the anchor's backlog already: from a restore, or through another cluster. Such
//! copies name other positions, or none of the source's, so they are compared by producer and sequence ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{Place, Position, Progress};
use georepl_replicator::filter::{self, Scope, Verdict};
use georepl_replicator::message::{Facts, Frame};
use georepl_replicator::pulsar::wire::ServerError;
use georepl_replicator::pulsar::{PulsarError, PulsarRemote, PulsarSource, Remedy};
use georepl_replicator::verify::{self, Digest, Item, Scan, Stored};
use tokio::time::Instant;

use super::Retries;
use super::repeats::{self, Digests, digests, refusal};
use crate::error::{Cause, Error};
use crate::source::pulsar::{SEED, has_restored};
use crate::source::{Link, RunOptions, has_sent};

/// How long the start of a remote topic is searched for earlier copies.
const COPY_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const DELETE: &str = "delete the topic there (that loses the messages that only it has, so back it \
    up or let its consumers finish first)";

/// An anchor, or the one that a replication would create.
pub(super) struct Anchor<'a> {
    pub(super) place: Place,
    pub(super) has_backlog: bool,
    pub(super) is_new: bool,
    pub(super) forwards: bool,
    pub(super) progress: &'a Progress,
    pub(super) notes: &'a BTreeMap<String, String>,
}

/// What a remote has of a source's topic.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Copies {
    None,
    Unknown(Unsearched),
    /// The source has sent some.
    Direct,
    /// All came through a backup or another cluster.
    Relayed,
}

/// Why a search cannot rule copies out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unsearched {
    /// The role or a policy allows no reader.
    Refused,
    TimedOut,
}

impl Unsearched {
    pub(super) const fn warning(self) -> &'static str {
        match self {
            Self::Refused => {
                "the remote allows georepl no reader, so it may have copies of an earlier \
                 replication; if there was one, messages can be repeated or missing"
            }
            Self::TimedOut => {
                "the remote's topic is too large to search it for copies of an earlier \
                 replication; if there was one, run georepl verify"
            }
        }
    }
}

/// The result of [`Pair::search`].
pub(super) struct Search {
    pub(super) copies: Copies,
    /// If it has found none, the last copy from another cluster: its name, and the entry there.
    foreign: Option<(String, (Position, Digest))>,
}

impl From<Copies> for Search {
    fn from(copies: Copies) -> Self {
        Self { copies, foreign: None }
    }
}

/// The result of [`Pair::check`].
pub(super) enum Found {
    /// The replication may start. Only a new anchor learns whether the source has sent copies before.
    Clear(Copies),
    /// The remote has a part of the backlog. If a seek can pass it, the anchor keeps `seed` as a note.
    Overlap { refusal: Error, seed: Option<String> },
}

/// A topic at both clusters.
pub(super) struct Pair<'a> {
    pub(super) source: &'a PulsarSource,
    pub(super) client: &'a PulsarRemote,
    pub(super) link: Link<'a>,
    /// The topic's name at the remote.
    pub(super) there: &'a str,
}

impl Pair<'_> {
    /// Fails if the remote is the source, or has lost the messages that a seek has passed.
    pub(super) async fn check(&self, anchor: &Anchor<'_>) -> Result<Found, Error> {
        let Self { source, client, link: (topic, _), there } = *self;
        let mut search = Search::from(Copies::None);
        if !has_sent(anchor.progress) {
            // The end of a run reports an admin API that fails.
            if let Ok(Some(cause)) = client.hiding(there).await {
                return Err(Error::other(cause));
            }
            if there == topic {
                client.refuse_source(topic, source).await?;
            }
            if let Some(seed) = anchor.notes.get(SEED) {
                client.require_seed(there, (source, topic), (seed, anchor.place)).await?;
            }
            // Also without a backlog, because a sync would take another topic's copies for this one's.
            search = self.search().await?;
        }
        let Search { copies, foreign } = search;
        let has_copies = matches!(copies, Copies::Direct | Copies::Relayed);
        if has_copies || (topic != there && !has_sent(anchor.progress)) {
            let last = if has_copies { self.last_copy().await? } else { None };
            refuse_merge(source, self.link, (there, last), anchor.is_new).await?;
        }
        // A cluster that was itself restored has a copy there, which it does not send.
        let is_original = |it: Frame| it.facts().is_ok_and(|it| it.replicated_from().is_none());
        if let Some((name, entry)) = &foreign
            && anchor.is_new
            && self.entry(*entry).await?.is_some_and(is_original)
        {
            return Err(source.other_sender(name).into());
        }
        let is_suspect = match &copies {
            _ if !anchor.has_backlog => false,
            Copies::Relayed => true,
            _ if has_restored(anchor.notes) => true,
            Copies::Direct => self.has_restored(anchor).await? || self.ends_with_restore().await,
            // They may name the lost cluster whose backup this one has.
            _ if foreign.is_some() => self.has_restored(anchor).await?,
            _ => has_sent(anchor.progress) && self.ends_with_restore().await,
        };
        let ours = || self.backlog(anchor);
        match is_suspect && repeats::overlaps(ours, self.indirect(anchor).await?).await? {
            true => self.describe_overlap(anchor).await,
            false => Ok(Found::Clear(copies)),
        }
    }

    /// Searches the remote's topic for copies from the source.
    pub(super) async fn search(&self) -> Result<Search, Error> {
        self.client.log_in().await?;
        match self.scan().await? {
            Reading::Open(scan) => search(scan, self.source.name()).await,
            Reading::NoTopic => Ok(Copies::None.into()),
            Reading::Refused => Ok(Copies::Unknown(Unsearched::Refused).into()),
        }
    }

    /// The original of the last message of the source among the remote's last entries.
    async fn last_copy(&self) -> Result<Option<(Position, Digest)>, Error> {
        let tail = Reading::of(Box::pin(self.client.tail(self.there)).await)?;
        let Some(tail) = tail.into_scan() else { return Ok(None) };
        let copies: Vec<_> = verify::copies(tail, self.source.name().clone()).try_concat().await?;
        Ok(copies.into_iter().rev().find_map(|item| match item {
            Item::Entry(copy) | Item::Other(_, copy) => Some((copy.source, copy.digest)),
            _ => None,
        }))
    }

    /// The source's entry that has this position and content.
    pub(super) async fn entry(&self, wanted: (Position, Digest)) -> Result<Option<Frame>, Error> {
        entry((self.source, self.link.0), wanted).await
    }

    /// Whether the anchor is about to send a restored entry, whose original it may have sent before.
    async fn has_restored(&self, anchor: &Anchor<'_>) -> Result<bool, Error> {
        if !anchor.forwards || has_restored(anchor.notes) {
            return Ok(anchor.forwards);
        }
        let first = self.source.first_entry(self.link.0, anchor.place).await?;
        let frame = first.and_then(|it| Frame::parse(it.1).ok());
        Ok(frame.is_some_and(|it| it.facts().is_ok_and(|facts| facts.is_restored())))
    }

    /// Whether a restore has followed the last direct copy. If the topic cannot be read, the
    /// read-back reports that repeats are possible.
    async fn ends_with_restore(&self) -> bool {
        let (name, mut is_restored) = (&**self.source.name(), false);
        let read = async {
            let mut tail = self.client.tail(self.there).await.ok()?;
            while let Some(batch) = tail.try_next().await.ok()? {
                for frame in batch.into_iter().filter_map(frame) {
                    if let Some(facts) = frame.facts().ok().filter(|it| has_passed(it, name)) {
                        is_restored = facts.is_restored();
                    }
                }
            }
            Some(())
        };
        let _ = tokio::time::timeout(COPY_SEARCH_TIMEOUT, Box::pin(read)).await;
        is_restored
    }

    /// It advises a seek only past entries of which the remote has every one.
    async fn describe_overlap(&self, anchor: &Anchor<'_>) -> Result<Found, Error> {
        let (mut ours, mut theirs) = (self.backlog(anchor).await?, self.indirect(anchor).await?);
        let mut last = None;
        'ours: while let Some((position, digest)) = ours.try_next().await? {
            while let Some((_, other)) = theirs.try_next().await? {
                if other == digest {
                    last = Some(position);
                    continue 'ours;
                }
            }
            break;
        }
        let (topic, remote) = self.link;
        let Some(last) = last else {
            let refusal = refusal(format!(
                "{remote} has some of the messages from a restore or through another cluster, and lacks \
                 earlier ones; {DELETE}, and run this again"
            ));
            return Ok(Found::Overlap { refusal, seed: None });
        };
        let next = Place::after(last);
        let refusal = refusal(format!(
            "{remote} has the messages up to {last} from a restore, from before one or through another cluster, \
             and would get them again; continue after them with georepl seek {topic} --remote {remote} \
             --to {}:{} --yes, or {DELETE}, and run this again",
            next.ledger, next.entries
        ));
        Ok(Found::Overlap { refusal, seed: self.client.describe_seed(self.there, last).await? })
    }

    /// The entries that the anchor would send.
    async fn backlog(&self, anchor: &Anchor<'_>) -> Result<Digests, Error> {
        let (topic, remote) = self.link;
        let (scope, place) = (Scope::of(anchor.progress, anchor.forwards), anchor.place);
        let (local, remote) = (self.source.name().clone(), Arc::<str>::from(remote));
        let scan = self.source.scan_backlog(topic, place).await?;
        Ok(digests(scan, move |position, facts| {
            let is_sent = filter::decide(facts, &remote) == Verdict::Send
                || scope.relay(facts, position, &local, &remote).is_some();
            (is_sent && Place::before(position) >= place).then(|| Digest::of_send(facts))
        }))
    }

    /// The remote's entries that have passed the source, but that it has not sent from the backlog.
    async fn indirect(&self, anchor: &Anchor<'_>) -> Result<Digests, Error> {
        let name = self.source.name().clone();
        // The originals of a restored backlog were in a deleted topic, or in a lost cluster.
        let is_restored = self.has_restored(anchor).await?;
        let scan =
            self.scan().await?.into_scan().unwrap_or_else(|| futures::stream::empty().boxed());
        let ledger = anchor.place.ledger;
        Ok(digests(scan, move |_, facts| {
            let is_earlier = facts.source_position().is_some_and(|it| it.ledger < ledger);
            let may_be_original = is_earlier || facts.via().next().is_none();
            let is_sent = is_direct(facts, &name) && !(is_restored && may_be_original);
            ((is_restored || has_passed(facts, &name)) && !is_sent).then(|| Digest::of_send(facts))
        }))
    }

    async fn scan(&self) -> Result<Reading, Error> {
        match self.client.look_up(self.there).await {
            Ok(true) => Reading::of(Box::pin(self.client.scan(self.there)).await),
            // A topic with other partitions does not have this one.
            Ok(false) | Err(PulsarError::Unfit(_)) => Ok(Reading::NoTopic),
            Err(error) => Reading::of(Err(error)),
        }
    }
}

async fn search(mut scan: Scan<Stored>, source: &str) -> Result<Search, Error> {
    let start = Instant::now();
    let mut found = Search::from(Copies::None);
    while let Some(batch) = scan.try_next().await? {
        let mut last_foreign = None;
        for frame in batch.into_iter().filter_map(frame) {
            let facts = frame.facts().ok().filter(|it| it.marker().is_none());
            let Some(facts) = facts else { continue };
            if is_direct(&facts, source) {
                return Ok(Copies::Direct.into());
            } else if has_passed(&facts, source) {
                found = Copies::Relayed.into();
            } else if facts.sender().is_some() {
                last_foreign = Some(frame);
            }
        }
        // Direct copies may follow the relayed ones, so that search has no time limit.
        if found.copies == Copies::Relayed {
            continue;
        }
        found.foreign = last_foreign.as_ref().and_then(as_foreign).or(found.foreign);
        if start.elapsed() >= COPY_SEARCH_TIMEOUT {
            found.copies = Copies::Unknown(Unsearched::TimedOut);
            break;
        }
    }
    Ok(found)
}

/// Fails if a topic of the same name in another namespace is replicated to `there`, or has the
/// original of the `last` copy there. The positions in its copies would pass for this topic's. It searches
/// the two tenants, as far as the role may.
pub(super) async fn refuse_merge(
    source: &PulsarSource,
    (topic, remote): Link<'_>,
    (there, last): (&str, Option<(Position, Digest)>),
    is_new: bool,
) -> Result<(), Error> {
    let mut others = BTreeSet::from([there.to_owned()]);
    let name = topic.splitn(5, '/').last().unwrap_or_default();
    for tenant in BTreeSet::from_iter([topic, there].iter().filter_map(|it| it.split('/').nth(2))) {
        others.extend(Box::pin(source.namesakes(tenant, name)).await?);
    }
    for other in others.into_iter().filter(|other| other != topic) {
        let mut retries = Retries::default();
        let state = loop {
            let error = match Box::pin(source.inspect_namesake(&other)).await {
                Ok(state) => break state,
                Err(error) => Error::from(error),
            };
            if !retries.follow(Some(&error)).await {
                return Err(refusal(format!(
                    "the source's topic {other} may have the same name in {remote}, and cannot be \
                     inspected: {error}; repair or delete that topic"
                ))
                .with_cause(Cause::UnreadableNamesake));
            }
        };
        let Some(state) = state else { continue };
        // A rebuilt cluster reuses positions.
        if let Some(last) = last.filter(|it| state.ledgers.has(Place::after(it.0)))
            && entry((source, &other), last).await?.is_some()
        {
            return Err(refusal(format!(
                "{there} in {remote} has the copies of {other}, and cannot take those of a second \
                 topic; give this one its own name there, or {DELETE}"
            )));
        }
        let Some(anchor) = state.anchors.get(remote) else { continue };
        let name = RunOptions::of(&anchor.progress).topic;
        let is_taken = match anchor.progress.incarnation {
            // Each of two first runs stores its name before this check.
            0 => is_new && anchor.owner.is_some() && name.as_deref() == Some(there),
            _ => name.as_ref().unwrap_or(&other) == there,
        };
        if is_taken {
            return Err(refusal(format!(
                "{there} in {remote} gets the copies of {other}, and cannot take those of a second \
                 topic; give this one its own name there, or run georepl remote remove {remote} {other} \
                 --region SOURCE"
            )));
        }
    }
    Ok(())
}

async fn entry(
    (source, topic): (&PulsarSource, &str),
    (position, digest): (Position, Digest),
) -> Result<Option<Frame>, Error> {
    let found = Box::pin(source.first_entry(topic, Place::before(position))).await?;
    let frame = found.filter(|it| it.0 == position).and_then(|it| Frame::parse(it.1).ok());
    Ok(frame.filter(|it| it.facts().is_ok_and(|facts| Digest::of(&facts) == digest)))
}

/// An attempt to read a remote's topic.
pub(super) enum Reading {
    Open(Scan<Stored>),
    NoTopic,
    /// The role or a policy allows no reader.
    Refused,
}

impl Reading {
    pub(super) fn of(opened: Result<Scan<Stored>, PulsarError>) -> Result<Self, Error> {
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

    pub(super) fn into_scan(self) -> Option<Scan<Stored>> {
        match self {
            Self::Open(scan) => Some(scan),
            Self::NoTopic | Self::Refused => None,
        }
    }
}

fn frame(item: Item<Stored>) -> Option<Frame> {
    let Item::Entry((_, entry)) = item else { return None };
    Frame::parse(entry).ok()
}

/// A restored entry may have passed any cluster, because a restore does not keep the path.
fn has_passed(facts: &Facts<'_>, cluster: &str) -> bool {
    facts.is_restored()
        || facts.replicated_from().into_iter().chain(facts.via()).any(|it| it == cluster)
}

fn is_direct(facts: &Facts<'_>, cluster: &str) -> bool {
    facts.sender() == Some(cluster) && !facts.is_restored()
}

fn as_foreign(frame: &Frame) -> Option<(String, (Position, Digest))> {
    let facts = frame.facts().ok()?;
    let entry = (facts.source_position()?, Digest::of(&facts));
    Some((facts.sender()?.to_owned(), entry))
}

#[cfg(test)]
mod tests {
    use georepl_replicator::message::{MessageMetadata, compose};

    use super::*;

    /// One entry per second, each replicated from this cluster or published at the remote.
    fn slow_scan(origins: Vec<Option<&'static str>>) -> Scan<Stored> {
        let read = async |origin: Option<&'static str>| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let metadata = MessageMetadata {
                replicated_from: origin.map(Into::into),
                ..MessageMetadata::default()
            };
            Ok(vec![Item::Entry(("3:0".parse().unwrap(), compose(&metadata, b"m")))])
        };
        futures::stream::iter(origins).then(read).boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn search_that_runs_out_of_time_does_not_rule_copies_out() {
        for (local_entries, last, expected) in [
            (3, Some("west"), Copies::Direct),
            (3, Some("north"), Copies::None),
            (30, Some("west"), Copies::Unknown(Unsearched::TimedOut)),
        ] {
            let scan = slow_scan([vec![None; local_entries], vec![last]].concat());
            assert_eq!(search(scan, "west").await.unwrap().copies, expected);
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
