//! The guard against data loss.

use crate::error::{Error, ErrorKind};

/// Whether an operation is carried out if it loses or repeats data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// Changes nothing, and reports what the operation would do.
    DryRun,
    /// Fails with [`ErrorKind::Unconfirmed`] if data would be lost or repeated.
    Guarded,
    /// Accepts the loss or the repeats.
    Force,
}

impl Mode {
    /// Refuses a change with this consequence, unless it is forced or only simulated.
    pub(crate) fn guard(self, consequence: impl ToString) -> Result<(), Error> {
        match self {
            Self::Guarded => Err(Error::new(ErrorKind::Unconfirmed, consequence)),
            Self::DryRun | Self::Force => Ok(()),
        }
    }

    pub(crate) fn applies(self) -> bool {
        self != Self::DryRun
    }
}
