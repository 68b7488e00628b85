//! Finds where a source that was restored from a backup has to continue.
//!
//! The source's log has the entries of the backup, and then any that were published since the restore. Those reuse the
//! positions of the lost ones. An entry therefore counts as delivered only if a copy has both its position and its
//! digest. The source continues after the last such entry.

mod incarnations;
mod left_out;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{Position, Progress, Published};

use self::incarnations::Incarnations;
use super::record::{Copied, Digest, Item, Series, VerifyError};
use super::scan::{CopyReader, Scan, Stored, summarize};
use crate::change::next_incarnation;
use crate::failback::received::{Received, checksum_of};
use crate::failback::standing::CursorState;
use crate::failback::{LostEntries, Selection, keep_late_start, late_start};
use crate::session::Source;

/// So many entries of the source are compared in one scan of the remote. They take 32 MiB.
const WINDOW: usize = 1 << 20;

/// Starts a scan of the source's topic.
pub type Originals<'a> =
    &'a (dyn Fn() -> BoxFuture<'a, Result<Scan<Stored>, VerifyError>> + Send + Sync);

/// The search for one topic.
pub struct ContinuationSearch<'a> {
    /// The source's cursor.
    pub cursor: &'a CursorState,
    /// False for a broker's own log, which can be restored without its cursor.
    pub is_region: bool,
    /// The source's entries.
    pub originals: Originals<'a>,
    /// The remote's watermark.
    pub received: &'a Received,
    /// The remote's copies.
    pub reader: &'a dyn CopyReader,
    /// The source's cluster, and the topic's name at the remote.
    pub source: Source,
}

/// Where the source continues, and what that costs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Continuation {
    /// The last entry that is not sent. `None` if all are.
    pub after: Option<Position>,
    /// Whether the remote has a copy of any entry that was compared.
    pub has_copy: bool,
    /// The entries up to `after` that the remote should have got, and lacks.
    pub lost: u64,
    /// The first of them.
    pub first_lost: Option<Position>,
    /// An upper bound on the entries that the remote gets twice.
    pub may_repeat: u64,
    /// The copies of entries that the source has lost.
    pub only_at_remote: u64,
    /// Which copies those are, and those of earlier restores.
    lost_copies: LostEntries,
    /// The replication had left out the entries up to here on purpose.
    late_start: Option<Position>,
    watermark: Option<Published>,
}

/// An entry of the source.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    position: Position,
    /// The start of its digest.
    digest: [u8; 8],
    /// Whether the cursor has to send it.
    is_due: bool,
    is_copied: bool,
}

/// What one scan of the remote has shown, beside the candidates that it has marked.
#[derive(Clone, Copy, Debug, Default)]
struct Copies {
    is_trimmed: bool,
    first: Option<Copied>,
    lowest: Option<Position>,
    highest: Option<Position>,
    /// The copies after the last one that has an original, and those of them that were forwarded.
    trailing: u64,
    trailing_forwarded: u64,
}

/// The result of comparing the entries from one position on.
#[derive(Debug, Default)]
struct Tally {
    last_copied: Option<Position>,
    /// The entries without a copy, before and after `last_copied`.
    holes: Lacking,
    unsent: Lacking,
    /// The entries after `last_copied` whose copies the remote may have trimmed.
    in_doubt: u64,
    copies: Copies,
    incarnations: Incarnations,
    /// The source's first entry, and the last one that was compared.
    first: Option<Position>,
    last: Option<Position>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lacking {
    entries: u64,
    first: Option<Position>,
}

impl Lacking {
    fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.first = self.first.or(other.first);
    }
}

impl Continuation {
    /// Prepares the cursor for its seek.
    pub fn store_in(&self, progress: &mut Progress) {
        // The seek resends the confirmed entries that the remote lacks.
        progress.last_published = progress.last_published.min(self.watermark);
        keep_late_start(progress, self.late_start);
        let since = next_incarnation(progress).0;
        LostEntries { since, ..self.lost_copies.clone() }.store_in(progress);
    }
}

impl ContinuationSearch<'_> {
    /// Reads both topics.
    ///
    /// # Errors
    /// Either topic cannot be read.
    pub async fn run(&self) -> Result<Continuation, VerifyError> {
        self.run_with(WINDOW).await
    }

    async fn run_with(&self, window: usize) -> Result<Continuation, VerifyError> {
        let CursorState { progress, acknowledged, next, .. } = self.cursor;
        let confirmed = progress.last_published.map(|last| last.position);
        let floor = confirmed.map(|confirmed| next.map_or(confirmed, |next| next.min(confirmed)));
        // The cursor has missed a rejoin, so its backup may have entries that this rejoin took for lost.
        let has_missed_rejoin = self.lost_earlier().since > progress.incarnation;
        let mut tally = self.compare(floor.filter(|_| !has_missed_rejoin), window).await?;
        let Copies { is_trimmed, lowest, .. } = tally.copies;
        let may_be_trimmed = is_trimmed && lowest.is_none_or(|lowest| Some(lowest) > confirmed);
        // Either the remote has lost data too, or a broker's log is older than its cursor.
        let doubts_cursor = tally.last_copied < confirmed
            && !confirmed.is_some_and(|confirmed| self.has_trimmed(confirmed, tally.first))
            && !(self.is_region && may_be_trimmed);
        if doubts_cursor {
            tally = self.compare(None, window).await?;
        }
        let mut skipped = acknowledged.filter(|_| !doubts_cursor).or_else(|| late_start(progress));
        let mut start = late_start(progress);
        if let Some(unconfirmed) = self.unconfirmed_start() {
            start = self.left_out(tally.copies.first).await?.last.min(Some(unconfirmed));
            skipped = if start < Some(unconfirmed) { start } else { skipped };
        } else if progress.incarnation == 0 && tally.last_copied.is_none() && !is_trimmed {
            // No cursor shows whether the operator wanted these entries, so they count as lost.
            let left_out = self.left_out(tally.copies.first).await?;
            (skipped, start, tally.holes) =
                (skipped.max(left_out.last), left_out.last, left_out.due);
        }
        let is_retained = |at: &Position| tally.first.is_some_and(|first| first <= *at);
        let skipped = skipped.filter(|at| self.is_region || Some(*at) <= tally.last);
        let after = tally.last_copied.max(skipped).filter(is_retained);
        Ok(Continuation {
            after,
            has_copy: tally.last_copied.is_some(),
            lost: tally.holes.entries,
            first_lost: tally.holes.first,
            // Their origin resends them, and they get new positions here.
            may_repeat: tally.in_doubt + tally.copies.trailing_forwarded,
            only_at_remote: tally.copies.trailing,
            lost_copies: self.lost_copies(&tally, confirmed.filter(|_| !doubts_cursor)),
            late_start: start.min(after),
            watermark: self.received.watermark,
        })
    }

    /// What earlier rejoins have recorded. The remote's record outlives a restore of the source.
    fn lost_earlier(&self) -> LostEntries {
        let CursorState { local, log, progress, .. } = self.cursor;
        let theirs = self.received.history.as_ref();
        let (log, remote_log) = (*log, theirs.map_or(0, |theirs| theirs.log));
        let at_remote = theirs.and_then(|theirs| theirs.lost.get(local, log)).cloned();
        let records = LostEntries::of(progress).into_iter().chain(at_remote);
        let records = records.filter(|lost| (lost.log, lost.remote_log) == (log, remote_log));
        let newest = records.max_by_key(|lost| lost.since);
        newest.unwrap_or_else(|| LostEntries { log, remote_log, ..LostEntries::default() })
    }

    /// `confirmed` is the cursor's last confirmed entry, unless the copies have refuted that.
    fn lost_copies(&self, tally: &Tally, confirmed: Option<Position>) -> LostEntries {
        let (mut lost, last_shared) = (self.lost_earlier(), tally.last_copied.max(confirmed));
        tally.incarnations.update(&mut lost.after, self.received.watermark, last_shared);
        let trimmed = last_shared.filter(|_| tally.copies.is_trimmed);
        LostEntries { last_kept: tally.incarnations.last_own_kept.or(trimmed), ..lost }
    }

    /// Compares the source's entries from `floor` on, one window at a time.
    async fn compare(&self, floor: Option<Position>, window: usize) -> Result<Tally, VerifyError> {
        let (first, mut batches) = self.candidates(floor).await?;
        let mut tally = Tally { first, ..Tally::default() };
        let watermark = self.received.watermark.map(|last| last.position);
        let mut fewest: Option<Copies> = None;
        loop {
            let mut candidates = Vec::new();
            while candidates.len() < window
                && let Some(batch) = batches.try_next().await?
            {
                candidates.extend(batch.into_iter().filter_map(|item| match item {
                    Item::Entry(candidate) => Some(candidate),
                    _ => None,
                }));
            }
            let copies = self.mark_copied(&mut candidates, floor, &mut tally).await?;
            // Only the window with the last copied entry shows which copies follow that.
            tally.copies = fewest.filter(|seen| seen.trailing < copies.trailing).unwrap_or(copies);
            fewest = Some(tally.copies);
            candidates.iter().for_each(|candidate| self.count(&mut tally, candidate));
            if candidates.len() < window || copies.highest.max(watermark) <= tally.last {
                return Ok(tally);
            }
        }
    }

    /// The position of the source's first entry, and its entries from `floor` on.
    async fn candidates(
        &self,
        floor: Option<Position>,
    ) -> Result<(Option<Position>, Scan<Candidate>), VerifyError> {
        let mut entries = (self.originals)().await?;
        let (mut head, mut first) = (Vec::new(), None);
        while first.is_none()
            && let Some(batch) = entries.try_next().await?
        {
            first = batch.iter().find_map(position_of);
            head = batch;
        }
        let entries = futures::stream::iter([Ok(head)]).chain(entries).map_ok(move |mut batch| {
            batch.retain(|item| position_of(item) >= floor);
            batch
        });
        let stores_messages = self.reader.stores_messages(&self.source.cluster).await?;
        let digest_of = if stores_messages { Digest::of_messages } else { Digest::of };
        let CursorState { local, remote, log, progress, .. } = self.cursor.clone();
        let selection = Selection::new(&progress, log, None);
        let last = self.received.watermark.map(|last| last.position).zip(self.received.checksum);
        let candidates = summarize(entries.boxed(), move |position, facts| {
            Some(Item::Entry(Candidate {
                position,
                digest: shortened(digest_of(facts)),
                is_due: selection.must_send(facts, position, &local, &remote),
                // The watermark outlives its copy.
                is_copied: last.is_some_and(|(at, checksum)| {
                    at == position && checksum == checksum_of(facts.frame().bytes())
                }),
            }))
        });
        Ok((first, candidates.fuse().boxed()))
    }

    /// Scans the remote once.
    async fn mark_copied(
        &self,
        candidates: &mut [Candidate],
        floor: Option<Position>,
        tally: &mut Tally,
    ) -> Result<Copies, VerifyError> {
        let (log, lost_earlier) = (self.cursor.log, self.lost_earlier());
        let (mut scan, mut found) = (self.reader.copies(&self.source).await?, Copies::default());
        while let Some(batch) = scan.try_next().await? {
            for item in batch {
                let (copy, is_forwarded) = match item {
                    Item::Entry(copy) => (copy, false),
                    Item::Other(Series::Own(of), copy) if of == log => (copy, false),
                    Item::Other(Series::Relayed(of), copy) if of == log => (copy, true),
                    Item::Other(..) => continue,
                    Item::Trimmed => {
                        found.is_trimmed = true;
                        continue;
                    }
                    Item::Unreadable { first, reason, .. } => {
                        let cause = format!("the remote cannot read its entry {first}: {reason}");
                        return Err(VerifyError::Failed(cause));
                    }
                };
                let was_lost = lost_earlier.include(copy.incarnation, copy.source);
                let is_uncompared =
                    Some(copy.source) < floor || self.has_trimmed(copy.source, tally.first);
                let is_kept = mark(candidates, &copy) || (is_uncompared && !was_lost);
                tally.incarnations.add(&copy, is_kept, is_forwarded);
                found.add(&copy, is_kept || was_lost, is_forwarded);
            }
            // Cached reads never wait, and the caller may want to cancel.
            tokio::task::yield_now().await;
        }
        Ok(found)
    }

    /// Whether retention has deleted the source's entry, if its topic begins at `first`. A broker's own log can also be
    /// empty because it was restored.
    fn has_trimmed(&self, entry: Position, first: Option<Position>) -> bool {
        self.cursor.progress.last_published.is_some_and(|confirmed| entry <= confirmed.position)
            && first.map_or(self.is_region, |first| entry < first)
    }

    /// Takes the source's entries in their order.
    fn count(&self, tally: &mut Tally, candidate: &Candidate) {
        let Candidate { position, is_due, is_copied, .. } = *candidate;
        let CursorState { acknowledged, next, .. } = self.cursor;
        let is_acknowledged =
            Some(position) <= *acknowledged || next.is_none_or(|next| position < next);
        let may_be_trimmed = tally.copies.is_trimmed
            && match (tally.copies.first, self.received.watermark) {
                (Some(first), _) => position < first.source,
                (None, watermark) => watermark.is_some_and(|last| position <= last.position),
            };
        tally.last = Some(position);
        if is_copied {
            tally.holes.add(std::mem::take(&mut tally.unsent));
            (tally.last_copied, tally.in_doubt) = (Some(position), 0);
        } else if is_due && may_be_trimmed {
            tally.in_doubt += u64::from(!(self.is_region && is_acknowledged));
        } else if is_due && !is_acknowledged {
            tally.unsent.add(Lacking { entries: 1, first: Some(position) });
        }
    }
}

impl Copies {
    /// Takes the remote's copies in their order. A copy `is_known` unless the source has just lost its original.
    fn add(&mut self, copy: &Copied, is_known: bool, is_forwarded: bool) {
        self.first.get_or_insert(*copy);
        self.lowest = Some(self.lowest.map_or(copy.source, |lowest| lowest.min(copy.source)));
        self.highest = self.highest.max(Some(copy.source));
        (self.trailing, self.trailing_forwarded) = match is_known {
            true => (0, 0),
            false => (self.trailing + 1, self.trailing_forwarded + u64::from(is_forwarded)),
        };
    }
}

/// Returns whether one of the candidates is the copy's original.
fn mark(candidates: &mut [Candidate], copy: &Copied) -> bool {
    let index = candidates.binary_search_by_key(&copy.source, |candidate| candidate.position).ok();
    let original = index.map(|index| &mut candidates[index]);
    let original = original.filter(|original| original.digest == shortened(copy.digest));
    original.map(|original| original.is_copied = true).is_some()
}

fn shortened(digest: Digest) -> [u8; 8] {
    std::array::from_fn(|index| digest.0[index])
}

const fn position_of(item: &Item<Stored>) -> Option<Position> {
    match item {
        Item::Entry((position, _)) | Item::Unreadable { first: position, .. } => Some(*position),
        Item::Trimmed | Item::Other(..) => None,
    }
}

#[cfg(test)]
mod tests;
