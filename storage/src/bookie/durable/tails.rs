//! Tails: extents that make a small add durable with one sync.
//!
//! A tail is overwritten with [`FILLER`] and synced before the index refers to it. Entries are then appended as frames,
//! and the index commits their locations without a sync. The `tails` table has the part of each tail that an opening
//! must replay.
//!
//! A frame consists of cells of 32 bytes, which never cross a sector: a header cell, then the entry, padded with zeros.
//!
//! | Bytes | Header field, big-endian |
//! |---|---|
//! | 8 | Entry ID |
//! | 8 | Length of the entry |
//! | 8 | Number of the entry's cells that happen to equal the filler |
//! | 4 | Zero |
//! | 4 | Checksum of the ledger ID, the frame's offset and the three numbers |
//!
//! A power loss leaves each sector either written or unchanged, so a torn frame has filler where it should have data.
//! Damage produces other bytes:
//!
//! | Replay finds | Meaning | Result |
//! |---|---|---|
//! | Filler for a header, or more filler cells than the header says | The sync never completed | The tail ends here. |
//! | A valid header and no extra filler | The entry may be acknowledged | It is indexed, even if its bytes are damaged. |
//! | An invalid header before filler | Damage to unused space | The tail ends here. |
//! | Any other invalid header | Damage hides unknown entries | The ledger is in limbo on this bookie. |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::entry_file::Space;
use super::extents::BLOCK_BYTES;
use super::layout::checksum;
use super::locations::Location;
use crate::disk::CompanionFile;
use crate::entry::Entry;
use crate::id::{EntryId, LedgerId};

/// The start and end of what to replay, by ledger ID.
const TAILS: TableDefinition<'_, u64, (u64, u64)> = TableDefinition::new("tails");

const CELL_BYTES: usize = 32;
/// Neither zeros nor ones, which failing disks return.
pub(super) const FILLER: &[u8; CELL_BYTES] = b"-- georepl: not written yet --\r\n";

/// A ledger's first tail is one block, and each further one doubles up to this.
const TAIL_BYTES_MAX: u64 = 256 << 10;

/// Bounds the replay, and the memory that redb keeps for commits without a sync.
const REPLAYABLE_COMMITS_MAX: u32 = 256;

#[derive(Debug)]
struct Tail {
    unused: Range<u64>,
    bytes: u64,
}

/// The tails in use. The table is behind them until the next commit that syncs the index.
#[derive(Debug, Default)]
pub(super) struct Tails {
    tails: BTreeMap<LedgerId, Tail>,
    /// The checksum of each row of the table.
    rows: BTreeMap<LedgerId, u32>,
    digest: u32,
    /// Ledgers whose row is outdated.
    changed: BTreeSet<LedgerId>,
    replayable_commits: u32,
}

impl Tails {
    /// Reads the table. A damaged one is an error, because a lost row would hide acknowledged entries.
    pub(super) fn stored(
        index: &WriteTransaction,
        digest: u32,
    ) -> Result<Vec<(LedgerId, Range<u64>)>, redb::Error> {
        let (mut tails, mut found) = (Vec::new(), 0_u32);
        for row in index.open_table(TAILS)?.iter()? {
            let (ledger, unread) = row?;
            let (ledger, (start, end)) = (ledger.value(), unread.value());
            found = found.wrapping_add(checksum([ledger, start, end]));
            tails.push((LedgerId(ledger), start..end));
        }
        if found != digest {
            return Err(redb::Error::Corrupted("its list of tails is invalid".into()));
        }
        Ok(tails)
    }

    pub(super) const fn digest(&self) -> u32 {
        self.digest
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tails.is_empty()
    }

    /// Counts a commit that only appended frames. Returns whether it may skip the sync of the index.
    pub(super) const fn may_defer(&mut self) -> bool {
        self.replayable_commits += 1;
        self.replayable_commits <= REPLAYABLE_COMMITS_MAX
    }

    pub(super) fn close(&mut self, ledger: LedgerId) {
        if self.tails.remove(&ledger).is_some() {
            self.changed.insert(ledger);
        }
    }

    pub(super) fn clear(&mut self, index: &WriteTransaction) -> Result<(), redb::Error> {
        *self = Self::default();
        index.delete_table(TAILS)?;
        index.open_table(TAILS)?;
        Ok(())
    }

    /// Brings the table up to date.
    pub(super) fn store(&mut self, index: &WriteTransaction) -> Result<(), redb::Error> {
        self.replayable_commits = 0;
        if self.changed.is_empty() {
            return Ok(());
        }
        let mut table = index.open_table(TAILS)?;
        while let Some(ledger) = self.changed.pop_first() {
            self.digest = self.digest.wrapping_sub(self.rows.remove(&ledger).unwrap_or(0));
            let Some(Tail { unused, .. }) = self.tails.get(&ledger) else {
                table.remove(ledger.get())?;
                continue;
            };
            table.insert(ledger.get(), (unused.start, unused.end))?;
            let row = checksum([ledger.get(), unused.start, unused.end]);
            self.rows.insert(ledger, row);
            self.digest = self.digest.wrapping_add(row);
        }
        Ok(())
    }
}

impl Space {
    /// Whether the ledger's tail has space for the entry.
    pub(super) fn tail_fits(&self, ledger: LedgerId, entry: &Entry) -> bool {
        let unused = self.tails.tails.get(&ledger).map(|tail| &tail.unused);
        unused.is_some_and(|unused| unused.start + frame_bytes(entry.size_bytes()) <= unused.end)
    }

    /// Gives the ledger a new tail for at least these entries. The commit must sync the index.
    pub(super) fn open_tail(
        &mut self,
        index: &WriteTransaction,
        file: &CompanionFile,
        ledger: LedgerId,
        entries: &[&Entry],
    ) -> Result<(), redb::Error> {
        let needed: u64 = entries.iter().map(|entry| frame_bytes(entry.size_bytes())).sum();
        let doubled = self.tails.tails.get(&ledger).map_or(BLOCK_BYTES, |tail| 2 * tail.bytes);
        let unused =
            self.free.assign(index, file, ledger, doubled.min(TAIL_BYTES_MAX).max(needed))?;
        let bytes = unused.end - unused.start;
        // Block by block, so that the page cache does not use larger pages, which each sync would write whole.
        let block = FILLER.repeat(BLOCK_BYTES as usize / CELL_BYTES);
        for offset in unused.clone().step_by(block.len()) {
            file.write(offset, &block)?;
        }
        self.tails.tails.insert(ledger, Tail { unused, bytes });
        Ok(())
    }

    /// Appends an entry that [fits](Self::tail_fits).
    pub(super) fn append_frame(
        &mut self,
        file: &CompanionFile,
        ledger: LedgerId,
        entry: &Entry,
    ) -> io::Result<Location> {
        let tail = self.tails.tails.get_mut(&ledger).expect("the entry fits");
        let (offset, bytes) = (tail.unused.start, entry.size_bytes());
        let mut frame = Vec::with_capacity(frame_bytes(bytes) as usize);
        frame.resize(CELL_BYTES, 0);
        entry.append_to(&mut frame);
        frame.resize(frame_bytes(bytes) as usize, 0);
        let fields = [entry.entry().get(), bytes as u64, filler_cells(&frame)];
        frame[..CELL_BYTES].copy_from_slice(&header(ledger, offset, fields));
        self.output.put(file, offset, &frame)?;
        tail.unused.start += frame.len() as u64;
        self.tails.changed.insert(ledger);
        Ok(Location { offset: offset + CELL_BYTES as u64, bytes: bytes as u32 })
    }
}

/// The frames of a tail that the index may lack.
pub(super) struct Replay {
    pub(super) entries: Vec<(EntryId, Location)>,
    /// False if damage may hide more.
    pub(super) is_complete: bool,
}

/// Reads the frames in `unread`. The caller must sync the file if there are any.
pub(super) fn replay(
    file: &CompanionFile,
    ledger: LedgerId,
    unread: Range<u64>,
) -> io::Result<Replay> {
    let mut replay = Replay { entries: Vec::new(), is_complete: true };
    if unread.is_empty() || file.read(unread.start, CELL_BYTES)? == FILLER {
        return Ok(replay);
    }
    let bytes = file.read(unread.start, (unread.end - unread.start) as usize)?;
    let mut at = 0;
    while let Some(cell) = bytes[at..].first_chunk().filter(|cell| *cell != FILLER) {
        let offset = unread.start + at as u64;
        let Some([entry, length, fillers]) = parse_header(ledger, offset, *cell) else {
            // An acknowledged frame would continue with its entry's own header.
            let next = bytes[at + CELL_BYTES..].first_chunk();
            replay.is_complete = next.is_none_or(|next| next == FILLER);
            break;
        };
        let Some(frame) = bytes[at..].get(..frame_bytes(length as usize) as usize) else {
            replay.is_complete = false;
            break;
        };
        if filler_cells(frame) > fillers {
            break;
        }
        let location = Location { offset: offset + CELL_BYTES as u64, bytes: length as u32 };
        replay.entries.push((EntryId(entry), location));
        at += frame.len();
    }
    // After a failed sync, the page cache may show frames that are not on disk.
    file.write(unread.start, &bytes[..at])?;
    Ok(replay)
}

const fn frame_bytes(entry_bytes: usize) -> u64 {
    (CELL_BYTES + entry_bytes.next_multiple_of(CELL_BYTES)) as u64
}

fn filler_cells(frame: &[u8]) -> u64 {
    frame.as_chunks().0.iter().filter(|cell| *cell == FILLER).count() as u64
}

/// The three numbers of a header. The checksum is strong enough to correct one flipped bit.
fn parse_header(ledger: LedgerId, offset: u64, cell: [u8; CELL_BYTES]) -> Option<[u64; 3]> {
    let flipped = (0..CELL_BYTES * 8).map(|bit| {
        let mut cell = cell;
        cell[bit / 8] ^= 1 << (bit % 8);
        cell
    });
    std::iter::once(cell).chain(flipped).find_map(|cell| {
        let fields = [0, 1, 2].map(|n| u64::from_be_bytes(cell.as_chunks().0[n]));
        (cell == header(ledger, offset, fields)).then_some(fields)
    })
}

fn header(ledger: LedgerId, offset: u64, [entry, bytes, fillers]: [u64; 3]) -> [u8; CELL_BYTES] {
    let sum = checksum([ledger.get(), offset, entry, bytes, fillers]);
    let fields = [entry, bytes, fillers, sum.into()].map(u64::to_be_bytes);
    fields.as_flattened().try_into().expect("four numbers fill a cell")
}
