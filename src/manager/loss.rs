//! What a remote has lost, and what of that its source has deleted since: nothing sends it again, wherever somebody seeks.

use georepl::cursor::{ManagedCursor, Position, Progress};
use georepl::replicator::Reason;

/// What the remote had lost when it answered last, in words, if nobody has decided about that since.
pub(super) fn lost(cursor: &ManagedCursor) -> Option<String> {
    let Progress { loss, last_published, .. } = cursor.progress();
    let (watermark, last_published) = (loss?.left, last_published?);
    Some(Reason::RemoteBehind { watermark, last_published }.to_string())
}

/// What that is, in words; none as far as can be told. The topic does not know any more how many entries the ledgers had
/// that it has deleted.
pub(super) fn gone(cursor: &ManagedCursor) -> Option<String> {
    let Progress { loss, last_published, .. } = cursor.progress();
    let (loss, last) = (loss?, last_published?);
    // The positions of two incarnations tell nothing of each other.
    let left = loss.left.filter(|left| left.incarnation == last.incarnation);
    let (ledger, left, last) = (cursor.ledger(), left.map(|left| left.position), last.position);
    if ledger.is_trimmed(last) {
        return Some(all_gone(left, last));
    }
    let left = left.filter(|left| ledger.is_trimmed(*left))?;
    Some(partly_gone(left, ledger.position_of(ledger.start())?))
}

/// What is to be said, with what is gone as well.
pub(super) fn told(why: String, cursor: &ManagedCursor) -> String {
    match gone(cursor) {
        Some(gone) => format!("{why}; {gone}"),
        None => why,
    }
}

/// All that followed what is left, up to the last that was confirmed.
fn all_gone(left: Option<Position>, last: Position) -> String {
    let behind = left.map_or_else(String::new, |left| format!("behind {left} "));
    let (least, entries) = match left {
        Some(left) if left.ledger == last.ledger => ("", last.entry.get() - left.entry.get()),
        // Of the ledgers before that one only the topic's record has told, and does not any more.
        _ => ("at least ", last.entry.get() + 1),
    };
    let counted = if entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") };
    format!(
        "the remote has lost {least}{counted} {behind}up to {last} that the topic has deleted since: nothing sends them \
         again"
    )
}

/// What there was between what is left and the first entry that the topic still has.
fn partly_gone(left: Position, first: Position) -> String {
    format!(
        "if there were entries behind {left} and before {first}, the remote has lost them and the topic has deleted them \
         since: nothing sends them again"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_are_gone_are_counted_as_far_as_their_positions_tell() {
        let said = |left: Option<&str>, last: &str| {
            let left = left.map(|left| left.parse().unwrap());
            all_gone(left, last.parse().unwrap())
        };
        for (left, last, words) in [
            (Some("3:17"), "3:22", "lost 5 entries behind 3:17 up to 3:22 that"),
            (Some("3:17"), "3:18", "lost 1 entry behind 3:17 up to 3:18 that"),
            (Some("3:17"), "5:0", "lost at least 1 entry behind 3:17 up to 5:0 that"),
            (None, "5:6", "lost at least 7 entries up to 5:6 that"),
        ] {
            assert!(said(left, last).contains(words), "{}", said(left, last));
        }
    }
}
