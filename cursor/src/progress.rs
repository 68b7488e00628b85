//! What a replicator keeps with its cursor, so that it is written together with mark-delete.

use std::collections::{BTreeMap, BTreeSet};

use georepl_storage::{EntryId, LedgerId};

use crate::position::{Place, Position};

/// The limit for a cursor's quarantined and discarded entries. Each adds about 40 bytes to every snapshot.
pub const KEPT_MAX: usize = 1_000;

/// The replicator state that a cursor stores with its mark-delete position. The cursor does not
/// interpret it, but the topic retains the quarantined entries and those that the remote has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The incarnation. It rises when earlier positions are sent again on purpose, and is 0 before
    /// the first send.
    pub incarnation: u64,
    /// The revision within the incarnation. It rises when an entry is skipped or sent out of order,
    /// before any later entry is sent. If a remote knows a higher revision, this state is outdated.
    pub revision: u64,
    /// The last position that the remote is known to have. In the current incarnation it is at or
    /// before the mark-delete position. Until that incarnation has published an entry, it is from
    /// an earlier one, whose entries the remote also has.
    pub last_published: Option<Published>,
    /// Set if the remote has lost published entries and no operator has acted on that yet.
    pub loss: Option<Loss>,
    /// The quarantined entries, which were skipped although the remote does not have them. The
    /// topic retains them.
    pub kept: BTreeMap<Position, Kept>,
    /// The entries that were discarded before they were acknowledged. They are never sent, and are
    /// removed once the mark-delete position has passed them.
    pub discarded: BTreeSet<Position>,
    /// A session owner number that this cursor's sessions must exceed, or 0. It is set if the
    /// source was restored from a backup and the remote knows a later owner.
    pub sessions_after: u64,
    /// The number that the next incarnation must exceed. It is above the current incarnation if
    /// that one cannot continue, because a remote has reported this number or because of what a
    /// remote has in the current one.
    pub newest_incarnation: u64,
    /// Other programs' cursor properties, which are kept unchanged.
    pub others: BTreeMap<String, i64>,
}

/// A position that a remote has, with the incarnation in which it was sent. The remote stores a
/// later incarnation's entries after those of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Published {
    /// The incarnation.
    pub incarnation: u64,
    /// The position.
    pub position: Position,
}

/// A data loss at a remote, as of the last handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Loss {
    /// The last position that the remote still had.
    pub left: Option<Published>,
}

/// The state of a quarantined entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kept {
    /// It waits for an operator to release or discard it.
    Quarantined,
    /// It is released, and is sent before any other entry.
    Released,
    /// A new incarnation has started for it. It may have been sent, and no other entry has.
    Sending,
    /// It is quarantined, but the remote may have it: it was being sent when a later incarnation
    /// started.
    InDoubt,
}

impl Kept {
    /// Whether the entry is released or being sent.
    pub const fn is_released(self) -> bool {
        matches!(self, Self::Released | Self::Sending)
    }
}

/// A stored cursor property with an invalid name or value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid mark-delete property {name} = {value}")]
pub struct InvalidProperty {
    name: String,
    value: i64,
}

const PREFIX: &str = "georepl.";
const INCARNATION: &str = "incarnation";
const REVISION: &str = "revision";
const PUBLISHED_LEDGER: &str = "published.ledger";
const PUBLISHED_ENTRY: &str = "published.entry";
/// Only where it is not the current one.
const PUBLISHED_INCARNATION: &str = "published.incarnation";
/// Behind `@` the position, if anything is left; the value is its incarnation.
const LEFT: &str = "left";
/// Behind `@` the position; the value says what is to become of it.
const KEPT: &str = "kept";
const SESSIONS_AFTER: &str = "sessions.after";
const NEWEST_INCARNATION: &str = "incarnation.newest";
const QUARANTINED: u64 = 1;
const RELEASED: u64 = 2;
const DISCARDED: u64 = 3;
const SENDING: u64 = 4;
const IN_DOUBT: u64 = 5;

impl Progress {
    /// The number of quarantined and discarded entries.
    pub fn noted(&self) -> usize {
        self.kept.len() + self.discarded.len()
    }

    /// The last position that the remote is known to have in the current incarnation.
    pub fn published(&self) -> Option<Position> {
        let current = |last: &Published| last.incarnation == self.incarnation;
        self.last_published.filter(current).map(|last| last.position)
    }

    /// Records that the remote has an entry, in the current incarnation.
    pub fn note_published(&mut self, position: Position) {
        let published = Published { incarnation: self.incarnation, position };
        self.last_published = self.last_published.max(Some(published));
    }

    /// Where the acknowledged entries start that the remote lacks. The topic retains them.
    pub(crate) fn first_lacking(&self) -> Option<Place> {
        let lost = self.loss.map(|Loss { left }| match left {
            // Only the remote's last entry shows where the lost ones start.
            Some(left) if left.incarnation == self.incarnation => Place::before(left.position),
            // A later incarnation may have started anywhere.
            _ => Place { ledger: LedgerId(0), entries: 0 },
        });
        self.kept.keys().next().copied().map(Place::before).into_iter().chain(lost).min()
    }

    /// Whether a released entry waits to be sent.
    pub fn releases(&self) -> bool {
        self.kept.values().any(|kept| kept.is_released())
    }

    /// The released entry for which the incarnation started, unless it is known to have arrived.
    pub fn sending(&self) -> Option<Position> {
        let mut kept = self.kept.iter();
        kept.find(|(_, kept)| **kept == Kept::Sending).map(|(position, _)| *position)
    }

    /// Removes the leading discarded entries for which `is_past` is true. Call it with a test
    /// against the mark-delete position, because those entries are not delivered again.
    pub fn forget_discarded(&mut self, is_past: impl Fn(Position) -> bool) {
        while self.discarded.first().is_some_and(|first| is_past(*first)) {
            self.discarded.pop_first();
        }
    }

    /// Encodes the state as cursor properties.
    pub fn to_properties(&self) -> BTreeMap<String, i64> {
        let mut properties = self.others.clone();
        let mut set = |name: String, value: u64| {
            let value = i64::try_from(value).expect("ids and counts stay below 2^63");
            properties.insert(format!("{PREFIX}{name}"), value);
        };
        if self.incarnation > 0 {
            set(INCARNATION.into(), self.incarnation);
        }
        if self.revision > 0 {
            set(REVISION.into(), self.revision);
        }
        if let Some(Published { incarnation, position }) = self.last_published {
            set(PUBLISHED_LEDGER.into(), position.ledger.get());
            set(PUBLISHED_ENTRY.into(), position.entry.get());
            if incarnation != self.incarnation {
                set(PUBLISHED_INCARNATION.into(), incarnation);
            }
        }
        match self.loss {
            None => {}
            Some(Loss { left: None }) => set(LEFT.into(), 0),
            Some(Loss { left: Some(Published { incarnation, position }) }) => {
                set(format!("{LEFT}@{position}"), incarnation);
            }
        }
        if self.sessions_after > 0 {
            set(SESSIONS_AFTER.into(), self.sessions_after);
        }
        if self.newest_incarnation > 0 {
            set(NEWEST_INCARNATION.into(), self.newest_incarnation);
        }
        for (at, kept) in &self.kept {
            let kept = match kept {
                Kept::Quarantined => QUARANTINED,
                Kept::Released => RELEASED,
                Kept::Sending => SENDING,
                Kept::InDoubt => IN_DOUBT,
            };
            set(format!("{KEPT}@{at}"), kept);
        }
        for at in &self.discarded {
            set(format!("{KEPT}@{at}"), DISCARDED);
        }
        properties
    }

    /// Decodes the state from cursor properties.
    ///
    /// # Errors
    /// A georepl property is invalid, or unknown to this version. Ignoring it could lose an entry.
    pub fn from_properties(properties: BTreeMap<String, i64>) -> Result<Self, InvalidProperty> {
        let mut progress = Self::default();
        let (mut ledger, mut entry, mut published_in) = (None, None, None);
        for (name, value) in properties {
            let invalid = || InvalidProperty { name: name.clone(), value };
            let Some(ours) = name.strip_prefix(PREFIX) else {
                progress.others.insert(name, value);
                continue;
            };
            let number = u64::try_from(value).map_err(|_| invalid())?;
            let (kind, at) = ours.split_once('@').unwrap_or((ours, ""));
            if ours.contains('@') && ![LEFT, KEPT].contains(&kind) {
                return Err(invalid());
            }
            // Spelt otherwise it would be a second property of the same entry, and one of the two would be lost.
            let is_spelt_so = |position: &Position| position.to_string() == at;
            let position = || at.parse().ok().filter(is_spelt_so).ok_or_else(invalid);
            let kept = &mut progress.kept;
            match (kind, number) {
                (INCARNATION, _) => progress.incarnation = number,
                (REVISION, _) => progress.revision = number,
                (SESSIONS_AFTER, _) => progress.sessions_after = number,
                (NEWEST_INCARNATION, _) => progress.newest_incarnation = number,
                (PUBLISHED_LEDGER, _) => ledger = Some(LedgerId(number)),
                (PUBLISHED_ENTRY, _) => entry = Some(EntryId(number)),
                (PUBLISHED_INCARNATION, _) => published_in = Some(number),
                (LEFT, 0) if at.is_empty() => progress.loss = Some(Loss { left: None }),
                (LEFT, incarnation) => {
                    let left = Some(Published { incarnation, position: position()? });
                    progress.loss = Some(Loss { left });
                }
                (KEPT, QUARANTINED) => drop(kept.insert(position()?, Kept::Quarantined)),
                (KEPT, RELEASED) => drop(kept.insert(position()?, Kept::Released)),
                (KEPT, SENDING) => drop(kept.insert(position()?, Kept::Sending)),
                (KEPT, IN_DOUBT) => drop(kept.insert(position()?, Kept::InDoubt)),
                (KEPT, DISCARDED) => drop(progress.discarded.insert(position()?)),
                _ => return Err(invalid()),
            }
        }
        // Half a position is as good as none, and would only be written by somebody else.
        let position = ledger.zip(entry).map(|(l, e)| Position::new(l, e));
        let incarnation = published_in.unwrap_or(progress.incarnation);
        progress.last_published = position.map(|position| Published { incarnation, position });
        Ok(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Position {
        text.parse().unwrap()
    }

    #[test]
    fn properties_give_back_what_was_stored_and_what_others_stored() {
        let progress = Progress {
            incarnation: 3,
            revision: 2,
            last_published: Some(Published { incarnation: 3, position: at("7:41") }),
            loss: None,
            kept: [
                (at("7:2"), Kept::Quarantined),
                (at("5:9"), Kept::Released),
                (at("5:3"), Kept::Sending),
                (at("5:2"), Kept::InDoubt),
            ]
            .into(),
            discarded: [at("7:1"), at("7:4")].into(),
            sessions_after: 17,
            newest_incarnation: 4,
            others: BTreeMap::from([("pulsar.dedup.a".into(), -4)]),
        };
        let properties = progress.to_properties();
        assert_eq!(properties["georepl.kept@7:2"], 1);
        assert_eq!(properties["pulsar.dedup.a"], -4);
        assert_eq!(Progress::from_properties(properties), Ok(progress));
        assert!(Progress::default().to_properties().is_empty());
    }

    #[test]
    fn what_is_published_is_known_with_its_incarnation_and_so_is_what_is_left_of_it() {
        let published = |incarnation, text| Published { incarnation, position: at(text) };
        let left = [None, Some(published(2, "7:4")), Some(published(3, "7:4"))];
        let losses = left.map(|left| Some(Loss { left }));
        let earlier = published(2, "9:41");
        for last_published in [None, Some(earlier), Some(published(3, "7:41"))] {
            for loss in losses.into_iter().chain([None]) {
                let progress =
                    Progress { incarnation: 3, last_published, loss, ..Progress::default() };
                assert_eq!(Progress::from_properties(progress.to_properties()), Ok(progress));
            }
        }
        let mut progress =
            Progress { incarnation: 3, last_published: Some(earlier), ..Progress::default() };
        // A record that names no incarnation is of the current one.
        let mut properties = progress.to_properties();
        properties.remove("georepl.published.incarnation");
        let read = Progress::from_properties(properties).unwrap();
        assert_eq!(read.published(), Some(at("9:41")));
        assert_eq!(progress.published(), None);
        progress.note_published(at("7:3"));
        assert_eq!(progress.published(), Some(at("7:3")));
        progress.note_published(at("7:2"));
        assert_eq!(progress.published(), Some(at("7:3")));
    }

    #[test]
    fn what_was_given_up_is_forgotten_when_mark_delete_is_past_it_and_not_before() {
        let mut progress =
            Progress { discarded: [at("7:1"), at("7:4")].into(), ..Progress::default() };
        let past = |mark_delete: &'static str| move |place: Position| place <= at(mark_delete);
        let table = [("7:0", vec!["7:1", "7:4"]), ("7:1", vec!["7:4"]), ("8:0", vec![])];
        for (mark_delete, left) in table {
            progress.forget_discarded(past(mark_delete));
            assert_eq!(progress.discarded, left.into_iter().map(at).collect(), "{mark_delete}");
        }
    }

    #[test]
    fn properties_of_ours_that_are_not_understood_are_refused_by_name() {
        let bad = [
            ("georepl.later", 1),
            ("georepl.incarnation", -1),
            ("georepl.incarnation@1:1", 1),
            ("georepl.kept@x", 1),
            ("georepl.kept@01:1", 1),
            ("georepl.kept@1:+1", 3),
            ("georepl.kept@1:1", 9),
            ("georepl.left@x", 1),
            ("georepl.left", 1),
        ];
        for (name, value) in bad {
            let error = Progress::from_properties([(name.to_owned(), value)].into()).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}
