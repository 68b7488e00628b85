//! Finds what a backup's own retention has deleted although a restore needs it.

use georepl_cursor::{ManagedLedger, Place};
use georepl_storage::LedgerId;

use super::positions::{SubscriptionPositions, origin};
use crate::error::Error;
use crate::error::StoreFailure::Trimmed;

pub(crate) const LACKS_KEYS: &str = "the source's topic is compacted, and the backup's retention \
    has deleted entries that may hold a key's latest value; back it up without a retention";

/// Whether the retention of this backup, or of the one that it is a copy of, has deleted its first entries.
async fn lacks_start(backup: &ManagedLedger, stored: &[SubscriptionPositions]) -> bool {
    let entries = Some(backup.end().since(backup.start()));
    backup.trimmed_entries().await > 0 || stored.iter().any(|it| it.total > entries)
}

pub(crate) async fn may_lack_keys(
    backup: &ManagedLedger,
    stored: &[SubscriptionPositions],
) -> bool {
    stored.iter().any(|it| it.is_compacted) && lacks_start(backup, stored).await
}

/// Fails if a subscription needs deleted entries, or if the backup does not show that.
pub(crate) async fn check(
    backup: &ManagedLedger,
    stored: &[SubscriptionPositions],
) -> Result<(), Error> {
    match starts(backup, stored).await? {
        Some(starts) if starts.is_empty() => Err(Trimmed.error(format!(
            "{Trimmed} entries, and the backup does not show whether its subscriptions had consumed \
             them; they have the later ones"
        ))),
        starts => starts.into_iter().flatten().try_for_each(require_consumed),
    }
}

/// As [`check`], for a running backup. It cannot mend what a deleted topic or another cluster lacks.
pub(super) async fn check_current(
    backup: &ManagedLedger,
    stored @ [current]: &[SubscriptionPositions; 1],
) -> Result<(), Error> {
    let starts = starts(backup, stored).await?.into_iter().flatten();
    starts.filter(|(it, _)| it.topic == current.topic).try_for_each(require_consumed)
}

/// Where the backup starts in the source's topics. `None` if it lacks nothing before that.
async fn starts<'a>(
    backup: &ManagedLedger,
    stored: &'a [SubscriptionPositions],
) -> Result<Option<Vec<(&'a SubscriptionPositions, Place)>>, Error> {
    if !lacks_start(backup, stored).await {
        return Ok(None);
    }
    let first = match backup.start() < backup.end() {
        true => backup.read(backup.start(), backup.end(), 1).await.map_err(Error::other)?,
        false => Vec::new(),
    };
    Ok(Some(match first.into_iter().next() {
        Some(entry) => {
            Vec::from_iter(origin(stored, entry.payload).map(|(it, at)| (it, Place::before(at))))
        }
        None => Vec::from_iter(stored.iter().filter_map(|it| {
            it.replicated.map(|(ledger, entries)| (it, Place { ledger: LedgerId(ledger), entries }))
        })),
    }))
}

fn require_consumed((stored, start): (&SubscriptionPositions, Place)) -> Result<(), Error> {
    match stored.subscriptions.iter().find(|it| it.1.through < Some(start)) {
        Some((name, _)) => Err(Trimmed.error(format!(
            "{Trimmed} the entries up to {start} of {}, and the subscription {name} had not consumed \
             them all; it has the later ones, so consume the earlier ones at the source, or make a new backup \
             with a longer retention",
            stored.cluster
        ))),
        None => Ok(()),
    }
}
