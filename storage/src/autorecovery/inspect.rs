//! Read-only views of AutoRecovery and of the bookies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use super::AutoRecovery;
use super::plan::{Ledger, Task};
use super::report::{Blocker, Error, Phase, Progress};
use super::store::{Attempt, COOKIES, LAST_CHECK, from_millis, if_authorized, last_check};
use crate::bookie::rules::Mode;
use crate::id::{BookieId, LedgerId};
use crate::marks;
use crate::metadata::MetadataError;
use crate::metadata::underreplication::{LOCKS, decode_owner, lock_key};
use crate::trust::Trust;

/// How many listed ledgers are described at once. Each may have an entry in flight.
const DESCRIBED_AT_ONCE: usize = 32;

/// A sample cannot stand in for the check, which may have to read every entry.
const CHECK_PENDING: &str = "its bookies respond, but a check that failed has not been repeated; \
                             wait for georepl's auditor, or run georepl autorecovery run --once --check";

/// The state of AutoRecovery in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Whether auditors and workers may act.
    pub enabled: bool,
    /// The elected auditor. `None` if no daemon is running.
    pub auditor: Option<String>,
    /// How long one bookie may be absent before its ledgers are marked.
    pub lost_bookie_delay: Duration,
    /// How many ledgers are marked.
    pub marked: usize,
    /// False if the login may not read georepl's own markers, so that `marked` omits them.
    pub marked_is_complete: bool,
    /// How many ledgers a worker has locked.
    pub locked: usize,
    /// When the last complete check of replicas ended.
    pub last_check: Option<SystemTime>,
}

/// A ledger that is marked, names a lost or wiped bookie, or whose state is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnderReplicated {
    /// The ledger.
    pub ledger: LedgerId,
    /// Its members that are lost or that a marker names.
    pub missing: Vec<BookieId>,
    /// A [`Blocker::code`], or `queued`, `repairing` or `unmarked`.
    pub code: String,
    /// The same in words.
    pub reason: String,
    /// When the auditor first marked it.
    pub marked_at: Option<SystemTime>,
    /// When a running worker tries again, if its last attempt failed.
    pub next_attempt: Option<SystemTime>,
}

/// A bookie that is registered, has a cookie, or is named by a ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BookieStatus {
    /// The bookie.
    pub id: BookieId,
    /// `None` if it is not registered.
    pub mode: Option<Mode>,
    /// How many ledgers name it.
    pub ledgers: u64,
}

impl AutoRecovery {
    /// Reads the settings and counts the markers, without reading ledger metadata.
    ///
    /// # Errors
    /// [`Error::Metadata`].
    pub async fn status(&self) -> Result<Status, Error> {
        let settings = self.settings().await?;
        Ok(Status {
            enabled: settings.enabled,
            auditor: self.auditor().await?,
            lost_bookie_delay: settings.delay,
            marked: self.marked().await?.len(),
            marked_is_complete: if_authorized(marks::all(self.core()).await)?.is_some(),
            locked: self.children(LOCKS).await?.len(),
            last_check: self.get(LAST_CHECK).await?.as_ref().and_then(last_check),
        })
    }

    /// Lists the under-replicated ledgers. It reads the metadata of all ledgers, because those with
    /// a single replica have no marker. It also samples the replicas on bookies that are newer than
    /// another client's ledger, because those may have been wiped.
    ///
    /// # Errors
    /// [`Error::Metadata`].
    #[doc(hidden)]
    pub async fn list(
        &self,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Vec<UnderReplicated>, Error> {
        self.list_boxed(&mut progress).await
    }

    fn list_boxed<'a>(
        &'a self,
        progress: &'a mut (dyn FnMut(Progress) + Send),
    ) -> BoxFuture<'a, Result<Vec<UnderReplicated>, Error>> {
        Box::pin(async move {
            let visit = |id, metadata| async move {
                let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
                let is_candidate = ledger
                    .members()
                    .into_iter()
                    .any(|bookie| ledger.is_lost(bookie))
                    || !ledger.newer(&Trust::load(self.core(), id, &metadata).await?).is_empty();
                Ok(is_candidate.then_some(()))
            };
            let all = self.all_ledgers().await?;
            let found = Box::pin(self.scan(all, Phase::Audit, progress, visit)).await;
            let mut ledgers: BTreeSet<_> = found.into_keys().chain(self.marked().await?).collect();
            ledgers.extend(self.recorded_losses().await?);
            ledgers.extend(self.recorded_unverified().await?);
            let describe = |ledger| async move {
                Box::pin(self.describe(ledger)).await.unwrap_or_else(|blocker| {
                    Some(UnderReplicated::new(ledger, blocker.code(), blocker.to_string()))
                })
            };
            let rows = stream::iter(ledgers).map(describe).buffered(DESCRIBED_AT_ONCE);
            let rows: Vec<_> = rows.filter_map(std::future::ready).collect().await;
            self.require_complete(rows.is_empty()).await?;
            Ok(rows)
        })
    }

    async fn describe(&self, id: LedgerId) -> Result<Option<UnderReplicated>, Blocker> {
        let markers = self.markers(id).await?;
        let Some((metadata, _)) = self.latest_metadata(id).await? else { return Ok(None) };
        let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
        if metadata.sizes().write() == 1
            && let Some(bookie) = self.recorded_loss(id).await?
        {
            return Ok(Some(UnderReplicated::single_replica(id, bookie)));
        }
        let task = markers.extend(Task::default(), ledger);
        let is_missing = |bookie: &&BookieId| {
            ledger.is_lost(bookie) || task.suspects.iter().any(|found| found.bookie == **bookie)
        };
        let missing: Vec<_> = ledger.members().into_iter().filter(is_missing).cloned().collect();
        if missing.is_empty() && !markers.exist() {
            return match markers.denied {
                Some(error) => Err(error.into()),
                None => self.describe_unmarked(ledger).await,
            };
        }
        let attempt = self.last_attempt(id).await.filter(|_| markers.exist());
        let next_attempt = attempt.as_ref().map(|attempt| attempt.next);
        let blocker = ledger.foreseeable_blocker(&Task { suspects: Vec::new(), ..task });
        let row = match (blocker, self.get(&lock_key(id)).await?, attempt) {
            (Some(blocker), ..) => UnderReplicated::new(id, blocker.code(), blocker.to_string()),
            (None, Some(lock), _) => {
                let reason = format!("{} is repairing it", decode_owner(&lock.value));
                UnderReplicated::new(id, "repairing", reason)
            }
            (None, None, Some(Attempt { code, reason, .. })) => {
                UnderReplicated::new(id, &code, reason)
            }
            _ if markers.exist() => {
                UnderReplicated::new(id, "queued", "waiting for a worker".into())
            }
            _ => UnderReplicated::unmarked(id),
        };
        let marked_at = markers.auditor.and_then(|(marker, _)| from_millis(marker.ok()?.ctime?));
        Ok(Some(UnderReplicated { missing, marked_at, next_attempt, ..row }))
    }

    /// Describes a ledger whose metadata and markers show nothing wrong.
    async fn describe_unmarked(
        &self,
        ledger: Ledger<'_>,
    ) -> Result<Option<UnderReplicated>, Blocker> {
        let (id, trust) = (ledger.id, self.trust(ledger).await?);
        // The recorded cause may be gone, so the bookies are asked again.
        let is_unverified = self.is_unverified(id).await?;
        let members = match is_unverified {
            true => ledger.members().into_iter().collect(),
            false => ledger.newer(&trust),
        };
        let examined = self.examine(ledger, &trust, members, |_| false).await;
        if let Some(bookie) = examined.damaged.first() {
            let row = match ledger.metadata.sizes().write() {
                1 => UnderReplicated::single_replica(id, bookie.clone()),
                _ => UnderReplicated::unmarked(id),
            };
            // The replicas of a ledger that was deleted meanwhile are rightly gone.
            let exists = self.latest_metadata(id).await?.is_some();
            return Ok(exists.then_some(UnderReplicated { missing: examined.damaged, ..row }));
        }
        let reason = match examined.unverified {
            Some(blocker) => Some(blocker.to_string()),
            None => is_unverified.then(|| CHECK_PENDING.to_owned()),
        };
        Ok(reason.map(|reason| UnderReplicated::new(id, "unverified", reason)))
    }

    /// Lists the bookies. It reads the metadata of all ledgers, and skips what it cannot decode.
    ///
    /// # Errors
    /// [`Error::Metadata`].
    #[doc(hidden)]
    pub async fn bookies(
        &self,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Vec<BookieStatus>, Error> {
        self.bookies_boxed(&mut progress).await
    }

    fn bookies_boxed<'a>(
        &'a self,
        progress: &'a mut (dyn FnMut(Progress) + Send),
    ) -> BoxFuture<'a, Result<Vec<BookieStatus>, Error>> {
        Box::pin(async move {
            let registered = self.registered();
            let known =
                registered.iter().map(|bookie| bookie.id.clone()).chain(self.cookies().await?);
            let counts = Mutex::new(known.map(|id| (id, 0)).collect::<BTreeMap<_, u64>>());
            let count = |id, metadata| {
                for bookie in
                    (Ledger { id, metadata: &metadata, bookies: &self.bookies_now() }).members()
                {
                    *counts.lock().entry(bookie.clone()).or_default() += 1;
                }
                std::future::ready(Ok(None::<()>))
            };
            let all = self.all_ledgers().await?;
            for found in Box::pin(self.scan(all, Phase::Audit, progress, count)).await.into_values()
            {
                if let Err(Blocker::Metadata(error)) = found {
                    return Err(error.into());
                }
            }
            let status = |(id, ledgers)| {
                let mode =
                    registered.iter().find(|bookie| bookie.id == id).map(|bookie| bookie.mode);
                BookieStatus { id, mode, ledgers }
            };
            Ok(counts.into_inner().into_iter().map(status).collect())
        })
    }

    /// The unregistered or wiped bookies that these ledgers name, each with its ledgers.
    ///
    /// # Errors
    /// The metadata of a ledger cannot be read.
    #[doc(hidden)]
    pub fn lost_bookies_of(
        &self,
        ledgers: BTreeSet<LedgerId>,
    ) -> BoxFuture<'_, Result<BTreeMap<BookieId, Vec<LedgerId>>, Blocker>> {
        Box::pin(async move {
            let visit = |id, metadata| {
                let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
                let lost = self.lost_members(ledger, false);
                std::future::ready(Ok((!lost.is_empty()).then_some(lost)))
            };
            let mut by_bookie = BTreeMap::<_, Vec<_>>::new();
            for (ledger, lost) in self.scan(ledgers, Phase::Audit, &mut |_| {}, visit).await {
                for bookie in lost? {
                    by_bookie.entry(bookie).or_default().push(ledger);
                }
            }
            Ok(by_bookie)
        })
    }

    /// The bookies that have a cookie.
    pub(super) async fn cookies(&self) -> Result<Vec<BookieId>, MetadataError> {
        Ok(self.children(COOKIES).await?.into_iter().map(BookieId::from).collect())
    }
}

impl UnderReplicated {
    fn new(ledger: LedgerId, code: &str, reason: String) -> Self {
        let code = code.to_owned();
        Self { ledger, missing: Vec::new(), code, reason, marked_at: None, next_attempt: None }
    }

    fn unmarked(ledger: LedgerId) -> Self {
        Self::new(ledger, "unmarked", "waiting for the auditor".into())
    }

    fn single_replica(ledger: LedgerId, bookie: BookieId) -> Self {
        let blocker = Blocker::SingleReplica { bookie: bookie.clone() };
        Self { missing: vec![bookie], ..Self::new(ledger, blocker.code(), blocker.to_string()) }
    }
}
