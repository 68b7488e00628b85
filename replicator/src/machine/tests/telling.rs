//! What the machine tells of itself: its end, its session, its counts.

use super::*;

#[test]
fn failure_of_whoever_runs_it_ends_it_for_good() {
    let mut tested = Tested::started(reads(1));
    tested.dispatched(0);
    tested.machine.fail("its task panicked".into());
    assert_eq!(tested.machine.poll_output(), None);
    let reason = StopReason::Failed("its task panicked".into());
    assert_eq!(tested.machine.ended(), Some(&reason));
    assert!(tested.input(Input::Start).is_empty());
    assert!(tested.machine.accounting().balances());
}

#[test]
fn failure_ends_one_that_is_stopped_too_and_the_first_end_stays() {
    let mut tested = Tested::started(reads(1));
    tested.waits(0);
    tested.input(Input::Stop(Stop::Now));
    assert_eq!(tested.machine.ended(), None);
    tested.machine.fail("first".into());
    tested.machine.fail("second".into());
    assert_eq!(tested.machine.ended(), Some(&StopReason::Failed("first".into())));
}

#[test]
fn it_is_starting_until_its_first_rewind() {
    let mut tested = Tested::keeping(&Progress::default());
    assert_eq!(tested.machine.state(), State::Starting);
    tested.opened(None, 0);
    assert_eq!(tested.machine.state(), State::Started);
}

/// Entries 0 to 2 are sent, and a read waits behind them.
fn three_under_way() -> Tested {
    let mut tested = Tested::started(reads(1));
    tested.dispatched(0);
    tested.completed(0, entries(0..3));
    tested.waits(3);
    tested
}

#[test]
fn session_window_and_counts_follow_a_lost_link_and_a_stop() {
    let mut tested = three_under_way();
    let seen = |Tested { machine, .. }: &Tested| {
        let Accounting { sessions, rewinds, rewound, .. } = machine.accounting();
        let window = machine.window().map(Window::len);
        (machine.connected(), machine.awaits_rewind(), window, [sessions, rewinds, rewound])
    };
    assert_eq!(seen(&tested), (true, false, Some(3), [1, 1, 0]));
    assert_eq!(tested.machine.outstanding_reads().collect::<Vec<_>>(), [id(3)]);

    tested.input(Input::Lost { session: session(1), message: "cut".into() });
    tested.input(Input::CancelAnswered(true));
    tested.tick(at(1));
    assert_eq!(seen(&tested), (false, true, Some(3), [2, 1, 0]));
    tested.opened(None, 0);
    assert_eq!(seen(&tested), (true, false, Some(0), [2, 2, 3]));

    tested.dispatched(0);
    tested.completed(0, entries(0..2));
    tested.waits(2);
    tested.input(Input::Stop(Stop::Now));
    assert_eq!(seen(&tested), (false, false, None, [2, 2, 5]));
}

#[test]
fn reason_is_as_old_as_its_beginning_and_a_backlog_ends_the_wait_for_entries() {
    let mut tested = three_under_way();
    tested.now = at(2);
    tested.published(0..3);
    tested.tick(at(3));
    let Why { reason, since, .. } = tested.machine.why(at(7), 0);
    assert_eq!((reason, since), (Reason::WaitingForEntries, 5 * SECOND));
    assert_eq!(tested.machine.why(at(7), 1).reason, Reason::Reading);
}

#[test]
fn stop_waits_for_a_change_that_is_being_stored_and_a_closed_cursor_does_not() {
    let mut tested = Tested::keeping(&kept([1], Kept::Quarantined));
    tested.input(Input::Command(Command::Discard(position(1))));
    let mut closed = tested.clone();
    closed.input(Input::CursorClosed);
    assert_eq!(closed.machine.ended(), Some(&StopReason::CursorClosed));

    assert_eq!(tested.input(Input::Stop(Stop::Now)), []);
    tested.input(Input::Stored(Ok(0)));
    assert_eq!(tested.reason(), Reason::Stopped(StopReason::Requested));
    assert!(tested.machine.progress().discarded.contains(&position(1)));
}

#[test]
fn what_others_have_stored_and_what_is_only_counted_tells_no_machines_apart() {
    let others = [("theirs".to_owned(), Default::default())].into();
    let mut late = Tested::keeping(&Progress { others, ..Progress::default() });
    let mut early = Tested::keeping(&Progress::default());
    assert_eq!(late.machine, early.machine);
    late.now = at(1);
    for tested in [&mut early, &mut late] {
        tested.input(Input::Stop(Stop::Now));
    }
    assert_ne!(late.machine, early.machine);
    for tested in [&mut early, &mut late] {
        tested.machine.renumber(tested.now, &|session| session, &|generation| generation);
    }
    assert_eq!(late.machine, early.machine);
}

#[test]
fn acknowledgement_names_the_last_published_entry_only_when_that_is_another() {
    let mut tested = Tested::keeping(&kept([1], Kept::Quarantined));
    tested.opened(None, 0);
    tested.dispatched(0);
    tested.completed(0, entries(0..1));
    tested.dispatched(1);
    let through =
        |to, last_published| Output::Acknowledge { through: Offset::new(to), last_published };
    assert_eq!(tested.published([0])[0], through(1, Some(position(0))));
    assert_eq!(tested.completed(1, entries(1..2))[0], through(2, None));
}

#[test]
fn refusal_is_named_at_once_and_until_the_next_opening_fails() {
    let mut tested = three_under_way();
    tested.refuses(0);
    tested.input(Input::CancelAnswered(true));
    let refused = Reason::Refused { position: position(0), times: 1, message: "no".into() };
    for now in [at(0), at(1)] {
        tested.tick(now);
        let why = tested.machine.why(now, 3);
        assert!(why.reason == refused && matches!(why.wake, Wake::Remote(_)), "{why}");
    }
    let error = OpenError::Unreachable("cut".into());
    tested.input(Input::OpenFailed { session: session(2), error });
    for now in [at(1), at(2)] {
        tested.tick(now);
        let connecting =
            matches!(tested.machine.why(now, 3).reason, Reason::Connecting { last: Some(_), .. });
        assert!(connecting);
    }
}

#[test]
fn entry_that_was_refused_twice_stays_the_reason_until_a_resend_succeeds() {
    let mut tested = three_under_way();
    for times in 1..=2 {
        tested.refuses(0);
        tested.input(Input::CancelAnswered(true));
        tested.opened(None, 0);
        let is_refused = |tested: &Tested| matches!(tested.reason(), Reason::Refused { .. });
        assert_eq!(is_refused(&tested), times == 2, "while it is read");
        tested.dispatched(0);
        tested.completed(0, entries(0..3));
        tested.waits(3);
        tested.tick(at(times));
        let why = tested.machine.why(at(times), 3);
        assert_eq!(is_refused(&tested), times == 2, "{why}");
        assert!(matches!(why.wake, Wake::Remote(_)), "{why}");
    }
    tested.published([0]);
    assert!(matches!(tested.reason(), Reason::AwaitingReceipts { .. }));
}
