//! The wording of a backup's failures.
//!
//! The failures cross the control socket as text, so each message contains its failure's wording.

use std::fmt;

use crate::error::{Cause, Error, StoreFailure};

impl StoreFailure {
    const ALL: [Self; 4] = [Self::Repeats, Self::NameTaken, Self::SecondBackup, Self::Trimmed];

    pub(crate) const fn wording(self) -> &'static str {
        match self {
            Self::Repeats => {
                "would get its messages twice; back up into a new directory, and drop this anchor \
                 with georepl remote remove"
            }
            Self::NameTaken => {
                "and cannot take those of a second topic; give this one its own name with --map, \
                 or give up the other one's backup with georepl topic delete"
            }
            Self::SecondBackup => {
                "and a second backup of that cluster would repeat or hide messages; copy this one \
                 into a new directory"
            }
            Self::Trimmed => "the backup's retention has deleted",
        }
    }

    pub(crate) fn error(self, message: String) -> Error {
        Error::other(message).with_cause(Cause::Store(self))
    }

    pub(crate) fn of(error: &Error) -> Option<Self> {
        if let Some(Cause::Store(failure)) = error.known_cause() {
            return Some(failure);
        }
        let message = error.to_string();
        Self::ALL.into_iter().find(|failure| message.contains(failure.wording()))
    }

    /// The error that ends a run, if the backup has refused that.
    pub(crate) fn refusal(error: &Error) -> Option<Error> {
        match Self::of(error)? {
            Self::Repeats | Self::NameTaken | Self::SecondBackup => {
                Some(Error::invalid(error).with_cause(Cause::BackupRefused))
            }
            Self::Trimmed => None,
        }
    }
}

impl fmt::Display for StoreFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.wording())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_is_recognised_in_a_message_that_has_crossed_a_socket() {
        for (failure, is_refusal) in StoreFailure::ALL.into_iter().zip([true, true, true, false]) {
            let received = Error::other(format!("region backup: {failure}."));
            assert_eq!(StoreFailure::of(&received), Some(failure));
            assert_eq!(StoreFailure::of(&failure.error("reworded".into())), Some(failure));
            assert_eq!(StoreFailure::refusal(&received).is_some(), is_refusal, "{failure:?}");
        }
        assert_eq!(StoreFailure::of(&Error::other("the disk is full")), None);
    }
}
