//! A conflict: the remote knows a later state of the source than the source has.
//!
//! A conflict arises when the source is restored from a backup. Suppose that the backup has 100 entries, of which 50 were
//! acknowledged, and the remote has 110. A seek past entry 100 must record that the remote has the entries 51 to 100.
//! Otherwise the remote can lose them later, and still agree with the cursor.

use georepl_cursor::{Progress, Published};

use super::seeks::{covered_by, is_noted};
use crate::session::Incarnation;
use crate::source::Fetched;

/// The position of the remote's watermark follows, unless it has none. The value is the watermark's incarnation.
const CONFLICT: &str = "conflict/";

/// Whether the source's entry at the remote's watermark is the one that the remote has.
pub(crate) fn is_same_entry(
    own: &Fetched,
    checksum: Option<u32>,
    is_same_region: bool,
    is_confirmed: bool,
) -> bool {
    match own {
        Fetched::Entry(own) => checksum.is_none_or(|checksum| crc32c::crc32c(own) == checksum),
        // A region that replaced the lost one has other entries at the same positions.
        Fetched::Trimmed => is_same_region,
        // Only the cursor can still confirm that this entry was replicated.
        Fetched::Lost(_) => is_confirmed,
        Fetched::Absent => false,
    }
}

/// Whether the last contact with the remote has found a conflict, and no seek has resolved it.
pub fn has_conflict(progress: &Progress) -> bool {
    progress.newest_incarnation > progress.incarnation && stored(progress).is_some()
}

/// Records a conflict. A rejected handshake may not report the watermark, so `None` keeps the known one.
pub(crate) fn note(progress: &mut Progress, watermark: Option<Published>) {
    let watermark = watermark.or_else(|| stored(progress).flatten());
    clear(progress);
    let position = watermark.map_or_else(String::new, |last| last.position.to_string());
    let incarnation = watermark.map_or(0, |last| last.incarnation);
    progress.others.insert(format!("{CONFLICT}{position}"), incarnation.cast_signed());
}

pub(crate) fn clear(progress: &mut Progress) {
    progress.others.retain(|name, _| !name.starts_with(CONFLICT));
}

/// For the seek that starts `incarnation`. The remote counts as having confirmed the entries before that seek's
/// position, up to its watermark.
pub(crate) fn resolve(progress: &mut Progress, incarnation: Incarnation) {
    if let Some(watermark) = stored(progress).flatten()
        && is_noted(progress, incarnation)
    {
        let covered = covered_by(watermark, progress);
        let covered = covered.map(|position| Published { position, ..watermark });
        progress.last_published = progress.last_published.max(covered);
    }
    clear(progress);
}

/// The remote's watermark, if a conflict is stored.
fn stored(progress: &Progress) -> Option<Option<Published>> {
    progress.others.iter().find_map(|(name, incarnation)| {
        let position = name.strip_prefix(CONFLICT)?.parse().ok();
        let incarnation = incarnation.cast_unsigned();
        Some(position.map(|position| Published { incarnation, position }))
    })
}

#[cfg(test)]
mod tests {
    use georepl_cursor::{Position, StartAt};

    use super::*;
    use crate::change::Change;
    use crate::failback::seeks::note_seek;

    /// Later releases must read it.
    const STORED: &str = r#"{"conflict/7:9":1}"#;

    fn at(text: &str) -> Position {
        text.parse().unwrap()
    }

    fn published(position: &str) -> Option<Published> {
        Some(Published { incarnation: 1, position: at(position) })
    }

    fn restored() -> Progress {
        let stored = Progress::from_properties(serde_json::from_str(STORED).unwrap()).unwrap();
        let last_published = published("3:1");
        Progress { incarnation: 1, newest_incarnation: 2, last_published, ..stored }
    }

    #[test]
    fn records_keep_their_format() {
        let mut written = Progress::default();
        note(&mut written, published("7:9"));
        note(&mut written, None);
        assert_eq!(serde_json::to_string(&written.others).unwrap(), STORED);
        assert!(has_conflict(&restored()));
    }

    #[test]
    fn seek_confirms_the_entries_before_it_up_to_the_watermark() {
        for (previous, confirmed) in
            [(None, "3:1"), (Some("3:0"), "3:1"), (Some("3:4"), "3:4"), (Some("8:0"), "7:9")]
        {
            let mut progress = restored();
            note_seek(&mut progress, previous.map(at));
            Change::seek(StartAt::Latest, &progress).apply(&mut progress);
            assert_eq!(progress.last_published, published(confirmed), "{previous:?}");
            assert_eq!(stored(&progress), None);
        }
    }

    #[test]
    fn seek_whose_position_is_unknown_confirms_nothing() {
        let mut progress = restored();
        Change::seek(StartAt::Earliest, &progress).apply(&mut progress);
        assert_eq!(progress.last_published, published("3:1"));
    }
}
