//! What a topic keeps of its sources, so that it goes on after a restart and after trimming.
//!
//! ```text
//!   log     ... ┃ entries, each with its origin in its stamp ...        end
//!               ┃
//!   cursor ─────┛ mark-delete, and per source: newest session, incarnation, revision, watermark
//! ```
//!
//! The cursor [`KEEPER`] stands where the log still has to be read to know the watermarks; what lies
//! before it is in the cursor's own record, written in one step with its mark-delete. So neither can
//! be ahead of the other, and the topic, which no cursor's unread entries are trimmed from, keeps
//! every entry whose origin is nowhere else. It begins with the first source; a topic without one
//! needs none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use georepl_cursor::{
    ManagedCursor, ManagedLedger, MarkDeleteError, Offset, OpenCursorError, Position, StartAt,
};
use georepl_storage::{Advice, EntryId, LedgerId};
use tokio::sync::{Mutex, OnceCell};

use super::opening::OpenTopicError;
use super::{EmbeddedTopic, Inbound, Inner, State, upgrade};
use crate::failback::History;
use crate::producer::target::Target;
use crate::session::{Incarnation, Revision, SessionId, Watermark};

/// The cursor of a topic that keeps what is known of the sources.
pub const KEEPER: &str = "georepl.sources";

/// After so many entries the sources are kept anew, in the background. More make an opening of the
/// topic read further back, fewer cost more writes of one record.
pub const CHECKPOINT_ENTRIES: u64 = 1_000;

/// Or after so many bytes of entries: so much more than its readers need stays in a topic. A backlog
/// quota does not count it.
pub const CHECKPOINT_BYTES: u64 = 4 << 20;

/// Where the sources are kept. Held while they are written, so that what is older is never
/// written over what is newer.
#[derive(Default)]
pub(super) struct Keeper {
    /// The cursor is closed and dropped while the topic has no session.
    cursor: OnceCell<Mutex<Option<Arc<ManagedCursor>>>>,
    sessions: AtomicUsize,
    /// Whether a task is waiting to close the cursor.
    lingers: AtomicBool,
}

/// A source that reconnects within this time finds the cursor still open.
const LINGER: Duration = Duration::from_secs(1);

/// What is kept of one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) session: SessionId,
    pub(super) incarnation: Incarnation,
    pub(super) revision: Revision,
    pub(super) watermark: Option<Watermark>,
}

/// The state in a checkpoint.
#[derive(Default)]
pub(super) struct Checkpoint {
    pub(super) sources: BTreeMap<Arc<str>, Known>,
    pub(super) history: History,
    pub(super) arrived: BTreeMap<Arc<str>, u64>,
}

impl Checkpoint {
    pub(super) fn of(cursor: &ManagedCursor) -> Result<Self, InvalidSource> {
        Self::decode(cursor.progress().others)
    }

    fn decode(properties: BTreeMap<String, i64>) -> Result<Self, InvalidSource> {
        let properties = upgrade::checkpoint(properties)?;
        let sources = from_properties(&properties)?;
        let history = history_in(&properties)?.unwrap_or_default();
        let arrived = properties.iter().filter_map(|(name, time)| {
            Some((name.strip_prefix(ARRIVED)?.into(), time.cast_unsigned()))
        });
        Ok(Self { sources, history, arrived: arrived.collect() })
    }
}

/// A topic's stored deduplication state for a source cluster is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid stored watermark {name} = {value}")]
pub struct InvalidSource {
    name: String,
    value: i64,
}

/// Why the sources were not kept.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeepError {
    #[error(transparent)]
    Open(#[from] OpenTopicError),
    #[error(transparent)]
    Write(#[from] MarkDeleteError),
}

impl Keeper {
    pub(super) fn begun(&self) -> bool {
        self.cursor.initialized()
    }

    /// Opens the cursor. It is at the end of the topic when it is new.
    pub(super) async fn open(
        ledger: &ManagedLedger,
    ) -> Result<(Arc<ManagedCursor>, Checkpoint), OpenTopicError> {
        let cursor = ManagedCursor::open(ledger, KEEPER, StartAt::Latest).await?;
        let known = Checkpoint::of(&cursor)?;
        Ok((cursor, known))
    }

    pub(super) fn with(cursor: Arc<ManagedCursor>) -> Self {
        Self { cursor: OnceCell::new_with(Some(Mutex::new(Some(cursor)))), ..Self::default() }
    }

    pub(super) fn session_started(&self) {
        self.sessions.fetch_add(1, Ordering::SeqCst);
    }

    /// Closes the cursor after the topic's last session, which deletes its cursor ledger.
    pub(super) async fn session_ended(topic: Weak<Inner>) {
        let must_wait = |topic: Arc<Inner>| {
            topic.keeper.sessions.fetch_sub(1, Ordering::SeqCst) == 1
                && !topic.keeper.lingers.swap(true, Ordering::SeqCst)
        };
        if !topic.upgrade().is_some_and(must_wait) {
            return;
        }
        tokio::time::sleep(LINGER).await;
        let Some(topic) = topic.upgrade() else { return };
        topic.keeper.lingers.store(false, Ordering::SeqCst);
        if topic.keeper.sessions.load(Ordering::SeqCst) > 0 {
            return;
        }
        topic.state.lock().sources.values_mut().for_each(|it| it.in_doubt.shrink_to_fit());
        topic.close_keeper().await;
    }
}

impl EmbeddedTopic {
    /// Checkpoints the watermarks at the topic's end if [`KEEPER`] holds its retention back. Call it before a trim.
    #[doc(hidden)]
    pub async fn release_expired(&self) {
        let Inner { ledger, keeper, .. } = &*self.0;
        if !(keeper.begun() && ledger.waits_for_own_cursors()) {
            return;
        }
        let keep = async {
            self.0.settle().await.map_err(OpenTopicError::from)?;
            self.0.keep_to(true).await
        };
        if let Err(error) = Box::pin(keep).await {
            tracing::warn!(
                topic = ledger.name(),
                "cannot checkpoint the watermarks for a trim: {error}"
            );
        }
        if keeper.sessions.load(Ordering::SeqCst) == 0 {
            self.0.close_keeper().await;
        }
    }
}

impl Inner {
    /// Before the first source is known. If somebody else had begun, it is known what they knew:
    /// they can have appended nothing since this topic was opened.
    pub(super) async fn begin_keeping(&self) -> Result<(), OpenTopicError> {
        let open = async || {
            let (cursor, known) = Keeper::open(&self.ledger).await?;
            self.state.lock().adopt(known);
            Ok(Mutex::new(Some(cursor)))
        };
        self.keeper.cursor.get_or_try_init(open).await.map(drop)
    }

    /// Keeps what is known of the sources, durably. If the future is dropped, it may be kept.
    pub(super) async fn keep(&self) -> Result<(), KeepError> {
        self.keep_to(false).await
    }

    async fn close_keeper(&self) {
        let Some(cursor) = self.keeper.cursor.get() else { return };
        let mut cursor = cursor.lock().await;
        // Every change was persisted before, so a failure loses nothing.
        if let Some(cursor) = cursor.take()
            && let Err(error) = cursor.close().await
        {
            tracing::debug!(topic = self.ledger.name(), "cannot close {KEEPER}: {error}");
        }
    }

    /// With `to_end`, the cursor also passes the last entry, unless an append is undecided.
    async fn keep_to(&self, to_end: bool) -> Result<(), KeepError> {
        let cursor = self.keeper.cursor.get().expect("keeping has begun before sources are known");
        let mut cursor = cursor.lock().await;
        if let Some(open) = &*cursor {
            match self.keep_with(open, to_end).await {
                // The cursor was closed or removed. Its state is in memory, and reopening it checks
                // that this process still owns the topic.
                Err(error) if error.advice() == Advice::Reopen => {}
                kept => return Ok(kept?),
            }
        }
        let (reopened, _) = Keeper::open(&self.ledger).await?;
        Ok(self.keep_with(cursor.insert(reopened), to_end).await?)
    }

    async fn keep_with(&self, cursor: &ManagedCursor, to_end: bool) -> Result<(), MarkDeleteError> {
        let (place, known, is_settled) = {
            let is_terminated = self.ledger.is_terminated();
            let state = self.state.lock();
            let epoch = self.ledger.write_epoch();
            let is_current = (is_terminated || state.failed.is_none()) && state.epoch == epoch;
            let is_settled = (is_current || state.settled_epoch == Some(epoch))
                && state.sources.values().all(|it| it.in_doubt.is_empty());
            (state.kept_up_to(self.ledger.end()), state.known(), is_settled)
        };
        // Relative to an entry that exists: later ones may have arrived, which are not in `known`.
        let to = match self.ledger.position_of(place) {
            Some(last) if to_end && is_settled => {
                StartAt::Position(Position::new(last.ledger, last.entry.next()))
            }
            Some(at) => StartAt::Position(at),
            None => StartAt::Earliest,
        };
        let kept = cursor.reset(to, |progress| {
            progress.others.retain(|name, _| !name.starts_with(PREFIX));
            progress.others.extend(to_properties(&known.sources));
            known.history.store_in(&mut progress.others);
            for (cluster, time) in &known.arrived {
                progress.others.insert(format!("{ARRIVED}{cluster}"), time.cast_signed());
            }
        });
        kept.await.map(drop)
    }
}

impl State {
    /// Call it before any session opens.
    pub(super) fn adopt(&mut self, known: Checkpoint) {
        (self.history, self.arrived) = (known.history, known.arrived);
        for (cluster, Known { session, incarnation, revision, watermark }) in known.sources {
            let target = || Target::new(session, incarnation, revision, watermark);
            self.sources.entry(cluster).or_insert_with(|| Box::new(Inbound::new(target())));
        }
    }

    /// Entries before it are in the targets' watermarks. The last entry of the log is never among
    /// them: it tells the next index.
    pub(super) fn kept_up_to(&self, end: Offset) -> Offset {
        let last = Offset::new(end.get().saturating_sub(1));
        let in_doubt = self.sources.values().filter_map(|inbound| inbound.in_doubt.front());
        in_doubt.copied().chain([last]).min().unwrap_or(last)
    }

    pub(super) fn known(&self) -> Checkpoint {
        let known = |inbound: &Inbound| Known {
            session: inbound.target.newest(),
            incarnation: inbound.target.incarnation(),
            revision: inbound.target.revision(),
            watermark: inbound.target.watermark(),
        };
        let sources =
            self.sources.iter().map(|(cluster, inbound)| (cluster.clone(), known(inbound)));
        let (history, arrived) = (self.history.clone(), self.arrived.clone());
        Checkpoint { sources: sources.collect(), history, arrived }
    }
}

const ARRIVED: &str = "arrived/";
/// In front of the cluster's name; behind it, after a slash, which of the numbers it is.
const PREFIX: &str = "source/";
const OWNER: &str = "session.owner";
const COUNTER: &str = "session.counter";
pub(super) const INCARNATION: &str = "incarnation";
const REVISION: &str = "revision";
pub(super) const HELD_INCARNATION: &str = "watermark.incarnation";
pub(super) const LEDGER: &str = "watermark.ledger";
const ENTRY: &str = "watermark.entry";
const CHECKSUM: &str = "watermark.checksum";

pub(super) fn history_in(
    properties: &BTreeMap<String, i64>,
) -> Result<Option<History>, InvalidSource> {
    let invalid = |name| InvalidSource { value: properties[&name], name };
    History::from_properties(properties).map_err(invalid)
}

fn to_properties(sources: &BTreeMap<Arc<str>, Known>) -> BTreeMap<String, i64> {
    let mut properties = BTreeMap::new();
    for (cluster, known) in sources {
        // The numbers are the source's own and may be any; their bits are kept.
        let mut set = |name: &str, value: u64| {
            properties.insert(format!("{PREFIX}{cluster}/{name}"), value.cast_signed());
        };
        set(OWNER, known.session.owner);
        set(COUNTER, known.session.counter);
        set(INCARNATION, known.incarnation.0);
        set(REVISION, known.revision.0);
        if let Some(Watermark { incarnation, position, checksum }) = known.watermark {
            set(HELD_INCARNATION, incarnation.0);
            set(LEDGER, position.ledger.get());
            set(ENTRY, position.entry.get());
            set(CHECKSUM, checksum.into());
        }
    }
    properties
}

pub(super) fn from_properties(
    properties: &BTreeMap<String, i64>,
) -> Result<BTreeMap<Arc<str>, Known>, InvalidSource> {
    let mut sources: BTreeMap<Arc<str>, Known> = BTreeMap::new();
    for (name, &value) in properties {
        let Some(ours) = name.strip_prefix(PREFIX) else { continue };
        let invalid = || InvalidSource { name: name.clone(), value };
        let (cluster, which) = ours.rsplit_once('/').ok_or_else(invalid)?;
        let nothing = Known {
            session: SessionId::default(),
            incarnation: Incarnation(0),
            revision: Revision(0),
            watermark: None,
        };
        let known = sources.entry(cluster.into()).or_insert(nothing);
        let number = value.cast_unsigned();
        let origin = Position::new(LedgerId(0), EntryId(0));
        let unset = Watermark { incarnation: Incarnation(0), position: origin, checksum: 0 };
        match which {
            OWNER => known.session.owner = number,
            COUNTER => known.session.counter = number,
            INCARNATION => known.incarnation = Incarnation(number),
            REVISION => known.revision = Revision(number),
            HELD_INCARNATION | LEDGER | ENTRY | CHECKSUM => {
                let mark = known.watermark.get_or_insert(unset);
                match which {
                    HELD_INCARNATION => mark.incarnation = Incarnation(number),
                    LEDGER => mark.position.ledger = LedgerId(number),
                    ENTRY => mark.position.entry = EntryId(number),
                    _ => mark.checksum = u32::try_from(number).map_err(|_| invalid())?,
                }
            }
            _ => return Err(invalid()),
        }
    }
    Ok(sources)
}

impl From<OpenCursorError> for OpenTopicError {
    fn from(error: OpenCursorError) -> Self {
        Self::Keeper(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_arrival_time_is_read() {
        let stored = Checkpoint::decode([("arrived/west".to_owned(), 17)].into()).unwrap();
        assert_eq!(stored.arrived, [("west".into(), 17)].into());
    }

    #[test]
    fn quota_does_not_count_what_is_kept_for_the_sources() {
        assert!(KEEPER.starts_with(georepl_cursor::OWN_CURSORS));
    }

    #[test]
    fn properties_give_back_what_was_kept_and_what_is_not_understood_is_named() {
        let known = |owner, watermark| Known {
            session: SessionId { owner, counter: 3 },
            incarnation: Incarnation(u64::MAX),
            revision: Revision(7),
            watermark,
        };
        let watermark = |incarnation| {
            let position = "7:9".parse().unwrap();
            Some(Watermark { incarnation: Incarnation(incarnation), position, checksum: u32::MAX })
        };
        let sources: BTreeMap<Arc<str>, Known> =
            [("north/2".into(), known(1, None)), ("west".into(), known(9, watermark(4)))].into();
        assert_eq!(from_properties(&to_properties(&sources)), Ok(sources));

        for (name, value) in [("source/west/later", 1), ("source/x/watermark.checksum", -1)] {
            let error = from_properties(&[(name.to_owned(), value)].into()).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
        assert_eq!(from_properties(&[("others".to_owned(), 1)].into()), Ok(BTreeMap::new()));
    }
}
