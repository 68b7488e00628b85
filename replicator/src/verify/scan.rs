//! Reads topics in batches and drives the comparison.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{ManagedLedger, Offset, Position, ReadError};

use super::comparison::Comparison;
use super::provenance::{Provenance, Route};
use super::record::{Copied, Digest, Expectation, Item, Original, Series, VerifyError};
use super::report::Report;
use crate::failback::received::Received;
use crate::failback::{follows_trimmed, incarnation_of};
use crate::filter::{Verdict, decide};
use crate::message::{Facts, Frame, FrameError};
use crate::producer::watermarks::Fallback;
use crate::session::Source;

/// A topic's items in order, in batches of bounded size. A batch may be empty.
pub type Scan<T> = BoxStream<'static, Result<Vec<Item<T>>, VerifyError>>;

/// An entry's position and its stored bytes.
pub type Stored = (Position, Bytes);

const READ_ENTRIES: u64 = 1000;
const READ_BYTES: u64 = 1 << 20;

/// A remote that can list what it has received. `georepl::Region`, `PeerRemote`, `PulsarRemote` and
/// `LogRemote` implement it.
#[async_trait]
pub trait CopyReader: Send + Sync {
    /// Scans the copies from `source`, up to the topic's current end. Creates nothing; a topic that
    /// does not exist is empty.
    ///
    /// # Errors
    /// [`VerifyError`].
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError>;

    /// Whether the remote stores plain messages, so that its digests cover only the fields of a `Message`.
    ///
    /// # Errors
    /// [`VerifyError`].
    #[doc(hidden)]
    async fn stores_messages(&self, _cluster: &Arc<str>) -> Result<bool, VerifyError> {
        Ok(false)
    }

    /// How the remote's topic differs beside its entries. The source's has so many `partitions`, or 0.
    ///
    /// # Errors
    /// [`VerifyError`].
    #[doc(hidden)]
    async fn differences(
        &self,
        _topic: &str,
        _partitions: u32,
    ) -> Result<Vec<String>, VerifyError> {
        Ok(Vec::new())
    }

    /// The contents of the first copies from `source`, as long as they name no position. The
    /// replicator of a broker before 4.0.4 sends such copies.
    #[doc(hidden)]
    async fn unplaced(&self, _source: &Source) -> Result<Vec<Digest>, VerifyError> {
        Ok(Vec::new())
    }

    /// The topic's watermark for `source`. `None` if the remote cannot report one. Not part of the
    /// stable API.
    #[doc(hidden)]
    async fn read_watermark(
        &self,
        _source: &Source,
        _fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        None
    }
}

/// Scans a topic up to its current end. It uses no cursor, so it does not delay trimming.
pub fn scan_topic(topic: ManagedLedger) -> Scan<Stored> {
    let all = topic.start()..topic.end();
    scan_range(topic, all)
}

/// As [`scan_topic`], for a part of the topic.
pub(super) fn scan_range(
    topic: ManagedLedger,
    Range { start, end }: Range<Offset>,
) -> Scan<Stored> {
    let batches = stream::try_unfold(None, move |from: Option<Offset>| {
        let topic = topic.clone();
        async move {
            let (mut items, next) = match from.unwrap_or(start) {
                at if at < end => Box::pin(read(&topic, at, end)).await?,
                _ => (Vec::new(), end),
            };
            // A topic that was trimmed until it was empty has no entry that shows it.
            if from.is_none()
                && (items.first().is_some_and(follows_trimmed_entries)
                    || topic.trimmed_entries().await > 0)
            {
                items.insert(0, Item::Trimmed);
            }
            Ok((!items.is_empty() || next < end).then_some((items, Some(next))))
        }
    });
    batches.boxed()
}

/// Reads one batch, and returns the offset after it.
async fn read(
    topic: &ManagedLedger,
    from: Offset,
    end: Offset,
) -> Result<(Vec<Item<Stored>>, Offset), VerifyError> {
    match topic.read(from, end.min(from.plus(READ_ENTRIES)), READ_BYTES).await {
        Ok(entries) => {
            let next = from.plus(entries.len() as u64);
            let items =
                entries.into_iter().map(|entry| Item::Entry((entry.position, entry.payload)));
            Ok((items.collect(), next))
        }
        Err(ReadError::Trimmed { start, .. }) => Ok((vec![Item::Trimmed], start)),
        // The ledger was deleted during the read.
        Err(_) if topic.start() > from => Ok((vec![Item::Trimmed], topic.start())),
        Err(error) => {
            let lost = error.lost().ok_or_else(|| VerifyError::failed(&error))?;
            let (first, last) = (lost.at, Position::new(lost.at.ledger, lost.last));
            let next = from.plus(last.entry.next().get() - first.entry.get());
            Ok((vec![Item::Unreadable { first, last, reason: error.to_string() }], next))
        }
    }
}

/// Whether a topic's first entry shows that earlier entries existed.
fn follows_trimmed_entries(first: &Item<Stored>) -> bool {
    let Item::Entry((_, bytes)) = first else { return false };
    Frame::parse(bytes.clone()).is_ok_and(|frame| follows_trimmed(&frame))
}

/// The source's entries that are meant for `remote`. Positions before its first entry count as trimmed.
pub fn originals(
    source: Scan<Stored>,
    remote: Arc<str>,
    mark_delete: Option<Position>,
) -> Scan<Original> {
    select_originals(source, Digest::of, move |position, facts| {
        let is_sent = decide(facts, &remote) == Verdict::Send;
        is_sent.then(|| (position, expectation(facts, position, mark_delete)))
    })
}

/// `select` returns the position by which an entry's copies name it.
pub(super) fn select_originals(
    source: Scan<Stored>,
    digest_of: fn(&Facts<'_>) -> Digest,
    select: impl Fn(Position, &Facts<'_>) -> Option<(Position, Expectation)> + Send + 'static,
) -> Scan<Original> {
    let entries = summarize(source, move |position, facts| {
        let (position, expectation) = select(position, facts)?;
        let (digest, stored_ms) = (digest_of(facts), stored_ms(facts));
        Some(Item::Entry(Original { position, digest, expectation, stored_ms }))
    });
    stream::iter([Ok(vec![Item::Trimmed])]).chain(entries).boxed()
}

pub(super) fn expectation(
    facts: &Facts<'_>,
    position: Position,
    mark_delete: Option<Position>,
) -> Expectation {
    if facts.is_in_transaction() {
        Expectation::Transactional
    } else if Some(position) <= mark_delete {
        Expectation::Acknowledged
    } else {
        Expectation::Backlog
    }
}

/// The remote's entries that `cluster` published or sent. Those that it published to its first log
/// and sent directly are [`Item::Entry`].
pub fn copies(remote: Scan<Stored>, cluster: Arc<str>) -> Scan<Copied> {
    summarize(remote, move |position, facts| {
        let provenance = Provenance::of(facts, &cluster);
        let (series, source) = match provenance.published_as() {
            Some(id) => (Series::Own(id.log), id.position),
            None => (Series::Relayed(facts.origin_tag().sender_log), provenance.sent_from()?),
        };
        let (digest, incarnation) = (Digest::of(facts), incarnation_of(facts, &cluster));
        let copy = Copied { source, position, digest, stored_ms: stored_ms(facts), incarnation };
        let is_plain = series == Series::Own(0) && provenance.route == Route::Direct;
        Some(if is_plain { Item::Entry(copy) } else { Item::Other(series, copy) })
    })
}

pub(super) fn stored_ms(facts: &Facts<'_>) -> Option<u64> {
    facts.frame().broker_entry_metadata().ok()??.broker_timestamp
}

/// Checks each entry and applies `summary`. Skips markers, which Pulsar hides from its readers.
pub(super) fn summarize<T: Send + 'static>(
    scan: Scan<Stored>,
    summary: impl Fn(Position, &Facts<'_>) -> Option<Item<T>> + Send + 'static,
) -> Scan<T> {
    let entry = move |position, bytes| -> Result<Option<Item<T>>, FrameError> {
        let frame = Frame::parse(bytes)?;
        frame.verify()?;
        let facts = frame.facts()?;
        Ok(if facts.marker().is_some() { None } else { summary(position, &facts) })
    };
    let item = move |item| match item {
        Item::Entry((position, bytes)) | Item::Other(_, (position, bytes)) => {
            match entry(position, bytes) {
                Ok(summary) => summary,
                Err(error) => Some(Item::Unreadable {
                    first: position,
                    last: position,
                    reason: error.to_string(),
                }),
            }
        }
        Item::Trimmed => Some(Item::Trimmed),
        Item::Unreadable { first, last, reason } => Some(Item::Unreadable { first, last, reason }),
    };
    scan.map_ok(move |batch| batch.into_iter().filter_map(&item).collect()).boxed()
}

/// Compares two scans. `source_end` is the position of the source's last entry. `on_pair` gets each
/// original with its first copy.
///
/// # Errors
/// The first error of either scan.
pub async fn compare(
    originals: Scan<Original>,
    source_end: Option<Position>,
    copies: Scan<Copied>,
    on_pair: impl FnMut(&Original, &Copied),
) -> Result<Report, VerifyError> {
    Ok(merge(originals, source_end, copies, on_pair).await?.finish())
}

/// As [`compare`], up to the report.
pub(super) async fn merge(
    originals: Scan<Original>,
    source_end: Option<Position>,
    mut copies: Scan<Copied>,
    mut on_pair: impl FnMut(&Original, &Copied),
) -> Result<Comparison, VerifyError> {
    let mut comparison = Comparison::new(source_end);
    let (mut originals, mut pending) = (originals.fuse(), VecDeque::new());
    while let Some(batch) = copies.try_next().await? {
        for item in batch {
            while comparison.needs_original(&item) {
                if let Some(original) = pending.pop_front() {
                    comparison.original(original);
                } else if let Some(batch) = originals.try_next().await? {
                    pending = batch.into();
                } else {
                    break;
                }
            }
            let copy = if let Item::Entry(copy) = &item { Some(*copy) } else { None };
            if let Some((original, copy)) = comparison.copy(item).zip(copy) {
                on_pair(&original, &copy);
            }
        }
        // Cached reads never wait, and the caller may want to cancel.
        tokio::task::yield_now().await;
    }
    pending.into_iter().for_each(|original| comparison.original(original));
    while let Some(batch) = originals.try_next().await? {
        batch.into_iter().for_each(|original| comparison.original(original));
        tokio::task::yield_now().await;
    }
    Ok(comparison)
}
