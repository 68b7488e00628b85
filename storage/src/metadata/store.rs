//! The seam to the metadata store: small values under keys, changed by compare-and-set.

use async_trait::async_trait;
use bytes::Bytes;

use super::exchange::Version;
use super::leases::WriterLeases;
use crate::error::Advice;
use crate::id::{Instance, LedgerId};

/// A versioned key-value store like ZooKeeper. Every decision about a ledger's state is a
/// compare-and-set in it.
///
/// Keys are paths with `/` as the separator, and values are not empty. An implementation needs no
/// timeouts, because callers have them. Any future may therefore be dropped, and the outcome of its
/// change is then unknown.
///
/// Each handle is one session. Only ephemeral keys end with their session.
///
/// A store that wraps another one must forward the provided methods too.
#[async_trait]
pub trait MetadataStore: Send + Sync {
    /// The value of `key`, or `None` if the key does not exist. The result may be stale.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError>;

    /// Stores `value` if the key has the expected version, and returns the new version.
    ///
    /// # Errors
    /// After [`MetadataError::VersionConflict`] or [`MetadataError::NotFound`], nothing changed.
    /// After [`MetadataError::Unavailable`] or [`MetadataError::NotAuthorized`], the change may
    /// have been made or may still be made.
    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError>;

    /// Creates a key that lasts as long as this handle's session, and returns its version. Use it
    /// for locks that must not outlive their owner.
    ///
    /// Every session sees it as an ordinary key, and a [`put`](Self::put) leaves it ephemeral. It
    /// must have no children. Its owner is not notified when the session ends, so protect the
    /// locked resource with a fence or a version too.
    ///
    /// # Errors
    /// After [`MetadataError::VersionConflict`], the key existed and nothing changed. After
    /// [`MetadataError::Unavailable`], it may have been created, or may still be while the session
    /// lasts.
    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError>;

    /// Deletes the key if it has the expected version.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError>;

    /// The names directly under `key`, sorted.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError>;

    /// Allocates a new ledger ID. It is never reused, even if no ledger is created with it.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError>;

    /// A linearizable [`get`](Self::get): it sees every change that completed before the call. A
    /// store whose reads can be stale must override it, because writer leases depend on it.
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

    /// Why a store on a local disk has less redundancy than it should, with the remedy.
    #[doc(hidden)]
    fn disk_warning(&self) -> Option<String> {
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
    /// Its version, for a later compare-and-set.
    pub version: Version,
}

/// The condition of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expected {
    /// The key does not exist.
    Absent,
    /// The key has this version.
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

/// The error of a metadata operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// Another client has changed the key. This call changed nothing.
    #[error(
        "version conflict on metadata key {key}: another client changed it; read it again and retry"
    )]
    VersionConflict {
        /// The key.
        key: String,
    },
    /// The key does not exist. This call changed nothing.
    #[error("{key} does not exist")]
    NotFound {
        /// The key.
        key: String,
    },
    /// The store did not respond. A change may have been made or may still be made, so read the key
    /// before you continue.
    #[error("the metadata store is unavailable for {key}: {reason}; the outcome is unknown")]
    Unavailable {
        /// The key.
        key: String,
        /// The cause.
        reason: String,
    },
    /// Permission was denied. The refused attempt changed nothing, but an earlier attempt whose
    /// response was lost may have.
    #[error("permission denied for metadata key {key}; check the login and the key's ACL")]
    NotAuthorized {
        /// The key.
        key: String,
    },
}

impl MetadataError {
    /// Whether the outcome of a change is unknown, so that the caller must read the key.
    #[must_use]
    pub const fn leaves_doubt(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::NotAuthorized { .. } => true,
            Self::VersionConflict { .. } | Self::NotFound { .. } => false,
        }
    }

    /// Whether to retry, reopen or give up.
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
