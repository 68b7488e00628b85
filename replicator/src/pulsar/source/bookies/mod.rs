//! Reads a topic's closed ledgers from the bookies, while the broker serves everything else.
//!
//! ```text
//!           it has delivered an entry of a closed ledger
//!   broker ─────────────────────────────────────────────► bookies
//!          ◄─────────────────────────────────────────────
//!           the closed ledgers have ended, or a Fallback
//! ```
//!
//! Only one of them is read at a time. The bookies start with the broker's last entry, whose bytes
//! prove that they are the same cluster's. To the gap machine they are a reader that nothing can move,
//! and whose only holes are markers that it has seen.

mod client;
mod rules;
mod scanner;
mod span;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use georepl_cursor::{Position, persistence_path};
use georepl_storage::LedgerId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub(in crate::pulsar) use self::client::Bookies;
use self::client::{Batch, Entries, Job};
use self::rules::Fallback;
pub(in crate::pulsar) use self::scanner::Scanner;
use super::machine::Machine;
use super::prefetch::Prefetch;
use crate::pulsar::client::admin::ClosedLedger;
use crate::pulsar::client::cluster::Cluster;

/// The key of the note that says where a replication reads: `bookies`, or `broker: ` and the reason.
#[doc(hidden)]
pub const READ_PATH: &str = "read-path";

/// One topic's use of the bookies.
struct Path {
    bookies: Arc<Bookies>,
    topic: String,
    is_filtered: bool,
    closed: Vec<ClosedLedger>,
    /// The lock only makes a session `Sync`.
    batches: Option<Mutex<BoxStream<'static, Batch>>>,
    /// The bookies have served entries since the last fallback.
    is_serving: bool,
    fallback: Option<Fallback>,
    given_up: Option<LedgerId>,
}

impl Path {
    fn new(cluster: &Cluster, bookies: Option<&Arc<Bookies>>, topic: &str) -> Option<Self> {
        Some(Self {
            bookies: bookies?.clone(),
            topic: topic.into(),
            is_filtered: cluster.options.accept_filtered,
            closed: Vec::new(),
            batches: None,
            is_serving: false,
            fallback: None,
            given_up: None,
        })
    }

    /// The job that takes over after the broker's last entry, if there is one.
    fn plan(&mut self, proof: (Position, Bytes)) -> Option<Job> {
        if self.given_up == Some(proof.0.ledger) {
            return None;
        }
        let ledgers = rules::plan(&self.closed, proof.0).transpose()?;
        let ledgers = ledgers.and_then(|ledgers| match self.is_filtered {
            true => Err(Fallback::Filtered),
            false => self.bookies.available().map(|()| ledgers),
        });
        let ledgers = ledgers.map_err(|fallback| self.fall_back(fallback)).ok()?;
        let managed_ledger = persistence_path(&self.topic).ok()?;
        Some(Job { topic: self.topic.clone(), managed_ledger, ledgers, proof, permits: None })
    }

    fn start(&mut self, job: Job) {
        self.batches = Some(self.bookies.read(job).into());
    }

    fn stop(&mut self) {
        (self.batches, self.is_serving) = (None, false);
    }

    /// The next entries, or `None` once the broker has to continue.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Entries>> {
        let Some(batches) = &mut self.batches else { return Poll::Ready(None) };
        let Some(Batch { entries, fallback }) =
            std::task::ready!(batches.get_mut().poll_next_unpin(context))
        else {
            self.stop();
            return Poll::Ready(None);
        };
        if !entries.is_empty() {
            (self.is_serving, self.fallback) = (true, None);
        }
        if let Some(fallback) = fallback {
            self.stop();
            self.fall_back(fallback);
        }
        Poll::Ready(Some(entries))
    }

    fn fall_back(&mut self, fallback: Fallback) {
        self.given_up = fallback.ledger();
        if self.fallback.as_ref() != Some(&fallback) {
            self.bookies.report(&self.topic, &fallback);
            self.fallback = Some(fallback);
        }
    }
}

/// The bookies as the reader of a session.
pub(super) struct BookieReader {
    path: Path,
    /// The broker's last entry since the last call of [`take_over`](Self::take_over).
    proof: Option<(Position, Bytes)>,
    flow: Option<(Prefetch, Arc<Semaphore>)>,
    /// The markers that the machine has not passed yet.
    markers: BTreeSet<Position>,
}

impl BookieReader {
    /// `None` unless the source has access to its bookies.
    pub(super) fn new(
        cluster: &Cluster,
        bookies: Option<&Arc<Bookies>>,
        topic: &str,
    ) -> Option<Box<Self>> {
        let (proof, flow, markers) = Default::default();
        Some(Box::new(Self { path: Path::new(cluster, bookies, topic)?, proof, flow, markers }))
    }

    pub(super) fn surveyed(&mut self, closed: &[ClosedLedger]) {
        closed.clone_into(&mut self.path.closed);
    }

    pub(super) fn delivered(&mut self, last: Option<&(Position, Bytes)>) {
        if self.flow.is_none() && last.is_some() {
            self.proof = last.cloned();
        }
    }

    /// Starts reading if the bookies can serve what follows the broker's last entry. The caller then
    /// closes the broker's reader.
    pub(super) fn take_over(&mut self, pool: &Arc<Semaphore>) -> bool {
        let Some(job) = self.proof.take().and_then(|it| self.path.plan(it)) else { return false };
        let permits = Arc::new(Semaphore::new(0));
        self.path.start(Job { permits: Some(permits.clone()), ..job });
        self.flow = Some((Prefetch::new(pool.clone()), permits));
        true
    }

    pub(super) const fn is_open(&self) -> bool {
        self.flow.is_some()
    }

    pub(super) fn close(&mut self) {
        self.path.stop();
        (self.flow, self.proof) = (None, None);
    }

    /// Passes what has arrived to the machine. Returns whether the bookies have ended.
    pub(super) fn receive(
        &mut self,
        machine: &mut Machine<Bytes>,
        context: &mut Context<'_>,
    ) -> bool {
        let Some((prefetch, _)) = &mut self.flow else { return false };
        while let Poll::Ready(entries) = self.path.poll(context) {
            let Some(entries) = entries else { return true };
            for (position, entry) in entries {
                prefetch.received(1, entry.as_ref().map_or(MARKER_BYTES, Bytes::len));
                match entry {
                    Some(entry) => machine.received(position, entry),
                    None => drop(self.markers.insert(position)),
                }
            }
        }
        false
    }

    /// Whether the entry is known to be a marker. The machine asks in order.
    pub(super) fn take_marker(&mut self, entry: Position) -> bool {
        while self.markers.first().is_some_and(|first| *first < entry) {
            self.markers.pop_first();
        }
        self.markers.remove(&entry)
    }

    /// Permits more reads while `buffered` bytes wait, and `kept` ones are held for a rewind. Returns
    /// false if too many have arrived.
    pub(super) fn regulate(&mut self, buffered: usize, kept: usize) -> bool {
        let Some((prefetch, permits)) = &mut self.flow else { return true };
        permits.add_permits(prefetch.grant(buffered + kept).unwrap_or(0) as usize);
        !prefetch.overflows(buffered)
    }

    /// Returns the window of a stalled replication to the pool.
    pub(super) fn review(&mut self) {
        self.flow.iter_mut().for_each(|(prefetch, _)| _ = prefetch.review());
    }

    /// The value of the note [`READ_PATH`].
    pub(super) fn describe(&self) -> String {
        match &self.path.fallback {
            _ if self.path.is_serving => "bookies".into(),
            Some(fallback) => format!("broker: {fallback}"),
            None => "broker: no backlog in closed ledgers is next".into(),
        }
    }
}

/// What a marker counts in the prefetch window.
const MARKER_BYTES: usize = 100;
