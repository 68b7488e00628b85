//! Tells the copies of entries that the source has lost from the faults of a replication.
//!
//! A source that was restored from a backup, or whose topic was created again, reuses positions. The source then
//! replicates only in a new incarnation. A copy without an equal original therefore counts as trimmed at the source if
//! a rejoin has recorded it, or if an earlier incarnation has sent it. Each original still needs an equal copy.

use georepl_cursor::Progress;

use super::comparison::Strays;
use super::record::{Copied, Series};
use crate::failback::LostEntries;
use crate::failback::received::Received;

/// Each search for strays costs another pass.
const SEARCHES_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct LostCopies {
    recorded: Vec<LostEntries>,
    /// The source's current log ID.
    log: u64,
    /// The cursor's incarnation, if a seek has started it and no conflict is open.
    after_seek: Option<u64>,
    /// Whether a copy without an incarnation counts as one of an earlier incarnation.
    admits_unknown: bool,
    strays: Vec<(Series, Strays)>,
    searches: usize,
}

impl LostCopies {
    /// `received` is the remote's state for the cluster `local`, if the remote has reported it.
    pub(super) fn new(
        (local, log): (&str, u64),
        progress: &Progress,
        received: Option<&Received>,
        is_own_log: bool,
    ) -> Self {
        let recorded = match received.and_then(|received| received.history.as_ref()) {
            Some(theirs) => Vec::from_iter(theirs.lost.of(local).cloned()),
            None => Vec::from_iter(LostEntries::of(progress)),
        };
        let has_seek = progress.incarnation >= progress.newest_incarnation.max(log.max(1) + 1);
        Self {
            recorded,
            log,
            after_seek: has_seek.then_some(progress.incarnation),
            admits_unknown: is_own_log || LostEntries::are_noted(progress),
            ..Self::default()
        }
    }

    pub(super) fn include(&self, series: Series, copy: &Copied) -> bool {
        let (Series::Own(log) | Series::Relayed(log)) = series;
        self.recorded
            .iter()
            .any(|lost| lost.log == log && lost.include(copy.incarnation, copy.source))
            || self.strays.iter().any(|(of, strays)| *of == series && strays.include(copy))
    }

    /// Takes the strays of a pass. Returns whether some are lost copies, so that the pass has to be repeated.
    pub(super) fn add(&mut self, series: Series, strays: &[Strays]) -> bool {
        let (Series::Own(log) | Series::Relayed(log)) = series;
        let may_search = log == self.log && self.searches < SEARCHES_MAX;
        let Some(current) = self.after_seek.filter(|_| may_search) else { return false };
        let (known, admits_unknown) = (self.strays.len(), self.admits_unknown);
        let earlier = strays
            .iter()
            .filter(|run| run.incarnation.map_or(admits_unknown, |sent_in| sent_in < current));
        self.strays.extend(earlier.map(|run| (series, *run)));
        let has_found = self.strays.len() > known;
        self.searches += usize::from(has_found);
        has_found
    }
}
