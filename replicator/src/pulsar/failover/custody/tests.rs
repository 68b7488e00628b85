//! Runs every short sequence of commands in both directions, each with and without its second write.

use georepl_storage::LedgerId;

use super::*;

const SUBJECTS: [Subject<'_>; 3] =
    [Subject::Producers, Subject::Subscription("first"), Subject::Subscription("last")];

#[derive(Clone, Copy, Debug)]
enum Command {
    Go,
    /// For the subscription `first`.
    GoEarly,
    Failover,
    Undo,
    UndoEarly,
}

pub(super) fn usages(names: &[&str], time_ms: u64) -> Usages {
    let usage = Usage::at(ORIGIN, time_ms);
    Usages {
        producers: usage,
        subscriptions: names.iter().map(|it| (it.to_string(), usage)).collect(),
    }
}

fn run(command: Command, before: &Custody, time_ms: u64) -> Custody {
    let record = before.forth.clone().unwrap_or_else(|| Arrival::new("t", 0));
    let (first, all) = (usages(&["first"], time_ms), usages(&["first", "last"], time_ms));
    match command {
        Command::Go => before.after_go(record, &all, &all, false),
        Command::GoEarly => before.after_go(record, &first, &first, true),
        Command::Failover => {
            Custody { forth: Some(after_failover(record, &all)), ..before.clone() }
        }
        Command::Undo => before.after_undo(Stage::Switch),
        Command::UndoEarly => before.after_undo(Stage::Consumers(&|_| true)),
    }
}

/// Which of the subjects live at the remote after a command.
fn expected(command: Command, before: &Custody) -> [bool; 3] {
    let moves = SUBJECTS.map(|it| before.moved(it));
    let [producers, first, last] = moves.map(|it| it.is_some());
    let is_early = moves[1].is_some_and(|it| it.is_early);
    let switch =
        moves[0].filter(|it| it.is_failover() && it.number >= before.next_number(SUBJECTS[1]));
    match command {
        Command::Go | Command::Failover => [true; 3],
        Command::GoEarly => [producers, true, last],
        Command::Undo => [false, is_early, false],
        Command::UndoEarly => [producers, (first && !is_early) || switch.is_some(), last],
    }
}

fn explore(custody: &Custody, history: &mut Vec<String>) -> u64 {
    use Command::*;
    let mut histories = 0;
    for (way, before) in [("forth", custody.clone()), ("back", custody.reversed())] {
        for command in [Go, GoEarly, Failover, Undo, UndoEarly] {
            history.push(format!("{command:?} {way}"));
            let whole = run(command, &before, 1_000 * history.len() as u64);
            let interrupted = Some(Custody { back: before.back.clone(), ..whole.clone() })
                .filter(|it| it.back != whole.back);
            for after in interrupted.into_iter().chain([whole]) {
                assert_eq!(
                    SUBJECTS.map(|it| after.moved(it).is_some()),
                    expected(command, &before),
                    "{history:?}"
                );
                let reversed = after.reversed();
                let is_in_both = |it| after.moved(it).is_some() && reversed.moved(it).is_some();
                assert!(!SUBJECTS.into_iter().any(is_in_both), "{history:?}");
                histories += 1;
                if history.len() < 4 {
                    histories += explore(if way == "forth" { &after } else { &reversed }, history);
                }
            }
            history.pop();
        }
    }
    histories
}

#[test]
fn latest_command_decides_and_no_subscription_lives_in_both_clusters() {
    assert!(explore(&Custody::default(), &mut Vec::new()) > 10_000);
}

#[test]
fn failover_keeps_the_remotes_usage_until_a_move_back() {
    let since =
        |it: &Custody| SUBJECTS.map(|subject| it.moved(subject).unwrap().remote.unwrap().time_ms());
    let first = run(Command::Failover, &Custody::default(), 1_000);
    assert_eq!(since(&run(Command::Failover, &first, 2_000)), [1_000; 3]);
    assert!(first.moved(Subject::Subscription("unknown")).is_some());

    let returned = run(Command::Go, &first.reversed(), 3_000).reversed();
    assert!(returned.moved(Subject::Subscription("unknown")).is_none());
    // This machine's clock is behind.
    assert_eq!(since(&run(Command::Failover, &returned, 500)), [500; 3]);
}

/// Every later release must read it.
#[test]
fn stored_failover_is_stable() {
    let stored = r#"{"format":1,"topic":"t","created_ms":0,"end":"0:-1","subscriptions":{"first":null},"copies_end":"0:-1","moves":{"first":{"number":7,"is_early":false,"end":"0:-1","backlog":9223372036854775807,"flow_ms":7,"remote":{"end":"0:-1","backlog":0,"flow_ms":7}}},"switch":{"number":7,"is_early":false,"end":"0:-1","backlog":9223372036854775807,"flow_ms":7,"remote":{"end":"0:-1","backlog":0,"flow_ms":7}}}"#;
    let earlier: Arrival = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&earlier).unwrap(), stored);

    let current = r#"{"format":1,"topic":"t","created_ms":0,"end":"0:-1","subscriptions":{"first":null},"copies_end":"0:-1","moves":{"first":{"number":7,"is_early":false,"end":"0:-1","backlog":9223372036854775807,"flow_ms":7,"broker_ms":7,"remote":{"end":"0:-1","backlog":0,"flow_ms":7,"broker_ms":5}}},"switch":{"number":7,"is_early":false,"end":"0:-1","backlog":9223372036854775807,"flow_ms":7,"broker_ms":7,"remote":{"end":"0:-1","backlog":0,"flow_ms":7}}}"#;
    let (name, acked) = ("first".to_owned(), Acked::new(ORIGIN, Vec::new()));
    let remote =
        Usages::of(&Ledgers::default(), [(&name, &acked)].into_iter(), 7, |_| Some(Sample::at(5)));
    let record = after_failover(Arrival::new("t", 0), &remote);
    assert_eq!(serde_json::from_str::<Arrival>(current).unwrap(), record);
    assert_eq!(serde_json::to_string(&record).unwrap(), current);
}

#[test]
fn go_of_release_0_1_3_has_moved_the_producers_and_can_be_undone() {
    let file =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released/0.1.3/cutover.json");
    let custody =
        Custody { forth: Arrival::decode(&std::fs::read_to_string(file).unwrap()), back: None };
    assert!(custody.moved(Subject::Producers).is_some());
    assert_eq!(custody.after_undo(Stage::Switch).forth, None);
}

#[test]
fn late_copies_of_a_rebuilt_source_are_handed_over_without_a_position() {
    let at = |ledger| End::at(georepl_cursor::Place { ledger: LedgerId(ledger), entries: 1 });
    let mut earlier = Arrival::new("t", 10);
    (earlier.end, earlier.subscriptions) = (at(50), [("last".into(), Some(at(50)))].into());
    for (record, created_ms, has_all) in [
        (Arrival::new("t", 0), 10, false),
        (Arrival::new("t", 0), 2_000, true),
        (earlier, 2_000, true),
    ] {
        let before = Custody { forth: Some(record), back: None };
        let (custody, name) = (run(Command::Failover, &before, 1_000), "first".to_owned());
        let record = custody.after_late_copies(&LateCopies {
            topic: ("t", created_ms),
            end: at(5),
            copies_end: at(9),
            subscriptions: vec![&name],
            has_skipped: false,
            complete: [(&name, false)].into(),
        });
        let after = Custody { forth: record, back: None };
        assert_eq!(after.has_left_backlog("first"), !has_all, "{after:?}");
        assert_eq!(after.forth.unwrap().handed_over("last"), ORIGIN);
    }
}

#[test]
fn undo_of_a_drill_keeps_only_the_end_of_the_lost_copies() {
    let end = georepl_cursor::Place { ledger: LedgerId(8), entries: 10 };
    let rebuilt = Arrival::new("t", 0).of_rebuilt("t", 9, end);
    for (before, after) in [(Arrival::new("t", 9), None), (rebuilt.clone(), Some(rebuilt))] {
        let drill = run(Command::Failover, &Custody { forth: Some(before), back: None }, 1_000);
        assert_eq!(run(Command::Undo, &drill, 2_000).forth, after);
    }
}
