//! Checks a Pulsar remote before a Pulsar source sends to it, for `check`, `replicate` and `cutover`.
//!
//! The remote may have the anchor's backlog already: from a restore, or through another cluster. Such
//! copies name other positions, or none of the source's, so they are compared by producer and sequence ID.

use std::time::Duration;

use futures::TryStreamExt;
use georepl_cursor::Place;
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::__private::search_start;
use georepl_replicator::pulsar::failover::RoundTrip;
use georepl_replicator::pulsar::source::TopicState;
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource};
use georepl_replicator::verify::{
    self, Digest, Item, Provenance, Route, Scan, Search, Stored, Unsearched,
};
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy};
use crate::manager::assess::{mapped_elsewhere, paused};
use crate::manager::pulsar::transfer::parts::merges::{DELETE, Original, refuse_merge};
use crate::manager::pulsar::transfer::parts::repeats::{
    Digests, Reading, describe_unsearched, overlaps,
};
use crate::source::pulsar::{Anchor, ORIGIN, Obstacle, describe_gap};
use crate::source::{Link, RunOptions, select};

/// How long the start of a remote topic is searched for earlier copies.
const COPY_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// What a remote has of a source's topic.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Copies {
    None,
    Unknown(Unsearched),
    /// The source has sent some.
    Direct,
    /// It has sent them in a migration that has ended with a cut-over and a move back.
    BeforeMoveBack,
    /// It has sent them through an anchor that is gone, and the new one has every later entry.
    Continuable,
    /// All came through a backup or another cluster.
    Relayed,
}

/// The result of [`Pair::search`].
pub(super) struct Survey {
    pub(super) copies: Copies,
    /// If it has found none, the last copy from another cluster: its name, and the entry there.
    foreign: Option<(String, Original)>,
}

impl From<Copies> for Survey {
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
pub(crate) struct Pair<'a> {
    pub(crate) source: &'a PulsarSource,
    pub(crate) client: &'a PulsarRemote,
    pub(crate) link: Link<'a>,
    /// The topic's name at the remote.
    pub(crate) there: &'a str,
}

impl Pair<'_> {
    /// Fails as a replication would, and returns a warning if that cannot be known. It changes nothing.
    pub(crate) async fn rehearse(&self, state: &TopicState) -> Result<Option<String>, Error> {
        let (topic, remote) = self.link;
        let stored = state.anchors.get(remote);
        let anchor = stored.map_or_else(|| Anchor::planned(state.ledgers.start()), Anchor::stored);
        if let Some(stored) = stored {
            self.source.check_sender(&stored.notes, &stored.progress)?;
            // A possible gap lets a replication start, and fails it at its end.
            if let Some(obstacle) =
                anchor.obstacle(self.there).or_else(|| anchor.gap.map(Obstacle::Gap))
            {
                return Err(Error::found(match obstacle {
                    Obstacle::Paused => paused(),
                    Obstacle::MappedTo(earlier) => mapped_elsewhere(&earlier, self.there),
                    Obstacle::Gap(gap) => *describe_gap(gap).finding,
                }));
            }
            self.client.require_copies(self.there, (self.source, topic), &anchor.progress).await?;
        }
        match Box::pin(self.check(&anchor)).await? {
            Found::Overlap { refusal, .. } => Err(refusal),
            Found::Clear(Copies::Direct) if stored.is_none() && !state.has_replicator => {
                Err(Error::other(
                    "the remote has copies, but the source has no anchor for it, and may have trimmed later messages; to \
                     continue after the copies, run georepl replicate with the same clusters and topics, and accept the gap \
                     that it reports; or migrate it to a new topic with --map",
                ))
            }
            Found::Clear(Copies::Unknown(cause)) => Ok(Some(describe_unsearched(cause).into())),
            Found::Clear(_) => Ok(None),
        }
    }

    /// Fails if the remote is the source, or has lost the messages that a seek has passed.
    pub(super) async fn check(&self, anchor: &Anchor) -> Result<Found, Error> {
        let Self { source, client, link: (topic, _), there } = *self;
        let mut search = Survey::from(Copies::None);
        if !anchor.has_sent() {
            // The end of a run reports an admin API that fails.
            if let Ok(Some(cause)) = client.hiding(there).await {
                return Err(Error::other(cause));
            }
            if there == topic {
                client.refuse_source(topic, source).await?;
            }
            if let Some(seed) = &anchor.notes.seed {
                client.require_seed(there, (source, topic), (seed, anchor.place)).await?;
            }
            // Also without a backlog, because a sync would take another topic's copies for this one's.
            search = self.search().await?;
        }
        let Survey { mut copies, foreign } = search;
        let has_copies = matches!(copies, Copies::Direct | Copies::Relayed);
        if has_copies || (topic != there && !anchor.has_sent()) {
            let last = if has_copies { self.last_copy().await? } else { None };
            let copied = last.as_ref().map(|it| Place::after(it.position));
            refuse_merge(source, self.link, there, last, anchor.is_new).await?;
            if anchor.is_new
                && copies == Copies::Direct
                && let Some(round_trip) = self.round_trip().await?
                && round_trip.earlier_end().await?.is_some_and(|end| copied <= Some(end))
            {
                copies = Copies::BeforeMoveBack;
            }
            // Pulsar trims from the start, so a topic that has this original has lost nothing after it.
            if anchor.is_new
                && copies == Copies::Direct
                && let Some(last) = last.filter(|last| anchor.place <= Place::after(last.position))
                && last.read(source, topic).await?.is_some()
            {
                copies = Copies::Continuable;
            }
        }
        // A cluster that was itself restored has a copy there, which it does not send.
        let is_original = |it: Frame| it.facts().is_ok_and(|it| it.replicated_from().is_none());
        if let Some((name, entry)) = &foreign
            && anchor.is_new
            && entry.read(source, topic).await?.is_some_and(is_original)
        {
            return Err(source.other_sender(name).into());
        }
        let is_suspect = match &copies {
            _ if !anchor.has_backlog => false,
            Copies::Relayed => true,
            _ if anchor.notes.has_restored() => true,
            Copies::Direct | Copies::BeforeMoveBack | Copies::Continuable => {
                self.has_restored(anchor).await? || self.ends_with_restore().await
            }
            // They may name the lost cluster whose backup this one has.
            _ if foreign.is_some() => self.has_restored(anchor).await?,
            _ => anchor.has_sent() && self.ends_with_restore().await,
        };
        if !is_suspect {
            return Ok(Found::Clear(copies));
        }
        let has_overlap = match self.indirect(anchor).await? {
            Search::Found(theirs) => overlaps(|| self.backlog(anchor), theirs).await?,
            Search::Absent => false,
            Search::Unknown(_) if has_copies => return Err(refused_reader()),
            Search::Unknown(cause) => return Ok(Found::Clear(Copies::Unknown(cause))),
        };
        if has_overlap { self.describe_overlap(anchor).await } else { Ok(Found::Clear(copies)) }
    }

    pub(super) async fn round_trip(&self) -> Result<Option<RoundTrip>, Error> {
        let (topic, remote) = self.link;
        Ok(Box::pin(RoundTrip::find(self.source, topic, self.client, self.there, remote)).await?)
    }

    /// Searches the remote's topic for copies from the source.
    pub(super) async fn search(&self) -> Result<Survey, Error> {
        self.client.log_in().await?;
        let start = match self.round_trip().await {
            Ok(Some(round_trip)) => Box::pin(search_start(&round_trip)).await,
            // The search then starts at the first entry.
            Ok(None) | Err(_) => None,
        };
        match Reading::open_at(self.client, self.there, start.unwrap_or(ORIGIN)).await? {
            Reading::Open(scan) => search(scan, self.source.name()).await,
            Reading::NoTopic => Ok(Copies::None.into()),
            Reading::Refused => Ok(Copies::Unknown(Unsearched::Refused).into()),
        }
    }

    /// The original of the last message of the source among the remote's last entries.
    async fn last_copy(&self) -> Result<Option<Original>, Error> {
        let tail = Reading::of(Box::pin(self.client.tail(self.there)).await)?;
        let tail = match tail {
            Reading::Open(tail) => tail,
            Reading::NoTopic => return Ok(None),
            // The search has just had a reader, which the broker may still be closing.
            Reading::Refused => return Err(refused_reader()),
        };
        let copies: Vec<_> = verify::copies(tail, self.source.name().clone()).try_concat().await?;
        Ok(copies.into_iter().rev().find_map(|item| match item {
            Item::Entry(copy) | Item::Other(_, copy) => {
                Some(Original { position: copy.source, digest: copy.digest })
            }
            _ => None,
        }))
    }

    /// Whether the anchor is about to send a restored entry, whose original it may have sent before.
    async fn has_restored(&self, anchor: &Anchor) -> Result<bool, Error> {
        if !forwards(anchor) || anchor.notes.has_restored() {
            return Ok(forwards(anchor));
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
                    if let Some(facts) =
                        frame.facts().ok().filter(|it| Provenance::of(it, name).may_have_passed())
                    {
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
    async fn describe_overlap(&self, anchor: &Anchor) -> Result<Found, Error> {
        let mut ours = self.backlog(anchor).await?;
        let Search::Found(mut theirs) = self.indirect(anchor).await? else {
            return Err(refused_reader());
        };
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
        let (_, remote) = self.link;
        let Some(last) = last else {
            let refusal = Error::refusal(format!(
                "{remote} has some of the messages from a restore or through another cluster, and lacks \
                 earlier ones; {DELETE}, and run this again"
            ));
            return Ok(Found::Overlap { refusal, seed: None });
        };
        let next = Place::after(last);
        let detail = format!(
            "{remote} has the messages up to {last} from a restore, from before one or through another cluster, \
             and would get them again; continue after them, or {DELETE}, and run this again"
        );
        let seek = Remedy::Seek { to: format!("{}:{}", next.ledger, next.entries) };
        let refusal = Error::found(Finding::new("overlap", detail).remedy(seek));
        Ok(Found::Overlap { refusal, seed: self.client.describe_seed(self.there, last).await? })
    }

    /// The entries that the anchor would send.
    async fn backlog(&self, anchor: &Anchor) -> Result<Digests, Error> {
        let (topic, remote) = self.link;
        let sends = anchor.sends(self.source.name(), remote);
        let scan = self.source.scan_backlog(topic, anchor.place).await?;
        Ok(select(scan, move |position, facts| {
            sends(position, facts).then(|| Digest::of_send(facts))
        }))
    }

    /// The remote's entries that have passed the source, but that it has not sent from the backlog.
    async fn indirect(&self, anchor: &Anchor) -> Result<Search<Digests>, Error> {
        // The originals of a restored backlog were in a deleted topic, or in a lost cluster.
        let is_restored = self.has_restored(anchor).await?;
        let scan = match Reading::open(self.client, self.there).await? {
            Reading::Open(scan) => scan,
            Reading::NoTopic => return Ok(Search::Absent),
            Reading::Refused => return Ok(Search::Unknown(Unsearched::Refused)),
        };
        let name = self.source.name().clone();
        let ledger = anchor.place.ledger;
        Ok(Search::Found(select(scan, move |_, facts| {
            let copy = Provenance::of(facts, &name);
            let is_indirect = if copy.is_replicated() {
                let is_earlier = copy.sent_from().is_some_and(|position| position.ledger < ledger);
                is_restored && (is_earlier || copy.route == Route::Direct)
            } else {
                is_restored || copy.may_have_passed()
            };
            is_indirect.then(|| Digest::of_send(facts))
        })))
    }
}

async fn search(mut scan: Scan<Stored>, source: &str) -> Result<Survey, Error> {
    let start = Instant::now();
    let mut found = Survey::from(Copies::None);
    while let Some(batch) = scan.try_next().await? {
        let mut last_foreign = None;
        for frame in batch.into_iter().filter_map(frame) {
            let facts = frame.facts().ok().filter(|it| it.marker().is_none());
            let Some(facts) = facts else { continue };
            let copy = Provenance::of(&facts, source);
            if copy.is_replicated() {
                return Ok(Copies::Direct.into());
            } else if copy.may_have_passed() {
                found = Copies::Relayed.into();
            } else if copy.route == Route::Foreign {
                last_foreign = Some(frame);
            }
        }
        // Direct copies may follow the relayed ones, so that search has no time limit.
        if found.copies == Copies::Relayed {
            continue;
        }
        found.foreign = last_foreign.as_ref().and_then(as_foreign).or(found.foreign);
        if start.elapsed() >= COPY_SEARCH_TIMEOUT {
            found.copies = Copies::Unknown(Unsearched::TooLarge);
            break;
        }
    }
    Ok(found)
}

fn refused_reader() -> Error {
    Error::new(ErrorKind::Unreachable, "the remote has refused a reader after it had allowed one")
}

fn frame(item: Item<Stored>) -> Option<Frame> {
    let Item::Entry((_, entry)) = item else { return None };
    Frame::parse(entry).ok()
}

/// A replication stores its options before it checks the remote.
fn forwards(anchor: &Anchor) -> bool {
    RunOptions::of(&anchor.progress).forwards
}

fn as_foreign(frame: &Frame) -> Option<(String, Original)> {
    let facts = frame.facts().ok()?;
    let entry = Original { position: facts.source_position()?, digest: Digest::of(&facts) };
    Some((facts.sender()?.to_owned(), entry))
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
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
            (30, Some("west"), Copies::Unknown(Unsearched::TooLarge)),
        ] {
            let scan = slow_scan([vec![None; local_entries], vec![last]].concat());
            assert_eq!(search(scan, "west").await.unwrap().copies, expected);
        }
    }
}
