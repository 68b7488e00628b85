//! Names of ledgers, entries and bookies.

use std::fmt;
use std::sync::Arc;

/// The ID of a ledger, at most 2^63 - 1. It is unique in one metadata store and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LedgerId(pub u64);

impl LedgerId {
    /// The ID as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The last segment of the ledger's metadata keys.
    #[must_use]
    pub fn name(self) -> String {
        format!("L{:010}", self.0)
    }

    /// Parses a [`name`](Self::name).
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let ledger = Self(name.strip_prefix('L')?.parse().ok()?);
        (ledger.name() == name).then_some(ledger)
    }
}

impl fmt::Display for LedgerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The index of an entry in its ledger. IDs are consecutive from 0, and at most 2^63 - 1.
///
/// "No entry yet" is `None`. The -1 of BookKeeper's formats appears only in the codecs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId(pub u64);

impl EntryId {
    /// The first entry of every ledger.
    pub const FIRST: Self = Self(0);

    /// The entry after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The entry before this one, or `None` for the first.
    #[must_use]
    pub const fn checked_prev(self) -> Option<Self> {
        match self.0.checked_sub(1) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The entry after `last`, or the first entry if `last` is `None`.
    #[must_use]
    pub fn following(last: Option<Self>) -> Self {
        last.map_or(Self::FIRST, Self::next)
    }

    /// The ID as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The ID of a bookie. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BookieId(Arc<str>);

impl BookieId {
    /// The ID as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A bookie's instance ID, which is the creation ID of its cookie in the metadata store. A wiped
/// bookie keeps its [`BookieId`] and gets a new instance ID. A restart changes neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instance(pub u64);

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<&str> for BookieId {
    fn from(id: &str) -> Self {
        Self(id.into())
    }
}

impl From<String> for BookieId {
    fn from(id: String) -> Self {
        Self(id.into())
    }
}

impl fmt::Display for BookieId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// "none" or the entry's id, for messages.
pub(crate) struct Shown(pub(crate) Option<EntryId>);

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(entry) => entry.fmt(f),
            None => f.write_str("none"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_has_one_name_and_no_other_name_is_taken_for_it() {
        for (id, name) in [(0, "L0000000000"), (12, "L0000000012"), (1 << 40, "L1099511627776")] {
            assert_eq!(
                (LedgerId(id).name(), LedgerId::of_name(name)),
                (name.into(), Some(LedgerId(id)))
            );
        }
        for other in
            ["", "L", "12", "L12", "L00000000012", "l0000000012", "L+000000012", "L000000001x"]
        {
            assert_eq!(LedgerId::of_name(other), None, "{other}");
        }
    }
}
