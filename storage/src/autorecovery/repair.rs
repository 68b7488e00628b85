//! One attempt to repair one ledger: lock, read the markers, plan, copy, commit, unmark, unlock.
//!
//! The markers are read under the lock and removed by that version, so a loss that is published
//! during the repair survives it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::copy::{Outcome, Purpose};
use super::lock::{Lock, is_identity};
use super::meters::Meters;
use super::plan::{Job, Ledger, Plan, Task, UNBOUNDED};
use super::report::{Blocker, Repaired};
use super::store::{WRITES_MAX, if_authorized};
use super::{AutoRecovery, Options};
use crate::client::LedgerClient;
use crate::id::{BookieId, EntryId, Instance, LedgerId};
use crate::marks::{self, Mark};
use crate::metadata::underreplication::{Marker, decode_owner, lock_key, marker_key};
use crate::metadata::{
    Expected, LedgerMetadata, LedgerState, MetadataError, Version, decode, encode, ledger_key,
};
use crate::recover;
use crate::shortfall::{SHORTFALLS_MAX, Shortfall};
use crate::time::Time;
use crate::trust::Trust;

/// An attempt plans again after it has closed the ledger, lost a target or found more damage.
const PASSES_MAX: usize = 6;

/// One a second. A store that is unreachable for longer has ended the session, and with it the lock.
const RELEASE_ATTEMPTS: usize = 60;

/// No key has this version.
const NO_VERSION: Version = Version(0);

/// What the next attempt needs to know about the last one.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The ensemble and its lost member that started the grace period, and when that ends.
    pub(super) grace: Option<((EntryId, BookieId), Time)>,
    /// An entry without a readable replica. It is tried first, so that retries stay cheap.
    pub(super) unreadable: Option<EntryId>,
    pub(super) bytes_copied: u64,
    /// The fragments that were copied to a member without the lock.
    refilled: BTreeSet<(EntryId, BookieId, Instance)>,
}

/// The markers of a ledger, as read under its lock.
pub(super) struct Markers {
    /// The auditor's marker, or `Err` if it cannot be decoded.
    pub(super) auditor: Option<(Result<Marker, ()>, Version)>,
    writer: (Mark, Option<Version>),
    /// georepl's own marker exists, and this login may not read it.
    pub(super) denied: Option<MetadataError>,
}

impl Markers {
    pub(super) const fn exist(&self) -> bool {
        self.auditor.is_some() || self.writer.1.is_some()
    }

    /// Whether an auditor has reported the bookie, or may have. A writer reports only bounded ranges.
    fn reports(&self, bookie: &BookieId) -> bool {
        let names = |marker: &Marker| marker.replicas.contains(bookie);
        self.auditor.as_ref().is_some_and(|(marker, _)| marker.as_ref().map_or(true, names))
            || matches!(&self.writer.0, Mark::Shortfalls(list)
                if list.iter().any(|it| it.bookie == *bookie && it.last == UNBOUNDED))
    }

    fn is_placement(&self) -> bool {
        matches!(&self.auditor, Some((Ok(marker), _)) if marker.replicas.is_empty())
    }

    /// Adds what the markers report to `task`.
    pub(super) fn extend(&self, mut task: Task, ledger: Ledger<'_>) -> Task {
        let mut unknown = false;
        match &self.auditor {
            Some((Ok(marker), _)) => marker.replicas.iter().for_each(|b| task.suspect_all_of(b)),
            Some((Err(()), _)) => unknown = true,
            None => {}
        }
        match &self.writer.0 {
            Mark::Shortfalls(list) if list.len() < SHORTFALLS_MAX => {
                task.suspects.extend_from_slice(list);
            }
            Mark::Shortfalls(_) | Mark::Unreadable => unknown = true,
            Mark::None => {}
        }
        if unknown {
            ledger.members().into_iter().for_each(|bookie| task.suspect_all_of(bookie));
        }
        task.placement = self.is_placement();
        task
    }
}

/// The state of an attempt while it holds the lock.
struct Repair<'a> {
    recovery: &'a AutoRecovery,
    ledger: LedgerId,
    lock: &'a Lock<'a>,
    task: Task,
    history: &'a mut History,
    /// The last failed write, which explains a lack of targets better than the plan does.
    write_failure: Option<Blocker>,
    /// The member whose missing or corrupt replica was an entry's only one.
    lost_single_replica: Option<BookieId>,
    changed: bool,
}

impl AutoRecovery {
    /// Repairs one ledger now: replaces its lost bookies, restores the replicas that its markers
    /// report, and removes the markers. This ignores the enabled flag and fences no writer before
    /// the grace period, so it reports [`Blocker::GracePeriod`] instead.
    ///
    /// # Errors
    /// What keeps the ledger under-replicated. Its markers then remain.
    #[doc(hidden)]
    pub async fn repair(&self, ledger: LedgerId) -> Result<Repaired, Blocker> {
        self.attempt(ledger, Task::default(), &mut History::default(), std::future::pending()).await
    }

    /// Repairs a ledger that was just closed, unless AutoRecovery is disabled. It also restores
    /// `suspects`, on a spare if their bookie is in `failed`. It is a task of its own, so that a
    /// cancelled close still releases the lock.
    pub(crate) fn spawn_repair(
        client: LedgerClient,
        ledger: LedgerId,
        suspects: Vec<Shortfall>,
        failed: BTreeSet<BookieId>,
        timeout: Duration,
    ) -> JoinHandle<Result<Repaired, String>> {
        let recovery = Self::new(client, Options::default());
        tokio::spawn(async move {
            let (task, stop) = (Task { suspects, failed, ..Task::default() }, sleep(timeout));
            recovery.require_enabled().await.map_err(|error| error.to_string())?;
            let repaired = recovery.attempt(ledger, task, &mut History::default(), stop).await;
            // No daemon sweeps the locks of this instance, and its session outlives it.
            if recovery.shared.lock_in_doubt.notified().now_or_never().is_some() {
                tokio::spawn(async move {
                    for _ in 0..RELEASE_ATTEMPTS {
                        sleep(recovery.options().poll_interval).await;
                        if recovery.release_own(ledger).await.is_ok() {
                            break;
                        }
                    }
                });
            }
            repaired.map_err(|blocker| blocker.to_string())
        })
    }

    pub(super) async fn attempt(
        &self,
        ledger: LedgerId,
        task: Task,
        history: &mut History,
        stop: impl Future<Output = ()>,
    ) -> Result<Repaired, Blocker> {
        let lock = match self.lock(ledger).await {
            Err(Blocker::Locked) => tokio::select! {
                () = stop => return Err(Blocker::Interrupted),
                refilled = Box::pin(self.refill_without_lock(ledger, history)) => {
                    return refilled.and(Err(Blocker::Locked));
                }
            },
            lock => lock?,
        };
        let repair = Repair {
            recovery: self,
            ledger,
            lock: &lock,
            task,
            history,
            write_failure: None,
            lost_single_replica: None,
            changed: false,
        };
        let result = tokio::select! {
            biased;
            () = stop => Err(Blocker::Interrupted),
            result = Box::pin(repair.run()) => result,
        };
        lock.release().await;
        match &result {
            Ok(Repaired::Restored) => {
                self.shared.meters.repaired.increment(1);
                tracing::info!(%ledger, "restored the ledger's replicas");
            }
            Ok(_) => {}
            Err(blocker) => Meters::count_blocked(blocker),
        }
        result
    }

    /// A Java worker keeps the lock of a ledger for which it has no spare bookie. Copying a closed ledger to
    /// its own members changes no metadata, so it needs no lock. That worker then removes the marker.
    async fn refill_without_lock(
        &self,
        id: LedgerId,
        history: &mut History,
    ) -> Result<(), Blocker> {
        let holder = self.get(&lock_key(id)).await?.map(|found| decode_owner(&found.value));
        if holder.is_none_or(|it| is_identity(&it)) {
            return Ok(());
        }
        let found = self.latest_metadata(id).await?;
        let closed = found.filter(|(it, _)| matches!(it.state(), LedgerState::Closed(_)));
        let Some((metadata, _)) = closed else { return Ok(()) };
        let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
        let task = self.markers(id).await?.extend(Task::default(), ledger);
        for job in ledger.plan(&task, None).jobs.into_iter().filter(Job::is_in_place) {
            let done = (job.fragment, job.target.id.clone(), job.target.instance);
            if !history.refilled.contains(&done) {
                let outcome = self.transfer(id, &metadata, &job, Purpose::Repair).await;
                history.bytes_copied += outcome.bytes_written;
                history.refilled.extend(outcome.failure.is_none().then_some(done));
            }
        }
        Ok(())
    }

    pub(super) async fn markers(&self, ledger: LedgerId) -> Result<Markers, MetadataError> {
        let key = marker_key(ledger);
        let (auditor, writer) = futures::join!(self.get(&key), marks::read(self.core(), ledger));
        let (writer, denied) = match writer {
            Err(error @ MetadataError::NotAuthorized { .. }) => ((Mark::None, None), Some(error)),
            writer => (writer?, None),
        };
        let auditor =
            auditor?.map(|found| (Marker::decode(&found.value).map_err(drop), found.version));
        Ok(Markers { auditor, writer, denied })
    }

    /// The ledger's current metadata, or `None` if it was deleted.
    pub(super) async fn latest_metadata(
        &self,
        ledger: LedgerId,
    ) -> Result<Option<(LedgerMetadata, Version)>, Blocker> {
        let Some(found) = self.get_latest(&ledger_key(ledger)).await? else { return Ok(None) };
        let unreadable = |error: crate::FormatError| Blocker::UnreadableMetadata(error.to_string());
        Ok(Some((decode(&found.value).map_err(unreadable)?, found.version)))
    }
}

impl Repair<'_> {
    async fn run(mut self) -> Result<Repaired, Blocker> {
        for _ in 0..PASSES_MAX {
            if let Some(repaired) = self.pass().await? {
                return Ok(repaired);
            }
        }
        Err(self.write_failure.unwrap_or(Blocker::Interrupted))
    }

    /// Returns `None` if another pass is needed.
    async fn pass(&mut self) -> Result<Option<Repaired>, Blocker> {
        let (recovery, id) = (self.recovery, self.ledger);
        let markers = recovery.markers(id).await?;
        let Some((metadata, version)) = recovery.latest_metadata(id).await? else {
            return self.on_deleted(&markers).await;
        };
        let ledger = Ledger { id, metadata: &metadata, bookies: &recovery.bookies_now() };
        if let Some(bookie) = ledger.lost_single_replica().filter(|_| !markers.is_placement()) {
            return self.on_single_replica(&markers, bookie).await;
        }
        let trust = recovery.trust(ledger).await?;
        let task = Task { doubted: ledger.doubted(&trust), ..self.task.clone() };
        let task = markers.extend(task, ledger);
        let (mut stored_lac, mut failure) = (None, None);
        if ledger.needs_lac(&task) {
            match recovery.stored_lac(ledger).await {
                Ok(lac) => stored_lac = lac,
                Err(blocker) => failure = Some(blocker),
            }
        }
        let Plan { jobs, fence, blocked } = ledger.plan(&task, stored_lac);
        // A writer is fenced only for a member that the auditor has reported. The marker may be
        // older than that member's absence, so the worker applies the lost-bookie delay as well.
        let is_reported = |(_, bookie): &&(_, BookieId)| {
            task.evacuate.as_ref() == Some(bookie)
                || (markers.reports(bookie) && !recovery.is_spared(ledger, bookie))
        };
        // A writer in this process is known to be alive.
        let cause =
            fence.iter().find(is_reported).filter(|_| !recovery.core().leases.has_writer(id));
        let blocked = blocked
            .or_else(|| (!fence.is_empty() && cause.is_none()).then_some(Blocker::StillOpen));
        let waiting = self.grace_period(cause.cloned());
        if self.history.grace.is_some() && waiting.is_none() {
            match self.fence(ledger).await {
                Ok(()) => return Ok(None),
                // The closed fragments can still be repaired.
                Err(blocker) => failure = Some(blocker),
            }
        }

        let failed_before = self.task.failed.len();
        let (finished, damage) = self.copy(&metadata, &task, jobs, &mut failure).await;
        if let Some(bookie) = self.lost_single_replica.take() {
            recovery.record_loss(id, &bookie).await?;
            return self.on_single_replica(&markers, &bookie).await;
        }
        if !damage.is_empty() {
            if_authorized(marks::add(recovery.core(), id, &damage).await)?;
            self.task.suspects.extend_from_slice(&damage);
        }
        recovery.record_doubts(ledger, &trust, &finished).await?;
        let Some(metadata) = self.commit((metadata, version), &finished).await? else {
            return Ok(None);
        };
        let ledger = Ledger { id, metadata: &metadata, bookies: &recovery.bookies_now() };
        // The auditor may have noticed a wipe before the metadata named that bookie. If the ledger
        // records no instances, only this attempt knows.
        let wiped = finished.iter().filter(|job| ledger.names_wiped_target(job));
        let wiped: Vec<_> = wiped.map(|job| job.target.id.clone()).collect();
        if !wiped.is_empty() {
            recovery.mark(ledger, &wiped).await?;
        }
        let refilled = finished.iter().filter(|job| job.open.is_some() && ledger.has(job));
        let refilled = refilled.filter(|job| task.doubted.contains(job.member()));
        recovery.record_refills(ledger, refilled.map(|job| &job.target).collect()).await?;
        if !damage.is_empty() || self.task.failed.len() > failed_before {
            return Ok(None);
        }
        self.history.unreadable = match failure {
            Some(Blocker::UnreadableEntry { entry, .. }) => Some(entry),
            _ => None,
        };
        let blocked = blocked.map(|blocked| self.write_failure.clone().unwrap_or(blocked));
        if let Some(blocker) = waiting.or(failure).or(blocked) {
            return Err(blocker);
        }
        if !self.verify_newer_members(ledger, &trust, &task).await? {
            return Ok(None);
        }
        // A bookie may have been lost during the copy, or the commit may have dropped a job.
        let is_complete = finished.iter().all(|job| ledger.has(job))
            && ledger.plan(&Task { suspects: Vec::new(), ..task }, None) == Plan::default();
        let repaired = if self.changed { Repaired::Restored } else { Repaired::Healthy };
        let repaired = (is_complete && self.unmark(&markers).await?).then_some(repaired);
        markers
            .denied
            .filter(|_| repaired.is_some())
            .map_or(Ok(repaired), |error| Err(error.into()))
    }

    /// Samples the members that may have been wiped and that no marker names. Returns `false` if it
    /// has marked one.
    async fn verify_newer_members(
        &self,
        ledger: Ledger<'_>,
        trust: &Trust,
        task: &Task,
    ) -> Result<bool, Blocker> {
        let mut newer = ledger.newer(trust);
        newer.retain(|bookie| !task.suspects_all_of(bookie));
        if newer.is_empty() {
            return Ok(true);
        }
        let examined = Box::pin(self.recovery.examine(ledger, trust, newer, |_| false)).await;
        if examined.damaged.is_empty() {
            return examined.unverified.map_or(Ok(true), Err);
        }
        self.recovery.mark(ledger, &examined.damaged).await?;
        Ok(false)
    }

    /// Starts, continues or cancels the grace period. Returns a blocker while it is running.
    fn grace_period(&mut self, cause: Option<(EntryId, BookieId)>) -> Option<Blocker> {
        let now = self.recovery.now();
        let running = self.history.grace.take().filter(|(known, _)| Some(known) == cause.as_ref());
        let ends = now + self.recovery.options().open_ledger_grace;
        self.history.grace = running.or_else(|| Some((cause?, ends)));
        let ((_, bookie), ends) = self.history.grace.as_ref()?;
        (now < *ends).then(|| Blocker::GracePeriod { bookie: bookie.clone() })
    }

    /// Closes the ledger. It also returns `Ok` if the bookies have changed, so that the next pass decides.
    async fn fence(&mut self, open: Ledger<'_>) -> Result<(), Blocker> {
        let Ledger { id: ledger, metadata, .. } = open;
        // A recovery that cannot prove the end would only stop the writer.
        if metadata.state() == LedgerState::Open {
            self.recovery.stored_lac(open).await?;
        }
        if !self.recovery.settings().await?.enabled {
            return Err(Blocker::Interrupted);
        }
        self.lock.verify().await?;
        if self.recovery.registered() != open.bookies.registered {
            return Ok(());
        }
        tracing::warn!(%ledger, "closing an open ledger whose writer did not replace a lost bookie");
        // This attempt holds the lock, and its next pass repairs what the recovery marks.
        let client = self.recovery.client.clone().with_repair_timeout(Duration::ZERO);
        let (recovery, shared) = (self.recovery, &self.recovery.shared);
        let written = parking_lot::Mutex::new((0, 0));
        let pace = &|size| {
            let (entries, bytes) = &mut *written.lock();
            (*entries, *bytes) = (*entries + 1, *bytes + size);
            recovery.charge(size);
            *shared.throttled_until.lock()
        };
        let abandoned = recover::Abandoned { seen: metadata, pace };
        match Box::pin(client.recover_abandoned(ledger, abandoned)).await {
            Ok(_) => {
                let (entries, bytes) = *written.lock();
                shared.meters.fenced.increment(1);
                shared.meters.entries_copied.increment(entries);
                shared.meters.bytes_copied.increment(bytes);
                self.history.bytes_copied += bytes;
                self.changed = true;
            }
            Err(recover::Error::NoSuchLedger { .. }) => {}
            Err(error) => return Err(Blocker::Recovery(error.to_string())),
        }
        Ok(())
    }

    /// Runs the jobs. Returns those that succeeded, and the damage that they found on their sources.
    async fn copy(
        &mut self,
        metadata: &LedgerMetadata,
        task: &Task,
        jobs: Vec<Job>,
        failure: &mut Option<Blocker>,
    ) -> (Vec<Job>, Vec<Shortfall>) {
        let (mut finished, mut damage) = (Vec::new(), Vec::new());
        for job in jobs {
            let outcome = self.run_job(metadata, &job).await;
            if metadata.sizes().write() == 1
                && job.is_in_place()
                && outcome.damaged.contains(job.slot)
            {
                self.lost_single_replica = Some(job.member().clone());
            }
            let sources = outcome.damaged.iter().filter(|slot| job.live.contains(*slot));
            for (slot, (first, last)) in sources.filter_map(|slot| Some((slot, job.range?))) {
                let found = Shortfall { bookie: job.members[slot.index()].clone(), first, last };
                damage.extend(Some(found).filter(|found| !task.covers(found)));
            }
            match outcome.failure {
                None => finished.push(job),
                Some(blocker @ Blocker::WriteFailed { .. }) => {
                    self.task.failed.insert(job.target.id);
                    self.write_failure = Some(blocker);
                }
                Some(blocker) => drop(failure.get_or_insert(blocker)),
            }
        }
        (finished, damage)
    }

    async fn run_job(&mut self, metadata: &LedgerMetadata, job: &Job) -> Outcome {
        let (recovery, ledger) = (self.recovery, self.ledger);
        let mut outcome = Outcome::default();
        if job.open.is_some() {
            outcome = Box::pin(recovery.refill(ledger, metadata, job)).await;
        } else {
            let in_range = |entry: &_| job.range.is_some_and(|(a, b)| (a..=b).contains(entry));
            let probe = self.history.unreadable.filter(in_range).map(|entry| job.narrowed(entry));
            for job in probe.iter().chain([job]) {
                if outcome.failure.is_none() {
                    outcome.merge(recovery.transfer(ledger, metadata, job, Purpose::Repair).await);
                }
            }
        }
        self.history.bytes_copied += outcome.bytes_written;
        self.changed |= outcome.entries_written > 0;
        outcome
    }

    /// Records the finished jobs by compare-and-set. Returns `None` if the ledger was deleted.
    async fn commit(
        &mut self,
        (mut metadata, mut version): (LedgerMetadata, Version),
        finished: &[Job],
    ) -> Result<Option<LedgerMetadata>, Blocker> {
        let (recovery, id, key) = (self.recovery, self.ledger, ledger_key(self.ledger));
        let mut retries = 1..WRITES_MAX;
        loop {
            let ledger = Ledger { id, metadata: &metadata, bookies: &recovery.bookies_now() };
            let next = ledger.commit(finished);
            if next == metadata {
                return Ok(Some(metadata));
            }
            self.lock.verify().await?;
            self.changed = true;
            match recovery.put(&key, encode(&next), Expected::Version(version)).await {
                Ok(_) => return Ok(Some(next)),
                Err(error) => retries.next().map(drop).ok_or(error)?,
            }
            let Some(latest) = recovery.latest_metadata(id).await? else { return Ok(None) };
            (metadata, version) = latest;
        }
    }

    async fn on_deleted(&self, markers: &Markers) -> Result<Option<Repaired>, Blocker> {
        if self.history.bytes_copied > 0 {
            // Embedded bookies drop a ledger when it is deleted, and copies may have arrived later.
            self.recovery.delete(&ledger_key(self.ledger), NO_VERSION).await?;
        }
        Ok(self.unmark(markers).await?.then_some(Repaired::Deleted))
    }

    /// No replica is left to copy from, so the markers would only cause endless retries.
    async fn on_single_replica(
        &self,
        markers: &Markers,
        bookie: &BookieId,
    ) -> Result<Option<Repaired>, Blocker> {
        let (ledger, meters) = (self.ledger, &self.recovery.shared.meters);
        let removed = self.unmark(markers).await;
        if !removed.inspect_err(|_| meters.single_replica_cleanup_failures.increment(1))? {
            return Ok(None);
        }
        if markers.exist() {
            meters.single_replica_removed.increment(1);
            tracing::warn!(%ledger, %bookie, "possible data loss: removed the marker of a ledger whose only replica is lost");
        }
        Err(Blocker::SingleReplica { bookie: bookie.clone() })
    }

    /// Removes the markers. Returns `false` if one has changed since it was read.
    async fn unmark(&self, markers: &Markers) -> Result<bool, MetadataError> {
        // Deleting an absent marker removes its empty parent znodes.
        let auditor = markers.auditor.as_ref().map_or(NO_VERSION, |(_, version)| *version);
        let writer = markers.writer.1.map(|version| (marks::mark_key(self.ledger), version));
        for (key, version) in writer.into_iter().chain([(marker_key(self.ledger), auditor)]) {
            match self.recovery.delete(&key, version).await {
                Err(MetadataError::VersionConflict { .. }) => return Ok(false),
                result => result?,
            }
        }
        Ok(true)
    }
}
