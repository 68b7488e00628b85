//! Why an admin request has failed, and whether it is retried.

use std::fmt;
use std::time::Duration;

use hyper::{Method, StatusCode};

use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::error::{PulsarError, one_line};
use crate::pulsar::wire::ServerError;

/// What a 401 without a reason means. A broker gives one for a missing permission.
const NOT_LOGGED_IN: &str =
    "the token is missing, invalid or expired, or a client certificate needs an https URL";
const UNLOAD_TIME: Duration = Duration::from_secs(2);

/// The failure of an admin request. Public methods convert it to a [`PulsarError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AdminError {
    /// There was no response, or none of Pulsar's.
    #[error(transparent)]
    Failed(#[from] PulsarError),
    #[error("{0}")]
    Rejected(Rejection),
    /// A broker returns such stats while it loads a topic.
    #[error("{topic} has incomplete internal stats: {cause}")]
    Incomplete { topic: String, cause: String },
}

/// A response whose status is no success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) status: StatusCode,
    pub(crate) path: String,
    /// The broker's own words.
    pub(crate) reason: Option<String>,
    pub(super) remedy: Option<&'static str>,
}

impl Rejection {
    pub(crate) fn says(&self, phrase: Phrase) -> bool {
        self.reason.as_deref().is_some_and(|reason| phrase.is_in(reason))
    }

    pub(crate) fn is_denial(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    pub(crate) fn is_failed_login(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED && self.reason.is_none()
    }

    /// Whether the message of this denial says what to do.
    pub(crate) fn has_remedy(&self) -> bool {
        self.remedy.is_some() || self.is_failed_login()
    }

    /// Whether it counts as a lost connection, so that the whole operation is retried. The broker
    /// limits the request rate or unloads the topic, or a proxy cannot reach the broker.
    pub(super) fn is_transient(&self) -> bool {
        let outages = [
            StatusCode::TOO_MANY_REQUESTS,
            StatusCode::BAD_GATEWAY,
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::GATEWAY_TIMEOUT,
        ];
        outages.contains(&self.status) || self.says(Phrase::Unloading)
    }

    /// Whether a source opens its anchor again. That is harmless, so it includes unclear causes.
    pub(crate) fn may_pass(&self) -> bool {
        let is_conflict =
            matches!(self.status, StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED);
        is_conflict || self.status.is_server_error() || self.is_transient()
    }

    /// For how long the request itself is repeated.
    pub(super) fn retry_time(&self, method: &Method, request_timeout: Duration) -> Duration {
        let is_namespace_write =
            [Method::PUT, Method::POST].contains(method) && self.path.starts_with("namespaces/");
        match self.status {
            StatusCode::TOO_MANY_REQUESTS => request_timeout,
            // Behind a load balancer, a broker may not know yet what another one has just created.
            StatusCode::NOT_FOUND if is_namespace_write => UNLOAD_TIME,
            // A late write could follow that of an anchor's next owner.
            _ if method != Method::GET => Duration::ZERO,
            _ if self.says(Phrase::TransactionsDisabled) => Duration::ZERO,
            status if status.is_server_error() || self.is_transient() => UNLOAD_TIME,
            _ => Duration::ZERO,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the admin API returned {}: ", self.status)?;
        if self.is_failed_login() {
            return f.write_str(NOT_LOGGED_IN);
        }
        f.write_str(&one_line(self.reason.as_deref().unwrap_or("no reason given")))?;
        match self.remedy {
            Some(remedy) if self.is_denial() => write!(f, "; {remedy}"),
            _ => Ok(()),
        }
    }
}

impl AdminError {
    pub(super) fn unexpected(wanted: &str, path: &str) -> Self {
        PulsarError::Unfit(format!("the admin API returned no {wanted} for {path}; check its URL"))
            .into()
    }

    pub(crate) fn has_status(&self, status: StatusCode) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.status == status)
    }

    pub(crate) fn says(&self, phrase: Phrase) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.says(phrase))
    }

    pub(crate) fn is_denial(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.is_denial())
    }

    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Failed(error) => error.is_transient(),
            Self::Rejected(rejection) => rejection.is_transient(),
            Self::Incomplete { .. } => false,
        }
    }
}

impl From<AdminError> for PulsarError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Failed(error) => error,
            _ if error.is_transient() => {
                Self::Server { code: ServerError::ServiceNotReady, message: error.to_string() }
            }
            _ => Self::Unfit(error.to_string()),
        }
    }
}

/// `None` if the role may not make the request.
pub(crate) fn permitted<T>(response: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
    match response {
        Err(error) if error.is_denial() => Ok(None),
        response => response.map(Some),
    }
}

/// `None` if the resource does not exist. That includes a partition that no client has used.
pub(crate) fn found<T>(response: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
    match response {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => Ok(None),
        response => response.map(Some),
    }
}

/// `None` if the role, or the broker's version or settings, rule the request out.
pub(crate) fn offered<T>(response: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
    match response {
        Err(error) if error.has_status(StatusCode::METHOD_NOT_ALLOWED) => Ok(None),
        response => Ok(permitted(found(response))?.flatten()),
    }
}
