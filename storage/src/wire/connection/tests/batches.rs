//! Requests that come together, and answers that do.

use super::*;
use crate::wire::connection::pending::BATCH_REQUESTS_MAX;

#[test]
fn more_requests_than_a_batch_holds_leave_in_order_and_each_gets_its_own_answer() {
    let count = BATCH_REQUESTS_MAX as u64 + 2;
    for protocol in [Protocol::V2, Protocol::V3] {
        let mut bench = Bench::ready(Limits { unflushed_bytes_max: 4 << 20, ..limits(protocol) });
        bench.ask_all(0, (0..count).map(add));
        bench.receive_all(Vec::from_iter(bench.sent.iter().rev().map(answer_to)));
        assert!(bench.answered().into_iter().eq((0..count).rev().map(|id| (id, ADDED))));
        assert_eq!(bench.machine.wake_at(), None);
    }
}

#[test]
fn successes_refusals_and_repeats_in_one_read_are_told_apart() {
    for protocol in [Protocol::V2, Protocol::V3] {
        let mut bench = Bench::ready(limits(protocol));
        bench.ask_all(0, [add(0), add(1), read(0), add(2), add(3)]);
        let mut frames = [0, 1, 1, 0, 2, 4].map(|at| answer_to(&bench.sent[at]));
        frames[1].status = Err(BookieError::Fenced);
        bench.receive_all(frames);
        let fenced = Err(BookieError::Fenced);
        assert_eq!(bench.answered(), [(0, ADDED), (1, fenced), (2, NONE), (4, ADDED)]);
        bench.handle(Input::Lost(Lost::Closed));
        assert_eq!(bench.answered(), [(3, UNREACHABLE)]);
    }
}

#[test]
fn success_of_an_add_that_was_not_sent_yet_acknowledges_nothing() {
    for protocol in [Protocol::V2, Protocol::V3] {
        let mut bench = Bench::ready(Limits { unflushed_bytes_max: 1, ..limits(protocol) });
        bench.ask_all(0, [add(0), add(1)]);
        bench.flush();
        let transaction = bench.sent[0].transaction + 1;
        bench.receive(crate::wire::Added { transaction, ledger: LEDGER, entry: EntryId(1) }.into());
        assert_eq!((bench.sent.len(), bench.answered()), (1, vec![]));
    }
}

#[test]
fn a_batch_counts_against_the_limit_until_all_of_it_is_answered() {
    let limits = Limits { pending_bytes_max: 2 * REQUEST_BYTES, ..limits(Protocol::V3) };
    let mut bench = Bench::ready(limits);
    bench.ask_for_row(0, 0..3);
    bench.reply(0);
    bench.ask(3, read(3));
    bench.reply(1);
    bench.ask_for_row(4, 4..6);
    let slower = || Err(BookieError::TooManyRequests);
    assert_eq!(bench.answered(), [(2, slower()), (0, NONE), (3, slower()), (1, NONE)]);
}

#[test]
fn a_wait_outlasts_the_other_requests_of_its_batch_and_what_is_overdue_is_not_sent() {
    let limits = Limits { unflushed_bytes_max: 1, ..limits(Protocol::V3) };
    let mut bench = Bench::ready(limits.clone());
    bench.ask_all(0, [add(0), RequestBody::WaitLac { beyond: None, digester: Digester::Crc32c }]);
    bench.pass(limits.request_timeout);
    assert_eq!(bench.answered(), [(0, TIMEOUT)]);
    bench.flush();
    assert!(matches!(bench.sent[..], [RequestFrame { request: Request::WaitLac { .. }, .. }]));
    bench.pass(limits.lac_wait);
    assert_eq!(bench.answered(), [(1, TIMEOUT)]);
}

#[test]
fn one_late_answer_does_not_keep_the_room_of_all_that_came_with_it() {
    let mut bench =
        Bench::ready(Limits { unflushed_bytes_max: usize::MAX, ..limits(Protocol::V3) });
    let large = |count| std::iter::repeat_n(add_of(1 << 20), count);
    bench.ask_all(0, large(60));
    bench.receive_all(Vec::from_iter(bench.sent[1..].iter().map(answer_to)));
    assert_eq!(bench.answered().len(), 59);
    bench.ask_all(60, large(10));
    assert_eq!(bench.answered(), []);
}

#[test]
fn requests_do_not_time_out_behind_older_ones_that_make_progress() {
    for protocol in [Protocol::V2, Protocol::V3] {
        let limits = limits(protocol);
        let mut bench = Bench::ready(limits.clone());
        bench.ask_all(0, [add(0), add(1), add(2)]);
        bench.ask_all(3, [add(3), add(4)]);
        for index in 0..4 {
            bench.pass(limits.request_timeout * 3 / 4);
            bench.reply(index);
            assert_eq!(bench.answered(), [(index as u64, ADDED)]);
        }
        bench.pass(limits.request_timeout);
        assert_eq!(bench.answered(), [(4, TIMEOUT)]);
    }
}

#[test]
fn batch_reads_and_single_ones_share_the_limit_for_requests_in_flight() {
    let mut bench = Bench::ready(Limits { batch_entries_max: 2, ..limits(Protocol::V2) });
    let machine = std::mem::replace(&mut bench.machine, Bench::new(Limits::default()).machine);
    bench.machine = machine.with_in_flight_max(Some(2));
    bench.ask_all(0, [0, 2, 3, 5, 7].map(read));
    assert_eq!(bench.sent.len(), 2);
    assert!(matches!(bench.sent[1].request, Request::BatchRead { entries_max: 2, .. }));
    bench.reply(0);
    assert_eq!(bench.sent.len(), 3);
    bench.reply(2);
    assert_eq!(bench.sent.len(), 4);
}
