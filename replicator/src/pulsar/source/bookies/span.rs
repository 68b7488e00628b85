//! Decides how many entries a read from the bookies gets. It does no I/O.
//!
//! BookKeeper reads by entry ID, and sizes vary within a ledger. Each entry stores the ledger's length
//! up to it, so reading one entry measures all entries before it.

use crate::pulsar::client::admin::ClosedLedger;

pub(super) const READ_BYTES: u64 = 1 << 20;
const READ_ENTRIES: u64 = 1_000;
/// A span has at most the bytes of this many reads, so no read is larger.
pub(super) const SPAN_READS: u64 = 16;

/// Consecutive entries of a ledger, whose total size is known.
#[derive(Clone, Copy)]
pub(super) struct Span {
    /// The entry after it.
    pub(super) end: u64,
    /// The bytes of the ledger before `end`.
    offset: u64,
    pub(super) average: u64,
}

impl Span {
    /// An empty one, with the average of the rest of the ledger.
    pub(super) fn before(listed: &ClosedLedger, end: u64, offset: u64) -> Self {
        let entries = listed.end.entries.saturating_sub(end).max(1);
        Self { end, offset, average: (listed.bytes.saturating_sub(offset) / entries).max(1) }
    }

    /// The rest of the ledger, if each of its reads has one entry. A measurement would read it twice.
    pub(super) fn unmeasured_rest(self, listed: &ClosedLedger) -> Option<Self> {
        let average = Self::before(listed, self.end, self.offset).average;
        (average >= READ_BYTES).then_some(Self {
            end: listed.end.entries,
            offset: listed.bytes,
            average,
        })
    }

    /// The entry at which to measure the next span first.
    pub(super) fn next_end(self, listed: &ClosedLedger, read_bytes: u64) -> u64 {
        let fitting = bytes_max(read_bytes) / 2 / self.average;
        self.end + fitting.clamp(1, listed.end.entries - self.end)
    }

    /// The next span, or an earlier entry to measure at if it is too large.
    pub(super) fn next(self, end: u64, offset: u64, read_bytes: u64) -> Result<Self, u64> {
        let (count, bytes) = (end - self.end, offset.saturating_sub(self.offset));
        match count == 1 || bytes <= bytes_max(read_bytes) {
            true => Ok(Self { end, offset, average: (bytes / count).max(1) }),
            false => Err(self.end + count / 2),
        }
    }

    /// The length of the read that starts at `first`.
    pub(super) fn read_entries(self, first: u64, read_bytes: u64) -> u64 {
        (read_bytes / self.average).clamp(1, READ_ENTRIES).min(self.end - first)
    }
}

fn bytes_max(read_bytes: u64) -> u64 {
    READ_BYTES.max(SPAN_READS * read_bytes)
}

#[cfg(test)]
mod tests {
    use georepl_cursor::Place;
    use georepl_storage::LedgerId;

    use super::*;

    #[test]
    fn only_the_rest_of_a_ledger_decides_whether_it_is_measured() {
        // 500 entries of 5 MiB, and then 1,000 that have 40 MiB together.
        let end = Place { ledger: LedgerId(1), entries: 1_500 };
        let listed = ClosedLedger { end, bytes: 2_540 << 20, is_offloaded: false };
        let whole = Span::before(&listed, 0, 0).unmeasured_rest(&listed).unwrap();
        assert_eq!((whole.end, whole.read_entries(700, READ_BYTES)), (1_500, 1));

        let start = Span::before(&listed, 500, 2_500 << 20);
        assert!(start.unmeasured_rest(&listed).is_none());
        assert_eq!(start.next_end(&listed, READ_BYTES), 700);
        assert_eq!(start.next(700, 2_517 << 20, READ_BYTES).err(), Some(600));
        let span = start.next(600, 2_510 << 20, READ_BYTES).unwrap();
        assert_eq!([500, 597].map(|first| span.read_entries(first, READ_BYTES)), [10, 3]);
    }
}
