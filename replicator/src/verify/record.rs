//! What the comparison knows about an entry.

use georepl_cursor::Position;
use sha2::{Digest as _, Sha256};

use crate::message::{Facts, Message};
use crate::producer::MARK_PROPERTY;

/// The SHA-256 of an entry's payload and of the metadata that replication does not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    #[doc(hidden)]
    pub fn of(facts: &Facts<'_>) -> Self {
        let (mut digest, payload) = (Sha256::new(), facts.frame().payload());
        digest.update((payload.len() as u64).to_be_bytes());
        digest.update(payload);
        facts.invariant_fields().for_each(|field| digest.update(field));
        Self(digest.finalize().into())
    }

    /// Of the fields that a [`Message`] has. An entry that does not decode has no copy in a plain log.
    pub(crate) fn of_messages(facts: &Facts<'_>) -> Self {
        let mut digest = MessageDigest::default();
        let messages = Message::decode(facts.frame().bytes().clone()).unwrap_or_default();
        messages.into_iter().for_each(|message| digest.add(message));
        digest.finish()
    }

    /// Of the producer's name, the sequence ID and the publish time, which compaction does not change.
    #[doc(hidden)]
    pub fn of_send(facts: &Facts<'_>) -> Self {
        let mut digest = Sha256::new();
        // The first byte has the field's number.
        let fields = facts.invariant_fields().filter(|field| (1..=3).contains(&(field[0] >> 3)));
        fields.for_each(|field| digest.update(field));
        Self(digest.finalize().into())
    }
}

/// Computes [`Digest::of_messages`] one message at a time. Peers compare the result, so it must never change.
#[derive(Default)]
pub(crate) struct MessageDigest(Sha256);

impl MessageDigest {
    pub(crate) fn add(&mut self, mut message: Message) {
        message.origin = None;
        message.properties.remove(MARK_PROPERTY);
        let encoded = message.encode("", 0);
        self.0.update((encoded.len() as u64).to_be_bytes());
        self.0.update(encoded);
    }

    pub(crate) fn finish(self) -> Digest {
        Digest(self.0.finalize().into())
    }
}

/// An entry of the source that is meant for the remote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original {
    /// Its position.
    pub position: Position,
    /// Its content.
    pub digest: Digest,
    /// What its absence from the remote means.
    pub expectation: Expectation,
    /// When the source stored it, in milliseconds since 1970.
    pub stored_ms: Option<u64>,
}

/// Whether the remote should have an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expectation {
    /// The replicator has acknowledged it.
    Acknowledged,
    /// It is after the mark-delete position.
    Backlog,
    /// It belongs to a transaction, which may have been aborted.
    Transactional,
    /// A subscription at the source has not consumed it, so the remote must not have trimmed it.
    Needed,
    /// It came from another cluster, and this source did not have to send it.
    Optional,
}

/// An entry of the remote that came from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The source position that it names.
    pub source: Position,
    /// Its position at the remote.
    pub position: Position,
    /// Its content.
    pub digest: Digest,
    /// When the remote stored it, in milliseconds since 1970.
    pub stored_ms: Option<u64>,
    /// The source's incarnation that has sent it, or 0 if another cluster has restored it. `None` if the remote does
    /// not know that.
    pub incarnation: Option<u64>,
}

/// One step of a scan through a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item<T> {
    /// The next entry.
    Entry(T),
    /// Retention may have deleted entries between the previous item and the next.
    Trimmed,
    /// Consecutive entries of one ledger are lost or corrupt.
    Unreadable {
        /// The first of them.
        first: Position,
        /// The last of them.
        last: Position,
        /// The cause.
        reason: String,
    },
    /// An entry that was restored or relayed, or whose origin was restored.
    #[doc(hidden)]
    Other(Series, T),
}

/// Entries that are compared in one pass, because they have the same order on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Series {
    /// The source's own messages from the log with this ID, by their positions in that log.
    Own(u64),
    /// The messages that the source has relayed from the log with this ID, by their positions there.
    Relayed(u64),
}

/// Why a comparison could not be completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The remote did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// A topic could not be read.
    #[error("{0}")]
    Failed(String),
}

impl VerifyError {
    /// A [`VerifyError::Failed`] with this message.
    pub fn failed(message: impl ToString) -> Self {
        Self::Failed(message.to_string())
    }
}
