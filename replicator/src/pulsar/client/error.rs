//! What goes wrong with a Pulsar cluster, and what is done about it.

use super::broker_text::Phrase;
use crate::pulsar::wire::ServerError;
use crate::schema::SchemaError;
use crate::session::OpenError;
use crate::text_cause::TextCause;

/// The error of an operation on a Pulsar cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PulsarError {
    /// A setting is invalid, or a file that it names is unusable.
    #[error("{0}")]
    Config(String),
    /// The connection failed, was lost or timed out, or the server does not use Pulsar's protocol.
    #[error("{address}: {reason}")]
    Link {
        /// `host:port`.
        address: String,
        /// The cause.
        reason: String,
    },
    /// One side rejected the other's certificate.
    #[error("TLS handshake with {address} failed: {reason}")]
    Tls {
        /// `host:port`.
        address: String,
        /// The cause.
        reason: String,
    },
    /// A broker returned an error.
    #[error("{message} ({code:?})")]
    Server {
        /// Its error code. An unknown code becomes [`ServerError::UnknownError`].
        code: ServerError,
        /// Its message.
        message: String,
    },
    /// The cluster or the topic is not set up for replication. The message says what to change.
    #[error("{0}")]
    Unfit(String),
}

/// How a replicator reacts to a [`PulsarError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The entry was not stored. It is sent again, or quarantined.
    RetryEntry,
    /// The replicator opens a new session. The outcome of the entries in flight is unknown.
    Reconnect,
    /// Something has to change at the remote. The replicator reports that, and keeps retrying.
    Block,
    /// The replicator stops, because a retry cannot succeed.
    Stop,
}

impl PulsarError {
    pub(crate) fn server(code: i32, message: &str) -> Self {
        let code = match ServerError::try_from(code).unwrap_or(ServerError::UnknownError) {
            // Pulsar 2 does not use that code.
            ServerError::UnknownError if Phrase::NoSubscription.is_in(message) => {
                ServerError::SubscriptionNotFound
            }
            code => code,
        };
        Self::Server { code, message: one_line(message) }
    }

    pub(crate) fn link(address: &impl ToString, reason: impl ToString) -> Self {
        Self::Link { address: address.to_string(), reason: reason.to_string() }
    }

    /// Whether a broker returned this error code.
    pub fn is(&self, wanted: ServerError) -> bool {
        matches!(self, Self::Server { code, .. } if *code == wanted)
    }

    /// Whether a broker is unreachable, overloaded, or unloading the topic. A retry may then succeed.
    #[doc(hidden)]
    pub fn is_transient(&self) -> bool {
        use ServerError as E;
        match self {
            Self::Link { .. }
            | Self::Server { code: E::ServiceNotReady | E::TooManyRequests, .. } => true,
            Self::Server {
                code: E::MetadataError | E::PersistenceError | E::UnknownError | E::ConsumerNotFound,
                message,
            } => Phrase::Unloading.is_in(message),
            _ => false,
        }
    }

    /// A [`SchemaError`] has only text, from which [`of_schemas`](Self::of_schemas) recovers the class.
    pub(crate) fn for_schemas_of(self, topic: &str) -> SchemaError {
        let reason = match self.is_transient() {
            true => format!("{}: {self}", TextCause::SourceUnavailable),
            false => self.to_string(),
        };
        SchemaError { topic: topic.into(), reason }
    }

    /// For a failure of the source's schemas.
    #[doc(hidden)]
    pub fn of_schemas(error: SchemaError) -> Self {
        match TextCause::SourceUnavailable.is_in(&error.reason) {
            true => Self::Server { code: ServerError::ServiceNotReady, message: error.to_string() },
            false => Self::Config(error.to_string()),
        }
    }

    /// Whether a broker's message has the phrase.
    pub(crate) fn says(&self, phrase: Phrase) -> bool {
        matches!(self, Self::Server { message, .. } if phrase.is_in(message))
    }

    /// A broker has the same code for a subscription that is in use.
    pub(crate) fn is_consumer_limit(&self) -> bool {
        self.is(ServerError::ConsumerBusy) && self.says(Phrase::ConsumerLimit)
    }

    /// How a replicator reacts to the error.
    pub fn remedy(&self) -> Remedy {
        use ServerError as E;
        let code = match self {
            Self::Link { .. } => return Remedy::Reconnect,
            _ if self.is_transient() => return Remedy::Reconnect,
            Self::Config(_) | Self::Tls { .. } | Self::Unfit(_) => return Remedy::Block,
            Self::Server { code, .. } => code,
        };
        match code {
            E::ChecksumError | E::NotAllowedError | E::MetadataError | E::IncompatibleSchema => {
                Remedy::RetryEntry
            }
            E::AuthenticationError
            | E::AuthorizationError
            | E::ProducerBlockedQuotaExceededError
            | E::ProducerBlockedQuotaExceededException
            | E::UnsupportedVersionError
            | E::TopicNotFound
            | E::InvalidTopicName
            | E::ProducerBusy
            | E::ProducerFenced => Remedy::Block,
            E::TopicTerminatedError => Remedy::Stop,
            E::UnknownError
            | E::PersistenceError
            | E::ServiceNotReady
            | E::TooManyRequests
            | E::ConsumerBusy
            | E::ConsumerNotFound
            | E::ConsumerAssignError
            | E::SubscriptionNotFound
            | E::TransactionCoordinatorNotFound
            | E::InvalidTxnStatus
            | E::TransactionConflict
            | E::TransactionNotFound => Remedy::Reconnect,
        }
    }
}

impl From<PulsarError> for OpenError {
    fn from(error: PulsarError) -> Self {
        let message = error.to_string().into();
        match error.remedy() {
            Remedy::Reconnect => Self::Unreachable(message),
            // At an opening there is no entry that it could be about.
            Remedy::Block | Remedy::RetryEntry => Self::NotWritable(message),
            Remedy::Stop => Self::Terminated(message),
        }
    }
}

/// A broker's words are shown on terminals and stored with the topic. They come with the names of Java's exceptions.
pub(crate) fn one_line(message: &str) -> String {
    let is_class = |word: &&str| word.contains('.') && word.ends_with("Exception:");
    let words = message.split(|c: char| c.is_whitespace() || c.is_control());
    let words: Vec<_> = words.filter(|word| !word.is_empty() && !is_class(word)).collect();
    words.join(" ").chars().take(MESSAGE_CHARS_MAX).collect()
}

const MESSAGE_CHARS_MAX: usize = 400;
