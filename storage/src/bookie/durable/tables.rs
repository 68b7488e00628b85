//! A bookie's index, and reading through it.
//!
//! | Table | Content |
//! |---|---|
//! | `meta` | Text: `format`, `owner`, `instance`, `opening` and `confirmed` |
//! | `ledgers` | [Fences and master keys](super::records) |
//! | `locations` | [Where each entry is](super::locations) |
//! | `held` | [Which entries the bookie was given](super::held) |
//! | `entries` | The entries that format 3 stored here, by ledger and entry ID. They are only read and deleted. |
//! | `extents`, `free`, `tails`, `layout` | The space of the entry file |
//! | `inline_freed` | [How many of those were deleted](super::inline) |
//! | `probe` | Bytes that test for disk space |
//!
//! redb does not verify checksums on reads, so a flipped bit can hide a row. The bookie reports an entry or a ledger as
//! absent only if `held` agrees. An entry that `held` lists and that cannot be found is damaged.

use std::ops::RangeInclusive;

use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use super::ANSWER_BYTES_MAX;
use super::entry_file::EntryFile;
use super::extents::{BLOCK_BYTES, FreeList};
use super::held::{self, HELD};
use super::layout::Layout;
use super::locations::{Group, Key, LOCATIONS, Location};
use super::read_buffers;
use super::records::{self, LEDGERS};
use super::serving::Stop;
use crate::bookie::rules::{self, LedgerRecord};
use crate::disk::Changed;
use crate::entry::{Digester, Entry};
use crate::id::{EntryId, LedgerId};
use crate::transport::{BookieError, Request, RequestBody, ResponseBody};

/// The format of the index and its entry file.
pub(super) const FORMAT: &str = "4";

pub(super) const INLINE: TableDefinition<'_, Key, &[u8]> = TableDefinition::new("entries");
const PROBE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("probe");

/// How many entry IDs, from the last one back, are tried for an intact header with a LAC.
const LAC_ENTRIES_MAX: usize = 16;

/// One read covers entries that are at most this far apart, as frames are.
const READ_GAP_MAX: u64 = 64;

type Answer = Result<ResponseBody, BookieError>;

/// What one transaction sees.
pub(super) struct Stored<'f, L, B, H> {
    pub(super) ledgers: L,
    pub(super) locations: B,
    pub(super) inline: B,
    pub(super) held: H,
    pub(super) entries: &'f EntryFile,
}

/// What is committed.
pub(super) type Snapshot<'f> = Stored<
    'f,
    ReadOnlyTable<u64, &'static records::Row>,
    ReadOnlyTable<Key, &'static [u8]>,
    ReadOnlyTable<Key, &'static held::Row>,
>;

/// Creates the missing tables of an index whose entry file is empty.
pub(super) fn create(index: &WriteTransaction) -> Result<(), redb::Error> {
    index.open_table(LEDGERS)?;
    index.open_table(LOCATIONS)?;
    index.open_table(INLINE)?;
    index.open_table(HELD)?;
    Layout { free: FreeList::reset(index, BLOCK_BYTES)?.digest(), ..Layout::default() }.store(index)
}

/// Checks that an index has the tables that all formats share.
pub(super) fn check(index: &ReadTransaction) -> Result<(), redb::Error> {
    index.open_table(LEDGERS)?;
    index.open_table(INLINE)?;
    index.open_table(HELD)?;
    Ok(())
}

/// Takes up space, to see whether there is some.
pub(super) fn take_space(index: &WriteTransaction, bytes: usize) -> Result<(), redb::Error> {
    index.open_table(PROBE)?.insert((), vec![1; bytes].as_slice())?;
    Ok(())
}

/// Gives back the space that was taken up.
pub(super) fn free_space(index: &WriteTransaction) -> Result<((), Changed), redb::Error> {
    index.delete_table(PROBE)?;
    Ok(((), Changed::Something))
}

/// Whether the two large tables together have fewer bytes. It reads no more than that.
pub(super) fn holds_less_than(index: &ReadTransaction, bytes: u64) -> Result<bool, redb::Error> {
    let mut held = 0;
    for table in [LOCATIONS, INLINE] {
        for row in index.open_table(table)?.iter()? {
            held += row?.1.value().len() as u64;
            if held >= bytes {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The keys of a ledger's rows.
pub(super) const fn rows_of(ledger: LedgerId) -> RangeInclusive<Key> {
    (ledger.get(), 0)..=(ledger.get(), u64::MAX)
}

impl<L, B, H> Stored<'_, L, B, H>
where
    L: ReadableTable<u64, &'static records::Row>,
    B: ReadableTable<Key, &'static [u8]>,
    H: ReadableTable<Key, &'static held::Row>,
{
    /// A ledger's record. Losing it would forget a fence, so it is missing only if no table knows the ledger.
    pub(super) fn record(&self, ledger: LedgerId) -> Result<Option<LedgerRecord>, Stop> {
        if let Some(record) = records::find(&self.ledgers, ledger)? {
            return Ok(Some(record));
        }
        let has_rows = |table: &B| Ok::<_, Stop>(table.range(rows_of(ledger))?.next().is_some());
        if held::knows(&self.held, ledger)? || has_rows(&self.locations)? || has_rows(&self.inline)?
        {
            return Err(BookieError::Io.into());
        }
        Ok(None)
    }

    /// The LAC that waits for it wait for, none while there is none.
    pub(super) fn awaited_lac(
        &self,
        ledger: LedgerId,
        digester: &Digester,
    ) -> Result<Option<EntryId>, Stop> {
        let highest = self.highest(ledger, digester)?;
        Ok(rules::awaited_lac(self.record(ledger)?.as_ref(), highest.as_ref(), None))
    }

    pub(super) fn last_add_confirmed(
        &self,
        ledger: LedgerId,
        digester: &Digester,
    ) -> Result<ResponseBody, Stop> {
        let highest = self.highest(ledger, digester)?;
        let lac = rules::last_add_confirmed(self.record(ledger)?.as_ref(), highest.as_ref())?;
        Ok(ResponseBody::LastAddConfirmed { lac })
    }

    pub(super) fn read(&self, ledger: LedgerId, id: EntryId) -> Result<ResponseBody, Stop> {
        let record = self.record(ledger)?;
        let entry = self.bytes(ledger, id)?.map(|bytes| entry_at(ledger, id, bytes)).transpose()?;
        if entry.is_none() {
            if held::was_given(&self.held, ledger, id)? {
                return Err(BookieError::Damaged.into());
            }
            if self.entries.limbo.read().contains(&ledger) {
                return Err(BookieError::Io.into());
            }
        }
        Ok(ResponseBody::Entry(rules::read(record.as_ref(), entry.as_ref())?))
    }

    /// The entry, if it is stored and its digest is valid.
    pub(super) fn intact(
        &self,
        ledger: LedgerId,
        id: EntryId,
        digester: &Digester,
    ) -> Result<Option<Entry>, redb::Error> {
        let entry = self.bytes(ledger, id)?.and_then(|bytes| Entry::from_bytes(bytes).ok());
        Ok(entry.and_then(|entry| entry.verified(digester, ledger, id).ok()))
    }

    fn bytes(&self, ledger: LedgerId, id: EntryId) -> Result<Option<Bytes>, redb::Error> {
        if let Some(Location { offset, bytes }) = Group::load(&self.locations, ledger, id)?.get(id)
        {
            return Ok(Some(self.entries.file.read(offset, bytes as usize)?.into()));
        }
        let inline = self.inline.get((ledger.get(), id.get()))?;
        Ok(inline.map(|stored| Bytes::copy_from_slice(stored.value())))
    }

    /// The last intact entry among the last [`LAC_ENTRIES_MAX`]. Damage only lowers the LAC; it must not keep the ledger
    /// from being fenced.
    fn highest(&self, ledger: LedgerId, digester: &Digester) -> Result<Option<Entry>, Stop> {
        let Some(last) = held::last_given(&self.held, ledger)? else { return Ok(None) };
        for id in (0..=last.get()).rev().take(LAC_ENTRIES_MAX) {
            if let Some(entry) = self.intact(ledger, EntryId(id), digester)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// Requested entries that are adjacent in the entry file.
type Run = Vec<(LedgerId, EntryId, Location)>;

impl<'f> Snapshot<'f> {
    pub(super) fn open(
        index: &ReadTransaction,
        entries: &'f EntryFile,
    ) -> Result<Self, redb::Error> {
        Ok(Self {
            ledgers: index.open_table(LEDGERS)?,
            locations: index.open_table(LOCATIONS)?,
            inline: index.open_table(INLINE)?,
            held: index.open_table(HELD)?,
            entries,
        })
    }

    /// Answers the first of these requests, up to [`ANSWER_BYTES_MAX`]. They must need no change.
    pub(super) fn serve<'r>(
        &self,
        requests: impl ExactSizeIterator<Item = &'r Request>,
    ) -> Result<Vec<Answer>, redb::Error> {
        let mut answers = Vec::with_capacity(requests.len());
        let (mut run, mut group, mut bytes) = (Run::new(), None::<Group>, 0);
        for &Request { ledger, ref body, .. } in requests {
            let mut located = None;
            if let RequestBody::Read { entry, fence: None } = *body {
                if !group.as_ref().is_some_and(|group| group.covers(ledger, entry)) {
                    group = Some(Group::load(&self.locations, ledger, entry)?);
                }
                located = group.as_ref().and_then(|group| Some((entry, group.get(entry)?)));
            }
            if let Some((entry, location)) = located {
                if !continues(&run, location) {
                    self.read_run(&mut run, &mut answers)?;
                }
                run.push((ledger, entry, location));
                bytes += location.bytes as usize;
            } else {
                self.read_run(&mut run, &mut answers)?;
                let answer = Stop::split(self.serve_one(ledger, body))?;
                if let Ok(ResponseBody::Entry(entry)) = &answer {
                    bytes += entry.size_bytes();
                }
                answers.push(answer);
            }
            if bytes >= ANSWER_BYTES_MAX {
                break;
            }
        }
        self.read_run(&mut run, &mut answers)?;
        Ok(answers)
    }

    fn serve_one(&self, ledger: LedgerId, body: &RequestBody) -> Result<ResponseBody, Stop> {
        match body {
            RequestBody::Read { entry, fence: None } => self.read(ledger, *entry),
            RequestBody::ReadLac { fence: None, digester } => {
                self.last_add_confirmed(ledger, digester)
            }
            _ => Err(BookieError::BadRequest.into()),
        }
    }

    fn read_run(&self, run: &mut Run, answers: &mut Vec<Answer>) -> Result<(), redb::Error> {
        let (Some((.., first)), Some((.., last))) = (run.first(), run.last()) else {
            return Ok(());
        };
        let start = first.offset;
        let read = |bytes: &mut [u8]| self.entries.file.read_into(start, bytes);
        let bytes = read_buffers::filled((last.end() - start) as usize, read)?;
        answers.extend(run.drain(..).map(|(ledger, id, at)| {
            let stored = bytes.slice((at.offset - start) as usize..(at.end() - start) as usize);
            entry_at(ledger, id, stored).map(ResponseBody::Entry)
        }));
        Ok(())
    }
}

fn continues(run: &Run, next: Location) -> bool {
    let (Some((.., first)), Some((.., last))) = (run.first(), run.last()) else { return true };
    (last.end()..=last.end() + READ_GAP_MAX).contains(&next.offset)
        && next.end() - first.offset <= read_buffers::BUFFER_BYTES as u64
}

/// The entry in these bytes, if its header has the right IDs. The reader checks the digest.
fn entry_at(ledger: LedgerId, id: EntryId, stored: Bytes) -> Result<Entry, BookieError> {
    let entry = Entry::from_bytes(stored).ok();
    entry
        .filter(|entry| (entry.ledger(), entry.entry()) == (ledger, id))
        .ok_or(BookieError::Damaged)
}
