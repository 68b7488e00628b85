//! The error of the peer client and listener.

use std::io;

use crate::session::OpenError;
use crate::verify::VerifyError;

/// Why a connection or a listener failed. The message names the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// A setting, a certificate or a key on this side is unusable.
    #[error("{0}")]
    Config(String),
    /// The connection failed or timed out. A retry may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// One side rejected the other's certificate, name, version or request.
    #[error("{0}")]
    Refused(String),
}

impl PeerError {
    pub(super) fn protocol(violation: impl std::fmt::Display) -> Self {
        Self::Unreachable(format!("peer protocol error: {violation}"))
    }

    pub(super) fn closed() -> Self {
        Self::Unreachable("the peer closed the connection".into())
    }

    /// Puts the peer's address before the message.
    pub(super) fn at(mut self, address: impl std::fmt::Display) -> Self {
        let (Self::Config(message) | Self::Unreachable(message) | Self::Refused(message)) =
            &mut self;
        *message = format!("{address}: {message}");
        self
    }

    /// The failures of several hosts. A refusal outranks an outage.
    pub(super) fn of_all(errors: &[Self]) -> Self {
        let message = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        match errors.iter().all(|error| matches!(error, Self::Unreachable(_))) {
            true => Self::Unreachable(message),
            false => Self::Refused(message),
        }
    }

    fn of_io(error: &io::Error) -> Self {
        match error.kind() {
            // rustls reports certificate errors and alerts with this kind.
            io::ErrorKind::InvalidData => Self::Refused(format!(
                "TLS failed: {error}; check the TLS settings and certificates of both sides"
            )),
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

impl From<io::Error> for PeerError {
    fn from(error: io::Error) -> Self {
        Self::of_io(&error)
    }
}

impl From<h2::Error> for PeerError {
    fn from(error: h2::Error) -> Self {
        error.get_io().map_or_else(|| Self::Unreachable(error.to_string()), Self::of_io)
    }
}

impl From<PeerError> for OpenError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Unreachable(message) => Self::Unreachable(message.into()),
            PeerError::Config(message) | PeerError::Refused(message) => {
                Self::NotWritable(message.into())
            }
        }
    }
}

impl From<PeerError> for VerifyError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Unreachable(message) => Self::Unreachable(message),
            PeerError::Config(message) | PeerError::Refused(message) => Self::Failed(message),
        }
    }
}
