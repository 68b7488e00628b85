//! The handle of a replication, and its progress.

use std::fmt;
use std::sync::Arc;

use georepl_replicator::{Replicator, Why};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::remote::Diagnostics;
use super::stall;
use crate::error::Error;

/// A handle to one topic's replication to one remote. Dropping it does not stop the replication.
#[derive(Clone)]
pub struct Replication(Arc<Shared>);

struct Shared {
    topic: String,
    remote: String,
    state: watch::Sender<State>,
    stop: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    /// The sum over the replicators that have ended.
    totals: Progress,
    current: Option<(Replicator, Option<Arc<dyn Diagnostics>>)>,
    finish: Option<Finish>,
}

/// How a replication finished.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Finish {
    Drained,
    StoppedOrFailed,
}

/// What a replication has done since it was started, including before restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Progress {
    /// The topic's full name.
    pub topic: String,
    /// Entries that the remote stored.
    pub published: u64,
    /// Entries that the remote already had.
    pub duplicate: u64,
    /// Entries that were not meant for this remote.
    pub filtered: u64,
    /// Entries that were set aside in quarantine.
    pub quarantined: u64,
    /// Entries that the remote stored after later ones.
    pub out_of_order: u64,
    /// How often entries were resent although the remote may already have had them.
    pub unresolved_doubts: u64,
    /// Whether the remote may have stored some entries twice.
    pub repeats_possible: bool,
    /// Why read-back was incomplete or unavailable.
    pub read_back_problem: Option<String>,
    /// Entries that were sent more than once.
    pub sent_again: u64,
    /// How often the cursor was rewound.
    pub rewinds: u64,
    /// Entries that are not acknowledged.
    pub backlog: u64,
    /// What the replication is doing or waiting for.
    pub why: String,
    /// Whether it has been retrying for several seconds.
    pub retrying: bool,
    /// The last failure. A successful restart clears it.
    pub failed: Option<String>,
}

impl Progress {
    /// Adds the counters of an earlier run.
    pub fn include(&mut self, earlier: &Self) {
        self.published += earlier.published;
        self.duplicate += earlier.duplicate;
        self.filtered += earlier.filtered;
        self.quarantined += earlier.quarantined;
        self.out_of_order += earlier.out_of_order;
        self.unresolved_doubts += earlier.unresolved_doubts;
        self.repeats_possible |= earlier.repeats_possible;
        if self.read_back_problem.is_none() {
            self.read_back_problem.clone_from(&earlier.read_back_problem);
        }
        self.sent_again += earlier.sent_again;
        self.rewinds += earlier.rewinds;
    }
}

impl Replication {
    /// The topic's full name.
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// The remote's name.
    pub fn remote(&self) -> &str {
        &self.0.remote
    }

    /// The current counters and state.
    pub fn progress(&self) -> Progress {
        self.0.state.borrow().progress()
    }

    /// The replicator's wait reason. `None` while no replicator runs; see [`Progress::failed`].
    pub fn why(&self) -> Option<Why> {
        self.replicator().as_ref().map(Replicator::why)
    }

    /// Requests a stop. The replication waits up to 10 s for the entries in flight, and then
    /// persists its cursor. Use [`finished`](Self::finished) to wait for that.
    pub fn stop(&self) {
        self.0.stop.send_replace(true);
    }

    /// Waits until the replication has stopped, drained or failed for good. Cancel-safe.
    pub async fn finished(&self) -> Progress {
        let mut state = self.0.state.subscribe();
        let finished = state.wait_for(|state| state.finish.is_some()).await;
        finished.expect("this handle owns the sender").progress()
    }

    /// Waits until the remote has every entry that the topic held at the call. It waits through
    /// outages and restarts, so put a timeout around it. Cancel-safe.
    ///
    /// # Errors
    /// The replication was stopped or has failed for good, or either side has lost data.
    pub async fn drained(&self) -> Result<(), Error> {
        let mut state = self.0.state.subscribe();
        loop {
            let finish = state.borrow_and_update().finish;
            match (finish, self.replicator()) {
                (Some(Finish::Drained), _) => return Ok(()),
                (Some(Finish::StoppedOrFailed), _) => {
                    let stopped = || "the replication was stopped".to_owned();
                    return Err(Error::other(self.progress().failed.unwrap_or_else(stopped)));
                }
                (None, Some(replicator)) => tokio::select! {
                    Some(verified) = async {
                        replicator.drained().await.ok()?;
                        let verified = stall::handshake(&replicator).await;
                        (!stall::has_crashed(&replicator.why())).then_some(verified)
                    } => return verified.map_err(Error::other),
                    _ = state.changed() => {}
                },
                (None, None) => drop(state.changed().await),
            }
        }
    }

    pub(crate) fn replicator(&self) -> Option<Replicator> {
        self.0.state.borrow().current.as_ref().map(|(replicator, _)| replicator.clone())
    }

    pub(super) fn new(topic: &str, remote: &str) -> Self {
        let totals = Progress { topic: topic.to_owned(), ..Progress::default() };
        Self(Arc::new(Shared {
            topic: topic.to_owned(),
            remote: remote.to_owned(),
            state: watch::Sender::new(State { totals, ..State::default() }),
            stop: watch::Sender::new(false),
        }))
    }

    pub(super) async fn stop_requested(&self) {
        // This handle owns the sender.
        let _ = self.0.stop.subscribe().wait_for(|stop| *stop).await;
    }

    pub(super) fn attach(&self, replicator: Replicator, diagnostics: Option<Arc<dyn Diagnostics>>) {
        self.0.state.send_modify(|state| {
            state.current = Some((replicator, diagnostics));
            state.totals.failed = None;
        });
    }

    /// Adds the replicator's counters to the totals. `why` is its reason before it was shut down.
    pub(super) fn detach(&self, why: &Why) {
        self.0.state.send_modify(|state| {
            state.totals = Progress { why: stall::describe(why), ..state.progress() };
            state.current = None;
        });
    }

    pub(super) fn fail(&self, reason: String) {
        tracing::warn!(
            topic = self.topic(),
            remote = self.remote(),
            "replication failed: {reason}"
        );
        self.0.state.send_modify(|state| {
            state.totals.why.clone_from(&reason);
            state.totals.failed = Some(reason);
        });
    }

    pub(super) fn finish(&self, finish: Finish) {
        self.0.state.send_modify(|state| {
            *state = State { totals: state.progress(), current: None, finish: Some(finish) };
        });
    }
}

impl State {
    fn progress(&self) -> Progress {
        let Some((replicator, diagnostics)) = &self.current else { return self.totals.clone() };
        let (counts, why, topic) = (replicator.accounting(), replicator.why(), &self.totals.topic);
        let mut progress = Progress {
            topic: topic.clone(),
            published: counts.published,
            duplicate: counts.duplicate,
            filtered: counts.filtered(),
            quarantined: counts.quarantined,
            out_of_order: counts.out_of_order,
            unresolved_doubts: counts.unresolved_doubts,
            repeats_possible: counts.unresolved_doubts > 0,
            read_back_problem: diagnostics.as_ref().and_then(|it| it.read_back_problem(topic)),
            sent_again: counts.sent_again,
            rewinds: counts.rewinds,
            backlog: why.backlog,
            why: stall::describe(&why),
            retrying: stall::is_prolonged(&why),
            failed: None,
        };
        progress.include(&self.totals);
        progress
    }
}

impl fmt::Debug for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replication")
            .field("topic", &self.topic())
            .field("remote", &self.remote())
            .finish_non_exhaustive()
    }
}
