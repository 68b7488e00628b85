use super::*;
use crate::shortfall::Shortfall;
use crate::transport::{RequestBody, ResponseBody};
use crate::write::testing::{Bench, LIMITS, Said, at, end};
use crate::write::{Error, Limits};

const TICK: Duration = Duration::from_millis(100);

/// A paced writer on b1 to b3 with the spare b4. Each bookie completes a fixed number of adds per tick.
struct Paced {
    bench: Bench,
    pacer: Pacer,
    last_add: [Option<Time>; 4],
    unconfirmed_max: u64,
}

fn index(bookie: &str) -> usize {
    bookie[1..].parse::<usize>().unwrap() - 1
}

impl Paced {
    fn new(limits: Limits) -> Self {
        let bench = Bench::with((3, 3, 2), "b1 b2 b3 b4", limits);
        Self { bench, pacer: Pacer::new(), last_add: [None; 4], unconfirmed_max: 0 }
    }

    fn turn(&mut self, mut appends: Vec<Bytes>) {
        let (now, last_add) = (self.bench.now, self.last_add);
        let since =
            |bookie: &BookieId| Some(now.saturating_since(last_add[index(bookie.as_str())]?));
        self.bench.machine.extend_timeouts(now, since);
        self.bench.feed(Input::Wake);
        self.pacer.feed(now, &mut self.bench.machine, &mut appends, since);
        self.bench.drain();
        self.bench.store_all();
        self.unconfirmed_max =
            self.bench.machine.adds.unconfirmed().entries.max(self.unconfirmed_max);
    }

    /// Appends entries, requests the close, and runs until the ledger is closed. Returns the notable outputs.
    fn write(
        &mut self,
        entries: usize,
        bytes: usize,
        rates: impl Fn(Time) -> [usize; 4],
    ) -> Vec<Said> {
        self.pacer.request_close();
        self.turn(vec![Bytes::from(vec![0; bytes]); entries]);
        let mut said = Vec::new();
        while !said.iter().any(|said| matches!(said, Said::Closed(_))) {
            assert!(self.bench.now < at(600), "the writer is stuck");
            self.bench.now = self.bench.now + TICK;
            let mut left = rates(self.bench.now);
            for (bookie, request) in self.bench.sent.clone() {
                if let RequestBody::Add { entry, .. } = &request.body
                    && left[index(&bookie)] > 0
                {
                    left[index(&bookie)] -= 1;
                    self.last_add[index(&bookie)] = Some(self.bench.now);
                    let request = self.bench.deliver(&bookie, entry.entry().get());
                    self.bench.answer(&bookie, &request, Ok(ResponseBody::Added));
                }
            }
            self.turn(Vec::new());
            said.extend(
                self.bench.said().into_iter().filter(|said| !matches!(said, Said::Confirmed(_))),
            );
        }
        said
    }

    fn assert_all_replicas(&self, said: &[Said], entries: u64) {
        assert!(
            matches!(said, [Said::Closed(Ok(end))] if end.last_entry == Some(EntryId(entries - 1))),
            "{said:?}"
        );
        assert_eq!(self.bench.machine.shortfalls(), []);
        assert!((0..entries).all(|entry| self.bench.holders(entry) == "b1 b2 b3"));
    }
}

#[test]
fn slow_bookies_get_about_a_second_of_work() {
    let mut writer = Paced::new(Limits { bookie_backlog_bytes_max: u64::MAX, ..LIMITS });
    let said = writer.write(300, 64 << 10, |_| [1; 4]);
    writer.assert_all_replicas(&said, 300);
    assert!(writer.unconfirmed_max <= 16, "{} in flight at 10 a second", writer.unconfirmed_max);
}

#[test]
fn queue_longer_than_both_timeouts_fails_no_bookie() {
    let mut writer = Paced::new(LIMITS);
    let said = writer.write(300, 10, |_| [1; 4]);
    writer.assert_all_replicas(&said, 300);
    assert!(writer.bench.now > Time::ZERO + LIMITS.add_quorum_timeout);
}

#[test]
fn one_slow_bookie_slows_the_writer_and_stays_in_the_ensemble() {
    let mut writer = Paced::new(Limits { bookie_backlog_bytes_max: 2 << 20, ..LIMITS });
    let said = writer.write(150, 64 << 10, |_| [50, 50, 1, 50]);
    writer.assert_all_replicas(&said, 150);
}

#[test]
fn bookie_that_stops_is_replaced_before_its_request_timeout() {
    let mut writer = Paced::new(Limits { bookie_backlog_bytes_max: 2 << 20, ..LIMITS });
    let said = writer.write(150, 64 << 10, |now| [50, 50, usize::from(now < at(1)), 50]);
    assert!(matches!(said[..], [Said::Changed(_, "b1 b2 b4"), Said::Closed(Ok(_))]), "{said:?}");
    assert!(writer.bench.now < at(5));
}

#[test]
fn bookies_that_stop_after_slow_progress_still_time_out() {
    let mut writer = Paced::new(LIMITS);
    let said = writer.write(300, 10, |now| [usize::from(now < at(10)); 4]);
    assert!(matches!(said.last(), Some(Said::Failed(Error::QuorumLost { .. }))), "{said:?}");
    assert!((at(14)..at(16)).contains(&writer.bench.now), "{:?}", writer.bench.now);
}

#[test]
fn close_records_a_shortfall_for_a_silent_member() {
    let mut writer = Paced::new(LIMITS);
    let said = writer.write(3, 10, |_| [5, 5, 0, 5]);
    assert_eq!(said, [Said::Closed(Ok(end(2)))]);
    let missing = Shortfall { bookie: "b3".into(), first: EntryId(0), last: EntryId(2) };
    assert_eq!(writer.bench.machine.shortfalls(), [missing]);
}
