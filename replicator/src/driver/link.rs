//! The driver's side of the remote: the session that is open, and the one that is being opened.

use std::sync::Arc;

use georepl_cursor::{Position, Progress, Published};
use georepl_storage::Time;
use tokio::task::JoinHandle;

use super::failback::{self, Outcome};
use super::{Event, Shared};
use crate::failback::{History, Resync, conflict};
use crate::machine::{Held, Input, note_disagreement};
use crate::port::RemotePort;
use crate::producer::{
    EventSink, OpenedSession, Opening, Prepared, RemoteProducer, RemoteSession, SessionEvents,
};
use crate::session::{Incarnation, OpenError, Outgoing, Revision, SessionId, Source, Watermark};
use crate::source::{LogSource, SourceError};
use crate::text_cause::TextCause;

/// The session that is open or being opened; at most one of each.
///
/// Outputs are carried out under the machine's lock. The code of the remote may be anybody's, and
/// ask the replicator something: it is called by [`Link::flush`], when the lock is released.
pub(super) struct Link {
    shared: Arc<Shared>,
    remote: Arc<dyn RemoteProducer>,
    opening: Option<(SessionId, JoinHandle<()>)>,
    session: Option<(SessionId, Box<dyn RemoteSession>)>,
    /// For the open session.
    unsent: Vec<Outgoing<Prepared>>,
    given_up: Vec<Box<dyn RemoteSession>>,
    /// The last entry of the batch whose latency is being measured, and when it was sent.
    pub(super) timed: Option<(Position, Time)>,
}

impl Link {
    pub(super) fn new(shared: Arc<Shared>, remote: Arc<dyn RemoteProducer>) -> Self {
        Self {
            shared,
            remote,
            opening: None,
            session: None,
            unsent: Vec::new(),
            given_up: Vec::new(),
            timed: None,
        }
    }

    /// An opening was answered. False when it was given up meanwhile.
    pub(super) fn opened(&mut self, id: SessionId, session: Box<dyn RemoteSession>) -> bool {
        let expected = self.opening.as_ref().is_some_and(|(opening, _)| *opening == id);
        if expected {
            self.opening = None;
            self.session = Some((id, session));
        }
        expected
    }

    /// Calls the remote.
    pub(super) fn flush(&mut self) {
        self.given_up.clear();
        if let Some(last) = self.unsent.last()
            && let Some((_, session)) = &mut self.session
        {
            self.timed.get_or_insert_with(|| (last.position, self.shared.clock.now()));
            let submit = || session.submit(std::mem::take(&mut self.unsent));
            if let Err(panicked) = crate::callback::call("RemoteSession::submit", submit) {
                self.shared.events.push(Event::Panicked(panicked));
            }
        }
    }

    fn abort_opening(&mut self) {
        if let Some((_, task)) = self.opening.take() {
            task.abort();
        }
    }
}

impl RemotePort<Prepared> for Link {
    fn open(&mut self, session: SessionId, incarnation: Incarnation, revision: Revision) {
        self.abort_opening();
        let config = &self.shared.config;
        let source =
            Source { cluster: Arc::clone(&config.local_cluster), topic: Arc::clone(&config.topic) };
        let opening = Opening { source, session, incarnation, revision };
        let (shared, remote) = (Arc::clone(&self.shared), Arc::clone(&self.remote));
        let task = tokio::spawn(async move {
            let unanswered = Unanswered { shared: &shared, session };
            let event = opened(&shared, &*remote, opening).await;
            drop(unanswered);
            shared.events.push(event);
        });
        self.opening = Some((session, task));
    }

    fn send(&mut self, session: SessionId, batch: Vec<Outgoing<Prepared>>) {
        if self.session.as_ref().is_some_and(|(open, _)| *open == session) {
            if self.unsent.is_empty() {
                self.unsent = batch;
            } else {
                self.unsent.extend(batch);
            }
        }
    }

    fn close(&mut self, session: SessionId) {
        if self.opening.as_ref().is_some_and(|(opening, _)| *opening == session) {
            self.abort_opening();
        }
        if let Some((_, closed)) = self.session.take_if(|(open, _)| *open == session) {
            self.given_up.push(closed);
            self.unsent.clear();
            self.timed = None;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.abort_opening();
    }
}

/// An opening that the remote's code may end in a panic, which is no silence of the remote.
struct Unanswered<'a> {
    shared: &'a Shared,
    session: SessionId,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let message = "the remote producer panicked while opening a session; see standard error for the message";
            let (session, error) = (self.session, OpenError::Unreachable(message.into()));
            self.shared.events.push(Event::Input(Input::OpenFailed { session, error }));
        }
    }
}

/// Opens a session, and compares what the remote holds with the source's own log.
async fn opened(shared: &Arc<Shared>, remote: &dyn RemoteProducer, opening: Opening) -> Event {
    let (id, incarnation) = (opening.session, opening.incarnation);
    let sink: Arc<dyn EventSink> = shared.clone();
    let failed = |error| {
        *shared.is_watermark_unreadable.lock() = false;
        Event::Input(Input::OpenFailed { session: id, error })
    };
    if shared.has_new_log() {
        return Event::Input(Input::Failed(super::NEW_LOG.into()));
    }
    let request = match shared.failback_request() {
        Ok(request) => request,
        Err(wait) => return Event::Input(Input::Failed(wait.into())),
    };
    let mut events = SessionEvents::new(id, sink).with_failback_request(request.to_properties());
    events.routing = Some(shared.routing.clone());
    match remote.open(opening, events.clone()).await {
        Ok(OpenedSession { watermark, session }) => {
            let theirs = match History::from_properties(&events.take_failback_response()) {
                Ok(theirs) => theirs.map(Arc::new),
                Err(name) => {
                    let message = format!("the remote reported the invalid field {name:?}");
                    return failed(OpenError::Unreachable(message.into()));
                }
            };
            // Without a watermark, nothing shows which log the remote's copies are from.
            let compared = watermark.filter(|_| remote.keeps_watermark());
            let mut conflicting = None;
            let held = match failback::examine(
                shared,
                &events,
                (&request, theirs.as_deref(), compared),
            )
            .await
            {
                Ok(Outcome::Resync(resync)) => return Event::Resync { id, resync },
                Ok(Outcome::Fail(cause)) => {
                    return Event::Input(Input::Failed(cause.describe().into()));
                }
                Ok(Outcome::Reload) => {
                    let cause =
                        "the remote has lost the messages that it had before this topic's restore";
                    return Event::Input(Input::Failed(cause.into()));
                }
                Ok(Outcome::Held(held)) => Ok(held),
                Ok(Outcome::Check { is_same_region }) => {
                    let held = check(&*shared.source, incarnation, watermark, is_same_region).await;
                    conflicting = compared.filter(|_| matches!(held, Ok(Held::Foreign(_))));
                    held
                }
                Err(error) => Err(error),
            };
            match held {
                Ok(mut held) => {
                    if !remote.keeps_watermark() {
                        held = held.or_confirmed(shared.machine.lock().progress());
                    }
                    note(shared, |progress| {
                        held.note(progress);
                        match conflicting {
                            Some(watermark) => conflict::note(progress, Some(watermark.into())),
                            None => conflict::clear(progress),
                        }
                    })
                    .await;
                    *shared.is_watermark_unreadable.lock() = false;
                    Event::Opened { id, held, theirs, session }
                }
                // Not the remote's failure, and nothing that time would mend.
                Err(SourceError::Closed(_)) => Event::Input(Input::CursorClosed),
                Err(error) => {
                    let at = watermark.map_or_else(String::new, |it| format!(" {}", it.position));
                    let message = format!(
                        "cannot read the source entry at the remote's watermark{at}: {error}"
                    );
                    let event = failed(OpenError::Unreachable(message.into()));
                    *shared.is_watermark_unreadable.lock() = true;
                    event
                }
            }
        }
        Err(OpenError::Terminated(refusal))
            if shared.region.is_some()
                && let Some(resync) =
                    Resync::for_terminated(&shared.source.progress(), &refusal) =>
        {
            Event::Resync { id, resync }
        }
        Err(error @ OpenError::LaterOwner { newest, .. }) => match follow(shared, newest).await {
            Ok(Some(owner)) => {
                let source = &shared.config.topic;
                tracing::warn!(%source, %newest, "the source was restored from an older backup");
                Event::Input(Input::SetBack { session: id, owner })
            }
            Ok(None) => failed(error),
            Err(error) => failed(OpenError::Unreachable(error.to_string().into())),
        },
        Err(OpenError::LaterIncarnation { newest, .. }) if newest.0 > NUMBER_MAX => {
            let message = format!("the remote reported the invalid incarnation {}", newest.0);
            failed(OpenError::Unreachable(message.into()))
        }
        Err(error @ OpenError::LaterIncarnation { newest, watermark, .. }) => {
            note(shared, |progress| {
                progress.newest_incarnation = progress.newest_incarnation.max(newest.0);
                conflict::note(progress, watermark);
            })
            .await;
            failed(error)
        }
        Err(error @ OpenError::LaterRevision { watermark, .. }) => {
            let published = |position| Published { incarnation: incarnation.0, position };
            note(shared, |progress| {
                note_disagreement(progress);
                conflict::note(progress, watermark.map(published));
            })
            .await;
            failed(error)
        }
        // An interrupted restore needs an operator, so a single run must not retry for ever.
        Err(OpenError::NotWritable(message) | OpenError::Unreachable(message))
            if TextCause::BeingRestored.is_in(&message) =>
        {
            Event::Input(Input::Failed(message))
        }
        Err(error) => failed(error),
    }
}

/// Notes what an opening tells, for a seek by whoever has the cursor next. Mostly that is nothing new. If it is not stored,
/// the next opening is answered in the same way.
async fn note(shared: &Shared, note: impl Fn(&mut Progress) + Sync) {
    let before = shared.source.progress();
    let mut noted = before.clone();
    note(&mut noted);
    if noted == before {
        return;
    }
    if let Err(unstored) = shared.source.store(&note).await {
        tracing::warn!("cannot persist the remote's watermark: {unstored}");
    }
}

/// Puts the cursor's sessions after one that the remote knows, if this replicator still owns the
/// cursor: then that one is of a later state of the source than the one it was put back to, and nobody
/// will follow it there. Returns the owner from now on; none if there is a later one.
async fn follow(shared: &Shared, newest: SessionId) -> Result<Option<u64>, SourceError> {
    let (source, taken) = (&shared.source, *shared.taken.lock());
    let before = source.progress().sessions_after;
    if newest.owner > NUMBER_MAX {
        return Ok(None);
    }
    let Some(version) = source.reacquire(taken).await? else { return Ok(None) };
    *shared.taken.lock() = version;
    let after = before.max(newest.owner);
    // Before any session that relies on it: the next owner begins from what is stored.
    source.store(&|progress| progress.sessions_after = after).await?;
    Ok(Some(after + version))
}

/// No store gives out so many versions or ids, and no source begins so many incarnations; a remote that knows one is not
/// followed.
const NUMBER_MAX: u64 = 1 << 62;

/// A source that lost data may have used a position again for another entry; going on would leave
/// the two logs apart for good. Of an earlier incarnation that was found before this one began.
async fn check(
    source: &dyn LogSource,
    incarnation: Incarnation,
    watermark: Option<Watermark>,
    is_same_region: bool,
) -> Result<Held, SourceError> {
    let Some(Watermark { incarnation: sent_in, position, checksum }) = watermark else {
        return Ok(Held::Through(None));
    };
    if sent_in < incarnation {
        let known =
            [position.ledger.get(), position.entry.get()].iter().all(|id| *id <= NUMBER_MAX);
        let before = Held::Before(Published { incarnation: sent_in.0, position });
        return Ok(if known { before } else { Held::Foreign(position) });
    }
    let is_confirmed = source.progress().published() >= Some(position);
    let own = source.fetch(position).await?;
    let agrees = conflict::is_same_entry(&own, Some(checksum), is_same_region, is_confirmed);
    Ok(if agrees { Held::Through(Some(position)) } else { Held::Foreign(position) })
}
