//! Errors of requests. The response is `{"error": ..., "hint": ...}`, as on the other HTTP routes.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use millpond_client::{Code, Error};
use serde_json::json;

/// MongoDB's error code `Unauthorized`.
const UNAUTHORIZED: i32 = 13;

pub(crate) type Result<T = Json<serde_json::Value>> = std::result::Result<T, Failure>;

/// A request that has failed.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    pub(crate) message: String,
    hint: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>, hint: &str) -> Self {
        Self { status, message: message.into(), hint: hint.into() }
    }

    pub(crate) fn invalid(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why.to_string(), "")
    }

    pub(crate) fn not_found(message: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, message, "")
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match (&error, error.code()) {
            (_, Some(Code::Unauthenticated)) => StatusCode::UNAUTHORIZED,
            (_, Some(Code::Forbidden)) | (Error::Command { code: UNAUTHORIZED, .. }, _) => {
                StatusCode::FORBIDDEN
            }
            (_, Some(Code::UnknownTopic | Code::UnknownGroup)) => StatusCode::NOT_FOUND,
            (Error::Timeout { .. }, _) => StatusCode::SERVICE_UNAVAILABLE,
            _ if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        // The client's advice for refusals names commands, which is of no use in a browser.
        let hint = match status {
            StatusCode::FORBIDDEN => "an administrator can grant this right on the page Users",
            StatusCode::SERVICE_UNAVAILABLE => error.advice(),
            _ => "",
        };
        match &error {
            Error::Refused { message, .. } | Error::Command { message, .. } => {
                Self::new(status, message, hint)
            }
            _ => Self::new(status, error.to_string(), hint),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.message, "hint": self.hint }))).into_response()
    }
}
