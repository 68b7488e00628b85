//! The stored forms, and model checks of a mesh that loses a region.

mod mesh;

use georepl_cursor::Progress;
use proptest::prelude::*;

use self::mesh::{Bounds, explore};
use super::*;

const BOUNDS: Bounds = Bounds {
    regions: 3,
    before: &[],
    after: &[],
    losses: 1,
    lost_receipts: 0,
    trims: 0,
    skips: 0,
    rules_run_early: false,
};

#[test]
fn mesh_converges_whichever_region_was_ahead() {
    let found = explore(Bounds { before: &["west", "west", "north"], after: &["west"], ..BOUNDS });
    assert!(found.returned > 0 && found.resent > 0 && found.rewinds > 0, "{found:?}");
    assert_eq!(found.blocked, 0);
}

#[test]
fn lost_receipt_repeats_nothing() {
    let bounds =
        Bounds { before: &["west", "north"], after: &["north"], lost_receipts: 1, ..BOUNDS };
    assert_eq!(explore(bounds).blocked, 0);
}

#[test]
fn messages_that_the_restorer_never_had_arrive() {
    let before = &["north>west", "north", "west>north", "west"];
    assert_eq!(explore(Bounds { before, ..BOUNDS }).blocked, 0);
}

#[test]
fn trimming_blocks_or_loses_nothing() {
    for before in [&["west", "west"], &["north", "north"]] {
        let found = explore(Bounds { before, trims: 1, ..BOUNDS });
        assert!(found.blocked > 0 && found.converged > 0, "{found:?}");
    }
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_trimming_blocks_or_loses_nothing() {
    for before in [&["west", "west"], &["north", "north"]] {
        let found = explore(Bounds { before, after: &["east"], trims: 1, ..BOUNDS });
        assert!(found.blocked > 0 && found.converged > 0, "{found:?}");
    }
}

#[test]
fn hole_in_the_restorer_blocks() {
    for before in [&["west", "west", "west"], &["north", "north", "north"]] {
        let found = explore(Bounds { before, skips: 1, ..BOUNDS });
        assert!(found.blocked > 0 && found.converged > 0, "{found:?}");
    }
}

#[test]
fn rules_may_run_during_the_restore() {
    let bounds = Bounds { before: &["west", "north"], rules_run_early: true, ..BOUNDS };
    let found = explore(bounds);
    assert!(found.waits > 0, "{found:?}");
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_rules_may_run_during_the_restore() {
    let bounds = Bounds { before: &["west", "north", "north"], rules_run_early: true, ..BOUNDS };
    let found = explore(bounds);
    assert!(found.waits > 0, "{found:?}");
}

#[test]
fn message_that_two_regions_can_return_is_stored_once() {
    let found = explore(Bounds { regions: 4, before: &["west"], ..BOUNDS });
    assert!(found.gaps > 0 && found.blocked == 0, "{found:?}");
}

#[test]
fn second_loss_converges() {
    let found = explore(Bounds { before: &["west"], after: &["west"], losses: 2, ..BOUNDS });
    assert_eq!(found.blocked, 0);
}

#[test]
#[ignore = "slow: .ci/full models"]
fn large_meshes() {
    let before = &["west", "west", "north", "north"];
    explore(Bounds { before, after: &["west"], lost_receipts: 1, ..BOUNDS });
    explore(Bounds { before, trims: 2, ..BOUNDS });
    explore(Bounds { before: &["west", "north"], after: &["west"], losses: 2, ..BOUNDS });
}

fn properties(text: &str) -> Properties {
    let property = |line: &str| {
        let (name, value) = line.rsplit_once(" = ").unwrap();
        (name.to_owned(), value.parse().unwrap())
    };
    text.lines().map(property).collect()
}

#[test]
fn stored_history_is_read_and_written() {
    let stored = properties(include_str!("tests/history-1.txt"));
    let history = History::from_properties(&stored).unwrap().unwrap();
    assert_eq!(history.log, 1_798_000_000_000_000);
    assert_eq!(history.restoring_from().map(|it| &**it), Some("east"));
    let at = |text: &str| text.parse().unwrap();
    assert!(history.marks.covers("north/2", 77, 0, at("3:9")));
    assert!(!history.marks.covers("north/2", 77, 0, at("3:10")));
    assert!(history.marks.covers("west", 0, 5, at("1:1")));
    assert!(!history.marks.covers("west", 77, 5, at("1:1")));
    assert!(history.knows_other_instance("east", 8) && !history.knows_other_instance("east", 9));
    let mut written = Properties::new();
    history.store_in(&mut written);
    assert_eq!(written, stored);
    assert!(!history.response("north").keys().any(|name| name.contains("instance")));

    let mut invalid = stored;
    invalid.insert("history/mark/0/*/1/north".to_owned(), 0);
    assert_eq!(History::from_properties(&invalid), Err("history/mark/0/*/1/north".to_owned()));
}

#[test]
fn stored_cursor_state_is_read() {
    let others = properties(include_str!("tests/cursor-1.txt"));
    let mut progress = Progress { incarnation: 3, others, ..Progress::default() };
    let record = Record::of(&progress);
    assert_eq!((record.own_log, record.remote_log), (5, Some(6)));
    assert!(record.forwards && record.skips && record.restore.follows_trimmed);
    assert_eq!([record.passed, record.start], ["2:4", "1:0"].map(|it| it.parse().ok()));
    assert!(Record::had(&progress).covers("west", 0, 0, "1:7".parse().unwrap()));
    let request = Request::new(&progress, (9, 5), |_| false);
    assert_eq!(request.to_properties(), properties(include_str!("tests/request-1.txt")));
    assert_eq!(Request::from_properties(&request.to_properties()), Ok(request));
    assert_eq!(explain(&progress), Some(Cause::HoleInLostLog.describe()));
    progress.incarnation += 1;
    assert_eq!(explain(&progress), None, "a seek accepts it");
}

proptest! {
    #[test]
    fn arbitrary_properties_are_read_or_refused(
        names in prop::collection::vec("(history/)?(log|tally/|mark/|restored/|restoring/)[0-9*:/a]{0,24}", 0..4),
        value: i64,
    ) {
        let properties: Properties = names.into_iter().map(|name| (name, value)).collect();
        let errors = [History::from_properties(&properties).err(), Request::from_properties(&properties).err()];
        prop_assert!(errors.iter().flatten().all(|name| properties.contains_key(name)));
    }
}

#[test]
fn instances_of_first_logs_keep_their_stored_names() {
    let stored =
        [("history/log", 5), ("history/first-log/west", 7), ("history/restored-first-log", 8)];
    let stored = Properties::from(stored.map(|(name, value)| (name.to_owned(), value)));
    let history = History::from_properties(&stored).unwrap().unwrap();
    assert_eq!((history.first_logs["west"], history.restored_first_log), (7, 8));
    assert_eq!(history.response("west"), stored);
    let request = Request::from_properties(&[("first-log".to_owned(), 7)].into()).unwrap();
    assert_eq!(request.first_log, 7);
}
