//! The idle timeout, the message TTL and the memory budget, with faults and with each other.

use crate::world::{Bounds, Fault, FlowControl, Order, Persistence, mark};
use crate::{BOUNDS, KEPT, check};

const SMALL: Bounds = Bounds { entries: 2, faults: 1, ..BOUNDS };
const IDLE: FlowControl = FlowControl { idle: true, ..FlowControl::OFF };
const BUDGET: FlowControl = FlowControl { budget: true, ..FlowControl::OFF };
/// An append has woken the waiting read of a replicator whose session is closed.
const WOKEN: u32 = mark::DRAINED | mark::IDLE | mark::IDLE_WITH_ENTRIES;

#[test]
fn idle_close_that_races_with_appends_leaves_no_hole() {
    let kinds = &[Fault::LinkLost, Fault::OpenFails, Fault::ReadError, Fault::Terminate];
    check(Bounds { kinds, flow: IDLE, present: 0, ..SMALL }, WOKEN | mark::DRAINED_FOR_GOOD);
}

#[test]
fn entries_expire_while_the_remote_is_silent_and_nothing_else_is_skipped() {
    let flow = FlowControl { expiring: 0b01, ..FlowControl::OFF };
    let kinds = &[Fault::HalfOpen, Fault::LinkLost, Fault::EarlyTimeout];
    check(Bounds { kinds, flow, present: 2, faults: 2, ..SMALL }, mark::DRAINED | mark::SWEEPING);
}

#[test]
fn entries_without_memory_are_read_again_in_the_same_session() {
    let kinds = &[Fault::NoMemory, Fault::LinkLost];
    check(Bounds { kinds, flow: BUDGET, ..SMALL }, mark::DRAINED | mark::REREADING);
}

#[test]
#[ignore = "large: .ci/full models"]
fn idle_close_survives_two_faults_a_stop_and_commands() {
    let idle = Bounds { flow: IDLE, present: 0, entries: 3, ..BOUNDS };
    let kinds = &[Fault::Refuse, Fault::LinkLost, Fault::OpenFails, Fault::ReadError];
    check(Bounds { kinds, ..idle }, WOKEN | mark::LATE_SEND);
    let kinds = &[Fault::HalfOpen, Fault::HangingRead, Fault::EarlyTimeout];
    check(Bounds { kinds, entries: 2, faults: 1, stops: 1, ..idle }, WOKEN | mark::STOPPED);
    let kinds = &[Fault::Skip, Fault::OthersRewind, Fault::Terminate, Fault::Close, Fault::LoseLog];
    check(
        Bounds { kinds, entries: 2, faults: 1, reads_in_flight: 2, ..idle },
        WOKEN | mark::BEHIND,
    );
    let (kinds, commands) = (&[Fault::Refuse], &[Order::Release, Order::SeekBack]);
    let ordered = Bounds { kinds, commands, orders: 1, faults: 1, flow: IDLE, ..KEPT };
    check(ordered, mark::IDLE | mark::RELEASED);
}

#[test]
#[ignore = "large: .ci/full models"]
fn expiry_survives_late_sends_crashes_and_transactions() {
    let flow = FlowControl { expiring: 0b101, ..FlowControl::OFF };
    let kinds = &[Fault::LinkLost, Fault::Refuse, Fault::EarlyTimeout];
    let three = Bounds { kinds, flow, entries: 3, present: 3, window: 3, ..BOUNDS };
    check(three, mark::DRAINED | mark::SWEEPING | mark::LATE_SEND);
    let flow = FlowControl { expiring: 0b11, ..FlowControl::OFF };
    let kinds = &[Fault::Crash, Fault::EarlyTimeout, Fault::ReadError, Fault::Terminate];
    let later = Bounds { kinds, flow, entries: 2, persistence: Persistence::Later, ..BOUNDS };
    check(Bounds { transactional: 0b01, ..later }, mark::DRAINED | mark::SWEEPING);
}

#[test]
#[ignore = "large: .ci/full models"]
fn memory_is_returned_on_every_path_and_no_entry_is_sent_twice() {
    let kinds = &[Fault::NoMemory, Fault::Refuse, Fault::EarlyTimeout];
    let two = Bounds { kinds, flow: BUDGET, entries: 2, ..BOUNDS };
    check(Bounds { reads_in_flight: 2, ..two }, mark::DRAINED | mark::REREADING);
    check(Bounds { faults: 1, stops: 1, ..two }, mark::STOPPED | mark::REREADING);
    let three = Bounds { entries: 3, window: 3, faults: 1, ..two };
    check(Bounds { unreadable: 0b010, ..three }, mark::UNREADABLE | mark::REREADING);
    let all = FlowControl { idle: true, expiring: 0b01, budget: true };
    check(Bounds { flow: all, faults: 1, ..two }, WOKEN | mark::SWEEPING);
}
