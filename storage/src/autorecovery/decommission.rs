//! Moves every replica off one bookie.
//!
//! A decommission repairs the ledgers itself, under their locks, so it needs no running daemon.
//! All its state is in the ledger metadata, so running it again resumes it.

use std::collections::BTreeSet;

use futures::future::BoxFuture;

use super::AutoRecovery;
use super::plan::{Ledger, Task};
use super::report::{Blocker, Error, Phase, Progress, Report};
use super::scan::Findings;
use super::store::COOKIES;
use crate::bookie::rules::Mode;
use crate::id::BookieId;

/// How often the ledgers are scanned again for ones that gained the bookie meanwhile.
const ROUNDS_MAX: usize = 3;

/// How to decommission a bookie. Start from the default and assign fields.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Decommission {
    /// Report what would happen and write nothing. A dry run reads only metadata, so it cannot
    /// foresee unreadable entries.
    pub dry_run: bool,
    /// Accept a running read-only bookie, and copy from it where it has the only replica.
    pub drain: bool,
    /// Delete the cookie of a stopped bookie once no ledger names it. An empty BookKeeper bookie
    /// can then start under the same ID.
    pub delete_cookie: bool,
}

impl AutoRecovery {
    /// Replaces `bookie` in every ledger. It always ends, and has succeeded if the report lists no
    /// blocked ledger.
    ///
    /// # Errors
    /// [`Error`]. Ledgers that could not be moved are in the report.
    pub async fn decommission(
        &self,
        bookie: &BookieId,
        how: Decommission,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Report, Error> {
        self.decommission_boxed(bookie, how, &mut progress).await
    }

    fn decommission_boxed<'a>(
        &'a self,
        bookie: &'a BookieId,
        how: Decommission,
        progress: &'a mut (dyn FnMut(Progress) + Send),
    ) -> BoxFuture<'a, Result<Report, Error>> {
        Box::pin(async move {
            self.require_enabled().await?;
            let running = self.is_running(bookie, how)?;
            let task = Task { evacuate: Some(bookie.clone()), ..Task::default() };
            let cookie_key = format!("{COOKIES}/{bookie}");
            let is_name = self.core().store.accepts_key(&cookie_key);
            let cookie = if is_name { self.get(&cookie_key).await? } else { None };
            let mut report = Report::default();
            let mut found = self.survey(bookie, &task, progress).await?;
            if !running && cookie.is_none() && found.values().all(Result::is_err) {
                // A ledger whose metadata could not be read may name the bookie.
                return Err(
                    match found.into_values().find(|it| matches!(it, Err(Blocker::Metadata(_)))) {
                        Some(Err(Blocker::Metadata(error))) => error.into(),
                        _ => Error::UnknownBookie(bookie.clone()),
                    },
                );
            }
            if how.dry_run {
                for (ledger, found) in found {
                    match found {
                        Ok(None) => report.repaired.push(ledger),
                        Ok(Some(blocker)) | Err(blocker) => {
                            drop(report.blocked.insert(ledger, blocker))
                        }
                    }
                }
                return Ok(report);
            }
            for _ in 0..ROUNDS_MAX {
                let new = found.keys().filter(|ledger| !report.blocked.contains_key(ledger));
                let new: BTreeSet<_> = new.copied().collect();
                if new.is_empty() {
                    break;
                }
                Box::pin(self.settle(&new, &task, &mut report, progress)).await;
                found = self.survey(bookie, &task, progress).await?;
            }
            // Only the last scan decides: a ledger with other problems may have left this bookie.
            report.blocked.retain(|ledger, _| found.contains_key(ledger));
            for (ledger, found) in found {
                let blocker = found.err().unwrap_or(Blocker::Interrupted);
                report.blocked.entry(ledger).or_insert(blocker);
            }
            // The bookie may have started again meanwhile.
            if !self.is_running(bookie, how)?
                && let Some(cookie) =
                    cookie.filter(|_| how.delete_cookie && report.blocked.is_empty())
            {
                self.delete(&cookie_key, cookie.version).await?;
                report.cookie_deleted = true;
            }
            Ok(report)
        })
    }

    /// Fails if the bookie's state forbids the decommission.
    fn is_running(&self, bookie: &BookieId, how: Decommission) -> Result<bool, Error> {
        let registered = self.registered();
        match registered.iter().find(|found| found.id == *bookie).map(|found| found.mode) {
            None if registered.is_empty() => Err(Error::NoBookies),
            None => Ok(false),
            Some(Mode::ReadOnly) if how.drain => Ok(true),
            Some(Mode::ReadOnly) => Err(Error::BookieRunning(bookie.clone())),
            Some(Mode::Writable) => Err(Error::BookieWritable(bookie.clone())),
        }
    }

    /// The ledgers that name the bookie, each with the blocker that its metadata reveals.
    async fn survey(
        &self,
        bookie: &BookieId,
        task: &Task,
        progress: &mut (dyn FnMut(Progress) + Send),
    ) -> Result<Findings<Option<Blocker>>, Error> {
        let visit = |id, metadata| {
            let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
            let names_it = ledger.members().contains(bookie);
            std::future::ready(Ok(names_it.then(|| ledger.foreseeable_blocker(task))))
        };
        Ok(Box::pin(self.scan(self.all_ledgers().await?, Phase::Audit, progress, visit)).await)
    }
}
