//! Describes entries that a remote has lost, and those of them that the source has since deleted.

use georepl_cursor::{ManagedCursor, Position, Progress, StartAt};
use georepl_replicator::failback::{self, RestoreState};

use super::stops;
use crate::error::Error;
use crate::finding::{Finding, Remedy};
use crate::source::{RunOptions, remote_loss};

/// The loss on either side that the last handshake revealed, unless an operator has resolved it.
pub(crate) async fn unresolved(cursor: &ManagedCursor, remote: &str) -> Option<Finding> {
    let can_resend = || failback::last_kept(&cursor.progress()).is_ok();
    match remote_loss(&cursor.progress()) {
        Some(loss) => Some(loss.remedy(can_resend().then_some(Remedy::Resend))),
        None => Some(Finding::with_figures("source-loss", conflict(cursor, remote).await?)),
    }
}

/// The [`unresolved`] loss of the source.
pub(super) async fn conflict(cursor: &ManagedCursor, remote: &str) -> Option<String> {
    let progress = cursor.progress();
    let stop = stops::last(&cursor.ledger().properties().await, remote)?;
    let is_conflict = matches!(&*stop.reason?, "remote-ahead" | "cursor-behind" | "stopped");
    (is_conflict && progress.newest_incarnation > progress.incarnation).then_some(stop.why)
}

/// The lost entries that no seek can resend, and their number. That is an estimate, because a topic
/// does not keep the sizes of its deleted ledgers.
pub(crate) async fn unrecoverable(cursor: &ManagedCursor) -> Option<(String, u64)> {
    let Progress { loss, last_published, .. } = cursor.progress();
    let (loss, last) = (loss?, last_published?);
    // Positions of different incarnations are not comparable. A restore has incarnation 0.
    let left = loss.left.filter(|left| [last.incarnation, 0].contains(&left.incarnation));
    let (ledger, left, last) = (cursor.ledger(), left.map(|left| left.position), last.position);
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

/// The [`unrecoverable`] entries, and the cause of a blocked failback.
pub(crate) async fn notes(cursor: &ManagedCursor) -> Vec<Finding> {
    let deleted =
        unrecoverable(cursor).await.map(|it| Finding::with_figures("unrecoverable", it.0));
    let failback = failback::explain(&cursor.progress()).map(|it| Finding::new("failback", it));
    deleted.into_iter().chain(failback).collect()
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

/// The first entry that the remote has lost and the topic still has. `None` without a loss.
pub(super) fn resend_from(
    cursor: &ManagedCursor,
    state: &RestoreState,
    remote: &str,
) -> Result<Option<StartAt>, Error> {
    let progress = cursor.progress();
    let kept = failback::last_kept(&progress).map_err(Error::other)?;
    let Some(loss) = progress.loss else { return Ok(None) };
    // Only a restore lets it replicate to this region again, and it would refuse that afterwards.
    if loss.left.is_none()
        && (state.has_received_from(remote) || RunOptions::of(&progress).was_restore)
    {
        return Err(Error::other(format!(
            "{remote} needs more than this region's own messages; refill it with georepl replicate \
             --restore, or send only those with georepl seek --to earliest"
        )));
    }
    Ok(Some(match kept.filter(|kept| !cursor.ledger().is_trimmed(*kept)) {
        Some(kept) => StartAt::Position(Position::new(kept.ledger, kept.entry.next())),
        None => StartAt::Earliest,
    }))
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
