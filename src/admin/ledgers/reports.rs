//! Reports on ledgers.

use std::collections::BTreeMap;

use georepl_storage::{
    CheckReport, CopyState, EntryId, FragmentReport, LedgerId, LedgerMetadata, LedgerState,
    QuorumSizes,
};
use serde::{Deserialize, Serialize};

/// A ledger's metadata.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LedgerInfo {
    /// The ledger's ID.
    pub ledger: u64,
    /// `open`, `in-recovery`, `closed`, or `unreadable` if the metadata cannot be read.
    pub state: String,
    /// Why the metadata cannot be read.
    pub reason: Option<String>,
    /// The metadata format: `V1`, `V2` or `V3`.
    pub format: Option<String>,
    /// The digest type, if the metadata has it.
    pub digest: Option<String>,
    /// The creation time in milliseconds since 1970, if the metadata has it.
    pub created: Option<i64>,
    /// The ensemble size and the quorums.
    pub quorums: Option<Quorums>,
    /// The number of entries of a closed ledger.
    pub entries: Option<u64>,
    /// The size of a closed ledger.
    pub bytes: Option<u64>,
    /// One ensemble per fragment.
    pub ensembles: Vec<Ensemble>,
    /// Custom metadata, as text.
    pub custom: BTreeMap<String, String>,
}

/// An ensemble size and two quorums. Unlike [`QuorumSizes`], it is not validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorums {
    /// The ensemble size.
    pub ensemble: usize,
    /// The write quorum.
    pub write: usize,
    /// The ack quorum.
    pub ack: usize,
}

/// The bookies of a fragment.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ensemble {
    /// The fragment's first entry.
    pub first_entry: u64,
    /// The bookies' IDs.
    pub bookies: Vec<String>,
}

/// The result of checking a ledger's replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LedgerCheck {
    /// The ledger's ID.
    pub ledger: u64,
    /// `open`, `in-recovery`, `closed`, or `unknown` if the check failed.
    pub state: String,
    /// Why the check failed.
    pub reason: Option<String>,
    /// Confirmed entries.
    pub entries: u64,
    /// Entries with fewer replicas than the write quorum.
    pub under_replicated: u64,
    /// Describes each range of replicas that is not present.
    pub findings: Vec<String>,
    /// The details of each fragment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fragments: Vec<FragmentCheck>,
}

/// The result of checking one fragment.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FragmentCheck {
    /// The first entry.
    pub first_entry: u64,
    /// The last confirmed entry.
    pub last_entry: Option<u64>,
    /// Whether the fragment gets no more entries.
    pub closed: bool,
    /// The ensemble.
    pub bookies: Vec<String>,
    /// Entries with fewer replicas than the write quorum.
    pub under_replicated: u64,
    /// The replicas, by bookie and state.
    #[serde(rename = "copies")]
    pub replicas: Vec<Replicas>,
}

/// A range of entries whose replicas on one bookie have the same state.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replicas {
    /// The bookie's ID.
    pub bookie: String,
    /// The first entry.
    pub first_entry: u64,
    /// The last entry.
    pub last_entry: u64,
    /// How many entries of the range belong on this bookie.
    pub entries: u64,
    /// `present`, `absent`, `corrupt`, or `unknown` with a reason.
    pub state: String,
}

impl From<QuorumSizes> for Quorums {
    fn from(sizes: QuorumSizes) -> Self {
        Self { ensemble: sizes.ensemble(), write: sizes.write(), ack: sizes.ack() }
    }
}

impl LedgerInfo {
    pub(super) fn new(ledger: LedgerId, metadata: &LedgerMetadata) -> Self {
        let end = match metadata.state() {
            LedgerState::Closed(end) => Some(end),
            LedgerState::Open | LedgerState::InRecovery => None,
        };
        let ensembles = metadata.ensembles().iter().map(|(first, bookies)| Ensemble {
            first_entry: first.get(),
            bookies: bookies.iter().map(ToString::to_string).collect(),
        });
        let custom = metadata.custom().iter();
        Self {
            ledger: ledger.get(),
            state: state(metadata.state()),
            reason: None,
            format: Some(format!("{:?}", metadata.format())),
            digest: metadata.digest().map(|digest| digest.name().to_owned()),
            created: metadata.ctime(),
            quorums: Some(metadata.sizes().into()),
            entries: end.map(|end| EntryId::following(end.last_entry).get()),
            bytes: end.map(|end| end.length),
            ensembles: ensembles.collect(),
            custom: custom
                .map(|(key, value)| (key.clone(), String::from_utf8_lossy(value).into_owned()))
                .collect(),
        }
    }
}

impl LedgerCheck {
    pub(super) fn new(report: &CheckReport) -> Self {
        let fragments = &report.fragments;
        let ranges = fragments.iter().flat_map(|fragment| &fragment.copies);
        let findings = ranges.filter(|it| it.state != CopyState::Present).map(|it| {
            format!("entries {} to {} on {}: {}", it.first, it.last, it.bookie, it.state)
        });
        Self {
            ledger: report.ledger.get(),
            state: state(report.state),
            reason: None,
            entries: EntryId::following(report.last_add_confirmed).get(),
            under_replicated: fragments.iter().map(|it| it.entries_under_replicated).sum(),
            findings: findings.collect(),
            fragments: fragments.iter().map(fragment).collect(),
        }
    }
}

fn fragment(report: &FragmentReport) -> FragmentCheck {
    let replicas = report.copies.iter().map(|range| Replicas {
        bookie: range.bookie.to_string(),
        first_entry: range.first.get(),
        last_entry: range.last.get(),
        entries: range.entries,
        state: range.state.to_string(),
    });
    FragmentCheck {
        first_entry: report.first.get(),
        last_entry: report.last.map(EntryId::get),
        closed: report.closed,
        bookies: report.members.iter().map(ToString::to_string).collect(),
        under_replicated: report.entries_under_replicated,
        replicas: replicas.collect(),
    }
}

fn state(state: LedgerState) -> String {
    match state {
        LedgerState::Open => "open",
        LedgerState::InRecovery => "in-recovery",
        LedgerState::Closed(_) => "closed",
    }
    .to_owned()
}
