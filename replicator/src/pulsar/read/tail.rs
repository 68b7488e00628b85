//! Caches the last entries of a scan, so that reading them again needs no new reader.

use futures::{StreamExt, stream};
use georepl_cursor::{Place, Position};

use crate::message::Frame;
use crate::verify::{Item, Scan, Stored};

const BYTES_MAX: usize = 2 << 20;

/// Consecutive entries of one ledger.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub struct Tail {
    entries: Vec<Stored>,
    bytes: usize,
}

impl Tail {
    /// It starts again after a hole, or if it would grow too large.
    pub(crate) fn push(&mut self, at: Position, entry: &Frame) {
        let entry = entry.bytes();
        if self.last().map(Place::after) != Some(Place::before(at))
            || self.bytes + entry.len() > BYTES_MAX
        {
            *self = Self::default();
        }
        self.bytes += entry.len();
        self.entries.push((at, entry.clone()));
    }

    pub(crate) fn last(&self) -> Option<Position> {
        self.entries.last().map(|(at, _)| *at)
    }

    /// `None` unless it has every entry from this place up to its end.
    pub(crate) fn scan_from(&self, from: Place) -> Option<Scan<Stored>> {
        let first = self.entries.iter().position(|(at, _)| Place::before(*at) == from)?;
        let entries = self.entries[first..].iter().cloned().map(Item::Entry).collect();
        Some(stream::iter([Ok(entries)]).boxed())
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;
    use crate::message::{MessageMetadata, compose};

    #[tokio::test]
    async fn tail_serves_only_a_place_after_its_last_hole_and_within_its_size() {
        for (bytes, pushed, from, expected) in [
            (1, ["3:4", "3:5", "3:6"], "3:4", Some(3)),
            (1, ["3:4", "3:5", "3:6"], "3:6", Some(1)),
            (1, ["3:4", "3:5", "3:6"], "3:3", None),
            (1, ["3:4", "3:6", "3:7"], "3:4", None),
            (1, ["3:4", "5:0", "5:1"], "3:4", None),
            (1, ["3:4", "5:0", "5:1"], "5:0", Some(2)),
            (BYTES_MAX / 3, ["3:4", "3:5", "3:6"], "3:4", None),
        ] {
            let frame =
                Frame::parse(compose(&MessageMetadata::default(), &vec![0; bytes])).unwrap();
            let mut tail = Tail::default();
            pushed.iter().for_each(|at| tail.push(at.parse().unwrap(), &frame));
            let found = match tail.scan_from(Place::before(from.parse().unwrap())) {
                Some(scan) => Some(scan.try_concat().await.unwrap().len()),
                None => None,
            };
            assert_eq!(found, expected, "{pushed:?} from {from}");
        }
    }
}
