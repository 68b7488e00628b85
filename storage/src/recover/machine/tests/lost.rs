//! Entries of which no good copy is left.

use super::*;

/// Whether the ledger was closed by this recovery, with such a length.
fn closed_with(recovery: &Recovery, length: LengthIs) -> bool {
    matches!(
        &recovery.outcome,
        Some(Ok(Recovered { closed_by: ClosedBy::ThisRecovery { length: is }, .. })) if *is == length
    )
}

#[test]
fn a_lost_entry_in_the_middle_keeps_its_place_and_what_is_behind_it_is_written_back() {
    let mut recovery = Recovery::fenced(&three(), &[], None);
    recovery.answer("b1", exists(0), found(0));
    recovery.answer_all(write_back(0), &ADDED);
    recovery.answer_all(exists(1), &corrupt(1));
    recovery.answer("b3", exists(2), found(2));
    recovery.answer_all(write_back(2), &ADDED);
    let progress =
        Progress { last_entry: Some(EntryId(2)), entries_written_back: 2, entries_lost: 1 };
    assert_eq!(recovery.machine.progress(), progress);
    recovery.answer_all(exists(3), &NO_ENTRY);
    assert_eq!(recovery.closed(), LedgerEnd { last_entry: Some(EntryId(2)), length: 30 });
    assert!(closed_with(&recovery, LengthIs::Exact));
}

#[test]
fn a_lost_last_entry_is_never_cut_and_the_length_is_that_of_the_one_before() {
    for (lac_answered, length) in [(None, 10), (Some(0), 10)] {
        let mut recovery = Recovery::fenced(&three(), &[], lac_answered);
        if lac_answered.is_none() {
            recovery.answer("b1", exists(0), found(0));
            recovery.answer_all(write_back(0), &ADDED);
        }
        recovery.answer("b1", exists(1), corrupt(1));
        recovery.answer("b2", exists(1), DAMAGED);
        recovery.answer("b3", exists(1), NO_ENTRY);
        recovery.answer_all(exists(2), &NO_ENTRY);
        if lac_answered.is_some() {
            recovery.find(&three().in_recovery().expect("not closed"), VERSION);
            recovery.answer("b2", length_of(0), found(0));
        }
        assert_eq!(recovery.closed(), LedgerEnd { last_entry: Some(EntryId(1)), length });
        assert!(closed_with(&recovery, LengthIs::LowerBound));
    }
}

#[test]
fn a_ledger_whose_only_entry_is_lost_has_one_entry() {
    let mut recovery = Recovery::fenced(&three(), &[], None);
    recovery.answer_all(exists(0), &DAMAGED);
    recovery.answer_all(exists(1), &NO_ENTRY);
    assert_eq!(recovery.closed(), LedgerEnd { last_entry: Some(EntryId(0)), length: 0 });
    assert!(closed_with(&recovery, LengthIs::LowerBound));
}

#[test]
fn a_confirmed_last_entry_that_is_lost_lends_its_length_from_the_one_before() {
    let mut recovery = Recovery::fenced(&three(), &[], Some(4));
    recovery.answer_all(exists(5), &NO_ENTRY);
    recovery.find(&three().in_recovery().expect("not closed"), VERSION);
    recovery.answer_all(length_of(4), &DAMAGED);
    recovery.find(&three().in_recovery().expect("not closed"), VERSION);
    recovery.answer("b1", length_of(3), found(3));
    assert_eq!(recovery.closed(), LedgerEnd { last_entry: Some(EntryId(4)), length: 40 });
    assert!(closed_with(&recovery, LengthIs::LowerBound));
}

/// Nothing is confirmed before what stands before it, also when bookies are replaced meanwhile.
#[test]
fn a_lost_entry_waits_for_the_write_backs_before_it() {
    let mut recovery = Recovery::ahead(3, &three(), &[registered("b4", 1)]);
    recovery.answer_all(Question::Fence, &lac(None));
    recovery.answer("b2", exists(1), DAMAGED);
    recovery.answer("b1", exists(0), found(0));
    recovery.answer_all(exists(1), &DAMAGED);
    recovery.answer("b1", write_back(0), ADDED);
    assert_eq!(recovery.machine.progress().last_entry, None);
    recovery.answer("b2", write_back(0), Err(BookieError::Io));
    recovery.answer_all(exists(2), &NO_ENTRY);
    assert_eq!(recovery.asked, None, "entry 0 has one copy");
    recovery.answer("b4", write_back(0), ADDED);
    recovery.answer_all(exists(2), &NO_ENTRY);
    let record = recovery.written();
    assert_eq!(record.ensemble_of(EntryId(0)), members("b1 b4 b3"));
    assert_eq!(recovery.closed(), LedgerEnd { last_entry: Some(EntryId(1)), length: 10 });
}

/// One good copy is enough, and it heals the others.
#[test]
fn a_good_copy_beside_damaged_ones_is_written_back_to_all() {
    let mut recovery = Recovery::fenced(&three(), &[], None);
    recovery.answer("b1", exists(0), corrupt(0));
    recovery.answer("b2", exists(0), DAMAGED);
    assert_eq!(recovery.asked, None, "b3 may have it");
    recovery.answer("b3", exists(0), found(0));
    assert_eq!(recovery.asked_for(write_back(0)), ["b1", "b2", "b3"]);
}

/// WQ - AQ + 1 denials are proof, whatever the others have: it was never acknowledged.
#[test]
fn a_damaged_copy_of_an_entry_that_was_never_acknowledged_is_cut() {
    let mut recovery = Recovery::fenced(&three(), &[], None);
    recovery.answer("b1", exists(0), corrupt(0));
    recovery.answer("b2", exists(0), NO_ENTRY);
    recovery.answer("b3", exists(0), NO_ENTRY);
    assert_eq!(recovery.closed(), LedgerEnd::default());
}

/// A bookie of another life has no copy, and one that sends another entry shows that it has none; one that does not
/// answer may have a good one.
#[test]
fn who_was_wiped_is_not_waited_for_and_who_does_not_answer_is() {
    let record = three().with_instances([("b3".into(), Instance(1))]);
    for (instance, answer, is_lost) in [
        (Some(2), NO_ENTRY, true),
        (Some(1), found(7), true),
        (Some(1), Err(BookieError::Unreachable), false),
        (Some(1), Err(BookieError::Io), false),
    ] {
        let mut recovery = Recovery::fenced(&record, &[], None);
        recovery.answer("b1", exists(0), DAMAGED);
        recovery.answer("b2", exists(0), NO_ENTRY);
        recovery.answer_as(instance, "b3", exists(0), answer.clone());
        match is_lost {
            true => assert_eq!(recovery.asked_for(exists(1)), ["b1", "b2", "b3"], "{answer:?}"),
            false => {
                let Error::Doubt { answers, .. } = recovery.error() else {
                    panic!("{answer:?} leaves a doubt");
                };
                assert_eq!(named(answers), ["b1", "b3"]);
            }
        }
    }
}

/// Without a damaged copy there is nothing to show that the entry ever was.
#[test]
fn wiped_bookies_alone_prove_nothing() {
    let record = three().with_instances([("b2".into(), Instance(1)), ("b3".into(), Instance(1))]);
    let mut recovery = Recovery::fenced(&record, &[], None);
    recovery.answer("b1", exists(0), NO_ENTRY);
    recovery.answer_as(Some(2), "b2", exists(0), NO_ENTRY);
    recovery.answer_as(Some(2), "b3", exists(0), NO_ENTRY);
    assert!(matches!(recovery.error(), Error::Doubt { .. }));
}
