//! The result of a comparison.

use georepl_cursor::Position;
use serde::{Deserialize, Serialize};

use crate::position_text as text;

/// The counts and findings for one topic. All counts are entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// At the remote, in order, with the same content.
    pub matched: u64,
    /// Acknowledged at the source, but not at the remote. That includes trimmed copies that a
    /// subscription of a Pulsar source still needs.
    pub missing: u64,
    /// Neither acknowledged at the source nor at the remote.
    pub backlog: u64,
    /// Further copies of an entry.
    pub repeated: u64,
    /// Stored after an entry that follows it at the source.
    pub reordered: u64,
    /// At the remote with other content.
    pub different: u64,
    /// At the remote, naming a position where the source has no entry for it.
    pub unexpected: u64,
    /// Lost or corrupt, on either side.
    pub unreadable: u64,
    /// At the remote, but trimmed or unreadable at the source.
    pub trimmed_at_source: u64,
    /// At the source, but trimmed at the remote.
    pub trimmed_at_remote: u64,
    /// Not at the remote, and part of a transaction that may have been aborted.
    pub transactional: u64,
    /// The first findings, up to [`Report::FINDINGS_PER_KIND`] of each kind.
    pub findings: Vec<Finding>,
    /// Whether some findings were only counted.
    pub findings_truncated: bool,
    /// The differences beside the entries, such as another partition count or a missing schema.
    pub problems: Vec<String>,
}

/// Consecutive entries with the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The result.
    pub kind: FindingKind,
    /// The first entry's position at the source; for [`FindingKind::UnreadableAtRemote`], at the remote.
    #[serde(with = "text")]
    pub first: Position,
    /// The last entry's position.
    #[serde(with = "text")]
    pub last: Position,
    /// How many entries.
    pub entries: u64,
    /// Where the remote has the first entry.
    #[serde(
        serialize_with = "text::serialize_option",
        deserialize_with = "text::deserialize_option"
    )]
    pub at: Option<Position>,
    /// Where the remote has an earlier copy of it, if that is known.
    #[serde(
        serialize_with = "text::serialize_option",
        deserialize_with = "text::deserialize_option"
    )]
    pub earlier: Option<Position>,
    /// Why the entries are unreadable.
    pub reason: Option<String>,
}

/// The kinds of [`Finding`]. The counts of a [`Report`] describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FindingKind {
    /// [`Report::missing`].
    Missing,
    /// [`Report::backlog`].
    Backlog,
    /// [`Report::repeated`].
    Repeated,
    /// [`Report::reordered`].
    Reordered,
    /// [`Report::different`].
    Different,
    /// [`Report::unexpected`].
    Unexpected,
    /// [`Report::unreadable`], at the source.
    UnreadableAtSource,
    /// [`Report::unreadable`], at the remote.
    UnreadableAtRemote,
    /// [`Report::trimmed_at_source`].
    TrimmedAtSource,
    /// [`Report::trimmed_at_remote`].
    TrimmedAtRemote,
}

impl Report {
    /// The number of findings of one kind that a report lists.
    pub const FINDINGS_PER_KIND: usize = 20;

    /// The number of entries that show a fault. The backlog and trimmed entries are not among them.
    pub fn faults(&self) -> u64 {
        let Self { missing, repeated, reordered, different, unexpected, unreadable, .. } = *self;
        let counts = [missing, repeated, reordered, different, unexpected, unreadable];
        counts.into_iter().fold(0, u64::saturating_add)
    }

    /// Adds the report of a further pass.
    pub(super) fn add(&mut self, other: Self) {
        self.matched += other.matched;
        self.missing += other.missing;
        self.backlog += other.backlog;
        self.repeated += other.repeated;
        self.reordered += other.reordered;
        self.different += other.different;
        self.unexpected += other.unexpected;
        self.unreadable = self.unreadable.saturating_add(other.unreadable);
        self.trimmed_at_source += other.trimmed_at_source;
        self.trimmed_at_remote += other.trimmed_at_remote;
        self.transactional += other.transactional;
        self.findings_truncated |= other.findings_truncated;
        for finding in other.findings {
            let listed = self.findings.iter().filter(|it| it.kind == finding.kind).count();
            match listed < Self::FINDINGS_PER_KIND {
                true => self.findings.push(finding),
                false => self.findings_truncated = true,
            }
        }
        self.findings.sort_by_key(|finding| finding.kind);
    }

    pub(super) fn count(&mut self, kind: FindingKind, entries: u64) {
        let count = match kind {
            FindingKind::Missing => &mut self.missing,
            FindingKind::Backlog => &mut self.backlog,
            FindingKind::Repeated => &mut self.repeated,
            FindingKind::Reordered => &mut self.reordered,
            FindingKind::Different => &mut self.different,
            FindingKind::Unexpected => &mut self.unexpected,
            FindingKind::UnreadableAtSource | FindingKind::UnreadableAtRemote => {
                &mut self.unreadable
            }
            FindingKind::TrimmedAtSource => &mut self.trimmed_at_source,
            FindingKind::TrimmedAtRemote => &mut self.trimmed_at_remote,
        };
        *count = count.saturating_add(entries);
    }
}

impl Finding {
    pub(super) fn new(kind: FindingKind, position: Position) -> Self {
        let (first, last) = (position, position);
        Self { kind, first, last, entries: 1, at: None, earlier: None, reason: None }
    }

    /// One sentence, with the names of the two clusters.
    pub fn describe(&self, source: &str, remote: &str) -> String {
        let Self { kind, first, last, entries, .. } = self;
        let (subject, is) = match entries {
            1 => (first.to_string(), "is"),
            _ => (format!("{first} to {last} ({entries} entries)"), "are"),
        };
        let place = match (self.earlier, self.at) {
            (Some(earlier), Some(at)) => format!(", at {earlier} and {at}"),
            (_, Some(at)) => format!(", at {at}"),
            (_, None) => String::new(),
        };
        let reason = self.reason.as_deref().unwrap_or_default();
        let result = match kind {
            FindingKind::Missing => format!("{is} missing in {remote}"),
            FindingKind::Backlog => format!("{is} missing in {remote}: not replicated yet"),
            FindingKind::Repeated => format!("{is} twice in {remote}{place}"),
            FindingKind::Reordered => format!("{is} out of order in {remote}{place}"),
            FindingKind::Different => format!("{is} different in {remote}{place}"),
            FindingKind::Unexpected => format!("{is} in {remote}{place}, but not in {source}"),
            FindingKind::UnreadableAtSource => format!("of {source} {is} unreadable: {reason}"),
            FindingKind::UnreadableAtRemote => format!("of {remote} {is} unreadable: {reason}"),
            FindingKind::TrimmedAtSource => format!("{is} not comparable: no longer in {source}"),
            FindingKind::TrimmedAtRemote => format!("{is} not comparable: no longer in {remote}"),
        };
        format!("{subject} {result}")
    }
}
