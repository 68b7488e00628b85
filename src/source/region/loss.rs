//! Describes entries that a remote has lost, and those of them that the source has since deleted.

use georepl_cursor::{ManagedCursor, ManagedLedger, Position, Progress};
use georepl_replicator::__private::has_conflict;
use georepl_replicator::failback;
use georepl_replicator::filter::Scope;

use super::{restores, stops};
use crate::error::Error;
use crate::finding::{Finding, Remedy};
use crate::region::Region;
use crate::source::{RunOptions, remote_loss};

/// The loss on either side that the last handshake revealed, unless an operator has resolved it.
pub(crate) async fn unresolved(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Option<Finding> {
    let progress = cursor.progress();
    let Some(loss) = remote_loss(&progress) else {
        return conflict(cursor, remote).await;
    };
    let can_resend =
        failback::last_kept(&progress).is_ok() && refill(region, cursor, remote).await.is_none();
    Some(loss.remedy(can_resend.then_some(Remedy::Resend)))
}

/// The [`unresolved`] loss with its [`notes`], for the reports that read no storage.
pub(crate) async fn summary(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Option<Finding> {
    let loss = unresolved(region, cursor, remote).await?;
    Some(notes(region, cursor, remote).await.into_iter().fold(loss, Finding::and))
}

/// [`needs_refill`] for a stored loss. `resend` reports a failure of this check.
async fn refill(region: &Region, cursor: &ManagedCursor, remote: &str) -> Option<Finding> {
    cursor.progress().loss.filter(|loss| loss.left.is_none())?;
    let advice = Box::pin(needs_refill(region, cursor, remote)).await.ok()??;
    Some(Finding::new("refill", advice))
}

/// For a remote that has nothing left: why a resend is not enough. Only a restore lets it replicate to
/// this region again, and it would refuse that afterwards.
pub(crate) async fn needs_refill(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Result<Option<String>, Error> {
    let needs_more = was_refilled_by(cursor)
        || restores::state(region, cursor.ledger()).await?.has_received_from(remote);
    Ok(needs_more.then(|| {
        format!(
            "{remote} needs more than this region's own messages; refill it with georepl replicate \
             --restore before its producers start, or send only those with georepl seek --to earliest"
        )
    }))
}

/// Whether the cursor has run a restore, which has also sent other regions' messages.
pub(crate) fn was_refilled_by(cursor: &ManagedCursor) -> bool {
    let progress = cursor.progress();
    RunOptions::of(&progress).was_restore || Scope::of(&progress, false).restore_before.is_some()
}

/// The [`unresolved`] loss of the source.
pub(super) async fn conflict(cursor: &ManagedCursor, remote: &str) -> Option<Finding> {
    let (progress, finding) =
        (cursor.progress(), |detail| Finding::with_figures("source-loss", detail));
    if has_conflict(&progress) {
        return Some(finding("the source lost data".to_owned()).remedy(Remedy::Rejoin));
    }
    // A blocked failback has only its stop record.
    let stop = stops::last(&cursor.ledger().properties().await, remote)?;
    let is_conflict = matches!(&*stop.reason?, "remote-ahead" | "cursor-behind" | "stopped");
    (is_conflict && progress.newest_incarnation > progress.incarnation).then(|| finding(stop.why))
}

/// The lost entries that no seek can resend, and their number. That is an estimate, because a topic
/// does not keep the sizes of its deleted ledgers.
pub(crate) async fn unrecoverable(
    ledger: &ManagedLedger,
    progress: &Progress,
) -> Option<(String, u64)> {
    let (left, last) = (last_kept(progress)?, progress.last_published?.position);
    if left >= Some(last) {
        return None;
    }
    let trimmed = ledger.trimmed_entries().await;
    if ledger.is_trimmed(last) {
        return Some(all_deleted(left, last, trimmed));
    }
    let first = ledger.position_of(ledger.start())?;
    let (which, entries) = match (left, trimmed) {
        (Some(left), _) if ledger.is_trimmed(left) => (format!("any entries after {left} and"), 1),
        (None, trimmed @ 1..) => (format!("up to {trimmed} entries"), trimmed),
        _ => return None,
    };
    let text = format!(
        "the remote has lost {which} before {first}; the source has deleted them, so they cannot \
         be resent"
    );
    Some((text, entries))
}

/// The [`unrecoverable`] entries, and why a resend is not enough.
pub(crate) async fn notes(region: &Region, cursor: &ManagedCursor, remote: &str) -> Vec<Finding> {
    let deleted = unrecoverable(cursor.ledger(), &cursor.progress())
        .await
        .map(|it| Finding::with_figures("unrecoverable", it.0));
    let obstacle = match failback::explain(&cursor.progress()) {
        Some(cause) => Some(Finding::new("failback", cause)),
        None => refill(region, cursor, remote).await,
    };
    deleted.into_iter().chain(obstacle).collect()
}

/// `left` is the last entry that the remote still has, and `last` the last that it confirmed.
fn all_deleted(left: Option<Position>, last: Position, trimmed: u64) -> (String, u64) {
    let after = left.map_or_else(String::new, |left| format!("after {left} "));
    let (least, entries) = match left {
        Some(left) if left.ledger == last.ledger => ("", last.entry.get() - left.entry.get()),
        None if trimmed > last.entry.get() + 1 => ("at most ", trimmed),
        _ => ("at least ", last.entry.get() + 1),
    };
    let counted = if entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") };
    let text = format!(
        "the remote has lost {least}{counted} {after}up to {last} that the source has deleted and \
         cannot resend"
    );
    (text, entries)
}

/// The entry up to which the remote has everything. `None` without a loss.
pub(super) fn last_kept(progress: &Progress) -> Option<Option<Position>> {
    let left = progress.loss?.left;
    // A blocked failback has only the watermark that the restore has rebuilt.
    Some(failback::last_kept(progress).unwrap_or_else(|_| left.map(|left| left.position)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_entries_are_counted_from_their_positions() {
        for (left, last, expected) in [
            (Some("3:17"), "3:22", "lost 5 entries after 3:17 up to 3:22 that"),
            (Some("3:17"), "3:18", "lost 1 entry after 3:17 up to 3:18 that"),
            (Some("3:17"), "5:0", "lost at least 1 entry after 3:17 up to 5:0 that"),
            (None, "5:6", "lost at least 7 entries up to 5:6 that"),
        ] {
            let (text, _) =
                all_deleted(left.map(|left| left.parse().unwrap()), last.parse().unwrap(), 0);
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(all_deleted(None, "5:6".parse().unwrap(), 305).1, 305);
    }
}
