//! Opening a topic: what is known of its sources is read from its keeper and the end of its log.

use std::sync::Arc;

use futures::future::BoxFuture;
use georepl_cursor::{
    Entry, Lost, ManagedCursor, ManagedLedger, Offset, OpenCursorError, Position, ReadError,
    Refusal,
};
use georepl_storage::{Advice, EntryId, LedgerId};
use parking_lot::Mutex;

use super::keeping::{Checkpoint, InvalidSource, KEEPER, Keeper};
use super::{EmbeddedTopic, EmbeddedTopicConfig, Inner, State, open_error};
use crate::failback::{Arrival, RestoreState};
use crate::message::{Facts, Frame, Origin};
use crate::session::{Incarnation, Watermark};

/// The error of opening an [`EmbeddedTopic`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenTopicError {
    /// The largest frame would not fit in an entry.
    #[error(
        "topic {topic} allows messages of {frame_bytes_max} bytes, but entries of only {entry_bytes_max}; \
         set the entry limit at least {} bytes above the message limit",
        EmbeddedTopic::ROOM_BYTES
    )]
    FramesTooLarge {
        /// The topic.
        topic: String,
        /// The frame size limit.
        frame_bytes_max: usize,
        /// The entry size limit.
        entry_bytes_max: usize,
    },
    /// The cursor with the deduplication state could not be read or written.
    #[error("cannot load the topic's watermarks: {0}")]
    Keeper(OpenCursorError),
    /// The deduplication state could not be decoded.
    #[error(transparent)]
    Source(#[from] InvalidSource),
    /// The end of the topic could not be read.
    #[error("cannot read the topic's latest entries: {0}")]
    Read(#[from] ReadError),
}

impl OpenTopicError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::FramesTooLarge { .. } | Self::Source(_) => Advice::GiveUp,
            Self::Keeper(error) => error.advice(),
            Self::Read(error) => error.advice(),
        }
    }
}

impl EmbeddedTopic {
    /// Opens the topic in `ledger`, which may have entries.
    ///
    /// It restores the previous owner's deduplication state, so old sessions are refused and stored
    /// entries count as duplicates. It reads the ledger to resolve appends whose outcome was
    /// unknown. Do not use an earlier object for this topic afterwards.
    ///
    /// If the future is dropped, nothing has changed.
    ///
    /// # Errors
    /// [`OpenTopicError`].
    pub async fn open(
        ledger: ManagedLedger,
        config: EmbeddedTopicConfig,
    ) -> Result<Self, OpenTopicError> {
        let (frame_bytes_max, entry_bytes_max) = (config.frame_bytes_max, ledger.entry_bytes_max());
        if frame_bytes_max.saturating_add(Self::ROOM_BYTES) > entry_bytes_max {
            let topic = ledger.name().to_owned();
            return Err(OpenTopicError::FramesTooLarge { topic, frame_bytes_max, entry_bytes_max });
        }
        let epoch = ledger.write_epoch();
        let end = ledger.end();
        let last = end.get().checked_sub(1).map(Offset::new).filter(|last| *last >= ledger.start());
        let mut from = last.unwrap_or(end);
        let (mut keeper, mut known) = (Keeper::default(), Checkpoint::default());
        if ledger.cursors().iter().any(|name| name == KEEPER) {
            let cursor;
            (cursor, known) = Keeper::open(&ledger).await?;
            from = from.min(cursor.mark_delete_offset());
            keeper = Keeper::with(cursor);
        }
        let state = State { epoch, ..replay(&ledger, from, end, known).await? };
        let restores = tokio::sync::watch::Sender::new(state.history.restore_state());
        Ok(Self(Arc::new(Inner { ledger, config, state: Mutex::new(state), keeper, restores })))
    }
}

/// The clusters that have connected to a topic, each with the Unix milliseconds of its last entry if they are known.
type Arrivals = Vec<(Arc<str>, Option<u64>)>;

impl State {
    fn arrivals(&self) -> Arrivals {
        self.sources.keys().map(|it| (it.clone(), self.arrived.get(it).copied())).collect()
    }
}

impl EmbeddedTopic {
    /// The clusters that send to this topic, and when their last entry arrived.
    #[doc(hidden)]
    pub fn arrivals(&self) -> Arrivals {
        self.0.state.lock().arrivals()
    }

    /// The [`arrivals`](Self::arrivals) of a read-only view.
    ///
    /// # Errors
    /// [`OpenTopicError`].
    #[doc(hidden)]
    pub async fn stored_arrivals(ledger: &ManagedLedger) -> Result<Arrivals, OpenTopicError> {
        Ok(stored_state(ledger).await?.arrivals())
    }

    /// What the topic knows of its restores.
    #[doc(hidden)]
    pub fn restore_state(&self) -> RestoreState {
        RestoreState(self.history())
    }

    /// The [`restore_state`](Self::restore_state) of a read-only view.
    ///
    /// # Errors
    /// [`OpenTopicError`].
    #[doc(hidden)]
    pub async fn stored_restore_state(
        ledger: &ManagedLedger,
    ) -> Result<RestoreState, OpenTopicError> {
        Ok(RestoreState(stored_state(ledger).await?.history))
    }
}

fn stored_state(ledger: &ManagedLedger) -> BoxFuture<'_, Result<State, OpenTopicError>> {
    Box::pin(async move {
        if !ledger.cursors().iter().any(|name| name == KEEPER) {
            return Ok(State::default());
        }
        let cursor = ManagedCursor::inspect(ledger, KEEPER).await?;
        let (from, known) = (cursor.mark_delete_offset(), Checkpoint::of(&cursor)?);
        Ok(replay(ledger, from, ledger.end(), known).await?)
    })
}

impl Inner {
    /// Brings the index and the watermarks up to the log's contents, after the log has resumed in `epoch`. Cancel-safe.
    pub(super) async fn catch_up(&self, epoch: u64) -> Result<(), Refusal> {
        let ledger = &self.ledger;
        let (from, end, known, before) = {
            let mut state = self.state.lock();
            if state.epoch >= epoch {
                return Ok(());
            }
            // No append and no handshake changes the state until it is replaced.
            state.fail(open_error(&self.interrupted()));
            let end = ledger.end();
            (state.kept_up_to(end).max(ledger.start()), end, state.known(), state.epoch)
        };
        let replayed = replay(ledger, from, end, known).await.map_err(|error| {
            Refusal::WriteFailed { topic: ledger.name().into(), reason: error.to_string().into() }
        })?;
        let mut state = self.state.lock();
        if state.epoch == before {
            *state = State { epoch, unkept: state.unkept, ..replayed };
        }
        Ok(())
    }

    /// As [`catch_up`](Self::catch_up) while the log cannot resume, so that a trim can free a full disk. The topic
    /// stays failed. Cancel-safe.
    pub(super) async fn settle(&self) -> Result<(), ReadError> {
        let ledger = &self.ledger;
        let Some(stalled) = ledger.stalled_epoch() else { return Ok(()) };
        let (from, end, known) = {
            let mut state = self.state.lock();
            if state.epoch >= stalled || state.settled_epoch == Some(stalled) {
                return Ok(());
            }
            state.fail(open_error(&self.interrupted()));
            let end = ledger.end();
            (state.kept_up_to(end).max(ledger.start()), end, state.known())
        };
        let replayed = replay(ledger, from, end, known).await?;
        let mut state = self.state.lock();
        if ledger.write_epoch() == stalled {
            let (epoch, unkept, failed) = (state.epoch, state.unkept, state.failed.take());
            *state = State { epoch, unkept, failed, settled_epoch: Some(stalled), ..replayed };
        }
        Ok(())
    }
}

/// Applies the entries `from..end` to what is known of the sources.
pub(super) async fn replay(
    ledger: &ManagedLedger,
    mut from: Offset,
    end: Offset,
    known: Checkpoint,
) -> Result<State, ReadError> {
    let mut found = Found { unkept: from, index: None, known };
    let earliest = ledger.start().max(Offset::new(from.get().saturating_sub(LOOKED_BACK_MAX)));
    while from < end {
        match ledger.read(from, end, READ_BYTES).await {
            Ok(entries) => {
                from = from.plus(entries.len() as u64);
                entries.into_iter().for_each(|entry| found.look_at(entry));
            }
            Err(error) => {
                let Some(lost) = error.lost() else { return Err(error) };
                tracing::warn!(
                    topic = ledger.name(),
                    "opening the topic without its lost entries: {error}"
                );
                from = found.without(lost, from, earliest);
            }
        }
    }
    let index = found.index.unwrap_or_else(|| end.get());
    let mut state = State { index, ..State::default() };
    state.adopt(found.known);
    Ok(state)
}

/// Entries that are looked back for the index, one after the other, when the last ones are lost.
const LOOKED_BACK_MAX: u64 = 1_000;

/// Bytes that are read of the log at once.
const READ_BYTES: u64 = 1 << 20;

/// What the log tells.
struct Found {
    /// What the entries before it say of the sources is kept.
    unkept: Offset,
    /// Of the next message. Until a stamp says it, each entry counts as one.
    index: Option<u64>,
    known: Checkpoint,
}

impl Found {
    /// Where to look next, when what is at `from` is lost. What a source has sent in it the topic does not hold: the source
    /// sends it again, or finds when it opens a session that what it knew to be stored is gone.
    fn without(&mut self, lost: Lost, from: Offset, earliest: Offset) -> Offset {
        let Lost { at: Position { entry, .. }, first, last } = lost;
        match self.index {
            // What is before it tells the index.
            None if from > earliest => {
                let back = entry.next().get() - first.get();
                Offset::new(from.get().saturating_sub(back)).max(earliest)
            }
            known => {
                let entries = last.next().get() - entry.get();
                self.index = Some(known.unwrap_or_else(|| from.get()) + entries);
                from.plus(entries)
            }
        }
    }

    /// What is no frame, or has no stamp, came here by another way: it is a message and no more.
    fn look_at(&mut self, entry: Entry) {
        let frame = Frame::parse(entry.payload);
        let stamp = frame.as_ref().ok().and_then(|f| f.broker_entry_metadata().ok().flatten());
        let own = stamp.and_then(|stamp| stamp.index).or(self.index);
        self.index = Some(own.unwrap_or_else(|| entry.offset.get()) + 1);
        if entry.offset < self.unkept {
            return;
        }
        let Some(origin) = stamp.and_then(|stamp| stamp.origin) else { return };
        let facts = frame.as_ref().ok().and_then(|frame| frame.facts().ok());
        if let Some(facts) = facts
            && let Some(cluster) = facts.sender()
        {
            let cluster = Arc::from(cluster);
            self.stored(&cluster, &facts, origin, entry.position);
            let time = stamp.and_then(|stamp| stamp.broker_timestamp);
            self.known.arrived.extend(time.map(|time| (cluster, time)));
        }
    }

    fn stored(&mut self, cluster: &Arc<str>, facts: &Facts<'_>, origin: Origin, at: Position) {
        let Origin { incarnation, ledger, entry, checksum } = origin;
        // An opening is kept before anything of it is stored, so there are no other sources than
        // those that are kept.
        let Some(known) = self.known.sources.get_mut(cluster) else { return };
        let position = Position::new(LedgerId(ledger), EntryId(entry));
        let incarnation = Incarnation(incarnation);
        known.watermark = Some(Watermark { incarnation, position, checksum });
        let arrival = Arrival::of(facts, cluster, position, checksum);
        self.known.history.record((cluster, incarnation), &arrival, at);
    }
}
