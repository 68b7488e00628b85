//! The keys of a local metadata store in memory, and the undo of changes that were not committed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::id::LedgerId;
use crate::metadata::exchange::Version;
use crate::metadata::store::{Expected, MetadataError, Versioned};

type Keys = BTreeMap<String, Versioned>;

/// What a file of the store contains.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) keys: Keys,
    pub(super) counters: Counters,
}

/// Every change of the [`Content`] raises a counter, and no undo lowers one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counters {
    /// The last version of any key. A key that is deleted and created again therefore repeats no version.
    pub(super) version: u64,
    /// The next ledger ID.
    pub(super) ledger: u64,
    /// The [`sum`](Self::sum) of the previous successful commit. A crash leaves no file with a lower one.
    pub(super) acknowledged: u64,
}

impl Counters {
    /// The newer of two files of one store has the higher sum.
    pub(super) const fn sum(self) -> u64 {
        self.version + self.ledger
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    Stored,
    Ephemeral,
}

#[derive(Debug)]
struct Undo {
    lifetime: Lifetime,
    key: String,
    previous: Option<Versioned>,
}

#[derive(Debug)]
pub(super) struct State {
    content: Content,
    ephemeral: Keys,
    /// The changes since the last [`keep`](Self::keep) or [`undo`](Self::undo), oldest first.
    changes: Vec<Undo>,
}

impl State {
    pub(super) const fn new(content: Content) -> Self {
        Self { content, ephemeral: Keys::new(), changes: Vec::new() }
    }

    pub(super) const fn content(&self) -> &Content {
        &self.content
    }

    /// The stored keys with uncommitted changes.
    pub(super) fn changed_keys(&self) -> Vec<&str> {
        let stored = self.changes.iter().filter(|change| change.lifetime == Lifetime::Stored);
        stored.map(|change| change.key.as_str()).collect()
    }

    pub(super) fn keep(&mut self) {
        self.content.counters.acknowledged = self.content.counters.sum();
        self.changes = Vec::new();
    }

    pub(super) fn undo(&mut self) {
        for Undo { lifetime, key, previous } in std::mem::take(&mut self.changes).into_iter().rev()
        {
            self.replace(lifetime, key, previous);
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Versioned> {
        self.ephemeral.get(key).or_else(|| self.content.keys.get(key))
    }

    pub(super) fn children(&self, key: &str) -> Vec<String> {
        let prefix = format!("{key}/");
        let mut names = Vec::new();
        for keys in [&self.ephemeral, &self.content.keys] {
            let below = keys.range(prefix.clone()..);
            let below = below.map_while(|(path, _)| path.strip_prefix(&prefix));
            names.extend(below.map(|path| path.split_once('/').map_or(path, |(name, _)| name)));
        }
        // Paths sort by their separators too, so equal names need not be adjacent.
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(str::to_owned).collect()
    }

    pub(super) fn put(
        &mut self,
        key: &str,
        value: &[u8],
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.write(self.lifetime_of(key), key, Some(value), expected)
    }

    pub(super) fn create_ephemeral(
        &mut self,
        key: &str,
        value: &[u8],
    ) -> Result<Version, MetadataError> {
        self.write(Lifetime::Ephemeral, key, Some(value), Expected::Absent)
    }

    pub(super) fn delete(&mut self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.write(self.lifetime_of(key), key, None, Expected::Version(version)).map(drop)
    }

    pub(super) const fn allocate_ledger_id(&mut self) -> LedgerId {
        self.content.counters.ledger += 1;
        LedgerId(self.content.counters.ledger - 1)
    }

    fn lifetime_of(&self, key: &str) -> Lifetime {
        if self.ephemeral.contains_key(key) { Lifetime::Ephemeral } else { Lifetime::Stored }
    }

    /// Sets the key, or deletes it if there is no value.
    fn write(
        &mut self,
        lifetime: Lifetime,
        key: &str,
        value: Option<&[u8]>,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        expected.check(key, self.get(key).map(|found| found.version))?;
        // The deletion of an ephemeral key needs no commit, so a lock can be released on a full disk.
        if lifetime == Lifetime::Stored || value.is_some() {
            self.content.counters.version += 1;
        }
        let version = Version(self.content.counters.version);
        // The caller's bytes may be a part of a larger buffer.
        let value = value.map(|value| Versioned { value: Bytes::copy_from_slice(value), version });
        let previous = self.replace(lifetime, key.to_owned(), value);
        self.changes.push(Undo { lifetime, key: key.to_owned(), previous });
        Ok(version)
    }

    fn replace(
        &mut self,
        lifetime: Lifetime,
        key: String,
        value: Option<Versioned>,
    ) -> Option<Versioned> {
        let keys = match lifetime {
            Lifetime::Stored => &mut self.content.keys,
            Lifetime::Ephemeral => &mut self.ephemeral,
        };
        match value {
            Some(value) => keys.insert(key, value),
            None => keys.remove(&key),
        }
    }
}
