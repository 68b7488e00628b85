//! The comparison itself. It has no I/O.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::ops::RangeBounds;

use georepl_cursor::Position;

use super::record::{Copied, Digest, Expectation, Item, Original};
use super::report::{Finding, FindingKind, Report};

/// Merges the source's entries with the remote's copies.
///
/// Give it each copy in the remote's order. Before each one, give it originals in the source's order
/// while [`Comparison::needs_original`] says so. At the end, give it the remaining originals.
///
/// It remembers [`Comparison::WINDOW`] originals without a copy, and as many with one. A copy that
/// arrives later than that counts as missing and as repeated, instead of reordered.
#[derive(Debug)]
pub struct Comparison {
    window: usize,
    source_end: Option<Position>,
    last_original: Option<Position>,
    originals_seen: u64,
    copies_seen: u64,
    /// Originals that have no copy yet.
    unmatched: BTreeMap<Position, Unmatched>,
    /// Where the remote has the latest originals that have a copy.
    matched: BTreeMap<Position, Position>,
    /// The digests of the originals in `matched` that have only different copies so far.
    differing: BTreeMap<Position, Digest>,
    /// The highest position that has an equal copy. A different copy says nothing about the order.
    highest_equal: Option<Position>,
    /// The highest position that has left `unmatched` or `matched`.
    forgotten: Option<Position>,
    /// Ranges that the source could not supply. The last one has no end until the next original.
    source_gaps: Vec<(Bound<Position>, Bound<Position>)>,
    /// The remote has reported trimming, and no copy since.
    in_remote_gap: bool,
    /// For each kind: its listed findings, and the sequence number that would extend the last one.
    findings: BTreeMap<FindingKind, (Vec<Finding>, Option<u64>)>,
    report: Report,
    strays: Vec<Strays>,
    /// No equal copy has followed the last of the `strays`.
    in_strays: bool,
}

/// Copies of one incarnation that are different or unexpected, with no equal copy between them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Strays {
    pub(super) incarnation: Option<u64>,
    /// The first and the last position of these copies at the remote.
    first: Position,
    last: Position,
}

impl Strays {
    pub(super) fn include(&self, copy: &Copied) -> bool {
        (self.first..=self.last).contains(&copy.position)
    }
}

#[derive(Debug)]
struct Unmatched {
    original: Original,
    sequence: u64,
    in_remote_gap: bool,
}

/// Further gaps in the source extend the last one.
const SOURCE_GAPS_MAX: usize = 1024;
/// Further runs of strays are only counted.
const STRAYS_MAX: usize = 16;

impl Comparison {
    /// The number of entries within which a late copy is recognised.
    pub const WINDOW: usize = 1 << 17;

    /// `source_end` is the position of the source's last entry, if it has any.
    pub fn new(source_end: Option<Position>) -> Self {
        Self {
            window: Self::WINDOW,
            source_end,
            last_original: None,
            originals_seen: 0,
            copies_seen: 0,
            unmatched: BTreeMap::new(),
            matched: BTreeMap::new(),
            differing: BTreeMap::new(),
            highest_equal: None,
            forgotten: None,
            source_gaps: Vec::new(),
            in_remote_gap: false,
            findings: BTreeMap::new(),
            report: Report::default(),
            strays: Vec::new(),
            in_strays: false,
        }
    }

    /// Whether the source's next item must come before this one of the remote.
    pub fn needs_original(&self, next: &Item<Copied>) -> bool {
        let Item::Entry(copy) = next else { return false };
        !self.is_past_source_end(copy) && self.last_original < Some(copy.source)
    }

    /// Takes the source's next item.
    pub fn original(&mut self, item: Item<Original>) {
        let original = match item {
            Item::Entry(original) => original,
            Item::Other(..) => return,
            Item::Trimmed => return self.open_source_gap(),
            Item::Unreadable { first, last, reason } => {
                self.unreadable(FindingKind::UnreadableAtSource, first, last, reason);
                return self.open_source_gap();
            }
        };
        if let Some((_, end @ Unbounded)) = self.source_gaps.last_mut() {
            *end = Excluded(original.position);
        }
        self.last_original = Some(original.position);
        self.originals_seen += 1;
        let (sequence, in_remote_gap) = (self.originals_seen, self.in_remote_gap);
        self.unmatched.insert(original.position, Unmatched { original, sequence, in_remote_gap });
        if self.unmatched.len() > self.window {
            self.give_up_oldest();
        }
    }

    /// Takes the remote's next item. For the first copy of an entry, returns the original.
    pub fn copy(&mut self, item: Item<Copied>) -> Option<Original> {
        match item {
            Item::Entry(copy) => return self.match_copy(copy),
            Item::Other(..) => {}
            Item::Trimmed => self.in_remote_gap = true,
            Item::Unreadable { first, last, reason } => {
                self.unreadable(FindingKind::UnreadableAtRemote, first, last, reason);
            }
        }
        None
    }

    pub(super) fn strays(&self) -> &[Strays] {
        &self.strays
    }

    /// The report, after the last items of both sides.
    pub fn finish(mut self) -> Report {
        while !self.unmatched.is_empty() {
            self.give_up_oldest();
        }
        let findings = self.findings.into_values().flat_map(|(listed, _)| listed).collect();
        Report { findings, ..self.report }
    }

    fn match_copy(&mut self, copy: Copied) -> Option<Original> {
        self.copies_seen += 1;
        // No original was read for such a copy, so the gap before it may still cover some.
        self.in_remote_gap &= self.is_past_source_end(&copy);
        let finding = |kind| Finding { at: Some(copy.position), ..Finding::new(kind, copy.source) };
        let Some(Unmatched { original, .. }) = self.unmatched.remove(&copy.source) else {
            // A restored source reuses positions, so the different copy may be that of a lost entry.
            if self.differing.get(&copy.source) == Some(&copy.digest) {
                self.differing.remove(&copy.source);
                self.matched.insert(copy.source, copy.position);
                self.count_equal(&copy);
                return None;
            }
            let earlier = self.matched.get(&copy.source).copied();
            let kind = if earlier.is_some() { FindingKind::Repeated } else { self.classify(&copy) };
            if kind == FindingKind::Unexpected {
                self.note_stray(&copy);
            }
            self.record(Finding { earlier, ..finding(kind) }, Some(self.copies_seen));
            return None;
        };
        if original.digest != copy.digest {
            self.differing.insert(copy.source, original.digest);
            self.note_stray(&copy);
            self.record(finding(FindingKind::Different), Some(self.copies_seen));
        } else {
            self.count_equal(&copy);
        }
        self.matched.insert(copy.source, copy.position);
        if self.matched.len() > self.window
            && let Some((oldest, _)) = self.matched.pop_first()
        {
            self.differing.remove(&oldest);
            self.forgotten = self.forgotten.max(Some(oldest));
        }
        Some(original)
    }

    fn note_stray(&mut self, &Copied { position, incarnation, .. }: &Copied) {
        let has_space = self.strays.len() < STRAYS_MAX;
        self.in_strays = match self.strays.last_mut() {
            Some(run) if self.in_strays && run.incarnation == incarnation => {
                run.last = position;
                true
            }
            _ if has_space => {
                self.strays.push(Strays { incarnation, first: position, last: position });
                true
            }
            _ => false,
        };
    }

    /// For an entry's first equal copy.
    fn count_equal(&mut self, copy: &Copied) {
        self.in_strays = false;
        if self.highest_equal > Some(copy.source) {
            let finding = Finding::new(FindingKind::Reordered, copy.source);
            self.record(Finding { at: Some(copy.position), ..finding }, Some(self.copies_seen));
        } else {
            self.highest_equal = Some(copy.source);
            self.report.matched += 1;
        }
    }

    /// Classifies a copy whose position is in neither map.
    fn classify(&self, copy: &Copied) -> FindingKind {
        if self.is_past_source_end(copy) {
            FindingKind::Unexpected
        } else if self.source_gaps.iter().any(|gap| gap.contains(&copy.source)) {
            FindingKind::TrimmedAtSource
        } else if Some(copy.source) <= self.forgotten {
            FindingKind::Repeated
        } else {
            FindingKind::Unexpected
        }
    }

    fn is_past_source_end(&self, copy: &Copied) -> bool {
        self.source_end.is_some_and(|end| copy.source > end)
    }

    fn give_up_oldest(&mut self) {
        let Some((position, oldest)) = self.unmatched.pop_first() else { return };
        self.forgotten = self.forgotten.max(Some(position));
        let kind = match oldest.original.expectation {
            Expectation::Transactional => return self.report.transactional += 1,
            Expectation::Optional => return,
            Expectation::Backlog => FindingKind::Backlog,
            Expectation::Acknowledged if oldest.in_remote_gap => FindingKind::TrimmedAtRemote,
            Expectation::Acknowledged | Expectation::Needed => FindingKind::Missing,
        };
        self.record(Finding::new(kind, position), Some(oldest.sequence));
    }

    fn open_source_gap(&mut self) {
        let is_full = self.source_gaps.len() == SOURCE_GAPS_MAX;
        match self.source_gaps.last_mut() {
            Some((_, end)) if is_full || *end == Unbounded => *end = Unbounded,
            _ => self.source_gaps.push((self.last_original.map_or(Unbounded, Excluded), Unbounded)),
        }
    }

    fn unreadable(&mut self, kind: FindingKind, first: Position, last: Position, reason: String) {
        let entries = last.entry.get().saturating_sub(first.entry.get()).saturating_add(1);
        let reason = Some(reason);
        self.record(Finding { last, entries, reason, ..Finding::new(kind, first) }, None);
    }

    /// Counts a finding, and lists it or extends the previous one of its kind.
    fn record(&mut self, finding: Finding, sequence: Option<u64>) {
        self.report.count(finding.kind, finding.entries);
        let (listed, next) = self.findings.entry(finding.kind).or_default();
        let is_full = listed.len() == Report::FINDINGS_PER_KIND;
        match listed.last_mut() {
            Some(run) if sequence.is_some() && sequence == *next && run.last < finding.first => {
                run.last = finding.last;
                run.entries += 1;
            }
            _ if is_full => return self.report.findings_truncated = true,
            _ => listed.push(finding),
        }
        *next = sequence.map(|sequence| sequence + 1);
    }
}

#[cfg(test)]
mod tests;
