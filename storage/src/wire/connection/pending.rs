//! The requests of a connection that have no answer yet.
//!
//! They stay in the batches that they came in, and are looked at there. Who asked, when it is overdue and what it weighs is
//! kept for a batch.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::mem;
use std::ops::Range;

use bytes::Buf;
use rustc_hash::FxHashMap;

use super::{BATCH_BYTES_MAX, Limits, REQUEST_BYTES};
use crate::id::{BookieId, EntryId, Instance};
use crate::time::Time;
use crate::transport::{BookieError, Request, RequestBody, RequestId, Response, ResponseBody};
use crate::wire::frame::Outgoing;
use crate::wire::message::{self, Priority, RequestFrame};
use crate::wire::status::Protocol;
use crate::wire::words::{self, Place};

/// Names a request by its batch and its index there; in v3 it is the transaction id. Never used again on the machine.
pub(super) type Number = u64;

/// Counts batches, from 1.
type Serial = u64;

/// Requests from the moment they come until they are answered.
#[derive(Debug)]
pub(super) struct Pending<T> {
    pub(super) peer: Peer,
    batches: FxHashMap<Serial, Batch<T>>,
    last_serial: Serial,
    /// In order, each within one batch. What has become overdue meanwhile is passed over.
    unsent: VecDeque<Range<Number>>,
    /// When batches are overdue, in order: their ordinary requests, and their waits for the LAC, which may take longer.
    due: [VecDeque<(Time, Serial)>; 2],
    /// No ordinary request is overdue before this, because the bookie is still working on the oldest batch.
    extended_until: Time,
    places: Places,
    /// How many reads of entries in a row were sent as one, by the number of the first.
    rows: FxHashMap<Number, u64>,
    /// In v2, the limit for requests on the wire. A batch read counts as one.
    pub(super) in_flight_max: Option<usize>,
    /// The batches that have responses.
    answered: Vec<Serial>,
    bytes: usize,
}

/// In whose name requests are answered.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) bookie: BookieId,
    pub(super) instance: Option<Instance>,
}

#[derive(Debug)]
struct Batch<T> {
    token: T,
    requests: Vec<Request>,
    stages: Vec<Stage>,
    unanswered: usize,
    /// Not handed over yet.
    responses: Vec<Response>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unsent,
    Sent { at: Time },
    Answered,
}

/// A request without an answer. It is the only way to give one, and used up by that: so there is one answer each.
pub(super) struct Asked<'a, T> {
    batch: &'a mut Batch<T>,
    number: Number,
    peer: &'a Peer,
    answered: &'a mut Vec<Serial>,
}

impl<T: Clone> Pending<T> {
    pub(super) fn new(peer: Peer) -> Self {
        let (batches, unsent, due, places, rows, answered) = Default::default();
        let extended_until = Time::ZERO;
        Self {
            peer,
            batches,
            last_serial: 0,
            unsent,
            due,
            extended_until,
            places,
            rows,
            in_flight_max: None,
            answered,
            bytes: 0,
        }
    }

    /// What all batches weigh. One is held until the last of its requests is answered.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// A number that no request has.
    pub(super) const fn spare_number(&mut self) -> Number {
        self.last_serial += 1;
        self.last_serial * BATCH_REQUESTS_MAX as u64
    }

    /// Takes requests that weigh so many bytes.
    pub(super) fn push(
        &mut self,
        now: Time,
        token: &T,
        all: Vec<Request>,
        bytes: usize,
        limits: &Limits,
    ) {
        if (1..=BATCH_REQUESTS_MAX).contains(&all.len()) && bytes <= BATCH_WEIGHT_MAX {
            return self.push_batch(now, token.clone(), all, bytes, limits);
        }
        let mut left = all.into_iter();
        while left.len() > 0 {
            let (mut requests, mut bytes) = (Vec::new(), 0);
            while requests.len() < BATCH_REQUESTS_MAX
                && bytes < BATCH_WEIGHT_MAX
                && let Some(request) = left.next()
            {
                bytes += weight(&request);
                requests.push(request);
            }
            self.push_batch(now, token.clone(), requests, bytes, limits);
        }
    }

    fn push_batch(
        &mut self,
        now: Time,
        token: T,
        requests: Vec<Request>,
        bytes: usize,
        limits: &Limits,
    ) {
        let (first, count) = (self.spare_number(), requests.len());
        let waits: usize = requests.iter().map(class).sum();
        let due = now + limits.request_timeout;
        self.due[0].extend((waits < count).then_some((due, serial(first))));
        self.due[1].extend((waits > 0).then(|| (due + limits.lac_wait, serial(first))));
        self.unsent.push_back(first..first + count as u64);
        self.bytes += bytes;
        let (stages, responses) = (vec![Stage::Unsent; count], Vec::new());
        let batch = Batch { token, requests, stages, unanswered: count, responses, bytes };
        self.batches.insert(serial(first), batch);
    }

    /// Puts requests into `out`, in order, until it is full or one has to wait for another at its place.
    pub(super) fn transmit(&mut self, now: Time, limits: &Limits, out: &mut Outgoing) {
        while let Some(numbers) = self.unsent.front_mut() {
            if let Some(batch) = self.batches.get_mut(&serial(numbers.start)) {
                while !numbers.is_empty() {
                    let (number, at) = (numbers.start, index(numbers.start));
                    if batch.stages[at] != Stage::Unsent {
                        numbers.start += 1;
                        continue;
                    }
                    let is_reached = |max| self.rows.len() + self.places.len() >= max;
                    if out.remaining() >= limits.unflushed_bytes_max
                        || self.in_flight_max.is_some_and(is_reached)
                    {
                        return;
                    }
                    let requests = &batch.requests[at..=index(numbers.end - 1)];
                    let sent = if let Some(row) = put_row(number, requests, limits, out) {
                        self.rows.insert(number, row as u64);
                        row
                    } else if limits.protocol == Protocol::V3
                        || self.places.occupy(Place::of(&requests[0]), number)
                    {
                        words::say(limits.protocol, number, &requests[0], limits.lac_wait, out);
                        1
                    } else {
                        return;
                    };
                    batch.stages[at..at + sent].fill(Stage::Sent { at: now });
                    numbers.start += sent as u64;
                }
            }
            self.unsent.pop_front();
        }
    }

    /// The request at a place, which is answered; the place is free then.
    #[inline]
    pub(super) fn take_place(&mut self, place: Place) -> Option<Number> {
        self.places.vacate(place)
    }

    /// The reads that were sent as one under this number, which is answered.
    pub(super) fn take_row(&mut self, number: Number) -> Option<Range<Number>> {
        self.rows.remove(&number).map(|count| number..number + count)
    }

    /// Has reads of a row sent again that its answer did not tell of, before others.
    pub(super) fn ask_again(&mut self, reads: Range<Number>) {
        for number in reads.clone() {
            if let Some(asked) = self.sent(number) {
                asked.batch.stages[index(number)] = Stage::Unsent;
            }
        }
        self.unsent.push_front(reads);
    }

    /// The request of this number, if it was sent and not answered.
    #[inline]
    pub(super) fn sent(&mut self, number: Number) -> Option<Asked<'_, T>> {
        let batch = self.batches.get_mut(&serial(number))?;
        let Stage::Sent { .. } = batch.stages.get(index(number))? else { return None };
        Some(Asked { batch, number, peer: &self.peer, answered: &mut self.answered })
    }

    /// Restarts the timeout of the ordinary requests if the oldest batch has new responses. The others queue behind it.
    /// Responses to later batches restart nothing, so a request that the bookie dropped still times out.
    pub(super) fn extend_on_progress(&mut self, until: Time) {
        if self.due[0].front().is_some_and(|(_, oldest)| self.answered.contains(oldest)) {
            self.extended_until = until;
        }
    }

    /// Answers what is overdue. Returns when the last of that was sent, if any was; its place is not freed.
    pub(super) fn time_out(&mut self, now: Time) -> Option<Time> {
        let mut sent_at = None;
        for overdue in usize::from(now < self.extended_until)..self.due.len() {
            while let Some((_, serial)) = self.due[overdue].pop_front_if(|(due, _)| *due <= now) {
                let is_meant = |request: &Request| class(request) == overdue;
                sent_at = sent_at.max(self.fail(serial, BookieError::Timeout, is_meant));
            }
        }
        sent_at
    }

    /// Answers everything, in the order it came in.
    pub(super) fn abandon(&mut self) {
        let mut serials: Vec<_> = self.batches.keys().copied().collect();
        serials.sort_unstable();
        for serial in serials {
            self.fail(serial, BookieError::Unreachable, |_| true);
        }
        (self.unsent, self.places, self.rows) = Default::default();
    }

    /// Gives out the responses there are, and lets go of the batches that are done.
    pub(super) fn hand_over(&mut self, mut to: impl FnMut(T, Vec<Response>)) {
        for serial in self.answered.drain(..) {
            let batch = self.batches.get_mut(&serial).expect("batches are removed here alone");
            to(batch.token.clone(), mem::take(&mut batch.responses));
            if batch.unanswered == 0 {
                self.bytes -= batch.bytes;
                self.batches.remove(&serial);
            }
        }
        let is_done = |serial| !self.batches.contains_key(&serial);
        for due in &mut self.due {
            while due.pop_front_if(|(_, serial)| is_done(*serial)).is_some() {}
        }
        while self.unsent.pop_front_if(|numbers| is_done(serial(numbers.start))).is_some() {}
    }

    /// When the next one may be overdue.
    pub(super) fn next_due(&self) -> Option<Time> {
        let [ordinary, waits] = self.due.each_ref().map(|due| due.front().map(|(at, _)| *at));
        ordinary.map(|at| at.max(self.extended_until)).into_iter().chain(waits).min()
    }

    /// Returns when the last of those was sent that it answers.
    fn fail(
        &mut self,
        serial: Serial,
        error: BookieError,
        is_meant: impl Fn(&Request) -> bool,
    ) -> Option<Time> {
        let (batch, mut sent_at) = (self.batches.get_mut(&serial)?, None);
        for number in (serial * BATCH_REQUESTS_MAX as u64..).take(batch.requests.len()) {
            match batch.stages[index(number)] {
                _ if !is_meant(&batch.requests[index(number)]) => continue,
                Stage::Answered => continue,
                Stage::Sent { at } => sent_at = sent_at.max(Some(at)),
                Stage::Unsent => {}
            }
            let (peer, answered) = (&self.peer, &mut self.answered);
            Asked { batch, number, peer, answered }.answer(Err(error));
        }
        sent_at
    }
}

impl<T> Asked<'_, T> {
    pub(super) fn request(&self) -> &Request {
        &self.batch.requests[index(self.number)]
    }

    #[inline(always)]
    pub(super) fn answer(self, result: Result<ResponseBody, BookieError>) {
        let id = self.request().id;
        let Self { batch, number, peer, answered } = self;
        if batch.responses.is_empty() {
            answered.push(serial(number));
            batch.responses.reserve(batch.unanswered);
        }
        batch.stages[index(number)] = Stage::Answered;
        batch.unanswered -= 1;
        batch.responses.push(peer.response(id, result));
    }
}

impl Peer {
    #[inline(always)]
    pub(super) fn response(
        &self,
        id: RequestId,
        result: Result<ResponseBody, BookieError>,
    ) -> Response {
        let instance = match result {
            // Nobody has answered.
            Err(BookieError::Unreachable | BookieError::Timeout) => None,
            _ => self.instance,
        };
        Response { id, bookie: self.bookie.clone(), instance, result }
    }
}

/// Puts the reads of entries in a row that `requests` begin with as one, if there are at least two and that is allowed.
/// Returns how many they are.
#[inline]
fn put_row(
    transaction: Number,
    requests: &[Request],
    limits: &Limits,
    out: &mut Outgoing,
) -> Option<usize> {
    let &Request { ledger, body: RequestBody::Read { entry: first, .. }, .. } = requests.first()?
    else {
        return None;
    };
    let most = if limits.protocol == Protocol::V2 { limits.batch_entries_max } else { 0 };
    let row = requests.iter().zip(0..most).take_while(|(request, behind)| {
        let next = EntryId(first.get() + u64::from(*behind));
        request.ledger == ledger
            && matches!(request.body, RequestBody::Read { entry, fence: None } if entry == next)
    });
    let count = Some(row.count()).filter(|count| *count > 1)?;
    let (entries_max, bytes_max) = (count as u32, BATCH_BYTES_MAX);
    let request =
        message::Request::BatchRead { ledger, first, entries_max, bytes_max, fence: None };
    let frame = RequestFrame { transaction, priority: Priority::Normal, request };
    Protocol::V2.encode_request(&frame, out);
    Some(count)
}

/// What is sent and unanswered, by what an answer in v2 is matched by. Neighbouring entries share a block, so that a stream
/// of them touches little memory.
#[derive(Debug, Default)]
struct Places(FxHashMap<Place, Block>);

#[derive(Debug, Default)]
struct Block {
    occupied: u32,
    numbers: [Number; BLOCK_PLACES],
}

impl Places {
    fn len(&self) -> usize {
        self.0.values().map(|block| block.occupied.count_ones() as usize).sum()
    }

    /// Whether it was free.
    #[inline]
    fn occupy(&mut self, place: Place, number: Number) -> bool {
        let (block, at) = place.in_blocks_of(BLOCK_PLACES);
        let block = self.0.entry(block).or_default();
        let is_free = block.occupied & 1 << at == 0;
        if is_free {
            block.occupied |= 1 << at;
            block.numbers[at] = number;
        }
        is_free
    }

    #[inline]
    fn vacate(&mut self, place: Place) -> Option<Number> {
        let (block, at) = place.in_blocks_of(BLOCK_PLACES);
        let Entry::Occupied(mut found) = self.0.entry(block) else { return None };
        let block = found.get_mut();
        let number = (block.occupied & 1 << at != 0).then_some(block.numbers[at]);
        block.occupied &= !(1 << at);
        if block.occupied == 0 {
            found.remove();
        }
        number
    }
}

/// What a request holds in memory and sends.
pub(super) fn weight(request: &Request) -> usize {
    match &request.body {
        RequestBody::Add { entry, .. } => REQUEST_BYTES + entry.size_bytes(),
        _ => REQUEST_BYTES,
    }
}

/// 1 if the bookie answers in its own time, else 0.
fn class(request: &Request) -> usize {
    matches!(request.body, RequestBody::WaitLac { .. }).into()
}

const fn serial(number: Number) -> Serial {
    number / BATCH_REQUESTS_MAX as u64
}

const fn index(number: Number) -> usize {
    (number % BATCH_REQUESTS_MAX as u64) as usize
}

/// More at once become several batches. It leaves numbers for 2^49 of them.
pub(super) const BATCH_REQUESTS_MAX: usize = 1 << 14;
/// Likewise, in bytes: one late answer keeps no more than this and an entry from others.
const BATCH_WEIGHT_MAX: usize = 8 << 20;
const BLOCK_PLACES: usize = 16;
