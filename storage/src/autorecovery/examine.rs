//! Reads what the bookies hold of one ledger, and changes nothing.

use std::collections::BTreeSet;

use super::AutoRecovery;
use super::copy::Purpose;
use super::plan::{Job, Ledger, Task};
use super::report::Blocker;
use crate::client::OpenError;
use crate::id::{BookieId, EntryId};
use crate::metadata::{LedgerMetadata, LedgerState, MetadataError};
use crate::read::RecordError;
use crate::trust::Trust;

/// A running writer could stay ahead of a check for ever.
const TAIL_ENTRIES_MAX: u64 = 1 << 16;

/// What reading the replicas of some members has shown.
#[derive(Debug, Default)]
pub(super) struct Examined {
    /// The members with a missing or corrupt replica.
    pub(super) damaged: Vec<BookieId>,
    /// Why the state of another replica is unknown.
    pub(super) unverified: Option<Blocker>,
    /// The ledger is open and has no confirmed entry, so nothing proves that its members kept any.
    pub(super) is_blank: bool,
}

impl AutoRecovery {
    pub(super) async fn trust(&self, ledger: Ledger<'_>) -> Result<Trust, MetadataError> {
        let (core, Ledger { id, metadata, bookies }) = (self.core(), ledger);
        let digester = metadata.digester(core.config.unrecorded_digest, metadata.password());
        Trust::establish(core, id, metadata, digester, &bookies.registered).await
    }

    /// The LAC that the bookies report. It fails unless enough members that kept their data
    /// respond, and a recovery needs the same ones.
    pub(super) async fn stored_lac(&self, ledger: Ledger<'_>) -> Result<Option<EntryId>, Blocker> {
        match Box::pin(self.client.open(ledger.id, ledger.metadata.password())).await {
            Ok(reader) => Ok(reader.stored_lac()),
            Err(OpenError::Unknown(lac)) => Err(Blocker::unknown_end(ledger.id, &lac.answers)),
            Err(OpenError::Record(RecordError::Metadata(error))) => Err(error.into()),
            Err(error) => Err(Blocker::Recovery(error.to_string())),
        }
    }

    /// Reads the first and last entry of each fragment from `members`, or every entry.
    pub(super) async fn examine(
        &self,
        ledger: Ledger<'_>,
        trust: &Trust,
        members: impl IntoIterator<Item = &BookieId>,
        every_entry: impl Fn(&BookieId) -> bool,
    ) -> Examined {
        let Ledger { id, metadata, .. } = ledger;
        let mut task = Task { doubted: ledger.doubted(trust), ..Task::default() };
        let members = BTreeSet::from_iter(members);
        members.iter().for_each(|bookie| task.suspect_all_of(bookie));
        let (mut examined, mut stored_lac) = (Examined::default(), None);
        if ledger.needs_lac(&task) {
            // Without a LAC, the fragments before the last one are still read.
            match self.stored_lac(ledger).await {
                Ok(lac) => (stored_lac, examined.is_blank) = (lac, lac.is_none()),
                Err(blocker) => examined.unverified = Some(blocker),
            }
        }
        let mut damaged = BTreeSet::new();
        // No read can clear such a member, only a refill or a recovery.
        let can_refill = metadata.state() == LedgerState::Open && metadata.sizes().write() > 1;
        if can_refill || metadata.state() == LedgerState::InRecovery {
            damaged.extend(task.doubted.iter().filter(|bookie| members.contains(bookie)).cloned());
        }
        for job in ledger.plan(&task, stored_lac).jobs.iter().filter(|job| job.is_in_place()) {
            for part in sample(metadata, job, every_entry(job.member())) {
                let outcome = self.transfer(id, metadata, &part, Purpose::Check).await;
                if outcome.damaged.contains(job.slot) {
                    damaged.insert(job.member().clone());
                    break;
                } else if let Some(blocker) = outcome.failure {
                    examined.unverified.get_or_insert(blocker);
                    break;
                }
            }
        }
        Examined { damaged: damaged.into_iter().collect(), ..examined }
    }
}

/// The parts of a job that a check reads. They include the witness entry of an open ledger.
fn sample(metadata: &LedgerMetadata, job: &Job, every_entry: bool) -> Vec<Job> {
    let Some((first, last)) = job.range else { return Vec::new() };
    let sizes = metadata.sizes();
    let last = match &job.open {
        Some(open) => open.confirmed.unwrap_or(first).max(sizes.first_stored(job.slot, first)),
        None => last,
    };
    if every_entry {
        // The check stops at the first entry above the LAC that the member lacks.
        let tail = job.open.as_ref().map_or(0, |_| TAIL_ENTRIES_MAX);
        return vec![job.part((first, EntryId(last.get() + tail)))];
    }
    let entries = (first.get()..=last.get()).map(EntryId);
    let mut stored = entries.filter(|entry| sizes.stores(job.slot, *entry));
    let ends = [stored.next(), stored.next_back()];
    ends.into_iter().flatten().map(|entry| job.narrowed(entry)).collect()
}
