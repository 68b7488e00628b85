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
    /// Moves the cursor forwards or backwards, whether or not the replicator runs, and returns the
    /// number of skipped entries. It starts a new incarnation, so every entry from `to` on is sent,
    /// even if the remote already has it. A seek resolves
    /// [`RemoteBehind`](crate::Reason::RemoteBehind), [`RemoteAhead`](crate::Reason::RemoteAhead)
    /// and [`CursorBehind`](crate::Reason::CursorBehind).
    ///
    /// It returns when the change is durable, and nothing is sent until then. A failed write is
    /// retried indefinitely, and [`diagnose`](Self::diagnose) reports it. If the future is dropped,
    /// the seek still happens.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn seek(&self, to: StartAt) -> Result<u64, CommandRefused> {
        let source = &self.shared().source;
        // After a lost tail, a position also ends the quarantine of the messages beyond the log's end.
        let end = match source.needs_handshake() {
            true => source.last_position().await.ok(),
            false => None,
        };
        let to =
            match (to, end.map(|last| last.map(|it| Position::new(it.ledger, it.entry.next())))) {
                (_, Some(None)) => StartAt::Earliest,
                (StartAt::Latest, Some(Some(end))) => StartAt::Position(end),
                (StartAt::Position(at), Some(Some(end))) => StartAt::Position(at.min(end)),
                _ => to,
            };
        self.command(Command::Seek(to)).await
    }

    /// Skips up to `entries` unacknowledged entries, such as one that the remote refuses, and
    /// returns their number. The remote may still store those that are in flight. It is persisted
    /// like a [`seek`](Self::seek), but keeps the incarnation.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn skip(&self, entries: u64) -> Result<u64, CommandRefused> {
        self.command(Command::Skip(entries)).await
    }

    /// [Skips](Self::skip) the whole backlog.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn clear(&self) -> Result<u64, CommandRefused> {
        self.skip(u64::MAX).await
    }

    /// Releases a quarantined entry, and returns when that is durable, like a [`seek`](Self::seek).
    /// The entry is sent as soon as the entries in flight are resolved, also after a restart. It
    /// leaves the quarantine when the remote has it.
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn release(&self, position: Position) -> Result<(), CommandRefused> {
        self.command(Command::Release(position)).await.map(drop)
    }

    /// Discards a quarantined entry, so that it is never sent. It is persisted like a
    /// [`seek`](Self::seek).
    ///
    /// # Errors
    /// [`CommandRefused`].
    pub async fn discard(&self, position: Position) -> Result<(), CommandRefused> {
        self.command(Command::Discard(position)).await.map(drop)
    }

    /// The quarantined entries and their states.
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
