//! Finds where the lost copies begin in each incarnation.

use std::collections::BTreeMap;

use georepl_cursor::{Position, Published};

use crate::verify::Copied;

/// A summary of the remote's copies. A further scan of the same copies can only add originals.
#[derive(Debug, Default)]
pub(super) struct Incarnations {
    sent: BTreeMap<u64, Sent>,
    /// The last message that was published at the source, and that both sides have.
    pub(super) last_own_kept: Option<Position>,
}

#[derive(Debug, Default)]
struct Sent {
    last: Option<Position>,
    /// The last entry that the source has kept.
    last_kept: Option<Position>,
}

impl Incarnations {
    pub(super) fn add(&mut self, copy: &Copied, is_kept: bool, is_forwarded: bool) {
        let kept = is_kept.then_some(copy.source);
        self.last_own_kept = self.last_own_kept.max(kept.filter(|_| !is_forwarded));
        if let Some(incarnation) = copy.incarnation {
            let sent = self.sent.entry(incarnation).or_default();
            sent.last = sent.last.max(Some(copy.source));
            sent.last_kept = sent.last_kept.max(kept);
        }
    }

    /// Updates an earlier rejoin's positions after which the copies are lost. The source continues after `last_shared`.
    pub(super) fn update(
        &self,
        lost_after: &mut BTreeMap<u64, Option<Position>>,
        watermark: Option<Published>,
        last_shared: Option<Position>,
    ) {
        // The watermark outlives its copy.
        if let Some(Published { incarnation, position }) = watermark
            && Some(position) > last_shared
        {
            let after = lost_after.entry(incarnation).or_insert(last_shared);
            *after = last_shared.min(*after);
        }
        for (&incarnation, &Sent { last, last_kept }) in &self.sent {
            match last_kept < last {
                true => lost_after.insert(incarnation, last_kept),
                false => lost_after.remove(&incarnation),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::Digest;

    fn at(entry: u64) -> Position {
        format!("7:{entry}").parse().unwrap()
    }

    /// Each copy has its incarnation, its entry, and whether the source has kept the original.
    fn lost_after(
        earlier: &[(u64, u64)],
        copies: &[(u64, u64, bool)],
        (incarnation, last): (u64, u64),
        last_shared: u64,
    ) -> Vec<(u64, Option<u64>)> {
        let mut incarnations = Incarnations::default();
        for &(incarnation, entry, is_kept) in copies {
            let (source, digest, incarnation) = (at(entry), Digest([0; 32]), Some(incarnation));
            let copy = Copied { source, position: source, digest, stored_ms: None, incarnation };
            incarnations.add(&copy, is_kept, false);
        }
        let mut lost = earlier.iter().map(|&(sent_in, entry)| (sent_in, Some(at(entry)))).collect();
        let watermark = Some(Published { incarnation, position: at(last) });
        incarnations.update(&mut lost, watermark, Some(at(last_shared)));
        lost.into_iter().map(|(sent_in, after)| (sent_in, after.map(|at| at.entry.get()))).collect()
    }

    #[test]
    fn each_incarnation_loses_the_copies_after_its_last_kept_one() {
        let copies = [(1, 0, true), (1, 1, false), (2, 1, true), (2, 2, false), (3, 2, false)];
        assert_eq!(lost_after(&[], &copies, (3, 2), 1), [(1, Some(0)), (2, Some(1)), (3, None)]);
    }

    #[test]
    fn newer_backup_brings_back_what_an_older_one_had_lost() {
        let copies = [(1, 0, true), (1, 1, true), (1, 2, true), (2, 1, false)];
        assert_eq!(lost_after(&[(1, 0)], &copies, (2, 1), 2), [(2, None)]);
    }

    #[test]
    fn records_outlive_trimmed_copies() {
        assert_eq!(lost_after(&[(1, 0)], &[], (2, 5), 3), [(1, Some(0)), (2, Some(3))]);
    }
}
