//! A failed request, as the control protocol reports it.

use std::sync::atomic::{AtomicBool, Ordering};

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
    /// The only cause is that the client cancelled the command or left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_interruption: bool,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl ToString) -> Self {
        Self { exit, message: message.to_string(), is_interruption: false }
    }

    /// `when` continues the word "interrupted".
    pub(crate) fn interrupted(when: &str) -> Self {
        let message = format!("interrupted {when}; run the command again");
        Self { is_interruption: true, ..Self::failed(message) }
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

static SAYS_IN_LOG: AtomicBool = AtomicBool::new(false);

/// Makes [`say`] write to the log, so that every line on standard error has the log's format.
pub(crate) fn say_in_log() {
    SAYS_IN_LOG.store(true, Ordering::Relaxed);
}

/// Prints the error that ends the process.
pub(crate) fn say_error(message: impl std::fmt::Display) {
    if SAYS_IN_LOG.load(Ordering::Relaxed) { tracing::error!("{message}") } else { say(message) }
}

/// Prints a line on standard error, which may be closed.
pub(crate) fn say(message: impl std::fmt::Display) {
    use std::io::Write;
    if SAYS_IN_LOG.load(Ordering::Relaxed) {
        return tracing::warn!("{message}");
    }
    let _ = crate::terminal::above(|| writeln!(std::io::stderr(), "georepl: {message}"));
}
