//! The error of the operations on a region.

/// Why an operation failed. The message names the cause and, where there is one, the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument or a setting is invalid. A retry cannot succeed.
    InvalidInput,
    /// The topic, cursor, ledger or entry does not exist.
    NotFound,
    /// A replication or another operation is using the topic.
    Busy,
    /// The operation would lose or repeat data and needs
    /// [`Mode::Force`](crate::admin::Mode::Force). Nothing was changed.
    Unconfirmed,
    /// The remote cannot be reached.
    Unreachable,
    /// Any other failure, for example of the storage.
    Other,
}

impl Error {
    /// An error of the given kind.
    pub fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// An error of kind [`ErrorKind::InvalidInput`].
    pub fn invalid(message: impl ToString) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    /// An error of kind [`ErrorKind::Other`].
    pub fn other(message: impl ToString) -> Self {
        Self::new(ErrorKind::Other, message)
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}
