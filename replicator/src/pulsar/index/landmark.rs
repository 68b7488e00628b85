//! Shows how far back a read-back has to search. It has no I/O.

use bytes::Bytes;
use georepl_cursor::{Place, Position};

use crate::message::{Facts, Frame};
use crate::verify::{Digest, Provenance};

/// An entry of the remote that the source has a copy of. The remote had it before the source stored any
/// later entry, so the copies of those follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Landmark {
    /// At the source.
    pub(crate) echo: Position,
    /// At the remote.
    pub(crate) original: Position,
    pub(crate) checksum: u32,
}

/// Finds the last echo before the first entry that a cursor may still have to send.
#[derive(Default)]
pub(crate) struct LandmarkFinder {
    /// The last entry that was read, and that may be no echo.
    unknown: Option<Position>,
}

impl Landmark {
    /// A rebuilt cluster reuses ledger IDs, so the position alone proves nothing.
    pub(crate) fn is_original(&self, at: Position, entry: &Bytes) -> bool {
        at == self.original && inspect(entry, |facts| Some(checksum(facts))) == Some(self.checksum)
    }
}

impl LandmarkFinder {
    /// Takes the cursor's next entries. Returns a newer landmark, if they have one.
    pub(crate) fn find(
        &mut self,
        entries: &[(Position, Bytes)],
        acknowledged: Place,
        remote: &str,
    ) -> Option<Landmark> {
        let last = entries.last()?.0;
        let original = |facts: &Facts<'_>| Provenance::of(facts, remote).sent_from();
        let echoes = match self.unknown {
            Some(entry) if Place::after(entry) > acknowledged => 0,
            _ => entries.iter().take_while(|(_, entry)| inspect(entry, original).is_some()).count(),
        };
        self.unknown = (echoes < entries.len()).then_some(last);
        let (echo, entry) = entries[..echoes].last()?;
        inspect(entry, |facts| {
            Some(Landmark { echo: *echo, original: original(facts)?, checksum: checksum(facts) })
        })
    }
}

fn inspect<T>(entry: &Bytes, read: impl Fn(&Facts<'_>) -> Option<T>) -> Option<T> {
    read(&Frame::parse(entry.clone()).ok()?.facts().ok()?)
}

fn checksum(facts: &Facts<'_>) -> u32 {
    crc32c::crc32c(&Digest::of(facts).0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{MessageMetadata, Splicer, compose};

    fn at(ledger: u64, entry: u64) -> Position {
        format!("{ledger}:{entry}").parse().unwrap()
    }

    fn message(number: u64) -> Bytes {
        compose(&MessageMetadata::default(), number.to_string().as_bytes())
    }

    /// The source's entry with this number. `sender` has it in its ledger 3.
    fn copy(number: u64, sender: &str) -> (Position, Bytes) {
        let frame = Frame::parse(message(number)).unwrap();
        let sent = Splicer::new(sender).splice(&frame.facts().unwrap(), at(3, number));
        (at(8, number), [sent.head, sent.payload].concat().into())
    }

    #[test]
    fn landmark_precedes_every_entry_that_may_be_sent() {
        let mut finder = LandmarkFinder::default();
        let mut find = |entries: &[(Position, Bytes)], acknowledged| {
            finder.find(entries, Place::before(at(8, acknowledged)), "west").map(|it| it.echo)
        };
        assert_eq!(find(&[copy(0, "west"), copy(1, "west")], 0), Some(at(8, 1)));
        let own = (at(8, 3), message(3));
        assert_eq!(find(&[copy(2, "west"), own, copy(4, "west")], 0), Some(at(8, 2)));
        assert_eq!(find(&[copy(5, "west")], 3), None);
        assert_eq!(find(&[copy(6, "west")], 6), Some(at(8, 6)));
        assert_eq!(find(&[copy(7, "north"), copy(8, "west")], 7), None);
    }

    #[test]
    fn original_has_the_position_and_the_content() {
        let found =
            LandmarkFinder::default().find(&[copy(1, "west")], Place::before(at(8, 0)), "west");
        let is_original =
            |entry, number| found.unwrap().is_original(at(3, entry), &message(number));
        assert_eq!([is_original(1, 1), is_original(1, 2), is_original(2, 1)], [true, false, false]);
    }
}
