//! Describes entries that a remote has lost, and those of them that the source has since deleted.

use georepl_cursor::{ManagedCursor, Position, Progress};
use georepl_replicator::{Reason, failback};

/// The loss that the remote's last handshake revealed, unless an operator has resolved it.
pub(crate) fn unresolved(cursor: &ManagedCursor) -> Option<String> {
    let Progress { loss, last_published, .. } = cursor.progress();
    let (watermark, last_published) = (loss?.left, last_published?);
    Some(Reason::RemoteBehind { watermark, last_published }.to_string())
}

/// The lost entries that no seek can resend. The count is a lower bound, because a topic does not
/// keep the sizes of its deleted ledgers.
pub(super) fn unrecoverable(cursor: &ManagedCursor) -> Option<String> {
    let Progress { loss, last_published, .. } = cursor.progress();
    let (loss, last) = (loss?, last_published?);
    // Positions of different incarnations are not comparable. A restore has incarnation 0.
    let left = loss.left.filter(|left| [last.incarnation, 0].contains(&left.incarnation));
    let (ledger, left, last) = (cursor.ledger(), left.map(|left| left.position), last.position);
    if left >= Some(last) {
        return None;
    }
    if ledger.is_trimmed(last) {
        return Some(all_deleted(left, last));
    }
    let left = left.filter(|left| ledger.is_trimmed(*left))?;
    let first = ledger.position_of(ledger.start())?;
    Some(format!(
        "the remote has lost any entries after {left} and before {first}; the source has deleted \
         them, so they cannot be resent"
    ))
}

/// The [`unrecoverable`] entries, and the cause of a blocked failback.
pub(crate) fn notes(cursor: &ManagedCursor) -> Vec<String> {
    let failback = failback::explain(&cursor.progress()).map(str::to_owned);
    unrecoverable(cursor).into_iter().chain(failback).collect()
}

/// `left` is the last entry that the remote still has, and `last` the last that it confirmed.
fn all_deleted(left: Option<Position>, last: Position) -> String {
    let after = left.map_or_else(String::new, |left| format!("after {left} "));
    let (least, entries) = match left {
        Some(left) if left.ledger == last.ledger => ("", last.entry.get() - left.entry.get()),
        _ => ("at least ", last.entry.get() + 1),
    };
    let counted = if entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") };
    format!(
        "the remote has lost {least}{counted} {after}up to {last} that the source has deleted and \
         cannot resend"
    )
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
            let text = all_deleted(left.map(|left| left.parse().unwrap()), last.parse().unwrap());
            assert!(text.contains(expected), "{text}");
        }
    }
}
