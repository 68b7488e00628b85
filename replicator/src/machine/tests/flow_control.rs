//! The idle timeout, the message TTL, permits and the memory budget.

use super::*;
use crate::why::TransactionEnd;

impl Tested {
    /// Started with settings. The first handshake is in flight.
    fn connecting(configure: impl FnOnce(Machine<u64>) -> Machine<u64>) -> Self {
        let machine = Machine::new(reads(1), Poison::Block, 9, &Progress::default());
        let mut tested = Self { machine: configure(machine), now: at(0) };
        tested.input(Input::Start);
        tested
    }

    /// Completes the handshake and the rewind to `from`.
    fn connect(&mut self, watermark: Option<u64>, from: u64) -> Vec<Output<u64>> {
        let (session, held) =
            (self.machine.session().unwrap(), Held::Through(watermark.map(position)));
        assert_eq!(self.input(Input::Opened { session, held }).last(), Some(&Output::Rewind));
        self.rewound(from)
    }

    fn grant(&mut self) -> ReadLimits {
        self.machine.grant_memory(self.machine.memory_demand().wanted);
        match self.input(Input::Tick)[..] {
            [Output::Read(limits)] => limits,
            ref other => panic!("{other:?}"),
        }
    }

    fn expire(&mut self, entries: impl IntoIterator<Item = u64>) {
        self.machine.mark_expired(entries.into_iter().map(position).collect());
    }

    fn name(&self, backlog: u64) -> &'static str {
        self.machine.diagnose(self.now, backlog).name()
    }
}

/// The entries that were sent, each with the one that it names as previous.
fn chain(outputs: &[Output<u64>]) -> Vec<(Option<u64>, u64)> {
    let batches = outputs.iter().filter_map(|output| match output {
        Output::Send { batch, .. } => Some(batch),
        _ => None,
    });
    batches.flatten().map(|sent| (sent.previous.map(|at| at.entry.get()), sent.entry)).collect()
}

fn undecided(range: std::ops::Range<u64>) -> ReadOutcome<Delivered<u64>> {
    let deliver =
        |n| Delivered { position: position(n), bytes: 10, content: Content::Undecided(n) };
    ReadOutcome::Entries(range.map(deliver).collect())
}

fn acknowledged(through: u64) -> Output<u64> {
    Output::Acknowledge { through: Offset::new(through), last_published: None }
}

#[test]
fn idle_timeout_counts_from_the_last_receipt() {
    let mut tested = Tested::connecting(|machine| machine.with_idle_timeout(10 * SECOND));
    tested.connect(None, 0);
    tested.waits(0);
    tested.now = at(9);
    tested.completed(0, entries(0..1));
    tested.waits(1);
    assert!(tested.tick(at(25)).is_empty(), "an entry is in flight");
    tested.published([0]);
    assert_eq!(tested.machine.wake_at(), Some(at(35)));
    assert_eq!(tested.tick(at(35)), [Output::Close(session(1))]);
    assert_eq!((tested.name(0), tested.name(1)), ("idle", "reading"));
    assert_eq!((tested.machine.wake_at(), tested.machine.state()), (None, State::Started));
}

#[test]
fn expired_entry_leaves_no_gap_in_the_chain_and_is_never_the_last_published() {
    let mut tested = Tested::started(reads(1));
    tested.dispatched(0);
    tested.expire([1, 3]);
    assert_eq!(chain(&tested.completed(0, entries(0..4))), [(None, 0), (Some(0), 2)]);
    tested.waits(4);
    let through = Offset::new(4);
    let last_published = Some(position(2));
    assert_eq!(tested.published([0, 2]), [Output::Acknowledge { through, last_published }]);
    let accounting = tested.machine.accounting();
    assert_eq!((accounting.published, accounting.expired, accounting.discarded), (2, 2, 0));
}

#[test]
fn old_entry_that_the_remote_has_is_a_duplicate() {
    let mut tested = Tested::connecting(|machine| machine);
    tested.connect(Some(0), 0);
    tested.dispatched(0);
    tested.expire([0, 1]);
    assert_eq!(chain(&tested.completed(0, entries(0..3))), [(Some(0), 2)]);
    let accounting = tested.machine.accounting();
    assert_eq!((accounting.duplicate, accounting.expired), (1, 1));
}

#[test]
fn entries_in_doubt_expire_without_a_session_and_the_watermark_still_agrees() {
    let mut tested = Tested::connecting(|machine| machine.with_expiry_interval(SECOND));
    tested.connect(None, 0);
    tested.dispatched(0);
    tested.completed(0, entries(0..3));
    tested.waits(3);
    tested.input(Input::Lost { session: session(1), message: "lost".into() });
    tested.input(Input::CancelAnswered(true));
    assert!(tested.tick(at(1)).contains(&Output::Rewind));
    assert!(matches!(tested.rewound(0)[..], [Output::Read(ReadLimits { entries: 1, .. })]));
    tested.dispatched(0);
    tested.expire([0]);
    assert_eq!(tested.completed(0, entries(0..1))[0], acknowledged(1));
    tested.dispatched(1);
    // Timestamps need not ascend. Entry 3 stays, because entry 2 does.
    tested.expire([1, 3]);
    assert_eq!(tested.completed(1, entries(1..4)), [acknowledged(2)]);
    assert_eq!((tested.name(2), tested.machine.wake_at()), ("connecting", Some(at(2))));

    // Entry 0 had arrived.
    tested.connect(Some(0), 2);
    tested.dispatched(2);
    assert_eq!(chain(&tested.completed(2, entries(2..3))), [(Some(0), 2)]);
    assert_eq!(tested.machine.accounting().expired, 2);
}

#[test]
fn blocked_replicator_expires_nothing() {
    let mut tested = Tested::connecting(|machine| machine.with_expiry_interval(SECOND));
    tested.input(Input::Opened { session: session(1), held: Held::Foreign(position(3)) });
    assert_eq!((tested.name(5), tested.machine.wake_at()), ("remote-ahead", None));
}

#[test]
fn entry_of_a_transaction_that_never_ends_expires() {
    let mut tested = Tested::connecting(|machine| machine.with_expiry_interval(5 * SECOND));
    tested.connect(None, 0);
    tested.dispatched(0);
    tested.completed(0, undecided(0..1));
    tested.waits(1);
    assert_eq!(tested.machine.wake_at(), None, "the search for the marker is not interrupted");
    let others = TransactionEnd::Awaited;
    tested.input(Input::Decided { outcomes: Vec::new(), through: position(0), others });
    assert_eq!(tested.tick(at(5)), [Output::CancelRead]);
    assert_eq!(tested.input(Input::CancelAnswered(true)), [Output::Rewind]);
    tested.rewound(0);
    tested.dispatched(0);
    tested.expire([0]);
    assert_eq!(tested.completed(0, undecided(0..1))[0], acknowledged(1));
    assert_eq!(tested.machine.session(), Some(session(1)));
}

#[test]
fn permit_covers_its_entries_in_its_session_only() {
    let mut tested = Tested::connecting(|machine| machine);
    tested.machine.require_permits(true);
    tested.connect(None, 0);
    tested.dispatched(0);
    assert_eq!(chain(&tested.completed(0, entries(0..4))), []);
    tested.waits(4);
    assert_eq!(tested.machine.diagnose(at(0), 4).wait, Some(Wait::RateLimiter));
    let permit = tested.machine.request_permit(|entry, _| *entry < 2).unwrap();
    tested.machine.grant_permit(permit);
    assert_eq!(chain(&tested.tick(at(0))), [(None, 0), (Some(0), 1)]);

    tested.input(Input::Lost { session: session(1), message: "lost".into() });
    tested.input(Input::CancelAnswered(true));
    tested.tick(at(1));
    tested.connect(None, 0);
    tested.dispatched(0);
    tested.machine.grant_permit(permit);
    assert_eq!(chain(&tested.completed(0, entries(0..4))), [], "a repeat counts again");
}

#[test]
fn waiting_read_holds_no_memory_and_denied_entries_are_read_again() {
    let mut tested = Tested::connecting(Machine::with_memory_budget);
    assert!(tested.connect(None, 0).is_empty());
    assert_eq!((tested.name(0), tested.name(1)), ("waiting-for-entries", "memory-budget"));
    let first = tested.grant();
    tested.dispatched(0);
    assert_eq!(tested.machine.memory_demand().held, first.bytes);
    tested.completed(0, entries(0..2));
    tested.grant();
    tested.waits(2);
    assert_eq!(tested.machine.memory_demand().held, 20, "only the window counts");

    assert_eq!(tested.machine.bytes_beyond_grant(id(2), 9_000_000), 9_000_000);
    tested.machine.deny_memory();
    assert!(tested.completed(2, sized(2..3, 9_000_000)).is_empty());
    assert_eq!((tested.name(3), tested.machine.memory_demand().held), ("awaiting-receipts", 20));
    assert_eq!(tested.published([0, 1]).last(), Some(&Output::Rewind));
    tested.rewound(2);
    assert_eq!(tested.grant(), ReadLimits { entries: 1, bytes: 9_000_000 });
    tested.dispatched(2);
    assert_eq!(chain(&tested.completed(2, sized(2..3, 9_000_000))), [(Some(1), 2)]);
}

#[test]
fn refused_entry_that_waits_for_a_permit_has_no_timer_in_the_past() {
    let mut tested = Tested::started(reads(1));
    tested.dispatched(0);
    tested.completed(0, entries(0..1));
    tested.waits(1);
    tested.machine.require_permits(true);
    tested.refuses(0);
    tested.input(Input::CancelAnswered(true));
    tested.opened(None, 0);
    tested.dispatched(0);
    tested.completed(0, entries(0..1));
    tested.waits(1);
    assert_eq!(chain(&tested.tick(at(5))), []);
    assert_eq!(tested.machine.wake_at(), None);
    let permit = tested.machine.request_permit(|_, _| true).unwrap();
    tested.machine.grant_permit(permit);
    assert_eq!(chain(&tested.input(Input::Tick)), [(None, 0)]);
}
