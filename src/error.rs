//! The error of the operations on a region.

use georepl_replicator::{ConfigError, LimitsError, PublishError};
use georepl_storage::Advice;

use crate::finding::Finding;

/// Why an operation failed. The message names the cause and, where there is one, the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    is_permanent: bool,
    cause: Option<Cause>,
    /// Reports show it instead of the message, which has no command.
    finding: Option<Box<Finding>>,
}

/// The failures that georepl itself reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "pulsar"), expect(dead_code, reason = "all concern a Pulsar source"))]
pub(crate) enum Cause {
    /// Another process owns the anchor.
    Standby,
    /// A second topic of the source may have the same name at the remote, and cannot be inspected.
    UnreadableNamesake,
    /// The remote has a topic of its own under a selected topic's name.
    RemoteNamesake,
    /// A backup has refused the run, and is as whole as before.
    BackupRefused,
    Store(StoreFailure),
}

/// The failures of a backup that its writer reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "pulsar"), expect(dead_code))]
pub(crate) enum StoreFailure {
    /// The backup has the topic's messages by another path.
    Repeats,
    /// Another topic of the cluster has this name in the backup.
    NameTaken,
    /// The region is a copy of another backup of the cluster.
    SecondBackup,
    /// A subscription needs entries that the backup has deleted.
    Trimmed,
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

#[cfg(feature = "pulsar")]
impl ErrorKind {
    /// For a request to Pulsar. An outage or an unload is transient.
    pub(crate) const fn of_failure(is_transient: bool) -> Self {
        if is_transient { Self::Unreachable } else { Self::Other }
    }
}

impl Error {
    /// An error of the given kind.
    pub fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self { kind, message: message.to_string(), is_permanent: false, cause: None, finding: None }
    }

    /// An error of kind [`ErrorKind::InvalidInput`].
    pub fn invalid(message: impl ToString) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    /// An error of kind [`ErrorKind::Other`].
    pub fn other(message: impl ToString) -> Self {
        Self::new(ErrorKind::Other, message)
    }

    /// A failure of a lower layer, with that layer's advice.
    pub(crate) fn advised(advice: Advice, message: impl ToString) -> Self {
        Self { is_permanent: advice == Advice::GiveUp, ..Self::other(message) }
    }

    /// A failure that lasts until an operator acts.
    pub(crate) fn refusal(message: impl ToString) -> Self {
        Self::advised(Advice::GiveUp, message)
    }

    /// An error of the same kind that first says what has failed.
    #[cfg(feature = "pulsar")]
    pub(crate) fn context(&self, what: &str) -> Self {
        Self::new(self.kind, format!("{what}: {self}"))
    }

    #[cfg(feature = "pulsar")]
    pub(crate) fn with_cause(self, cause: impl Into<Option<Cause>>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    /// A [`refusal`](Self::refusal) whose remedy is a command.
    pub(crate) fn found(finding: Finding) -> Self {
        Self::refusal(&finding.detail).with_finding(finding)
    }

    pub(crate) fn with_finding(self, finding: Finding) -> Self {
        Self { finding: Some(Box::new(finding)), ..self }
    }

    pub(crate) fn finding(&self) -> Finding {
        self.finding.as_deref().cloned().unwrap_or_else(|| Finding::new("failed", self))
    }

    pub(crate) fn known_cause(&self) -> Option<Cause> {
        self.cause
    }

    /// Whether no retry can succeed before an operator has acted.
    pub(crate) fn is_permanent(&self) -> bool {
        self.is_permanent || self.kind == ErrorKind::InvalidInput
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

/// Lets `?` convert the errors of the lower layers.
macro_rules! convert {
    ($kind:ident: $($error:ty),+ $(,)?) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::$kind(error)
            }
        }
    )+};
    ($($error:ty),+ $(,)?) => { $crate::error::convert![other: $($error),+]; };
}
pub(crate) use convert;

convert![
    std::io::Error,
    georepl_storage::CreateError,
    georepl_storage::MetadataError,
    georepl_storage::OpenError,
    georepl_storage::ReadError,
    georepl_cursor::AppendError,
    georepl_cursor::ChangeError,
    georepl_cursor::CloseError,
    georepl_cursor::DeleteError,
    georepl_cursor::MarkDeleteError,
    georepl_cursor::OpenCursorError,
    georepl_cursor::OpenError,
    georepl_cursor::PersistError,
    georepl_cursor::ReadEntriesError,
    georepl_cursor::ReadError,
    georepl_replicator::BuildError,
    georepl_replicator::CommandRefused,
    georepl_replicator::Ended,
    georepl_replicator::OpenTopicError,
    georepl_replicator::SchemaError,
    georepl_replicator::message::DecodeError,
    georepl_replicator::source::SourceError,
];
#[cfg(feature = "zookeeper")]
convert![georepl_storage::ConnectError];

convert![invalid: georepl_cursor::ParsePositionError, ConfigError, LimitsError];

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Frame { .. } | PublishError::TooLarge { .. } => Self::invalid(error),
            PublishError::Append(error) => error.into(),
        }
    }
}
