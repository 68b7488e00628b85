//! Compares a topic that has restored or relayed entries, one [`Series`] after another.
//!
//! The first pass compares the source's own entries and finds the other series. A topic without
//! them is read once.

use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{Place, Position, Progress};
use parking_lot::Mutex;

use super::content::{ContentIndex, ENTRIES_MAX, Search};
use super::lost_copies::LostCopies;
use super::record::{Copied, Digest, Expectation, Item, Original, Series, VerifyError};
use super::report::Report;
use super::restored::Skipped;
use super::scan::{CopyReader, Scan, Stored, expectation, merge, select_originals};
use crate::failback::received::Received;
use crate::failback::{Id, Record, Selection, last_kept, late_start};
use crate::filter::{Verdict, decide};
use crate::message::Facts;

/// The passes of one topic. Not part of the stable API.
#[derive(Debug)]
pub struct Passes {
    source: Arc<Source>,
    done: BTreeSet<Series>,
    report: Report,
    stores_messages: bool,
    lost: LostCopies,
}

#[derive(Debug)]
struct Source {
    local: Arc<str>,
    remote: Arc<str>,
    log: u64,
    selection: Selection,
    mark_delete: Option<Position>,
    /// After a loss, the remote's last entry. It cannot have trimmed later ones.
    kept: Option<Option<Position>>,
    /// The remote has never had these, so it cannot have trimmed them.
    quarantined: BTreeSet<Position>,
    /// The cursor has started after this entry on purpose.
    late_start: OnceLock<Position>,
    /// Set for a source that delivers only committed messages.
    needed: OnceLock<Needed>,
    /// What the cursor has skipped. The remote has a restored entry there only as a copy of its original.
    skipped: OnceLock<Range<Place>>,
    /// Those of its entries that the remote has, by content. No pass compares them.
    matched: OnceLock<HashSet<Digest>>,
    /// The contents of the remote's copies that name no position.
    unplaced: OnceLock<ContentIndex<()>>,
    /// The series of which either side has an entry that must be compared.
    found: Mutex<BTreeSet<Series>>,
}

/// Whether a subscription still needs an entry.
struct Needed(Box<dyn Fn(Position) -> bool + Send + Sync>);

impl fmt::Debug for Needed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Needed(..)")
    }
}

impl Passes {
    /// For the topic with the log ID `log`, and its cursor for the remote.
    pub fn new(
        (local, remote): (Arc<str>, Arc<str>),
        log: u64,
        progress: &Progress,
        mark_delete: Option<Position>,
    ) -> Self {
        let (selection, (needed, skipped, matched, unplaced, found)) =
            (Selection::new(progress, log, None), Default::default());
        let source = Source {
            local,
            remote,
            log,
            selection,
            mark_delete,
            kept: progress.loss.and_then(|_| last_kept(progress).ok()),
            quarantined: progress.kept.keys().copied().collect(),
            late_start: OnceLock::new(),
            needed,
            skipped,
            matched,
            unplaced,
            found,
        };
        Self {
            source: Arc::new(source),
            done: BTreeSet::new(),
            report: Report::default(),
            stores_messages: false,
            lost: LostCopies::default(),
        }
    }

    /// For a remote that [stores plain messages](CopyReader::stores_messages).
    pub fn compare_messages(&mut self) {
        self.stores_messages = true;
    }

    /// For a region's topic, which may have been restored from a backup. `received` is what the remote has reported.
    pub fn compare_region(&mut self, progress: &Progress, received: Option<&Received>) {
        let Source { local, log, .. } = &*self.source;
        self.lost = LostCopies::new((local, *log), progress, received, false);
    }

    /// As [`compare_region`](Self::compare_region), for a broker's own log.
    pub fn compare_own_log(&mut self, progress: &Progress, received: Option<&Received>) {
        let Source { local, log, .. } = &*self.source;
        self.lost = LostCopies::new((local, *log), progress, received, true);
        let _ = late_start(progress).map(|start| self.source.late_start.set(start));
    }

    /// Makes a cursor's progress expect the entries of other clusters at the remote.
    pub fn expect_forwarded(progress: &mut Progress) {
        Record::note_forwarding(progress, true);
    }

    /// For a Pulsar source, with the subscriptions whose backlog the remote must have.
    #[cfg(feature = "pulsar")]
    pub fn require(&mut self, positions: crate::pulsar::failover::Positions) {
        let _ = positions.skipped.clone().map(|it| self.source.skipped.set(it));
        let _ = self.source.needed.set(Needed(Box::new(move |entry| positions.need(entry))));
    }

    /// The remote has these [without a position](CopyReader::unplaced), so they are not missing.
    pub fn allow_unplaced(&mut self, copies: &[Digest]) {
        let mut index = ContentIndex::new(ENTRIES_MAX);
        let _ = copies.iter().try_for_each(|digest| index.insert(*digest, ()));
        let _ = self.source.unplaced.set(index);
    }

    /// Whether [`match_restored`](Self::match_restored) has to precede the passes.
    pub fn has_skipped(&self) -> bool {
        self.source.skipped.get().is_some()
    }

    /// Looks for the skipped, restored entries of `topic` at the remote. Returns how many it has.
    ///
    /// # Errors
    /// The first error of a scan.
    pub async fn match_restored(
        &mut self,
        entries: Scan<Stored>,
        remote: (&dyn CopyReader, &Arc<str>),
    ) -> Result<usize, VerifyError> {
        let Some(skipped) = self.source.skipped.get().cloned() else { return Ok(0) };
        let (reader, topic) = remote;
        let matched = Skipped::read(entries, skipped).await?.find_copies(reader, topic).await?;
        let count = self.source.matched.get_or_init(|| matched).len();
        self.report.matched += count as u64;
        Ok(count)
    }

    /// The series of the next pass.
    pub fn pending(&self) -> Option<Series> {
        match self.done.is_empty() {
            true => Some(Series::Own(self.source.log)),
            false => self.source.found.lock().difference(&self.done).next().copied(),
        }
    }

    /// Compares one series in new scans of both sides. `end` is the source's last position.
    ///
    /// # Errors
    /// The first error of either scan.
    pub async fn compare(
        &mut self,
        series: Series,
        (entries, end): (Scan<Stored>, Option<Position>),
        copies: Scan<Copied>,
        on_pair: impl FnMut(&Original, &Copied),
    ) -> Result<(), VerifyError> {
        let (is_first, source) = (self.done.is_empty(), self.source.clone());
        let stores_messages = self.stores_messages;
        let digest_of = if stores_messages { Digest::of_messages } else { Digest::of };
        let originals = select_originals(entries, digest_of, move |position, facts| {
            let (mut found, position, expectation) = source.original(position, facts)?;
            // A plain log lists the forwarded copies among the sender's own.
            if stores_messages && found == Series::Relayed(source.log) {
                found = Series::Own(source.log);
            }
            if found != series && expectation != Expectation::Optional {
                source.found.lock().insert(found);
            }
            (found == series).then_some((position, expectation))
        });
        // The first pass reports the unreadable entries.
        let original = move |item| match item {
            Item::Unreadable { .. } if !is_first => Item::Trimmed,
            item => item,
        };
        let originals = originals.map_ok(move |batch| batch.into_iter().map(original).collect());
        let (source, lost) = (self.source.clone(), self.lost.clone());
        let lost_copies = Arc::new(AtomicU64::new(0));
        let count = lost_copies.clone();
        let copy = move |item: Item<Copied>| {
            let (found, copy) = match item {
                Item::Entry(copy) => (Series::Own(0), copy),
                Item::Other(found, copy) => (found, copy),
                Item::Unreadable { .. } if !is_first => return None,
                item => return Some(item),
            };
            if source.is_matched(copy.digest) {
                return None;
            }
            // The positions of a lost log name nothing here. The origin can verify these entries.
            let is_comparable = !matches!(found, Series::Relayed(log) if log != source.log);
            if found != series && is_comparable {
                source.found.lock().insert(found);
            }
            if found == series && lost.include(series, &copy) {
                count.fetch_add(1, Ordering::Relaxed);
                return None;
            }
            (found == series).then_some(Item::Entry(copy))
        };
        let copies = copies.map_ok(move |batch| batch.into_iter().filter_map(&copy).collect());
        let end = end.filter(|_| {
            [Series::Own(self.source.log), Series::Relayed(self.source.log)].contains(&series)
        });
        let comparison = merge(originals.boxed(), end, copies.boxed(), on_pair).await?;
        if self.lost.add(series, comparison.strays()) {
            // The series stays pending.
            return Ok(());
        }
        self.report.add(comparison.finish());
        self.report.trimmed_at_source += lost_copies.load(Ordering::Relaxed);
        self.done.insert(series);
        Ok(())
    }

    /// The sum of all passes.
    pub fn finish(self) -> Report {
        self.report
    }
}

impl Source {
    fn is_matched(&self, digest: Digest) -> bool {
        self.matched.get().is_some_and(|it| it.contains(&digest))
    }

    /// An entry's series and its position in it, if the remote may have it from this cluster.
    fn original(&self, at: Position, facts: &Facts<'_>) -> Option<(Series, Position, Expectation)> {
        let Self { local, remote, log, selection, mark_delete, .. } = self;
        let is_required = selection.requires(facts, at, local, remote);
        let is_lost = self.kept.is_some_and(|kept| Some(at) > kept);
        let due = match self.needed.get() {
            None => expectation(facts, at, *mark_delete),
            Some(_) if Some(at) > *mark_delete => Expectation::Backlog,
            Some(Needed(is_needed)) if is_needed(at) => Expectation::Needed,
            Some(_) => Expectation::Acknowledged,
        };
        let expected = |is_expected: bool| match due {
            _ if !is_expected => Expectation::Optional,
            Expectation::Acknowledged if is_lost || self.quarantined.contains(&at) => {
                Expectation::Needed
            }
            _ => due,
        };
        let Some(origin) = facts.replicated_from() else {
            let is_sent = decide(facts, remote) == Verdict::Send;
            let is_due = is_sent || due == Expectation::Needed;
            let unplaced = self.unplaced.get().filter(|it| !it.is_empty());
            let is_there =
                unplaced.is_some_and(|it| matches!(it.find(&Digest::of(facts)), Search::Found(_)));
            let is_left_out = Some(&at) <= self.late_start.get();
            return is_due.then(|| (Series::Own(*log), at, expected(!is_there && !is_left_out)));
        };
        let is_skipped = self.skipped.get().is_some_and(|it| it.contains(&Place::before(at)));
        if is_skipped && facts.is_restored() && self.is_matched(Digest::of(facts)) {
            return None;
        }
        let id = || match is_skipped && facts.is_restored() {
            true => Id::of(facts),
            false => selection.id_of(facts, local),
        };
        match (origin == &**local).then(id).flatten() {
            Some(id) => {
                Some((Series::Own(id.log), id.position, expected(facts.is_meant_for(remote))))
            }
            None => Some((Series::Relayed(*log), at, expected(is_required))),
        }
    }
}
