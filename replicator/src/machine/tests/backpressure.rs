//! What is in flight follows the receipts, and timeouts follow progress.

use super::*;

/// A replicator with an endless backlog, and a remote that handles one entry at a time.
struct Backlog {
    tested: Tested,
    entry_bytes: u64,
    per_entry: Duration,
    round_trip: Duration,
    read: u64,
    busy_until: Time,
    /// Each entry in flight, with the time of its receipt.
    in_flight: VecDeque<(Time, u64)>,
}

impl Backlog {
    fn new(entry_bytes: u64, per_entry: Duration, round_trip: Duration) -> Self {
        let (tested, in_flight) = (Tested::started(reads(1)), VecDeque::new());
        let mut backlog = Self {
            tested,
            entry_bytes,
            per_entry,
            round_trip,
            read: 0,
            busy_until: at(0),
            in_flight,
        };
        let Limits { read_entries: entries, read_bytes: bytes, .. } = Limits::default();
        backlog.carry_out(vec![Output::Read(ReadLimits { entries, bytes })]);
        backlog
    }

    fn carry_out(&mut self, outputs: Vec<Output<u64>>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Read(limits) => {
                    let from = self.read;
                    self.read +=
                        u64::from(limits.entries).min(limits.bytes / self.entry_bytes).max(1);
                    self.tested.dispatched(from);
                    outputs.extend(
                        self.tested.completed(from, sized(from..self.read, self.entry_bytes)),
                    );
                }
                Output::Send { batch, .. } => {
                    for sent in batch {
                        self.busy_until = self.busy_until.max(self.tested.now) + self.per_entry;
                        self.in_flight.push_back((self.busy_until + self.round_trip, sent.entry));
                    }
                }
                Output::Acknowledge { .. } => {}
                other => panic!("the session should go on: {other:?}"),
            }
        }
    }

    /// Returns the number of receipts.
    fn run(&mut self, span: Duration) -> usize {
        let (end, mut receipts) = (self.tested.now + span, 0);
        while let Some(&(now, _)) = self.in_flight.front().filter(|(at, _)| *at <= end) {
            self.tested.now = now;
            let due = self.in_flight.partition_point(|(at, _)| *at <= now);
            let outputs =
                self.tested.published(self.in_flight.drain(..due).map(|(_, entry)| entry));
            self.carry_out(outputs);
            receipts += due;
        }
        receipts
    }
}

#[test]
fn default_bounds_fill_a_long_link_with_small_entries_too() {
    // In flight at 1 Gb/s with a round trip of 150 ms.
    const LINK_BYTES: u64 = 18_750_000;
    let round_trip = Duration::from_millis(150);
    for (bytes, round_trips) in [(150, 4), (1_100, 3), (65_600, 3), (5 << 20, 1)] {
        let mut backlog = Backlog::new(bytes, Duration::ZERO, round_trip);
        backlog.run(round_trip * round_trips);
        let (sent, most) = (backlog.in_flight.len() as u64, Limits::default().window_bytes + bytes);
        assert!((LINK_BYTES..most).contains(&(sent * bytes)), "{sent} entries of {bytes} bytes");
    }
}

#[test]
fn slow_remote_stays_busy_with_a_short_queue_and_pauses_reads() {
    for (bytes, per_second) in [(100, 100), (1_000, 1_000), (100_000, 10)] {
        let mut backlog = Backlog::new(bytes, SECOND / per_second, Duration::from_millis(20));
        backlog.run(10 * SECOND);
        let per_second = per_second as usize;
        assert!(backlog.run(10 * SECOND) >= 10 * per_second - 1);
        assert!(backlog.in_flight.len() <= per_second * 3 / 2, "{}", backlog.in_flight.len());
        assert!(backlog.tested.machine.window().unwrap().bytes() < 20 << 20);
    }
}

#[test]
fn limit_follows_changes_of_rate_and_round_trip() {
    let mut backlog = Backlog::new(100, SECOND / 1_000, Duration::from_millis(20));
    backlog.run(5 * SECOND);
    backlog.per_entry = SECOND / 50;
    backlog.run(60 * SECOND);
    assert!(backlog.in_flight.len() <= 75, "{}", backlog.in_flight.len());
    backlog.round_trip = 2 * SECOND;
    backlog.run(90 * SECOND);
    assert!(backlog.run(10 * SECOND) >= 499);
}

#[test]
fn progress_restarts_the_receipt_timeout_of_its_session_only() {
    let mut tested = Backlog::new(100, SECOND, SECOND).tested;
    tested.machine.remote_progressed(at(20), session(1));
    tested.machine.remote_progressed(at(25), session(0));
    assert_eq!(tested.tick(at(49)), []);
    tested.tick(at(50));
    assert!(tested.awaits_rewind_for(RewindReason::ReceiptTimeout));
}

#[test]
fn consecutive_expiries_lengthen_the_timeouts_up_to_four_times() {
    let mut tested = Backlog::new(100, SECOND, SECOND).tested;
    let waits = |tested: &Tested| tested.machine.wake_at().unwrap().saturating_since(tested.now);
    for seconds in [10, 20, 40, 40] {
        tested.tick(tested.now + waits(&tested));
        assert!(matches!(tested.tick(tested.now + waits(&tested))[..], [Output::Open { .. }]));
        assert_eq!(waits(&tested), seconds * SECOND);
    }
    tested.input(Input::Opened { session: session(5), held: Held::Through(None) });
    tested.rewound(0);
    tested.dispatched(0);
    tested.completed(0, entries(0..2));
    assert_eq!(waits(&tested), 60 * SECOND);
    tested.published([0]);
    assert_eq!(waits(&tested), 30 * SECOND);
}
