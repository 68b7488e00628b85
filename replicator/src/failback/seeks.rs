//! Where a cursor's incarnations have started.
//!
//! A remote whose watermark has an earlier incarnation has lost all later ones. Those may have sent
//! lower positions: after a seek back, a release, or a restore of the source, which reuses ledger IDs.

use georepl_cursor::{Position, Progress, Published};

use crate::change::next_incarnation;
use crate::session::Incarnation;

/// The last entry before the start follows, unless there is none. The value is the incarnation.
const PREFIX: &str = "seek.after/";
/// Further seeks merge the oldest two, which can only repeat entries.
const SEEKS_MAX: usize = 16;

/// Records that the next incarnation sends entries after `previous`. Store it before that starts.
pub fn note_seek(progress: &mut Progress, previous: Option<Position>) {
    let mut seeks = Vec::from_iter(seeks(progress).filter(|seek| seek.0 < previous));
    seeks.sort_unstable();
    seeks.push((previous, next_incarnation(progress).0));
    if seeks.len() > SEEKS_MAX {
        seeks[0].1 = seeks.remove(1).1;
    }
    progress.others.retain(|name, _| !name.starts_with(PREFIX));
    for (previous, incarnation) in seeks {
        let previous = previous.map_or_else(String::new, |it| it.to_string());
        progress.others.insert(format!("{PREFIX}{previous}"), incarnation.cast_signed());
    }
}

/// The entry up to which a remote with this watermark has everything that was ever sent to it.
pub(super) fn covered_by(watermark: Published, progress: &Progress) -> Option<Position> {
    // Incarnation 0 is a restore, whose entries no seek has sent.
    let lost = seeks(progress).filter(|seek| (1..seek.1).contains(&watermark.incarnation));
    lost.map(|seek| seek.0).chain([Some(watermark.position)]).min()?
}

/// Whether [`note_seek`] has recorded where this incarnation starts.
pub(super) fn is_noted(progress: &Progress, incarnation: Incarnation) -> bool {
    seeks(progress).any(|seek| seek.1 == incarnation.0)
}

fn seeks(progress: &Progress) -> impl Iterator<Item = (Option<Position>, u64)> {
    progress.others.iter().filter_map(|(name, incarnation)| {
        Some((name.strip_prefix(PREFIX)?.parse().ok(), incarnation.cast_unsigned()))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(entry: u64) -> Position {
        format!("7:{entry}").parse().unwrap()
    }

    #[test]
    fn stored_seeks_limit_only_the_watermarks_of_earlier_incarnations() {
        let stored = serde_json::from_str(r#"{"seek.after/":2,"seek.after/7:3":4}"#).unwrap();
        let progress = Progress::from_properties(stored).unwrap();
        let covered =
            |incarnation| covered_by(Published { incarnation, position: at(9) }, &progress);
        assert_eq!([0, 1, 3, 4].map(covered), [Some(at(9)), None, Some(at(3)), Some(at(9))]);
    }

    proptest! {
        #[test]
        fn no_later_seek_is_forgotten(
            mut entries in prop::collection::vec(0..99_u64, 1..40),
            ascends: bool,
        ) {
            if ascends {
                entries.sort_unstable();
            }
            let mut progress = Progress::default();
            for entry in &entries {
                progress.incarnation += 1;
                note_seek(&mut progress, Some(at(*entry)));
            }
            prop_assert!(progress.others.len() <= SEEKS_MAX);
            for (index, incarnation) in (0..entries.len()).zip(1..) {
                let exact = entries[index..].iter().copied().min().map(at);
                let found = covered_by(Published { incarnation, position: at(99) }, &progress);
                prop_assert!(found == exact || (found < exact && entries.len() > SEEKS_MAX));
            }
        }
    }
}
