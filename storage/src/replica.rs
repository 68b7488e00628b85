//! What single replicas of an entry were found to be worth.

use std::fmt;

use crate::entry::{Digester, Entry, EntryError};
use crate::id::{BookieId, EntryId, LedgerId};
use crate::transport::{BookieError, Evidence, ResponseBody};

/// The error of one replica of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Hash)]
pub enum ReplicaError {
    /// The bookie returned an error or did not respond.
    #[error(transparent)]
    Bookie(#[from] BookieError),
    /// The replica is corrupt, or is another entry.
    #[error("returned a corrupt replica: {0}")]
    Copy(#[from] EntryError),
    /// The response does not match the request.
    #[error("sent an unexpected response")]
    Unexpected,
    /// The bookie was wiped after it joined the ensemble, so its NoSuchEntry proves nothing.
    #[error("has a new instance ID, so it may have been wiped since it joined the ensemble")]
    OtherInstance,
}

impl ReplicaError {
    /// Whether the replica is known to be corrupt or absent. Otherwise it may be valid, and a retry
    /// may succeed.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        match self {
            // What another life of the bookie had is gone with that life.
            Self::Copy(_) | Self::OtherInstance | Self::Bookie(BookieError::Damaged) => true,
            Self::Bookie(error) => matches!(error.evidence(), Evidence::Absent),
            Self::Unexpected => false,
        }
    }

    /// Whether the bookie responded NoSuchEntry or NoSuchLedger.
    pub(crate) const fn is_denial(&self) -> bool {
        matches!(self, Self::Bookie(error) if matches!(error.evidence(), Evidence::Absent))
    }

    /// Whether the bookie was given the entry, and its copy is damaged. A good copy of another entry says nothing of
    /// this one.
    pub(crate) const fn is_damaged(&self) -> bool {
        match self {
            Self::Copy(EntryError::Misplaced { .. }) => false,
            Self::Copy(_) | Self::Bookie(BookieError::Damaged) => true,
            Self::Bookie(_) | Self::Unexpected | Self::OtherInstance => false,
        }
    }
}

/// The error of each bookie, in the order of the requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Answers(pub Vec<(BookieId, ReplicaError)>);

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (bookie, error)) in self.0.iter().enumerate() {
            let separator = if i == 0 { "" } else { "; " };
            write!(f, "{separator}{bookie} {error}")?;
        }
        Ok(())
    }
}

/// The copy that a bookie sent, if it is an undamaged copy of the entry that was asked for.
///
/// # Errors
/// [`ReplicaError`]; it concerns this copy only.
#[inline]
pub(crate) fn verified<'a>(
    ledger: LedgerId,
    entry: EntryId,
    digester: &Digester,
    result: &'a mut Result<ResponseBody, BookieError>,
) -> Result<&'a mut Entry, ReplicaError> {
    let ResponseBody::Entry(found) = result.as_mut().map_err(|refused| *refused)? else {
        return Err(ReplicaError::Unexpected);
    };
    found.verify(digester, ledger, entry)?;
    Ok(found)
}
