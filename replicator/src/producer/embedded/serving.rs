//! The sessions of sources, one task each.

use std::pin::pin;
use std::sync::Arc;
use std::vec;

use bytes::BytesMut;
use futures::FutureExt;
use georepl_cursor::{AppendBatch, AppendError, AppendPermit, Position};
use georepl_storage::Mailbox;
use tokio::sync::mpsc;

use super::keeping::Keeper;
use super::{Checked, EmbeddedTopic, check};
use crate::failback::Arrival;
use crate::filter::Scope;
use crate::message::{FrameError, Origin, Unstamped};
use crate::producer::remote::{Prepared, RemoteSession, SessionEvents};
use crate::producer::schemas::Receiver;
use crate::producer::target::{Answered, Verdict};
use crate::schema::{EmbeddedSchemas, SchemaError};
use crate::session::{Incarnation, Outgoing, Receipt, Refusal};

/// Serves a session that was opened, on the current runtime, until it is dropped.
pub(super) fn start(
    topic: &EmbeddedTopic,
    cluster: Arc<str>,
    incarnation: Incarnation,
    epoch: u64,
    events: SessionEvents,
    schemas: Option<EmbeddedSchemas>,
) -> Box<dyn RemoteSession> {
    let inbox = Arc::new(Mailbox::new());
    let (weak, topic) = (Arc::downgrade(&topic.0), topic.clone());
    topic.0.keeper.session_started();
    let serving = Serving { topic, cluster, incarnation, epoch, events, inbox: inbox.clone() };
    tokio::spawn(async move {
        Box::pin(serving.run(Receiver::new(schemas))).await;
        Box::pin(Keeper::session_ended(weak)).await;
    });
    Box::new(EmbeddedSession { inbox })
}

/// A session's sends on their way to its task.
struct EmbeddedSession {
    /// Bounded by the replicator's window.
    inbox: Arc<Mailbox<Outgoing<Prepared>>>,
}

impl RemoteSession for EmbeddedSession {
    fn submit(&mut self, mut batch: Vec<Outgoing<Prepared>>) {
        self.inbox.append(&mut batch);
    }
}

impl Drop for EmbeddedSession {
    fn drop(&mut self) {
        self.inbox.close();
    }
}

/// The task of one session.
struct Serving {
    topic: EmbeddedTopic,
    cluster: Arc<str>,
    incarnation: Incarnation,
    /// The log's write epoch. The session ends with it.
    epoch: u64,
    events: SessionEvents,
    inbox: Arc<Mailbox<Outgoing<Prepared>>>,
}

/// Sends that were decided on. The receipts leave when the append is durable; so do those of
/// duplicates among them, whose originals may be in an append before this one.
struct Decided {
    /// With the number of its entries.
    append: Option<(AppendBatch, usize)>,
    receipts: Vec<Receipt>,
    /// Of the appended entries. The last plain one stands for all plain ones.
    arrivals: Arrivals,
    /// The checkpoint starts when the append is durable. An earlier one could not pass the entries in flight, and would
    /// keep the end of a burst from being trimmed.
    is_checkpoint_due: bool,
}

#[derive(Default)]
struct Arrivals {
    plain: Option<(Position, u32)>,
    others: Vec<Arrival>,
}

/// Why a session's task takes no more sends.
enum Over {
    /// A newer session was opened.
    Stale,
    /// The source has dropped it.
    Dropped,
    /// The topic takes no appends.
    Failed(AppendError),
    /// A schema could not be registered.
    Schema(SchemaError),
}

/// An entry that may be stored.
struct Accepted {
    entry: Checked,
    /// Of the source's entry.
    checksum: u32,
    has_schema: bool,
    is_restored: bool,
    /// `None` for an entry without any of georepl's extensions.
    arrival: Option<Box<Arrival>>,
}

impl Serving {
    /// Runs until the session is dropped, or until it is lost. What was submitted before is decided
    /// if the topic takes it at once, and else given up.
    async fn run(self, schemas: Receiver) {
        // Bounded by the topic's byte budget and the replicator's window.
        let (decided, decisions) = mpsc::unbounded_channel();
        tokio::join!(self.take_sends(decided, schemas), self.answer(decisions));
        // A session that was lost may be held for a while; what it submits goes nowhere.
        self.inbox.close();
    }

    async fn take_sends(&self, decided: mpsc::UnboundedSender<Decided>, mut schemas: Receiver) {
        let mut sends = Vec::new();
        while self.inbox.recv_into(&mut sends).await.is_ok() {
            let mut rest = std::mem::take(&mut sends).into_iter();
            while !rest.as_slice().is_empty() {
                match self.decide(next_batch(&mut rest), &mut schemas).await {
                    // Nobody answers any more: the session was lost.
                    Ok(decision) => match decided.send(decision) {
                        Ok(()) => {}
                        Err(_) => return,
                    },
                    Err(Over::Stale) => {
                        return self.events.lost("the source opened a newer session");
                    }
                    Err(Over::Dropped) => return,
                    Err(Over::Schema(error)) => return self.events.lost(error.to_string()),
                    Err(Over::Failed(error)) => {
                        self.topic.0.append_failed(self.epoch, &error);
                        return self.events.lost(error.to_string());
                    }
                }
                // Storing a whole window in one turn would delay the other topics on this thread.
                if !rest.as_slice().is_empty() {
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// The right to append so many bytes. A topic at its quota may be so for long: the source is
    /// told, and when the session ends meanwhile, nobody goes on waiting for it.
    async fn reserve(&self, bytes: u64) -> Result<AppendPermit, Over> {
        let ledger = &self.topic.0.ledger;
        let mut permit = pin!(ledger.reserve(bytes));
        if let Some(permit) = permit.as_mut().now_or_never() {
            return permit.map_err(Over::Failed);
        }
        if let Some(full) = ledger.backlog_full() {
            self.events.not_writable(full.to_string());
        }
        // Safe to drop while waiting: nothing was decided.
        tokio::select! {
            biased;
            permit = permit => permit.map_err(Over::Failed),
            () = self.inbox.closed() => Err(Over::Dropped),
            () = self.superseded() => Err(Over::Stale),
        }
    }

    /// Waits until a newer session of the source is asked for.
    async fn superseded(&self) {
        loop {
            let (newer, newest) = {
                let state = self.topic.0.state.lock();
                let inbound = &state.sources[&self.cluster];
                // Made before the lock is released: what is asked for after it is not missed.
                (inbound.newer.clone().notified_owned(), inbound.target.newest())
            };
            if newest > self.events.session() {
                return;
            }
            newer.await;
        }
    }

    /// Session check, watermark rule and append are one step under the topic's lock.
    async fn decide(
        &self,
        batch: Vec<Outgoing<Prepared>>,
        schemas: &mut Receiver,
    ) -> Result<Decided, Over> {
        let inner = &*self.topic.0;
        let size = |entry: &Prepared| entry.frame_bytes() + Unstamped::ROOM_BYTES;
        let mut buffer = BytesMut::with_capacity(batch.iter().map(|sent| size(&sent.entry)).sum());
        let (mut checked, mut bytes) = (Vec::with_capacity(batch.len()), 0);
        for Outgoing { previous, position, mut entry } in batch {
            let mut result = self.check(&mut buffer, position, &entry);
            if result.as_ref().is_ok_and(|accepted| accepted.has_schema) {
                let localized = Box::pin(schemas.localize(inner.ledger.name(), &mut entry)).await;
                if localized.map_err(Over::Schema)? {
                    result = self.check(&mut buffer, position, &entry);
                }
            }
            bytes += size(&entry);
            checked.push(Outgoing {
                previous,
                position,
                entry: self.check_size(&entry).and(result),
            });
        }
        let permit = self.reserve(bytes as u64).await?;

        let mut receipts = Vec::with_capacity(checked.len());
        let mut entries = Vec::with_capacity(checked.len());
        let mut arrivals = Arrivals::default();
        let mut guard = inner.state.lock();
        let state = &mut *guard;
        // An earlier append of this session may have failed. The watermark must not skip its entries.
        if permit.epoch() != self.epoch || state.epoch != self.epoch {
            return Err(Over::Failed(inner.interrupted().into()));
        }
        let broker_timestamp = inner.timestamp_ms();
        for Outgoing { previous, position, entry } in checked {
            let has_messages = state.index > 0;
            let inbound = state.sources.get_mut(&self.cluster).expect("a source stays known");
            // The topic may hold the originals of what a restore sends.
            let would_repeat = |accepted: &Accepted| {
                accepted.is_restored
                    && previous.is_none()
                    && has_messages
                    && inbound.target.watermark().is_none()
            };
            let entry = entry.and_then(|it| {
                if !would_repeat(&it) {
                    return Ok(it);
                }
                state.history.abandon_restore();
                Err(Scope::NOT_EMPTY.into())
            });
            let Accepted { entry, checksum, arrival, .. } = match entry {
                Ok(accepted) => accepted,
                // It is not offered, so it leaves no trace, and what follows it meets a gap.
                Err(message) => {
                    receipts.push(Receipt::Refused(position, Refusal { message: message.into() }));
                    continue;
                }
            };
            let is_returned = arrival.as_ref().is_some_and(|it| it.is_returned());
            if is_returned && !state.returns.allows(&self.cluster) {
                receipts.push(Receipt::Gap(position));
                continue;
            }
            let session = self.events.session();
            receipts.push(match inbound.target.offer(session, previous, position, checksum) {
                Verdict::Take => {
                    let origin = self.origin(position, checksum);
                    entries.push(state.stamp(entry, broker_timestamp, Some(origin)));
                    if is_returned {
                        state.returns.accepted(&self.cluster);
                    }
                    match arrival {
                        Some(arrival) => arrivals.others.push(*arrival),
                        None => arrivals.plain = Some((position, checksum)),
                    }
                    Receipt::Published(position)
                }
                Verdict::Duplicate | Verdict::InProgress => Receipt::Duplicate(position),
                Verdict::Gap => Receipt::Gap(position),
                // The lock is held, so the first entry that is offered is stale or none is.
                Verdict::Stale => return Err(Over::Stale),
            });
        }
        if entries.is_empty() {
            return Ok(Decided { append: None, receipts, arrivals, is_checkpoint_due: false });
        }
        let (taken, append) = (entries.len(), inner.ledger.append_batch(permit, entries));
        let inbound = state.sources.get_mut(&self.cluster).expect("a source stays known");
        inbound.in_doubt.extend((0..taken as u64).map(|n| append.first_offset().plus(n)));
        drop(guard);
        let is_checkpoint_due = self.topic.take_due_checkpoint();
        Ok(Decided { append: Some((append, taken)), receipts, arrivals, is_checkpoint_due })
    }

    /// By which the entry is known again when the topic is opened.
    fn origin(&self, position: Position, checksum: u32) -> Origin {
        let (ledger, entry) = (position.ledger.get(), position.entry.get());
        Origin { incarnation: self.incarnation.0, ledger, entry, checksum }
    }

    fn check_size(&self, entry: &Prepared) -> Result<(), String> {
        let bytes_max = self.topic.0.ledger.entry_bytes_max() - Unstamped::ROOM_BYTES;
        let bytes = entry.frame_bytes();
        if bytes > bytes_max {
            return Err(format!("a message of {bytes} bytes exceeds the limit of {bytes_max}"));
        }
        Ok(())
    }

    /// The entry, or what is wrong with it.
    fn check(
        &self,
        buffer: &mut BytesMut,
        position: Position,
        entry: &Prepared,
    ) -> Result<Accepted, String> {
        let words = |error: FrameError| error.to_string();
        let (frame, message) = check(buffer, entry.head.clone(), &entry.payload).map_err(words)?;
        let facts = message.facts().map_err(words)?;
        // By this name the entry is known again when the topic is opened.
        if facts.sender() != Some(&*self.cluster) {
            return Err(format!("the message's replicated_from is not {}", self.cluster));
        }
        Ok(Accepted {
            entry: Checked { frame, messages: facts.messages() },
            checksum: entry.checksum,
            has_schema: !facts.schema_version().is_empty(),
            is_restored: facts.is_restored(),
            arrival: facts
                .has_extensions()
                .then(|| Box::new(Arrival::of(&facts, &self.cluster, position, entry.checksum))),
        })
    }

    async fn answer(&self, mut decisions: mpsc::UnboundedReceiver<Decided>) {
        while let Some(Decided { append, receipts, arrivals, is_checkpoint_due }) =
            decisions.recv().await
        {
            if let Some((append, taken)) = append {
                match append.await {
                    Ok(positions) => self.durable(taken, &arrivals, positions[0]),
                    Err(error) => {
                        self.topic.0.append_failed(self.epoch, &error);
                        return self.events.lost(error.to_string());
                    }
                }
            }
            if is_checkpoint_due {
                self.topic.start_checkpoint();
            }
            if !arrivals.others.is_empty() {
                self.topic.0.report_restores();
            }
            self.events.receipts(receipts);
        }
    }

    fn durable(&self, appends: usize, arrivals: &Arrivals, first: Position) {
        let mut state = self.topic.0.state.lock();
        // After a failure the target counts no appends any more: what is stored is read from the
        // log when it is opened again.
        if state.failed.is_some() || state.epoch != self.epoch {
            return;
        }
        state.arrived.insert(self.cluster.clone(), self.topic.0.timestamp_ms());
        let plain =
            arrivals.plain.map(|(at, checksum)| Arrival::plain(&self.cluster, at, checksum));
        for arrival in arrivals.others.iter().chain(&plain) {
            state.history.record((&self.cluster, self.incarnation), arrival, first);
            if arrival.is_returned() {
                state.returns.durable();
            }
        }
        let inbound = state.sources.get_mut(&self.cluster).expect("a source stays known");
        inbound.in_doubt.drain(..appends);
        if let Some(Answered { session, watermark }) = inbound.target.durable(appends)
            && let Some((waits, waiting)) = inbound.waiting.take()
        {
            assert_eq!(waits, session, "only the newest opening waits");
            // Nobody may wait any more; then the session is open and nothing is sent in it.
            let _ = waiting.send(Ok(watermark));
        }
    }
}

/// The next sends up to [`BATCH_BYTES_MAX`], at least one if there is any.
pub(in crate::producer) fn next_batch(
    sends: &mut vec::IntoIter<Outgoing<Prepared>>,
) -> Vec<Outgoing<Prepared>> {
    let mut bytes = 0;
    let fits = |sent: &&Outgoing<Prepared>| {
        bytes += sent.entry.frame_bytes();
        bytes <= BATCH_BYTES_MAX
    };
    let count = sends.as_slice().iter().take_while(fits).count().max(1);
    sends.take(count).collect()
}

/// The largest append of a session: many entries, and a small part of the topic's byte budget, which
/// it must not take from local publishers at once.
pub(in crate::producer) const BATCH_BYTES_MAX: usize = 1 << 20;
