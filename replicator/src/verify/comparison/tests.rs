use std::collections::BTreeSet;

use georepl_storage::{EntryId, LedgerId};
use proptest::prelude::*;

use super::*;
use crate::verify::record::Digest;

fn at(number: u64) -> Position {
    Position::new(LedgerId(number / 10), EntryId(number % 10))
}

fn original(number: u64, expectation: Expectation) -> Item<Original> {
    let (position, digest) = (at(number), Digest([0; 32]));
    Item::Entry(Original { position, digest, expectation, stored_ms: None })
}

fn acknowledged(numbers: impl IntoIterator<Item = u64>) -> Vec<Item<Original>> {
    numbers.into_iter().map(|number| original(number, Expectation::Acknowledged)).collect()
}

/// Each copy has a source number and says whether its content was changed.
fn altered(copies: impl IntoIterator<Item = (u64, bool)>) -> Vec<Item<Copied>> {
    let copy = |((number, changed), index): ((u64, bool), u64)| {
        let digest = Digest([changed.into(); 32]);
        Item::Entry(Copied {
            source: at(number),
            position: at(index),
            digest,
            stored_ms: None,
            incarnation: None,
        })
    };
    copies.into_iter().zip(1000..).map(copy).collect()
}

fn intact(numbers: impl IntoIterator<Item = u64>) -> Vec<Item<Copied>> {
    altered(numbers.into_iter().map(|number| (number, false)))
}

fn run(window: usize, originals: Vec<Item<Original>>, copies: Vec<Item<Copied>>) -> Report {
    let end = originals.iter().rev().find_map(|item| match item {
        Item::Entry(original) => Some(original.position),
        _ => None,
    });
    let mut comparison = Comparison { window, ..Comparison::new(end) };
    let mut originals = originals.into_iter();
    for copy in copies {
        while comparison.needs_original(&copy)
            && let Some(original) = originals.next()
        {
            comparison.original(original);
        }
        comparison.copy(copy);
        assert!(comparison.unmatched.len().max(comparison.matched.len()) <= window);
        assert!(comparison.differing.len() <= window);
    }
    originals.for_each(|original| comparison.original(original));
    comparison.finish()
}

fn sentences(report: &Report) -> Vec<String> {
    report.findings.iter().map(|finding| finding.describe("west", "east")).collect()
}

/// The same result from two complete lists.
fn model(source: &BTreeSet<u64>, copies: &[(u64, bool)]) -> Report {
    let (mut report, mut seen) = (Report::default(), BTreeSet::new());
    let mut intact = BTreeSet::new();
    for &(number, changed) in copies {
        if !source.contains(&number) {
            report.unexpected += 1;
        } else if seen.insert(number) && changed {
            report.different += 1;
        } else if changed || !intact.insert(number) {
            report.repeated += 1;
        } else if intact.last() != Some(&number) {
            report.reordered += 1;
        } else {
            report.matched += 1;
        }
    }
    Report { missing: (source.len() - seen.len()) as u64, ..report }
}

/// A source, and its copy after a few deletions, insertions, swaps and changes.
fn damaged() -> impl Strategy<Value = (BTreeSet<u64>, Vec<(u64, bool)>)> {
    let edits = prop::collection::vec((0..4u8, 0..70usize, 0..70u64), 0..5);
    (prop::collection::btree_set(0..60u64, 0..40), edits).prop_map(|(source, edits)| {
        let mut copies: Vec<_> = source.iter().map(|&number| (number, false)).collect();
        for (edit, index, number) in edits {
            let length = copies.len();
            match edit {
                0 if length > 0 => drop(copies.remove(index % length)),
                1 if length > 0 => copies.swap(index % length, number as usize % length),
                2 if length > 0 => copies[index % length].1 = true,
                _ => copies.insert(index % (length + 1), (number, false)),
            }
        }
        (source, copies)
    })
}

proptest! {
    #[test]
    fn counts_equal_those_of_the_model_and_every_fault_is_listed((source, copies) in damaged()) {
        let report = run(100, acknowledged(source.clone()), altered(copies.clone()));
        let listed: u64 = report.findings.iter().map(|finding| finding.entries).sum();
        prop_assert!(report.findings_truncated || listed == report.faults());
        let counts = Report { findings: Vec::new(), findings_truncated: false, ..report };
        prop_assert_eq!(counts, model(&source, &copies));
    }

    #[test]
    fn any_window_passes_exactly_the_equal_copies((source, copies) in damaged(), window in 1..6usize) {
        let is_equal = copies.iter().copied().eq(source.iter().map(|&number| (number, false)));
        let report = run(window, acknowledged(source), altered(copies));
        prop_assert_eq!(report.faults() == 0, is_equal);
    }

    #[test]
    fn trimming_either_side_is_no_fault(at_source in 0..=30u64, at_remote in 0..=30u64) {
        let originals = [vec![Item::Trimmed], acknowledged(at_source..30)].concat();
        let report = run(4, originals, [vec![Item::Trimmed], intact(at_remote..30)].concat());
        prop_assert_eq!((report.faults(), report.matched), (0, 30 - at_source.max(at_remote)));
        prop_assert_eq!(report.trimmed_at_source, at_source.saturating_sub(at_remote));
        prop_assert_eq!(report.trimmed_at_remote, at_remote.saturating_sub(at_source));
    }
}

#[test]
fn findings_name_positions_and_merge_into_ranges() {
    let copies = [0, 1, 1, 3, 2, 4, 99, 12, 13].map(|number| (number, number == 4));
    assert_eq!(
        sentences(&run(100, acknowledged(0..15), altered(copies))),
        [
            "0:5 to 1:1 (7 entries) are missing in east",
            "1:4 is missing in east",
            "0:1 is twice in east, at 100:1 and 100:2",
            "0:2 is out of order in east, at 100:4",
            "0:4 is different in east, at 100:5",
            "9:9 is in east, at 100:6, but not in west",
        ]
    );
}

#[test]
fn first_equal_copy_after_a_different_one_is_no_repeat() {
    let copies = altered([(0, false), (1, true), (1, false), (1, false)]);
    let report = run(8, acknowledged(0..2), copies);
    assert_eq!((report.matched, report.different, report.repeated), (2, 1, 1));
    let repeat = report.findings.iter().find(|finding| finding.kind == FindingKind::Repeated);
    assert_eq!(repeat.unwrap().earlier, Some(at(1002)));
}

#[test]
fn only_equal_copies_set_the_order() {
    let counts = |copies: [(u64, bool); 3]| {
        let report = run(8, acknowledged(0..2), altered(copies));
        (report.matched, report.different, report.reordered)
    };
    assert_eq!(counts([(1, true), (0, false), (1, false)]), (2, 1, 0));
    assert_eq!(counts([(0, true), (1, false), (0, false)]), (1, 1, 1));
}

#[test]
fn trimming_excuses_only_the_entries_before_the_next_copy() {
    let report = run(100, acknowledged(0..6), [vec![Item::Trimmed], intact([2, 4])].concat());
    assert_eq!((report.trimmed_at_remote, report.missing, report.matched), (2, 2, 2));
}

#[test]
fn source_that_is_trimmed_during_the_scan_leaves_a_range_that_is_not_comparable() {
    let originals = [acknowledged(0..2), vec![Item::Trimmed], acknowledged([5, 7])].concat();
    assert_eq!(
        sentences(&run(100, originals, intact(0..8))),
        [
            "0:6 is in east, at 100:6, but not in west",
            "0:2 to 0:4 (3 entries) are not comparable: no longer in west",
        ]
    );
}

#[test]
fn backlog_and_transactions_are_counted_apart_from_faults() {
    let originals =
        vec![original(0, Expectation::Transactional), original(1, Expectation::Backlog)];
    let report = run(100, originals, vec![Item::Trimmed]);
    assert_eq!((report.transactional, report.backlog, report.faults()), (1, 1, 0));
}

#[test]
fn long_lists_of_findings_are_truncated_but_counted() {
    let report = run(8, acknowledged(0..200), intact((0..200).step_by(2)));
    assert_eq!((report.missing, report.findings.len()), (100, Report::FINDINGS_PER_KIND));
    assert!(report.findings_truncated && report.findings.iter().all(|found| found.entries == 1));
}
