//! A failed request, as the control protocol reports it.

use georepl::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

/// The class of a failure. It selects the client's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Exit {
    /// The command failed.
    Failed,
    /// The command is invalid.
    Usage,
    /// The owner process or the remote does not respond.
    Unreachable,
    /// The owner process closed the connection without a response.
    Gone,
    /// The owner process shut down cleanly. Another process may own the region now.
    Ended,
    /// The command needs `--yes`, or conflicts with another one.
    Refused,
}

/// A failed command, with a one-line message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl ToString) -> Self {
        Self { exit, message: message.to_string() }
    }

    pub(crate) fn failed(message: impl ToString) -> Self {
        Self::new(Exit::Failed, message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidInput => Self::new(Exit::Usage, error),
            ErrorKind::Unreachable => Self::new(Exit::Unreachable, error),
            ErrorKind::Busy => Self::new(Exit::Refused, error),
            ErrorKind::Unconfirmed => {
                Self::new(Exit::Refused, format!("{error}; pass --yes to confirm"))
            }
            _ => Self::failed(error),
        }
    }
}

/// Prints a line on standard error, which may be closed.
pub(crate) fn say(message: impl std::fmt::Display) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "georepl: {message}");
}
