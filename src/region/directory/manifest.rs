//! The manifest of a region's directory: its format, name and bookies.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use georepl_storage::open_private;
use serde::{Deserialize, Serialize};

use super::disk;
use crate::region::error::OpenRegionError;

/// The version of the directory's layout. Another one is refused by name.
const FORMAT: u64 = 2;

pub(super) const MANIFEST: &str = "region.json";
pub(super) const MANIFEST_UNFINISHED: &str = "region.json.new";
/// The operating system's error for a bad sector.
const EIO: i32 = 5;

/// What a region says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::region) struct Manifest {
    format: u64,
    pub(in crate::region) name: String,
    pub(in crate::region) bookies: Vec<String>,
    digest: u32,
}

/// Whether a region may be called so.
pub(in crate::region) fn is_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    !name.is_empty() && name.chars().all(allowed)
}

impl Manifest {
    pub(in crate::region) fn new(name: &str, bookies: usize) -> Result<Self, OpenRegionError> {
        if !is_name(name) {
            return Err(OpenRegionError::InvalidName { name: name.to_owned() });
        }
        let bookies = (1..=bookies).map(|n| format!("{name}-bookie-{n}")).collect();
        let manifest = Self { format: FORMAT, name: name.to_owned(), bookies, digest: 0 };
        Ok(Self { digest: manifest.digest(), ..manifest })
    }

    /// CRC32C over the names, each with a line's end.
    fn digest(&self) -> u32 {
        let names = std::iter::once(&self.name).chain(&self.bookies);
        names.fold(0, |digest, name| {
            crc32c::crc32c_append(crc32c::crc32c_append(digest, name.as_bytes()), b"\n")
        })
    }
}

pub(in crate::region) fn read_manifest(path: &Path) -> Result<Option<Manifest>, OpenRegionError> {
    /// What every version of the manifest has.
    #[derive(Deserialize)]
    struct Versioned {
        format: u64,
    }
    let file = path.join(MANIFEST);
    let text = match fs::read(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.raw_os_error() == Some(EIO) => {
            return Err(OpenRegionError::Damaged { file, reason: error.to_string() });
        }
        Err(error) => return Err(disk(&file, "read", error)),
    };
    let damaged = |error: serde_json::Error| OpenRegionError::Damaged {
        file: file.clone(),
        reason: error.to_string(),
    };
    let Versioned { format } = serde_json::from_slice(&text).map_err(damaged)?;
    if format != FORMAT {
        return Err(OpenRegionError::OtherFormat {
            directory: path.to_owned(),
            found: format,
            known: FORMAT,
        });
    }
    let manifest: Manifest = serde_json::from_slice(&text).map_err(damaged)?;
    if manifest.digest != manifest.digest() {
        let reason = "its digest is of other names".into();
        return Err(OpenRegionError::Damaged { file, reason });
    }
    Ok(Some(manifest))
}

/// Writes the manifest so that after a crash it is there whole or not at all.
pub(super) fn write_manifest(path: &Path, manifest: &Manifest) -> io::Result<()> {
    let unfinished = path.join(MANIFEST_UNFINISHED);
    let mut file = open_private(&unfinished)?;
    file.set_len(0)?;
    let text = serde_json::to_vec_pretty(manifest).expect("a manifest is made of text and numbers");
    file.write_all(&text)?;
    file.sync_all()?;
    fs::rename(unfinished, path.join(MANIFEST))?;
    File::open(path)?.sync_all()
}
