//! The write-backs of a recovery that no bookie has acknowledged. The machine stops tracking them at the ack quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{BookieId, EntryId};
use crate::metadata::{LedgerMetadata, LedgerState};
use crate::shortfall::Shortfall;
use crate::time::Time;
use crate::transport::{Request, RequestBody, RequestId, Response, ResponseBody};

#[derive(Debug, Default)]
pub(crate) struct WriteBacks {
    first: Option<EntryId>,
    in_flight: BTreeMap<(BookieId, RequestId), EntryId>,
    failed: BTreeMap<(BookieId, RequestId), EntryId>,
    /// When each bookie got its first request, or `None` once it has responded to any.
    silent_since: BTreeMap<BookieId, Option<Time>>,
}

impl WriteBacks {
    pub(super) fn on_submit(&mut self, now: Time, bookie: &BookieId, requests: &[Request]) {
        self.silent_since.entry(bookie.clone()).or_insert(Some(now));
        for Request { id, body, .. } in requests {
            if let RequestBody::Add { entry, .. } = body {
                let (key, entry) = ((bookie.clone(), *id), entry.entry());
                self.first = Some(self.first.map_or(entry, |first| first.min(entry)));
                self.failed.remove(&key);
                self.in_flight.insert(key, entry);
            }
        }
    }

    pub(super) fn on_responses(&mut self, responses: &[Response]) {
        for Response { id, bookie, result, .. } in responses {
            self.silent_since.insert(bookie.clone(), None);
            if let Some((key, entry)) = self.in_flight.remove_entry(&(bookie.clone(), *id))
                && *result != Ok(ResponseBody::Added)
            {
                self.failed.insert(key, entry);
            }
        }
    }

    /// Until when to wait for the acks in flight: `grace` after the close, or after the first request to a silent bookie.
    pub(super) fn deadline(&self, closed_at: Time, grace: Duration) -> Option<Time> {
        let since = |(bookie, _): &(BookieId, _)| self.silent_since[bookie].unwrap_or(closed_at);
        self.in_flight.keys().map(since).max().map(|since| since + grace)
    }

    /// The bookies that have not responded to any request for `grace`.
    pub(crate) fn silent(&self, now: Time, grace: Duration) -> BTreeSet<BookieId> {
        let silent = self
            .silent_since
            .iter()
            .filter(|(_, since)| since.is_some_and(|since| since + grace <= now));
        silent.map(|(bookie, _)| bookie.clone()).collect()
    }

    /// The first entry that was written back, or the end of the closed ledger if none was.
    pub(crate) fn first(&self, closed: &LedgerMetadata) -> EntryId {
        self.first.map_or_else(|| end(closed), |first| first.min(end(closed)))
    }

    /// The unacknowledged write-backs to bookies that the closed ledger names for them.
    pub(crate) fn shortfalls(&self, closed: &LedgerMetadata) -> Vec<Shortfall> {
        let mut shortfalls = Vec::new();
        for ((bookie, _), entry) in self.in_flight.iter().chain(&self.failed) {
            if *entry < end(closed) && closed.ensemble_of(*entry).contains(bookie) {
                Shortfall::note(&mut shortfalls, bookie, *entry, *entry);
            }
        }
        shortfalls
    }
}

/// The entry after the last one.
fn end(closed: &LedgerMetadata) -> EntryId {
    match closed.state() {
        LedgerState::Closed(end) => EntryId::following(end.last_entry),
        LedgerState::Open | LedgerState::InRecovery => EntryId::FIRST,
    }
}
