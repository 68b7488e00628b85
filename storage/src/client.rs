//! The front door: create, open and delete ledgers.

mod delete;
mod replicas;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::BoxFuture;
use tokio::sync::{OnceCell, watch};

use crate::check::{self, CheckError, CheckReport};
use crate::config::ClientConfig;
use crate::entry::{DigestType, Password};
use crate::error::Advice;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::marks;
use crate::metadata::{
    Expected, Grant, InvalidMetadata, LedgerMetadata, MetadataError, MetadataStore, Version,
    encode, ledger_key,
};
use crate::meters::Meters;
use crate::placement::NotEnoughBookies;
use crate::quorum::QuorumSizes;
use crate::read::{Core, LacUnknown, LedgerReader, RecordError};
use crate::recover;
use crate::registry::BookieRegistry;
use crate::time::Clock;
use crate::transport::BookieTransport;
use crate::write::{self, AppendSink, LeaseGuard};

/// How often one compare-and-set is tried before the caller is asked. Each attempt but the first follows a change by
/// somebody else or a lost answer, both rare.
const ATTEMPTS_MAX: usize = 16;

/// Creates, opens, recovers and deletes ledgers. Clones share the client.
#[derive(Clone)]
pub struct LedgerClient {
    core: Arc<Core>,
    registry: Arc<dyn BookieRegistry>,
    repair_timeout: Duration,
}

/// The settings of a new ledger.
#[derive(Clone, Debug)]
pub struct LedgerOptions {
    /// Ensemble size and quorums.
    pub sizes: QuorumSizes,
    /// The password that a client needs to open or recover the ledger. It may be empty.
    pub password: Password,
    /// The checksum of its entries.
    pub digest: DigestType,
    /// The application's custom metadata.
    pub custom: BTreeMap<String, Vec<u8>>,
}

/// The error of creating a ledger.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// Too few bookies are writable.
    #[error(transparent)]
    NotEnoughBookies(#[from] NotEnoughBookies),
    /// The ledger's metadata would be invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidMetadata),
    /// The metadata store failed. An unused ledger may have been created.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Every ledger ID that the client tried was already in use.
    #[error(
        "ledger {ledger} already exists; the metadata store is allocating ledger IDs that are in use"
    )]
    IdInUse {
        /// The last ID that it tried.
        ledger: LedgerId,
    },
}

impl CreateError {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            // A new attempt takes a new id, so one that came through unseen does no harm.
            Self::NotEnoughBookies(_) | Self::Metadata(_) => Advice::Retry,
            Self::Invalid(_) | Self::IdInUse { .. } => Advice::GiveUp,
        }
    }
}

/// The error of opening a ledger.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The ledger's metadata could not be read.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The password is wrong.
    #[error("wrong password for ledger {ledger}")]
    Unauthorized {
        /// The ledger.
        ledger: LedgerId,
    },
    /// Too few bookies responded.
    #[error(transparent)]
    Unknown(#[from] LacUnknown),
}

impl OpenError {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Record(error) => error.advice(),
            Self::Unauthorized { .. } => Advice::GiveUp,
            Self::Unknown(_) => Advice::Retry,
        }
    }
}

pub use writer::LedgerWriter;

impl LedgerClient {
    /// A client of these bookies and this store.
    #[must_use]
    #[doc(hidden)]
    pub fn new(
        transport: Arc<dyn BookieTransport>,
        store: Arc<dyn MetadataStore>,
        registry: Arc<dyn BookieRegistry>,
        config: ClientConfig,
    ) -> Self {
        let leases = store.writer_leases();
        let repair_timeout = config.request_timeout.saturating_mul(3);
        let core =
            Core { transport, store, config, clock: Clock::new(), leases, meters: Meters::new() };
        Self { core: Arc::new(core), registry, repair_timeout }
    }

    /// Sets how long a close or a recovery may spend on restoring missing replicas. After that the ledger stays marked
    /// for [AutoRecovery](crate::autorecovery). With zero it is only marked. The default is three request timeouts.
    #[must_use]
    pub fn with_repair_timeout(self, repair_timeout: Duration) -> Self {
        Self { repair_timeout, ..self }
    }

    /// The client's settings.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.core.config
    }

    /// The number of registered bookies, and how many of them accept writes.
    #[must_use]
    #[doc(hidden)]
    pub fn bookie_counts(&self) -> (usize, usize) {
        let bookies = self.registry.bookies().borrow().clone();
        let writable = bookies.iter().filter(|it| it.mode == crate::bookie_rules::Mode::Writable);
        (bookies.len(), writable.count())
    }

    pub(crate) const fn core(&self) -> &Arc<Core> {
        &self.core
    }

    pub(crate) fn registry(&self) -> &dyn BookieRegistry {
        &*self.registry
    }

    /// Creates a ledger and starts its task on the current runtime. `sink` receives the outcomes of
    /// the appends.
    ///
    /// If the store's response is lost, the client reads the metadata back and recognises it by a
    /// unique token. If the future is dropped, an empty open ledger may be left.
    ///
    /// # Errors
    /// [`CreateError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn create(
        &self,
        options: LedgerOptions,
        sink: Arc<dyn AppendSink>,
    ) -> Result<LedgerWriter, CreateError> {
        self.create_boxed(options, sink).await
    }

    fn create_boxed(
        &self,
        options: LedgerOptions,
        sink: Arc<dyn AppendSink>,
    ) -> BoxFuture<'_, Result<LedgerWriter, CreateError>> {
        Box::pin(async move {
            let mut rng = Rng::new();
            let LedgerOptions { sizes, password, digest, custom } = options;
            let bookies = self.registry.bookies().borrow().clone();
            let ensemble = self.registry.placement().choose_ensemble(&bookies, sizes, &mut rng)?;
            let instances: Vec<_> = ensemble.iter().map(|b| (b.id.clone(), b.instance)).collect();
            let ensemble = ensemble.into_iter().map(|bookie| bookie.id).collect();
            // Never 0, which is what a Java client writes when it rewrites a record.
            let token = rng.u64(1..1 << 63);
            let metadata = LedgerMetadata::created(sizes, password, ensemble, token, custom)?
                .with_digest(digest)
                .with_instances(instances);
            let metadata = match self.core.leases.duration() {
                Some(duration) => metadata.with_lease(duration, self.core.leases.holder()),
                None => metadata,
            };
            let requested = self.core.clock.now();
            let (grant, version) = self.store_new(&metadata).await?;
            self.core.meters.ledgers_created.increment(1);
            let ledger = grant.ledger();
            let lease = LeaseGuard::new(self.core.clone(), grant, requested);
            let ClientConfig { request_timeout, add_quorum_timeout, .. } = self.core.config;
            let limits = write::Limits {
                request_timeout,
                add_quorum_timeout,
                bookie_backlog_bytes_max: self.core.config.bookie_backlog_bytes_max,
                ensemble_changes_max: self.core.config.ensemble_changes_max,
                explicit_lac_interval: self.core.config.explicit_lac_interval,
            };
            let config = write::Config { ledger, record: Arc::new(metadata), version, limits };
            let writing = write::start(config, self.core.clone(), &self.registry, lease, sink);
            Ok(LedgerWriter { client: self.clone(), ledger, writing, repaired: OnceCell::new() })
        })
    }

    /// Opens a ledger without recovery, to read its confirmed entries. It changes nothing on the
    /// bookies or in the store.
    ///
    /// A closed ledger has its exact end. For any other, the client reads the last add confirmed
    /// (LAC) from the last ensemble. Cancel-safe.
    ///
    /// # Errors
    /// [`OpenError`]. If too few bookies respond, the result is an error and never an empty ledger.
    pub async fn open(
        &self,
        ledger: LedgerId,
        password: &Password,
    ) -> Result<LedgerReader, OpenError> {
        let record = self.core.known_record(ledger).await?;
        if !record.0.admits(password) {
            return Err(OpenError::Unauthorized { ledger });
        }
        Ok(LedgerReader::open(self.core.clone(), ledger, password, record).await?)
    }

    /// Fences a ledger, determines its end, closes it there, and opens it. Its writer acknowledges
    /// nothing afterwards, even if it is still running. A closed ledger is only opened.
    ///
    /// The ledger then has every acknowledged entry, and possibly some unacknowledged ones directly
    /// after them. The recovery that closes it also restores missing replicas, as
    /// [`LedgerWriter::close`] does.
    ///
    /// Cancel-safe. A dropped or failed recovery leaves the ledger in recovery, and any client may
    /// repeat it. Concurrent recoveries all get the same end.
    ///
    /// # Errors
    /// [`recover::Error`]. A ledger whose end is uncertain is not closed.
    pub async fn recover(
        &self,
        ledger: LedgerId,
        password: &Password,
    ) -> Result<LedgerReader, recover::Error> {
        let (progress, _) = watch::channel(recover::Progress::default());
        self.recover_reporting(ledger, password, &progress).await
    }

    /// Like [`recover`](Self::recover), and tells how far it has come: for the recovery of a ledger of which much is
    /// not known to be confirmed.
    ///
    /// # Errors
    /// As [`recover`](Self::recover).
    #[doc(hidden)]
    pub async fn recover_reporting(
        &self,
        ledger: LedgerId,
        password: &Password,
        progress: &watch::Sender<recover::Progress>,
    ) -> Result<LedgerReader, recover::Error> {
        self.recover_assuming_intact(ledger, password, Vec::new(), progress).await
    }

    /// Like [`recover_reporting`](Self::recover_reporting), for bookies that kept their data but got
    /// a new cookie. If a bookie in `intact` was wiped, acknowledged entries can be lost.
    ///
    /// # Errors
    /// As [`recover`](Self::recover).
    #[doc(hidden)]
    pub async fn recover_assuming_intact(
        &self,
        ledger: LedgerId,
        password: &Password,
        intact: Vec<BookieId>,
        progress: &watch::Sender<recover::Progress>,
    ) -> Result<LedgerReader, recover::Error> {
        self.recover_with(ledger, password, intact, None, progress).await
    }

    /// Recovers a ledger unless its writer has changed the ensemble since its metadata was read.
    pub(crate) async fn recover_abandoned(
        &self,
        ledger: LedgerId,
        abandoned: recover::Abandoned<'_>,
    ) -> Result<LedgerReader, recover::Error> {
        let (progress, _) = watch::channel(recover::Progress::default());
        self.recover_with(ledger, abandoned.seen.password(), Vec::new(), Some(abandoned), &progress)
            .await
    }

    fn recover_with<'a>(
        &'a self,
        ledger: LedgerId,
        password: &'a Password,
        intact: Vec<BookieId>,
        abandoned: Option<recover::Abandoned<'a>>,
        progress: &'a watch::Sender<recover::Progress>,
    ) -> BoxFuture<'a, Result<LedgerReader, recover::Error>> {
        Box::pin(async move {
            let (core, registry) = (&self.core, &*self.registry);
            let (recovered, written) =
                recover::run(core, registry, ledger, password.clone(), intact, abandoned, progress)
                    .await?;
            let mut record = (Arc::unwrap_or_clone(recovered.record), recovered.version);
            if recovered.closed_by != recover::ClosedBy::Another
                && Box::pin(self.restore_after_recovery(ledger, &record.0, written)).await
                && let Ok(repaired) = self.core.record(ledger).await
                && repaired.1 > record.1
            {
                record = repaired;
            }
            let reader = LedgerReader::open(self.core.clone(), ledger, password, record).await;
            Ok(reader.expect("a closed ledger is opened without asking a bookie"))
        })
    }

    /// Finds out where the copies of a ledger's confirmed entries are, which fragments are closed, and which lack
    /// copies and why. Reads only, a few entries at a time; `checked` is told after each of those how far it has come.
    /// Of a ledger that does not exist it removes the mark, if one was left. Copies of one whose record names no digest are
    /// taken to have [`unrecorded_digest`](ClientConfig::unrecorded_digest), and the empty password. Cancel-safe.
    ///
    /// # Errors
    /// [`CheckError`]; that copies are missing is none.
    #[doc(hidden)]
    pub async fn check(
        &self,
        ledger: LedgerId,
        mut checked: impl FnMut(EntryId) + Send,
    ) -> Result<CheckReport, CheckError> {
        check::check(&self.core, ledger, &mut checked).await
    }

    /// The ledgers that are marked, because their writers knew of copies that are missing, in the order of their ids. One
    /// that is not marked may lack copies all the same, as a [`check`](Self::check) finds out. Cancel-safe.
    ///
    /// # Errors
    /// [`MetadataError`].
    #[doc(hidden)]
    pub async fn marked(&self) -> Result<Vec<LedgerId>, MetadataError> {
        marks::all(&self.core).await
    }

    /// Reads a ledger's metadata without contacting a bookie. Cancel-safe.
    ///
    /// # Errors
    /// [`RecordError`].
    #[doc(hidden)]
    pub async fn metadata(&self, ledger: LedgerId) -> Result<LedgerMetadata, RecordError> {
        Ok(self.core.known_record(ledger).await?.0)
    }

    /// Stores a new record under a new id.
    async fn store_new(&self, metadata: &LedgerMetadata) -> Result<(Grant, Version), CreateError> {
        let store = &*self.core.store;
        let value = encode(metadata);
        let mut ledger = self.core.metadata("a ledger id", store.allocate_ledger_id()).await?;
        let mut attempts = 1..=ATTEMPTS_MAX;
        loop {
            let key = ledger_key(ledger);
            let grant = self.core.leases.grant(ledger);
            let error = match self
                .core
                .metadata(&key, store.put(&key, value.clone(), Expected::Absent))
                .await
            {
                Ok(version) => return Ok((grant, version)),
                Err(error) => error,
            };
            // The answer may have been lost, of this attempt or of the one before: see whose record is there.
            match self.core.record(ledger).await {
                Ok((found, version)) if found.creation_token() == metadata.creation_token() => {
                    return Ok((grant, version));
                }
                Ok(_) | Err(RecordError::Format { .. }) => {
                    attempts.next().ok_or(CreateError::IdInUse { ledger })?;
                    ledger = self.core.metadata("a ledger id", store.allocate_ledger_id()).await?;
                }
                Err(RecordError::NoSuchLedger { .. }) => {
                    attempts.next().ok_or(error)?;
                }
                Err(RecordError::Metadata(error)) => return Err(error.into()),
            }
        }
    }
}

impl fmt::Debug for LedgerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerClient").field("config", &self.core.config).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
