//! Commands of operators, and the changes of the cursor that follow from them and from the policy.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl_cursor::{Kept, Position, Progress, StartAt};
use tokio::sync::oneshot;

use super::{Event, Replicator, ReplicatorConfig, Shared, Task, unreadable};
use crate::change::{Change, Command, CommandRefused};
use crate::machine::Input;
use crate::producer::Prepared;
use crate::source::{Fetched, SourceError};
use crate::why::StopReason;
use crate::window::Delivered;

impl Replicator {
    /// Goes on from another place, back or forth, running or not, in a new incarnation: behind the
    /// place everything is sent again, also what the remote holds, and what lies before it is
    /// passed over. It is what ends [`Reason::RemoteBehind`](crate::Reason::RemoteBehind),
    /// [`Reason::RemoteAhead`](crate::Reason::RemoteAhead) and
    /// [`Reason::CursorBehind`](crate::Reason::CursorBehind). Returns how many entries are passed over.
    ///
    /// It returns when the change is durable; until then nothing is sent. If storage does not take
    /// it, it is tried again without an end, and [`Replicator::why`] says so. If the future is
    /// dropped it is carried out all the same.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn seek(&self, to: StartAt) -> Result<u64, CommandRefused> {
        self.command(Command::Seek(to)).await
    }

    /// Passes over the next `entries` entries that are not acknowledged, for instance over one that
    /// the remote refuses, and returns how many there were. Those under way may be stored there all
    /// the same. As [`Replicator::seek`] otherwise; the incarnation stays.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn skip(&self, entries: u64) -> Result<u64, CommandRefused> {
        self.command(Command::Skip(entries)).await
    }

    /// Passes over everything that the topic has now. As [`Replicator::skip`].
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn clear(&self) -> Result<u64, CommandRefused> {
        self.skip(u64::MAX).await
    }

    /// Sends an entry that lies in quarantine, before anything else. It returns when that is noted,
    /// durably; the entry is sent when what is under way is settled, also after a restart, and
    /// leaves the quarantine when the remote holds it. As [`Replicator::seek`] otherwise.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn release(&self, position: Position) -> Result<(), CommandRefused> {
        self.command(Command::Release(position)).await.map(drop)
    }

    /// Gives an entry up that lies in quarantine: it is never sent. As [`Replicator::seek`]
    /// otherwise.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn discard(&self, position: Position) -> Result<(), CommandRefused> {
        self.command(Command::Discard(position)).await.map(drop)
    }

    /// The entries that were passed over by the policy, and what is to become of them.
    pub fn quarantine(&self) -> BTreeMap<Position, Kept> {
        self.shared().machine.lock().progress().kept.clone()
    }

    async fn command(&self, command: Command) -> Result<u64, CommandRefused> {
        let (reply, answer) = oneshot::channel();
        let shared = self.shared();
        shared.events.push(Event::Command { command, reply });
        answer.await.unwrap_or_else(|_| {
            let ended = shared.machine.lock().ended().cloned();
            let gone = || StopReason::Failed("the replicator's task has stopped".into());
            Err(CommandRefused::Ended(ended.unwrap_or_else(gone)))
        })
    }
}

impl Task {
    pub(super) fn stored(&self, stored: Result<(), SourceError>) -> Input<Prepared> {
        match stored {
            Ok(()) => {
                let acknowledged = self.shared.source.acknowledged().get();
                Input::Stored(Ok(acknowledged.saturating_sub(self.changed_from.get())))
            }
            Err(SourceError::Unavailable(message)) => Input::Stored(Err(message)),
            Err(SourceError::Closed(_)) => Input::CursorClosed,
        }
    }

    /// Prepares an entry that was released from quarantine. An error is retried.
    pub(super) fn fetched(
        &self,
        position: Position,
        fetched: Result<Fetched, SourceError>,
    ) -> Result<Delivered<Prepared>, Arc<str>> {
        match fetched {
            Ok(Fetched::Entry(payload)) => {
                Ok(self.deliver(&self.selection.for_release(), position, payload))
            }
            Ok(Fetched::Lost(message)) => Ok(unreadable(position, message)),
            Ok(Fetched::Trimmed | Fetched::Absent) => {
                Err(format!("topic {} has no entry {position}", self.shared.config.topic).into())
            }
            Err(SourceError::Unavailable(message) | SourceError::Closed(message)) => Err(message),
        }
    }
}

/// Makes the change. Not given up with the replicator: what is begun is stored.
pub(super) fn change(shared: &Arc<Shared>, change: Change) {
    let ReplicatorConfig { topic, remote_cluster, .. } = &shared.config;
    tracing::info!(%topic, remote = %remote_cluster, ?change, "applying a cursor change");
    if let Change::Quarantine(entry) = change
        && shared.source.progress().kept.contains_key(&entry)
    {
        tracing::warn!(%topic, remote = %remote_cluster, %entry, "a released entry has failed again, and returns to quarantine");
    }
    call_source(shared, move |shared| async move {
        let apply = |progress: &mut Progress| change.apply(progress);
        let stored = match change {
            Change::Seek { to, .. } => shared.source.seek(to, &apply).await,
            Change::Skip(entries) => shared.source.skip(entries).await,
            _ => shared.source.store(&apply).await,
        };
        Event::Stored(stored)
    });
}

pub(super) fn persist(shared: &Arc<Shared>) {
    call_source(shared, move |shared| async move {
        let stored = shared.source.store(&|_| {}).await;
        Event::Stored(stored)
    });
}

pub(super) fn fetch(shared: &Arc<Shared>, position: Position) {
    call_source(shared, move |shared| async move {
        let fetched = shared.source.fetch(position).await;
        Event::Fetched(position, fetched)
    });
}

/// Runs a call of the source in a task, and passes its result to the replicator. A panic stops the replicator, which would
/// otherwise wait for that result for ever.
pub(super) fn call_source<F: Future<Output = Event> + Send>(
    shared: &Arc<Shared>,
    call: impl FnOnce(Arc<Shared>) -> F + Send + 'static,
) {
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        let event = crate::callback::run("the source", || call(shared.clone())).await;
        shared.events.push(event.unwrap_or_else(Event::Panicked));
    });
}
