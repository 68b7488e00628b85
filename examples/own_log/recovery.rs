//! The crash recovery that `commitlog` lacks. It keeps the complete records of a torn append.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use commitlog::message::{HEADER_SIZE, MessageBuf, MessageSet};

/// The bytes before a segment's first record.
const MAGIC_BYTES: usize = 2;
const INDEX_ENTRY_BYTES: usize = 8;
/// The free entries of a rebuilt index. `commitlog` takes an index without any for a closed one.
const INDEX_ENTRIES_FREE: usize = 100_000;

/// The first offsets of the segments, in ascending order.
pub(crate) fn segments(directory: &Path) -> io::Result<Vec<u64>> {
    let mut bases = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        bases.extend(
            name.to_string_lossy().strip_suffix(".log").and_then(|base| base.parse::<u64>().ok()),
        );
    }
    bases.sort_unstable();
    Ok(bases)
}

pub(crate) fn segment_path(directory: &Path, base: u64, extension: &str) -> PathBuf {
    directory.join(format!("{base:020}.{extension}"))
}

/// A crash can have torn the newest segment, and the indexes of the newest two.
pub(crate) fn recover(directory: &Path) -> io::Result<()> {
    segments(directory)?.into_iter().rev().take(2).try_for_each(|base| repair(directory, base))
}

/// Cuts a segment after its last complete record, makes it durable, and rebuilds its index.
fn repair(directory: &Path, base: u64) -> io::Result<()> {
    let [segment, index] =
        ["log", "index"].map(|extension| segment_path(directory, base, extension));
    let bytes = fs::read(&segment)?;
    let (mut rest, mut end) = (bytes.get(MAGIC_BYTES..).unwrap_or_default(), MAGIC_BYTES);
    let mut entries = Vec::new();
    for number in 0_u32.. {
        let mut record = MessageBuf::default();
        // A file that a crash has extended with zeros has valid empty records.
        if record.read(&mut rest).is_err() || record.bytes().len() == HEADER_SIZE {
            break;
        }
        entries.extend([number, end as u32].into_iter().flat_map(u32::to_le_bytes));
        end += record.bytes().len();
    }
    if entries.is_empty() {
        // The crash may have come before the index was created.
        File::create(&index).and_then(|_| fs::remove_file(index))?;
        return fs::remove_file(segment);
    }
    let file = File::options().write(true).open(segment)?;
    file.set_len(end as u64)?;
    file.sync_all()?;
    fs::write(&index, &entries)?;
    let length = entries.len() + INDEX_ENTRIES_FREE * INDEX_ENTRY_BYTES;
    File::options().write(true).open(index)?.set_len(length as u64)
}
