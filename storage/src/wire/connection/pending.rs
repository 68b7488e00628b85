//! The requests of a connection that have no answer yet.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use rustc_hash::{FxBuildHasher, FxHashMap};

use super::REQUEST_BYTES;
use crate::id::{EntryId, LedgerId};
use crate::time::Time;
use crate::wire::message::{Priority, Request};
use crate::wire::words::{Place, Question};

/// Numbers requests; in v3 it is the transaction id. Never used again on the machine.
pub(super) type Number = u64;

/// Requests by number, from the moment they come until they are answered. Removing one is the only way to its token,
/// and whoever removes it answers it: that is what makes it one answer each.
#[derive(Debug)]
pub(super) struct Pending<T> {
    requests: FxHashMap<Number, Asked<T>>,
    /// Not sent yet, in order. Their words are here, so that what is looked up by number is small.
    unsent: VecDeque<Unsent>,
    /// When they are overdue, in order: ordinary requests, and waits for the LAC, which may take longer. Those at the
    /// fronts are pending.
    due: [VecDeque<(Time, Number)>; 2],
    /// Sent and unanswered, by what an answer in v2 is matched by.
    places: FxHashMap<Place, Number>,
    /// Reads of entries in a row that were sent as one, by the number of the first.
    batches: BTreeMap<Number, Vec<Number>>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Asked<T> {
    pub(super) token: T,
    pub(super) question: Question,
    pub(super) stage: Stage,
    bytes: usize,
}

#[derive(Debug)]
pub(super) enum Stage {
    Unsent,
    Sent { at: Time },
}

#[derive(Debug)]
struct Unsent {
    number: Number,
    priority: Priority,
    request: Request,
}

impl Unsent {
    /// What it reads, if it does nothing else.
    const fn plain_read(&self) -> Option<(LedgerId, EntryId)> {
        match &self.request {
            Request::Read { ledger, entry, fence: None } => Some((*ledger, *entry)),
            _ => None,
        }
    }
}

/// Whether the next request may be sent.
pub(super) enum Next {
    /// There is none.
    None,
    /// An earlier one of the same place is unanswered, and one answer could be taken for the other.
    Occupied,
    /// It may.
    Request(Number, Priority, Request, usize),
    /// It may, with those behind it that read the next entries.
    Batch { number: Number, ledger: LedgerId, first: EntryId, entries: u32 },
}

/// How the answers of a connection are matched with requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Matching {
    ByNumber,
    /// By place, except for reads of entries in a row that are sent as one.
    ByPlace {
        batch_entries_max: u32,
    },
}

impl<T> Pending<T> {
    pub(super) const fn new() -> Self {
        Self {
            requests: FxHashMap::with_hasher(FxBuildHasher),
            unsent: VecDeque::new(),
            due: [VecDeque::new(), VecDeque::new()],
            places: FxHashMap::with_hasher(FxBuildHasher),
            batches: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// What all of them weigh.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Takes a request that is overdue at `due`.
    pub(super) fn push(
        &mut self,
        number: Number,
        token: T,
        (priority, request, question): (Priority, Request, Question),
        due: Time,
    ) {
        let bytes = weight(&request);
        self.bytes += bytes;
        self.unsent.push_back(Unsent { number, priority, request });
        self.due[usize::from(question.is_wait())].push_back((due, number));
        self.requests.insert(number, Asked { token, question, stage: Stage::Unsent, bytes });
    }

    /// The next request to send, which counts as sent then.
    pub(super) fn next_unsent(&mut self, now: Time, matching: Matching) -> Next {
        if let Matching::ByPlace { batch_entries_max } = matching
            && let Some(batch) = self.next_batch(now, batch_entries_max)
        {
            return batch;
        }
        let Some(Unsent { number, .. }) = self.unsent.front() else { return Next::None };
        let asked = self.requests.get_mut(number).expect("what is unsent is pending");
        if matching != Matching::ByNumber {
            let Entry::Vacant(place) = self.places.entry(asked.question.place()) else {
                return Next::Occupied;
            };
            place.insert(*number);
        }
        asked.stage = Stage::Sent { at: now };
        let Unsent { number, priority, request } = self.unsent.pop_front().expect("it was seen");
        Next::Request(number, priority, request, asked.bytes)
    }

    /// The reads of entries in a row at the front, which count as sent then; none if there are not at least two.
    fn next_batch(&mut self, now: Time, entries_max: u32) -> Option<Next> {
        let (ledger, first) = self.unsent.front()?.plain_read()?;
        let in_a_row = (self.unsent.iter().zip(0..entries_max)).take_while(|(unsent, behind)| {
            unsent.plain_read() == Some((ledger, EntryId(first.get() + u64::from(*behind))))
        });
        in_a_row.clone().nth(1)?;
        let batch: Vec<_> = in_a_row.map(|(unsent, _)| unsent.number).collect();
        for number in &batch {
            self.unsent.pop_front();
            if let Some(asked) = self.requests.get_mut(number) {
                asked.stage = Stage::Sent { at: now };
            }
        }
        let (number, entries) = (batch[0], batch.len() as u32);
        self.batches.insert(number, batch);
        Some(Next::Batch { number, ledger, first, entries })
    }

    /// The requests that were sent as one under this number, which is answered.
    pub(super) fn take_batch(&mut self, number: Number) -> Option<Vec<Number>> {
        self.batches.remove(&number)
    }

    /// Has reads of a batch sent again that its answer did not tell of, before others.
    pub(super) fn ask_again(&mut self, reads: &[Number]) {
        for number in reads.iter().rev() {
            if let Some(asked) = self.requests.get_mut(number) {
                asked.stage = Stage::Unsent;
                let (priority, request) = (Priority::Normal, asked.question.read_again());
                self.unsent.push_front(Unsent { number: *number, priority, request });
            }
        }
    }

    /// The number of the request at a place.
    pub(super) fn at(&self, place: &Place) -> Option<Number> {
        self.places.get(place).copied()
    }

    /// The request of this number, if it was sent and not answered.
    pub(super) fn sent(&self, number: Number) -> Option<&Asked<T>> {
        self.requests.get(&number).filter(|asked| matches!(asked.stage, Stage::Sent { .. }))
    }

    /// Takes a request out, to be answered. Of those that are unsent, only [`take_overdue`](Self::take_overdue) may.
    pub(super) fn remove(&mut self, number: Number) -> Option<Asked<T>> {
        let asked = self.requests.remove(&number)?;
        self.bytes -= asked.bytes;
        let place = asked.question.place();
        if self.places.get(&place) == Some(&number) {
            self.places.remove(&place);
        }
        let requests = &self.requests;
        for due in &mut self.due {
            while due.front().is_some_and(|(_, number)| !requests.contains_key(number)) {
                due.pop_front();
            }
        }
        Some(asked)
    }

    /// Takes out what is overdue.
    pub(super) fn take_overdue(&mut self, now: Time) -> Vec<Asked<T>> {
        let mut overdue = Vec::new();
        for class in 0..self.due.len() {
            while let Some((due, number)) = self.due[class].front().copied()
                && due <= now
            {
                overdue.extend(self.remove(number));
            }
        }
        if overdue.iter().any(|asked| matches!(asked.stage, Stage::Unsent)) {
            self.unsent.retain(|unsent| self.requests.contains_key(&unsent.number));
        }
        overdue
    }

    /// Takes out everything, in the order it came in.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = T> {
        let mut all: Vec<_> = std::mem::replace(self, Self::new()).requests.into_iter().collect();
        all.sort_unstable_by_key(|(number, _)| *number);
        all.into_iter().map(|(_, asked)| asked.token)
    }

    /// When the next one is overdue.
    pub(super) fn next_due(&self) -> Option<Time> {
        self.due.iter().filter_map(|due| due.front().map(|(at, _)| *at)).min()
    }
}

/// What a request holds in memory and sends.
pub(super) fn weight(request: &Request) -> usize {
    match request {
        Request::Add { entry, .. } => REQUEST_BYTES + entry.size_bytes(),
        _ => REQUEST_BYTES,
    }
}
