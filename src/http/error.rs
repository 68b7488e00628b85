//! Error responses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use georepl::{Error, ErrorKind};
use serde::Serialize;

pub(super) type Result<T> = std::result::Result<T, ApiError>;

#[derive(Debug, Serialize)]
pub(super) struct ApiError {
    #[serde(skip)]
    status: StatusCode,
    /// A stable name.
    code: &'static str,
    error: String,
    /// The HTTP address of the daemon that owns the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &'static str, error: impl ToString) -> Self {
        Self { status, code, error: error.to_string(), owner: None }
    }

    pub(super) fn invalid(error: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", error)
    }

    pub(super) fn too_large(error: impl ToString) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", error)
    }

    /// Nothing was changed, and a retry may succeed.
    pub(super) fn unavailable(error: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidInput => Self::invalid(error),
            ErrorKind::NotFound => Self::new(StatusCode::NOT_FOUND, "not-found", error),
            ErrorKind::Busy => Self::new(StatusCode::CONFLICT, "busy", error),
            ErrorKind::Unconfirmed => {
                let error = format!("{error}; add force=true to the query to confirm");
                Self::new(StatusCode::CONFLICT, "unconfirmed", error)
            }
            ErrorKind::Unreachable => Self::unavailable(error),
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", error),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
