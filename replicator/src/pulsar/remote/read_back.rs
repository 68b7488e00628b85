//! Looks in the remote's topic for entries that are in doubt.
//!
//! Whatever is not found is sent again. So a search that is cut short or not allowed, or whose entries the remote has deleted,
//! costs repeats and loses nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_cursor::{Place, Position};
use georepl_storage::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Found, Search};
use super::progress::behind_topics;
use crate::message::{Facts, Frame};
use crate::producer::SessionEvents;
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::Connection;
use crate::pulsar::client::error::{PulsarError, Remedy};
use crate::pulsar::client::ledgers::{id_before, place_after};
use crate::pulsar::index::landmark::Landmark;
use crate::pulsar::read::reader::{DELAYED, Reader};
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::wire::MessageId;
use crate::session::Source;
use crate::why::READ_BACK;

/// What there is of `source` where `search` says.
///
/// # Errors
/// Only what a new session mends: the doubt stays until then.
pub(super) async fn run(
    cluster: &Cluster,
    connection: &Arc<Connection>,
    source: &Source,
    search: Search,
    landmark: Option<Landmark>,
    events: &SessionEvents,
) -> Result<Found, PulsarError> {
    let _turn = behind_topics(events, cluster.read_backs.acquire()).await;
    let waiting = |why: &str| events.not_writable(format!("{READ_BACK} is waiting because {why}"));
    let mut look = Look::new(cluster, connection, source).await?;
    look.landmark = landmark;
    let patience = cluster.config.read_back_timeout;
    let why = match timeout(patience, look.search(search, patience / 2, waiting)).await {
        Ok(Ok(())) if look.entries < ENTRIES_MAX => match look.blind_spot {
            Some(why) => why.to_owned(),
            None => return Ok(Found { is_whole: true, ..look.found }),
        },
        Ok(Ok(())) => format!("the search needs more than {ENTRIES_MAX} entries"),
        Ok(Err(error)) if error.remedy() == Remedy::Reconnect => return Err(error),
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            format!("the search takes more than {:.1} s; raise the timeout", patience.as_secs_f64())
        }
    };
    record_problem(cluster, source, why);
    Ok(look.found)
}

pub(crate) fn record_problem(cluster: &Cluster, source: &Source, why: String) {
    let topic = &*source.topic;
    tracing::warn!(topic, "read-back is incomplete, so repeats are possible: {why}");
    cluster.read_back_problems.lock().insert(source.topic.clone(), why);
}

/// Takes the steps of a search on the topic's last entry. Fails if a real search would be incomplete.
pub(crate) async fn rehearse(
    cluster: &Cluster,
    connection: &Arc<Connection>,
    topic: &str,
) -> Result<(), PulsarError> {
    let source = Source { cluster: Arc::default(), topic: topic.into() };
    let mut look = Look::new(cluster, connection, &source).await?;
    let (visible, stored) = look.ends().await?;
    let end = look.await_visible(visible, stored, cluster.config.request_timeout, |_| {}).await?;
    if end.is_entry() {
        look.read(MessageId { entry_id: end.entry_id - 1, ..end }, end).await?;
    }
    look.blind_spot.map_or(Ok(()), |why| Err(PulsarError::Unfit(why.into())))
}

/// One search. It has one consumer at a time.
struct Look<'a> {
    subscriber: Subscriber<'a>,
    source: &'a Source,
    found: Found,
    /// Those that were read, of whichever origin.
    entries: usize,
    /// Why the broker may have stored entries that it does not deliver.
    blind_spot: Option<&'static str>,
    /// No entry in doubt is stored before it.
    landmark: Option<Landmark>,
    has_read_landmark: bool,
}

impl<'a> Look<'a> {
    async fn new(
        cluster: &Cluster,
        connection: &'a Arc<Connection>,
        source: &'a Source,
    ) -> Result<Self, PulsarError> {
        let subscriber = Subscriber::new(cluster, connection, &source.topic).await?;
        Ok(Self {
            subscriber,
            source,
            found: Found::default(),
            entries: 0,
            blind_spot: None,
            landmark: None,
            has_read_landmark: false,
        })
    }

    async fn search(
        &mut self,
        search: Search,
        share: Duration,
        waiting: impl Fn(&str),
    ) -> Result<(), PulsarError> {
        let (visible, stored) = self.ends().await?;
        self.found.end = Some(stored);
        let Search::Behind { anchor, confirmed } = search else { return Ok(()) };
        if anchor == Some(stored) {
            return Ok(());
        }
        let end = self.await_visible(visible, stored, share, waiting).await?;
        // Others may have written much, before what is in doubt or behind it. So both ends have their share.
        if let Some(anchor) = anchor {
            let read = timeout(share, self.read(anchor, end)).await.ok().transpose()?;
            if std::mem::take(&mut self.entries) < ENTRIES_MAX
                && let Some(first) = read
            {
                // The broker delivers the anchor itself, unless its ledger is gone.
                if anchor.is_entry()
                    && first.map_or(end < anchor, |id| id.ledger_id > anchor.ledger_id)
                {
                    self.blind_spot.get_or_insert(DELETED);
                }
                return Ok(());
            }
        }
        self.has_read_landmark = false;
        self.backwards(end, confirmed).await?;
        if !self.has_read_landmark
            && confirmed.is_some_and(|last| self.found.copies.values().all(|(at, _)| *at > last))
        {
            self.blind_spot.get_or_insert(DELETED);
        }
        Ok(())
    }

    /// The last entry that consumers can receive, and the last that is stored.
    async fn ends(&mut self) -> Result<(MessageId, MessageId), PulsarError> {
        let reader = Reader::open(&mut self.subscriber, MessageId::LATEST).await?;
        let (visible, stored) = (reader.end(), reader.mark_delete().filter(|id| id.is_entry()));
        reader.close().await?;
        self.blind_spot = self.subscriber.misses_delayed().then_some(DELAYED);
        Ok((visible, stored.map_or(visible, |stored| stored.max(visible))))
    }

    /// Waits until no message up to `stored` is hidden, and returns the last entry that consumers can then receive.
    ///
    /// An open transaction hides everything after its first message. Markers and aborted messages are not delivered either,
    /// but the broker acknowledges those for a subscription that reaches them, which tells the two cases apart.
    async fn await_visible(
        &mut self,
        mut visible: MessageId,
        stored: MessageId,
        limit: Duration,
        waiting: impl Fn(&str),
    ) -> Result<MessageId, PulsarError> {
        let (begun, mut polls) = (Instant::now(), 0);
        while visible < stored {
            // A subscription starts at the entry that it names.
            let next = MessageId { entry_id: visible.entry_id.saturating_add(1), ..visible };
            let start = if visible.is_entry() { next } else { MessageId::NONE };
            let mut reader = Reader::open(&mut self.subscriber, start).await?;
            while reader.end() <= visible {
                let is_hidden = reader.mark_delete() < Some(stored);
                if !is_hidden || begun.elapsed() >= limit {
                    self.blind_spot = is_hidden.then_some(HIDDEN).or(self.blind_spot);
                    return reader.close().await.map(|()| visible);
                }
                polls += 1;
                let delay = POLL.delay(polls);
                if delay == POLL.longest {
                    waiting(HIDDEN);
                }
                sleep(delay).await;
                reader.refresh().await?;
            }
            visible = reader.end();
            reader.close().await?;
        }
        Ok(visible)
    }

    /// A topic is read forwards only, and does not tell its ledgers. So ever longer stretches are read, each before the last.
    async fn backwards(
        &mut self,
        end: MessageId,
        confirmed: Option<Position>,
    ) -> Result<(), PulsarError> {
        let mut through = end;
        let landmark = self.landmark.map(|it| id_before(Place::before(it.original)));
        let starts = BTreeSet::from_iter(starts(end).chain(landmark.filter(|it| *it < end)));
        for after in starts.into_iter().rev() {
            self.read(after, through).await?;
            let mut copies = self.found.copies.range(after..).map(|(_, (at, _))| Some(*at));
            // A repaired entry lies behind its successors, so to have met the confirmed one is not enough.
            let begins_before = copies.next().is_some_and(|oldest| oldest < confirmed);
            if self.entries >= ENTRIES_MAX
                || self.has_read_landmark
                || begins_before && copies.any(|at| at == confirmed)
            {
                break;
            }
            through = after;
        }
        Ok(())
    }

    /// Collects the copies in a range. Returns the first entry that the broker delivered.
    async fn read(
        &mut self,
        after: MessageId,
        through: MessageId,
    ) -> Result<Option<MessageId>, PulsarError> {
        let mut reader = Reader::open(&mut self.subscriber, after).await?;
        while self.entries < ENTRIES_MAX {
            let entries = reader.read().await?;
            let is_through = entries.last().is_none_or(|(id, _)| *id >= through);
            self.entries += entries.len();
            self.has_read_landmark |=
                entries.iter().any(|(id, entry)| self.is_landmark(*id, entry));
            let copy = |(id, entry)| Some((id, copy_from(&self.source.cluster, entry)?));
            self.found.copies.extend(entries.into_iter().filter_map(copy));
            if is_through {
                break;
            }
        }
        let first = reader.first();
        reader.close().await?;
        Ok(first)
    }

    fn is_landmark(&self, id: MessageId, entry: &Bytes) -> bool {
        let known = self.landmark.zip(place_after(id).entry_before());
        known.is_some_and(|(landmark, at)| landmark.is_original(at, entry))
    }
}

/// Places ever further before `end`, down to the beginning of the topic.
fn starts(end: MessageId) -> impl Iterator<Item = MessageId> {
    let MessageId { ledger_id, entry_id } = end;
    let before = |id: i64, factor| {
        let steps = std::iter::successors(Some(1_i64), move |step| step.checked_mul(factor));
        steps.take_while(move |step| *step <= id).map(move |step| id - step)
    };
    let entries =
        before(entry_id, 16).skip(1).map(move |entry_id| MessageId { ledger_id, entry_id });
    let ledgers = [ledger_id].into_iter().chain(before(ledger_id, 4));
    let ledgers = ledgers.map(|ledger_id| MessageId { ledger_id, entry_id: -1 });
    entries.chain(ledgers).chain([MessageId::NONE]).filter(move |_| end.is_entry())
}

/// The source position and the fingerprint of an entry that came from `cluster` and is whole.
fn copy_from(cluster: &str, entry: Bytes) -> Option<(Position, u32)> {
    let frame = Frame::parse(entry).ok()?;
    let facts = frame.facts().ok().filter(|facts| facts.sender() == Some(cluster))?;
    frame.verify().ok()?;
    Some((facts.source_position()?, fingerprint(&facts, &frame.payload())))
}

/// A checksum that all copies of a message share. Pulsar's own replicator writes the metadata
/// fields in another order than georepl, so the frames' checksums differ after a takeover.
pub(crate) fn fingerprint(facts: &Facts<'_>, payload: &[u8]) -> u32 {
    facts.invariant_fields().map(crc32c::crc32c).fold(crc32c::crc32c(payload), u32::wrapping_add)
}

/// From either end: four times the default window.
const ENTRIES_MAX: usize = 1 << 19;
const POLL: Backoff =
    Backoff { first: Duration::from_millis(5), longest: Duration::from_millis(250) };
const HIDDEN: &str = "the broker does not deliver the topic's newest entries: an open transaction hides them, or they were deleted";
const DELETED: &str =
    "the remote has deleted entries that read-back needs; set a retention longer than an outage";
