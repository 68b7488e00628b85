//! The seam to the metadata store: small values under keys, changed by compare-and-set.

use async_trait::async_trait;
use bytes::Bytes;

use super::exchange::Version;
use super::leases::WriterLeases;
use crate::error::Advice;
use crate::id::{Instance, LedgerId};

/// A versioned key-value store, as ZooKeeper is one. The only place where decisions about a ledger are made.
///
/// Keys are paths of names joined by `/`; a value has at least one byte. Implementations need no timeouts of their own; callers have them, so every
/// future may be dropped, after which the outcome of a change is unknown.
///
/// A handle on a store is a session with it. Keys stay when the session ends that made them, but for ephemeral ones.
///
/// A store that wraps another one must forward the provided methods too.
#[async_trait]
pub trait MetadataStore: Send + Sync {
    /// The value under `key`, none if there is none. The answer may be older than the newest value.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError>;

    /// Stores `value` if the key's version is the expected one, and returns its new version.
    ///
    /// # Errors
    /// [`MetadataError::VersionConflict`] and [`MetadataError::NotFound`]: nothing was changed.
    /// [`MetadataError::Unavailable`] and [`MetadataError::NotAuthorized`]: it may have been changed, or may still be.
    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError>;

    /// Stores `value` under a key that is not there, for as long as the session of this handle lasts, and returns its
    /// version: for owners and locks, which must not outlive their holder.
    ///
    /// Until then it is a key like any other, to every session; a [`put`](Self::put) leaves it ephemeral. Nothing may be
    /// kept below it. When the session ends it is gone without a word to its holder, so what it guards has to be
    /// refused to a holder who does not know that yet, as a fence or a version does it.
    ///
    /// # Errors
    /// [`MetadataError::VersionConflict`]: the key is there, and nothing was changed.
    /// [`MetadataError::Unavailable`]: it may have been made, or may still be while the session lasts.
    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError>;

    /// Removes the key if its version is the expected one.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError>;

    /// The names directly under `key`, sorted.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError>;

    /// A ledger id that was never given out before. It is used up even if nothing is created with it.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError>;

    /// A linearizable [`get`](Self::get): it sees every change that completed before the call. A store whose reads can
    /// be stale must override it, because [writer leases](crate::lease) depend on it.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn get_latest(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.get(key).await
    }

    /// Creates an ephemeral key that consists of `prefix` and a ten-digit number, and returns the key. The number is
    /// higher than that of every existing key with this prefix.
    ///
    /// # Errors
    /// As [`create_ephemeral`](Self::create_ephemeral). After a conflict, call it again.
    async fn create_ephemeral_sequential(
        &self,
        prefix: &str,
        value: Bytes,
    ) -> Result<String, MetadataError> {
        let (parent, start) = prefix.rsplit_once('/').unwrap_or(("", prefix));
        let names = self.children(parent).await?;
        let numbers = names.iter().filter_map(|name| name.strip_prefix(start)?.parse::<u32>().ok());
        let key = format!("{prefix}{:010}", numbers.max().map_or(0, |last| u64::from(last) + 1));
        self.create_ephemeral(&key, value).await.map(|_| key)
    }

    /// The leases for a new client's writers. The default treats every client as a separate process.
    #[doc(hidden)]
    fn writer_leases(&self) -> WriterLeases {
        WriterLeases::shared(WriterLeases::DURATION)
    }

    /// When a write last failed on a local disk, and why. Such a failure can last, and writers retry it.
    #[doc(hidden)]
    fn last_disk_failure(&self) -> Option<(std::time::Instant, String)> {
        None
    }

    /// The size of the largest value that the store accepts, if it has a limit.
    fn value_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Whether the store can hold a key of this name.
    fn accepts_key(&self, _key: &str) -> bool {
        true
    }

    /// The newest bookie instance that can have existed when `key` was created. A bookie with a greater instance was
    /// wiped or added since. `None` if the key does not exist, or the store does not order keys and instances.
    ///
    /// # Errors
    /// [`MetadataError`].
    #[doc(hidden)]
    async fn newest_instance_at_creation(
        &self,
        _key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        Ok(None)
    }

    /// As [`newest_instance_at_creation`](Self::newest_instance_at_creation), for the key's last change.
    ///
    /// # Errors
    /// [`MetadataError`].
    #[doc(hidden)]
    async fn newest_instance_at_change(
        &self,
        _key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        Ok(None)
    }

    /// The BookKeeper cluster whose ledgers this store lists. `None` if no other cluster can share the store's keys.
    ///
    /// # Errors
    /// [`MetadataError`].
    #[doc(hidden)]
    async fn cluster_identity(&self) -> Result<Option<ClusterIdentity>, MetadataError> {
        Ok(None)
    }
}

/// Identifies a BookKeeper cluster. Every cluster counts ledger IDs from 0, so an ID alone identifies no ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterIdentity {
    /// The last path element of the ledgers root, such as `ledgers`.
    pub root: String,
    /// The cluster's `INSTANCEID`. Clusters that were set up by hand may have none.
    pub instance_id: Option<String>,
    /// The roots of other clusters under the same parent znode.
    pub sibling_roots: Vec<String>,
}

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// Its version, for the change that follows.
    pub version: Version,
}

/// What a change expects to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expected {
    /// No such key.
    Absent,
    /// The key at this version.
    Version(Version),
}

impl Expected {
    /// Whether a change of `key` may be made when its version is `found`.
    pub(super) fn check(self, key: &str, found: Option<Version>) -> Result<(), MetadataError> {
        match (found, self) {
            (None, Self::Absent) => Ok(()),
            (Some(found), Self::Version(version)) if found == version => Ok(()),
            (None, Self::Version(_)) => Err(MetadataError::NotFound { key: key.into() }),
            (Some(_), _) => Err(MetadataError::VersionConflict { key: key.into() }),
        }
    }
}

/// Why an operation of the metadata store failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// Somebody else has changed the key. Nothing was changed by this call.
    #[error(
        "version conflict on metadata key {key}: another client changed it; read it again and retry"
    )]
    VersionConflict {
        /// The key.
        key: String,
    },
    /// There is no such key. Nothing was changed by this call.
    #[error("{key} does not exist")]
    NotFound {
        /// The key.
        key: String,
    },
    /// No answer came. A change may have been made or may still be made; read before deciding.
    #[error("the metadata store is unavailable for {key}: {reason}; the outcome is unknown")]
    Unavailable {
        /// The key.
        key: String,
        /// What is known of the cause.
        reason: String,
    },
    /// The store does not let this user do it. Nothing was changed by the attempt that was refused; one before it, whose
    /// answer was lost, may have come through.
    #[error("permission denied for metadata key {key}; check the login and the key's ACL")]
    NotAuthorized {
        /// The key.
        key: String,
    },
}

impl MetadataError {
    /// Whether a change may have been made or may still be made, so that the store must be read before deciding.
    #[must_use]
    pub const fn leaves_doubt(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::NotAuthorized { .. } => true,
            Self::VersionConflict { .. } | Self::NotFound { .. } => false,
        }
    }

    /// What to do about it.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::VersionConflict { .. } | Self::Unavailable { .. } => Advice::Reopen,
            Self::NotFound { .. } | Self::NotAuthorized { .. } => Advice::GiveUp,
        }
    }
}

/// The key of a ledger's record.
#[must_use]
pub fn ledger_key(ledger: LedgerId) -> String {
    format!("ledgers/{}", ledger.name())
}
