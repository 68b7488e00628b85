//! What a session needs of the storage behind a [`LogRemote`](super::LogRemote).

use std::io;

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use crate::message::{Message, Origin};
use crate::producer::target::Target;
use crate::session::{Incarnation, Revision, SessionId, Watermark};
use crate::source::BatchLimit;

/// One topic's storage. Calls do not overlap and are never cancelled.
#[async_trait]
pub(super) trait Store: Send + Sync {
    /// Reads a cluster's record from storage, and uses nothing that an earlier call has read.
    async fn load(&mut self, cluster: &str) -> io::Result<Record>;

    /// Durably records a handshake. It follows a [`load`](Self::load).
    async fn begin(&mut self, cluster: &str, record: Record) -> io::Result<()>;

    /// Whether the storage still has `record`. A deletion, a restore or another node may have replaced it.
    async fn has(&mut self, cluster: &str, record: Record) -> io::Result<bool>;

    /// Turns an entry's messages into those that an append stores. Returns how many of the first are stored already.
    fn prepare(&self, _cluster: &str, _entry: Watermark, _messages: &mut [Message]) -> usize {
        0
    }

    fn batch_limit(&self) -> io::Result<BatchLimit>;

    /// Durably stores the entries, which lead to `record`. After an error, [`load`](Self::load) tells what was stored.
    async fn append(&mut self, cluster: &str, entries: Decoded, record: Record) -> io::Result<()>;

    /// False if every session needs another handshake, because the storage has changed or a write has failed.
    fn is_loaded(&self) -> bool {
        true
    }

    /// Resolves when the log is so far ahead of its checkpoint that [`checkpoint`](Self::checkpoint) is due.
    fn checkpoint_due(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Brings the checkpoint up to date. Returns the first index that a recovery may need.
    async fn checkpoint(&mut self, _has_sessions: bool) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// The first index that a recovery from the stored checkpoint may need, if that checkpoint has one. This writes nothing.
    async fn first_unrecorded(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// Consecutive entries of the source.
#[derive(Default)]
pub(super) struct Decoded {
    pub(super) messages: Vec<Message>,
    /// The last entry has none of them, as a marker of Pulsar.
    pub(super) ends_without_message: bool,
}

/// The stored form of a [`Target`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Record {
    #[prost(uint64, tag = "1")]
    owner: u64,
    #[prost(uint64, tag = "2")]
    session: u64,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(message, optional, tag = "5")]
    watermark: Option<Origin>,
}

impl Record {
    pub(super) fn of(target: &Target) -> Self {
        let record = Self {
            owner: target.newest().owner,
            session: target.newest().counter,
            incarnation: target.incarnation().0,
            revision: target.revision().0,
            watermark: None,
        };
        record.with_watermark(target.watermark())
    }

    /// A target without an open session.
    pub(super) fn target(self) -> Target {
        self.target_after(self.session())
    }

    /// A target in which the record's session is open.
    pub(super) fn open_target(self) -> Target {
        let mut target = self.target_after(SessionId::default());
        target.open(self.session(), self.incarnation(), Revision(self.revision));
        target
    }

    fn target_after(self, newest: SessionId) -> Target {
        Target::new(newest, self.incarnation(), Revision(self.revision), self.watermark())
    }

    pub(super) const fn session(self) -> SessionId {
        SessionId { owner: self.owner, counter: self.session }
    }

    pub(super) const fn incarnation(self) -> Incarnation {
        Incarnation(self.incarnation)
    }

    pub(super) fn watermark(self) -> Option<Watermark> {
        self.watermark.map(|last| Watermark {
            incarnation: Incarnation(last.incarnation),
            position: Position::new(LedgerId(last.ledger), EntryId(last.entry)),
            checksum: last.checksum,
        })
    }

    /// The incarnation rises to the watermark's, which a log may show although its checkpoint is older.
    pub(super) fn with_watermark(self, watermark: Option<Watermark>) -> Self {
        let watermark = watermark.map(|last| Origin {
            incarnation: last.incarnation.0,
            ledger: last.position.ledger.get(),
            entry: last.position.entry.get(),
            checksum: last.checksum,
        });
        match watermark.filter(|last| last.incarnation > self.incarnation) {
            Some(Origin { incarnation, .. }) => {
                Self { incarnation, revision: 0, watermark, ..self }
            }
            None => Self { watermark, ..self },
        }
    }
}
