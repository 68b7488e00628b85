//! Compares a remote's watermark with a cursor, by the rules of a handshake.

use std::sync::Arc;

use georepl_cursor::{Position, Progress, Published};

use super::conflict::{self, has_conflict, is_same_entry};
use super::history::{History, Request};
use super::plan::{Handshake, Recheck};
use super::received::Received;
use crate::machine::{Held, note_disagreement};
use crate::session::{Incarnation, Watermark};
use crate::source::Fetched;

/// A replication cursor. Read it before the remote's watermark, or a later receipt looks like a loss.
#[derive(Clone, Debug, Default)]
pub struct CursorState {
    /// The source cluster.
    pub local: Arc<str>,
    /// The remote cluster.
    pub remote: Arc<str>,
    /// The log ID of the source's topic.
    pub log: u64,
    /// What is stored with the cursor.
    pub progress: Progress,
    /// The last acknowledged entry, if a region's topic still has it.
    pub acknowledged: Option<Position>,
    /// The first entry of the backlog.
    pub next: Option<Position>,
}

/// How a remote topic relates to its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The remote has every entry that it has confirmed.
    Intact,
    /// It has confirmed nothing, and one side knows of no handshake.
    New,
    /// It has lost confirmed entries.
    Lost,
    /// One side was restored from another region. Only a handshake can adapt the cursor.
    Restored,
    /// The remote knows a later state of the source, as after a restore of the source from a backup.
    Ahead,
}

/// The result of [`CursorState::compare`].
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The verdict.
    pub standing: Standing,
    /// The cursor's progress with the loss or the conflict, or without one that is over.
    pub progress: Progress,
    /// A handshake would change nothing on either side, provided that the source has the entry at the
    /// watermark.
    pub is_settled: bool,
}

impl CursorState {
    /// Compares by incarnation first, and then by position.
    pub fn compare(&self, received: &Received) -> Comparison {
        let Self { local, remote, progress, .. } = self;
        let (mut own, theirs) = (History::default(), received.history.as_ref());
        own.log = self.log;
        let is_acknowledged = |position| self.next.is_none_or(|next| position < next);
        let handshake = Handshake {
            local,
            remote,
            own: Some(&own),
            theirs,
            request: &Request::new(progress, (0, self.log), is_acknowledged),
            acknowledged: self.acknowledged,
            watermark: received.watermark.map(|it| Watermark {
                incarnation: Incarnation(it.incarnation),
                position: it.position,
                checksum: received.checksum.unwrap_or(0),
            }),
            progress,
        };
        let unchanged =
            |standing| Comparison { standing, progress: progress.clone(), is_settled: false };
        let version = (received.incarnation, received.revision)
            .cmp(&(progress.incarnation, progress.revision));
        if progress.incarnation == 0 {
            return unchanged(Standing::New);
        }
        // The remote rejects an outdated cursor, so no handshake could adapt that one.
        let is_outdated = version.is_gt() && received.watermark.is_some();
        if (handshake.is_due() && !is_outdated)
            || theirs.is_some_and(|theirs| theirs.admit(local).is_err())
        {
            return unchanged(Standing::Restored);
        }
        // A rejected handshake reports too little to refute a conflict.
        if version.is_gt() || (theirs.is_none() && has_conflict(progress)) {
            return self.ahead(received);
        }

        let (mut after, recheck) = (progress.clone(), handshake.recheck());
        conflict::clear(&mut after);
        if let Some((lost @ Recheck::Lost { .. }, theirs)) = recheck.zip(theirs) {
            lost.apply(&mut after, theirs, local);
        }
        let rebuilt = match theirs {
            Some(_) => handshake.rebuilt_watermark(),
            // A rejected handshake does not report it, so the last accepted one counts.
            None => (progress.loss.map_or(progress.last_published, |loss| loss.left))
                .filter(|it| it.incarnation == 0 && received.incarnation > 0),
        };
        let watermark = received.watermark.or(rebuilt);
        let held = match watermark {
            Some(earlier) if earlier.incarnation < progress.incarnation => Held::Before(earlier),
            current => Held::Through(current.map(|it| it.position)),
        };
        held.note(&mut after);
        let standing = match held.checked(&after) {
            Err(_) if after.loss.is_some() => Standing::Lost,
            Err(_) => return self.ahead(received),
            Ok(_) if received.incarnation == 0 && watermark.is_none() => Standing::New,
            Ok(_) => Standing::Intact,
        };
        let is_settled = watermark == progress.last_published
            && after == *progress
            && version.is_eq()
            && theirs.is_some()
            && recheck.is_none()
            && !received.has_expired;
        Comparison { standing, progress: after, is_settled }
    }

    /// The remote's last entry, if only the source's log can show that the source has sent it.
    pub fn entry_to_check(&self, received: &Received) -> Option<Position> {
        let Self { progress, log, .. } = self;
        let is_confirmed = received.watermark == progress.last_published && !has_conflict(progress);
        let is_current = |last: &Published| last.incarnation >= progress.incarnation.max(*log);
        received.watermark.filter(is_current).filter(|_| !is_confirmed).map(|last| last.position)
    }

    /// As [`compare`](Self::compare), with what the source has at the [entry to check](Self::entry_to_check).
    /// `instance` is the ID of the source's region, or 0.
    pub fn compare_entry(&self, received: &Received, own: &Fetched, instance: u64) -> Comparison {
        let Self { local, progress, .. } = self;
        let is_same_region =
            progress.last_published.is_some() || !received.is_of_other_region(local, instance);
        let is_confirmed = progress.last_published >= received.watermark;
        match self.compare(received) {
            found if found.standing == Standing::Restored => found,
            found if is_same_entry(own, received.checksum, is_same_region, is_confirmed) => found,
            _ => self.ahead(received),
        }
    }

    /// Records the conflict as a handshake does.
    fn ahead(&self, received: &Received) -> Comparison {
        let mut progress = Progress { loss: None, ..self.progress.clone() };
        progress.newest_incarnation = progress.newest_incarnation.max(received.incarnation);
        note_disagreement(&mut progress);
        conflict::note(&mut progress, received.watermark);
        Comparison { standing: Standing::Ahead, progress, is_settled: false }
    }
}

#[cfg(test)]
mod tests {
    use georepl_cursor::Loss;

    use super::*;

    fn at(incarnation: u64, position: &str) -> Option<Published> {
        Some(Published { incarnation, position: position.parse().unwrap() })
    }

    fn cursor() -> CursorState {
        let progress = Progress { incarnation: 2, last_published: at(2, "7:5"), ..<_>::default() };
        CursorState { progress, ..CursorState::default() }
    }

    fn received(incarnation: u64, watermark: Option<Published>) -> Received {
        Received { incarnation, watermark, ..Received::absent() }
    }

    #[test]
    fn incarnation_counts_before_the_position() {
        for (incarnation, watermark, standing, is_settled) in [
            (2, at(2, "7:5"), Standing::Intact, true),
            (2, at(2, "7:6"), Standing::Intact, false),
            (2, at(2, "7:4"), Standing::Lost, false),
            (1, at(1, "9:9"), Standing::Lost, false),
            (0, None, Standing::Lost, false),
            (3, at(2, "7:5"), Standing::Ahead, false),
        ] {
            let found = cursor().compare(&received(incarnation, watermark));
            assert_eq!((found.standing, found.is_settled), (standing, is_settled), "{watermark:?}");
            let loss = (standing == Standing::Lost).then_some(Loss { left: watermark });
            assert_eq!(found.progress.loss, loss);
        }
    }

    #[test]
    fn unconfirmed_entry_that_the_source_lacks_is_a_conflict_until_the_remote_agrees() {
        assert_eq!(cursor().entry_to_check(&received(2, at(2, "7:5"))), None);
        let later = Received { checksum: Some(crc32c::crc32c(b"m")), ..received(2, at(2, "7:9")) };
        assert_eq!(cursor().entry_to_check(&later), "7:9".parse().ok());
        for (own, standing) in [
            (Fetched::Entry("m".into()), Standing::Intact),
            (Fetched::Entry("other".into()), Standing::Ahead),
            (Fetched::Absent, Standing::Ahead),
        ] {
            let Comparison { standing: found, progress, .. } =
                cursor().compare_entry(&later, &own, 0);
            assert_eq!((found, has_conflict(&progress)), (standing, standing == Standing::Ahead));
            let agreed = CursorState { progress, ..cursor() }.compare(&received(2, at(2, "7:5")));
            assert!(!has_conflict(&agreed.progress));
        }
    }

    #[test]
    fn loss_ends_when_the_remote_has_its_data_again() {
        let progress = cursor().compare(&Received::absent()).progress;
        let found = CursorState { progress, ..cursor() }.compare(&received(2, at(2, "7:5")));
        assert_eq!((found.standing, found.progress.loss), (Standing::Intact, None));
        assert!(!found.is_settled);
    }

    #[test]
    fn remote_that_another_region_has_refilled_has_no_loss() {
        let mut refilled = Received::absent();
        refilled.history.as_mut().unwrap().log = 17;
        let found = cursor().compare(&refilled);
        assert_eq!((found.standing, found.progress), (Standing::Restored, cursor().progress));
    }
}
