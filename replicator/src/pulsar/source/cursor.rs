//! A subscription on a Pulsar cluster as a [`LogSource`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use georepl_cursor::{
    MarkDeleteRefused, Offset, Place, Position, Progress, ReadLimits, ReadOutcome, ReadRefused,
    ReadSink, ReadStart, Rewound, StartAt,
};
use georepl_storage::{LedgerId, Mailbox};
use tokio::sync::{Mutex, broadcast};
use tokio::time::sleep_until;

use super::PulsarSource;
use super::echoes::EchoRecorder;
use super::error::CursorError;
use super::machine::{Gap, GapKind};
use super::session::{Move, Omissions, Session, Shared, report_omitted};
use crate::message::unix_time_ms;
use crate::metrics::Contact;
use crate::pulsar::client::admin::InternalStats;
use crate::pulsar::client::connection::Heard;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::index::echoes::EchoIndex;
use crate::pulsar::index::landmark::Landmark;
use crate::source::{Fetched, LogSource, ProgressUpdate, SourceError};

/// One remote's position in one topic or partition. See [`PulsarSource::open`].
///
/// Any failure closes the cursor, for example an unload of the topic. Open a new one then.
pub struct PulsarCursor {
    source: Arc<PulsarSource>,
    topic: Arc<str>,
    anchor: String,
    shared: Arc<Shared>,
    /// `None` once it is closed.
    session: Arc<Mutex<Option<Session>>>,
}

impl PulsarCursor {
    pub(super) fn spawn(session: Session) -> Arc<Self> {
        let (source, topic) = (session.anchor.source.clone(), session.anchor.topic.clone());
        let (shared, mailbox) = (session.shared.clone(), session.anchor.mailbox.clone());
        let anchor = session.anchor.name.clone();
        let session = Arc::new(Mutex::new(Some(session)));
        tokio::spawn(run(Arc::downgrade(&session), shared.clone(), mailbox));
        Arc::new(Self { source, topic, anchor, shared, session })
    }

    /// The place before which everything is acknowledged.
    pub fn place(&self) -> Place {
        self.shared.queue.lock().place()
    }

    /// Makes reads wait at a place, until this is called again.
    #[doc(hidden)]
    pub fn hold_at(&self, place: Option<Place>) {
        self.shared.queue.lock().set_gate(place);
        self.shared.wake.notify_one();
    }

    /// The gap that no operator has accepted yet. A seek or a skip accepts it, also a skip of 0.
    pub fn gap(&self) -> Option<Gap> {
        self.shared.status.borrow().gap
    }

    /// Waits until [`gap`](Self::gap) differs from `known`. Cancel-safe.
    pub async fn gap_other_than(&self, known: Option<Gap>) -> Option<Gap> {
        let mut status = self.shared.status.subscribe();
        status.wait_for(|status| status.gap != known).await.expect("`self` owns the sender").gap
    }

    /// Waits until a gap blocks the cursor and the entries before it are acknowledged. Cancel-safe.
    pub async fn blocked(&self) -> Gap {
        let mut status = self.shared.status.subscribe();
        let blocked = status.wait_for(|status| status.is_blocked).await;
        blocked.ok().and_then(|status| status.gap).expect("only a gap blocks")
    }

    /// Waits until the first entry that an open transaction has been hiding for about 10 s differs
    /// from `known`. Cancel-safe.
    #[doc(hidden)]
    pub async fn hidden_other_than(&self, known: Option<Position>) -> Option<Position> {
        let mut status = self.shared.status.subscribe();
        status
            .wait_for(|status| status.hidden != known)
            .await
            .expect("`self` owns the sender")
            .hidden
    }

    /// The unacknowledged entries that only this process still has, as of the last survey.
    #[doc(hidden)]
    pub fn evicted(&self) -> u64 {
        self.shared.status.borrow().evicted
    }

    /// Waits until [`evicted`](Self::evicted) differs from `known`. Cancel-safe.
    #[doc(hidden)]
    pub async fn evicted_other_than(&self, known: u64) {
        let _ = self.shared.status.subscribe().wait_for(|status| status.evicted != known).await;
    }

    /// Waits until [`take_withheld`](Self::take_withheld) has entries. Cancel-safe.
    #[doc(hidden)]
    pub async fn has_withheld(&self) {
        let _ = self.shared.status.subscribe().wait_for(|status| status.withheld > 0).await;
    }

    /// The entries that the broker's entry filters have withheld since the last call.
    #[doc(hidden)]
    pub fn take_withheld(&self) -> u64 {
        let mut withheld = 0;
        self.shared.status.send_if_modified(|status| {
            withheld = std::mem::take(&mut status.withheld);
            false
        });
        withheld
    }

    /// The topic's `internalStats` at each periodic survey, or `None` if that has failed.
    pub(crate) fn surveys(&self) -> broadcast::Receiver<Option<Arc<InternalStats>>> {
        self.shared.surveys.subscribe()
    }

    pub(crate) fn landmark(&self) -> &Arc<parking_lot::Mutex<Option<Landmark>>> {
        &self.shared.landmark
    }

    /// It keeps ageing after the cursor is closed.
    pub(crate) fn contact(&self) -> Contact {
        self.shared.contact.clone()
    }

    /// Waits until the cursor is closed, and returns the cause. Cancel-safe.
    pub async fn closed(&self) -> CursorError {
        let mut status = self.shared.status.subscribe();
        let closed = status.wait_for(|status| status.closed.is_some()).await;
        closed.ok().and_then(|status| status.closed.clone()).expect("`self` owns the sender")
    }

    /// Whether the anchor is new, and [`confirm`](Self::confirm) was not called yet.
    pub async fn is_new(&self) -> bool {
        self.session.lock().await.as_ref().is_some_and(|session| session.record.is_new)
    }

    /// Records whether the remote already has copies of this topic. If it has, an earlier anchor
    /// was lost, which is a blocking gap.
    ///
    /// # Errors
    /// [`CursorError`]; the cursor is then closed.
    pub async fn confirm(&self, has_copies: bool) -> Result<(), CursorError> {
        self.change(|_| {}, move |session| session.confirm(has_copies).boxed()).await
    }

    /// Closes the cursor before the first entry that this remote would get only by forwarding.
    #[doc(hidden)]
    pub async fn refuse_forwardable(&self, remote: Arc<str>) {
        if let Some(session) = self.session.lock().await.as_mut() {
            session.must_forward_to = Some(remote);
        }
    }

    /// Records the entries that the replicator filters from now on, before any later position.
    #[doc(hidden)]
    pub async fn record_omissions(&self, omissions: Omissions) -> Result<(), CursorError> {
        let set = |session: &mut Session| {
            session.omissions = omissions;
            if matches!(session.omissions, Omissions::Reported | Omissions::Earlier)
                && session.record.notes.remove(Omissions::NOTE).is_some()
            {
                let gap = Gap { kind: GapKind::Omitted, from: ORIGIN, to: session.record.place };
                report_omitted(&mut session.record, &self.topic, gap);
            }
        };
        self.change(set, |session| session.store().boxed()).await
    }

    /// Records the copies of the remote's own messages from now on. `None` if the cursor is closed.
    pub(crate) async fn record_echoes(&self) -> Option<Arc<parking_lot::Mutex<EchoIndex>>> {
        let mut slot = self.session.lock().await;
        let session = slot.as_mut()?;
        let index = session.echoes.insert(EchoRecorder::new(&session.anchor)).index.clone();
        session.start_echoes();
        Some(index)
    }

    /// The notes that are stored with the anchor.
    pub async fn notes(&self) -> BTreeMap<String, String> {
        let session = self.session.lock().await;
        session.as_ref().map(|session| session.record.notes.clone()).unwrap_or_default()
    }

    /// Stores or removes short notes, in one write to Pulsar's metadata store.
    ///
    /// # Errors
    /// [`CursorError`]; the cursor is then closed.
    pub async fn set_notes(&self, notes: Vec<(&str, Option<String>)>) -> Result<(), CursorError> {
        if notes.is_empty() {
            return Ok(());
        }
        let set = |session: &mut Session| {
            for (key, note) in notes {
                match note {
                    Some(note) => session.record.notes.insert(key.to_owned(), note),
                    None => session.record.notes.remove(key),
                };
            }
        };
        self.change(set, |session| session.store().boxed()).await
    }

    /// Stores the position, and releases the anchor. Shut the replicator down first.
    ///
    /// # Errors
    /// [`CursorError`]. The next cursor may then read some entries again.
    pub async fn close(&self) -> Result<(), CursorError> {
        let finished = self.change(|_| {}, |session| session.finish().boxed()).await;
        end(
            &mut *self.session.lock().await,
            CursorError::Unavailable("the cursor is closed".into()),
        );
        finished
    }

    /// Runs `prepare` and then `work` with no turn in between. A task runs the work, so that a
    /// cancelled write cannot land after a later one.
    async fn change<T: Send + 'static>(
        &self,
        prepare: impl FnOnce(&mut Session),
        work: impl for<'a> FnOnce(&'a mut Session) -> BoxFuture<'a, Result<T, CursorError>>
        + Send
        + 'static,
    ) -> Result<T, CursorError> {
        let mut slot = self.session.clone().lock_owned().await;
        let Some(session) = slot.as_mut() else { return Err(self.closed().await) };
        prepare(session);
        let task = tokio::spawn(async move {
            let session = slot.as_mut().expect("the lock was held since the check");
            session.shared.wake.notify_one();
            work(session).await.inspect_err(|error| end(&mut slot, error.clone()))
        });
        task.await.unwrap_or_else(|error| Err(CursorError::Unavailable(error.to_string())))
    }

    fn update(&self, update: ProgressUpdate<'_>) {
        update(&mut self.shared.queue.lock().progress);
    }
}

async fn refuse<T>(session: &Session, error: CursorError) -> Result<T, CursorError> {
    Box::pin(session.note_refusal(&error)).await;
    Err(error)
}

/// Ends a session, and remembers its position for the next one in this process.
fn end(slot: &mut Option<Session>, cause: CursorError) {
    let Some(mut session) = slot.take() else { return };
    let stamp = session.follow_queue();
    if session.are_reports_stored() {
        session.anchor.source.remember(&session.anchor.topic, &session.anchor.name, stamp);
    }
    session.shared.status.send_modify(|status| status.closed = Some(cause));
    session.shared.queue.lock().close();
    session.shared.wake.notify_one();
}

async fn run(
    slot: Weak<Mutex<Option<Session>>>,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox<Heard>>,
) {
    let mut news = Vec::new();
    while let Some(slot) = slot.upgrade() {
        let due = {
            let mut slot = slot.lock().await;
            let Some(session) = slot.as_mut() else { return };
            match session.turn(&mut news).await {
                Ok(due) => due,
                Err(error) => {
                    Box::pin(session.note_refusal(&error)).await;
                    return end(&mut slot, error);
                }
            }
        };
        drop(slot);
        tokio::select! {
            biased;
            _ = mailbox.recv_into(&mut news) => {}
            () = shared.wake.notified() => {}
            () = sleep_until(due) => {}
        }
        tokio::task::coop::consume_budget().await;
    }
}

impl Drop for PulsarCursor {
    fn drop(&mut self) {
        self.shared.wake.notify_one();
    }
}

impl From<CursorError> for SourceError {
    fn from(error: CursorError) -> Self {
        Self::closed(error)
    }
}

#[async_trait]
impl LogSource for PulsarCursor {
    async fn acquire(&self) -> Result<u64, SourceError> {
        let mut owner = 0;
        // With the time, the owners of a new anchor follow those of a lost one.
        let raise = |session: &mut Session| {
            owner = unix_time_ms().max(session.record.owner + 1);
            session.record.owner = owner;
        };
        self.change(raise, |session| session.store().boxed()).await?;
        Ok(owner)
    }

    async fn reacquire(&self, owner: u64) -> Result<Option<u64>, SourceError> {
        let mut is_latest = false;
        let checked = self.change(
            |session| is_latest = session.record.owner == owner,
            |session| async { Ok(session.anchor.seat.positions().await?) }.boxed(),
        );
        Ok((checked.await.is_ok() && is_latest).then_some(owner))
    }

    fn read(&self, limits: ReadLimits, sink: Arc<dyn ReadSink>) -> Result<ReadStart, ReadRefused> {
        self.shared.queue.lock().read(limits, sink).inspect(|_| self.shared.wake.notify_one())
    }

    fn cancel_read(&self) -> bool {
        self.shared.queue.lock().end_read(ReadOutcome::Cancelled)
    }

    fn rewind(&self) -> Rewound {
        let rewound = self.shared.queue.lock().rewind();
        self.shared.wake.notify_one();
        rewound
    }

    fn acknowledge(
        &self,
        through: Offset,
        published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        let acknowledged = self.shared.queue.lock().acknowledge(through, published);
        acknowledged.inspect(|()| self.shared.wake.notify_one())
    }

    fn filtered(&self, total: u64) {
        self.shared.queue.lock().note_filtered(total);
    }

    fn acknowledged(&self) -> Offset {
        self.shared.queue.lock().acknowledged()
    }

    fn is_acknowledged(&self, position: Position) -> bool {
        Place::before(position) < self.place()
    }

    fn progress(&self) -> Progress {
        self.shared.queue.lock().progress.clone()
    }

    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        Ok(self.change(|_| self.update(update), |session| session.store().boxed()).await?)
    }

    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        let to = Move::Seek(match to {
            StartAt::Earliest => ORIGIN,
            StartAt::Latest => Place { ledger: LedgerId(u64::MAX), entries: 0 },
            StartAt::Position(position) => Place::before(position),
        });
        Ok(self.change(|_| self.update(update), |session| session.move_to(to).boxed()).await?)
    }

    async fn skip(&self, entries: u64) -> Result<(), SourceError> {
        let skip = Move::Skip(entries);
        Ok(self.change(|_| {}, |session| session.move_to(skip).boxed()).await?)
    }

    async fn fetch(&self, position: Position) -> Result<Fetched, SourceError> {
        let fetch = async {
            let first = self.source.first_entry(&self.topic, Place::before(position)).await?;
            if let Some((_, entry)) = first.filter(|(found, _)| *found == position) {
                return Ok(Fetched::Entry(entry));
            }
            let (ledgers, place) =
                (self.source.internals(&self.topic).await?.ledgers, Place::before(position));
            // A withheld entry has no bytes to compare either.
            let existed = !ledgers.retains(place) || ledgers.next(place) == Some(position);
            Ok::<_, CursorError>(if existed { Fetched::Trimmed } else { Fetched::Absent })
        };
        match Box::pin(fetch).await {
            // As an outage, it would be retried without end.
            Err(error @ CursorError::Refused(_)) => {
                Ok(self.change(|_| {}, |it| refuse(it, error).boxed()).await?)
            }
            fetched => fetched.map_err(SourceError::unavailable),
        }
    }

    async fn last_position(&self) -> Result<Option<Position>, SourceError> {
        Ok(self.change(|_| {}, |session| session.await_end().boxed()).await?)
    }

    fn backlog(&self) -> u64 {
        self.shared.queue.lock().backlog()
    }

    fn backlog_bytes(&self) -> u64 {
        let queue = self.shared.queue.lock();
        queue.backlog() * queue.entry_bytes.max(1)
    }

    async fn timestamp_ms(&self, _offset: Offset) -> Option<u64> {
        Box::pin(self.source.oldest_ms(&self.topic, &self.anchor, self.place())).await
    }
}

impl fmt::Debug for PulsarCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarCursor").field("topic", &self.topic).finish_non_exhaustive()
    }
}
