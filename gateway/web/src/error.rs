//! Error responses: a status, the cause and the next step.

use std::fmt;

use axum::Json;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use doldam_client::Cause;
use doldam_client::{ClientError, ErrorKind, FsError, Group};
use doldam_runtime::tasks::with_causes;
use serde::Serialize;

use crate::alarms::Alarm;

/// The `Retry-After` header for temporary errors, in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("2");
/// The default `next_step`, for errors that have no more specific advice.
const SEE_MANUAL: &str = "see docs/reference/http.md for the supported requests";
const WHEN_BUSY: &str = "try again later, or run another `doldam web`";

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HttpError {
    /// The HTTP status code.
    #[serde(serialize_with = "as_number")]
    pub status: StatusCode,
    /// The error message, including the path and the chain of causes.
    pub error: String,
    /// The suggested next step.
    pub next_step: String,
    /// The state of the namenode group. Present only if the error is that it has no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<Box<Group>>,
    /// Why the namenode refused the credentials, if programs can act on it.
    #[serde(skip)]
    pub cause: Option<Cause>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands it so")]
fn as_number<S: serde::Serializer>(status: &StatusCode, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u16(status.as_u16())
}

impl HttpError {
    /// Creates an error with a status, a message and a suggested next step.
    pub fn new(status: StatusCode, error: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { status, error: error.into(), next_step: next_step.into(), group: None, cause: None }
    }

    /// Returns the 503 error for a `group` without a leader, with the text of `alarm`.
    pub(crate) fn no_leader(alarm: Alarm, group: Group) -> Self {
        let error = Self::new(StatusCode::SERVICE_UNAVAILABLE, alarm.what, alarm.next_step);
        Self { group: Some(Box::new(group)), ..error }
    }

    /// Returns the 503 error for requests that arrive while the namenode is starting.
    pub(crate) fn starting() -> Self {
        let next_step = "try again shortly; it may still be replaying its journal";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the namenode is starting", next_step)
    }

    /// Returns the 503 error for exceeding a user's share of the operations that `what` names.
    pub(crate) fn busy(what: &str) -> Self {
        let error = format!("the server is at its limit of concurrent {what} for this user");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error, WHEN_BUSY)
    }

    /// Returns the 403 error for a change on a read-only server.
    pub(crate) fn read_only(method: &Method) -> Self {
        let error = format!("{method} is not allowed: this server is read-only");
        let next_step = "use the doldam command, or a server that is not read-only";
        Self::new(StatusCode::FORBIDDEN, error, next_step)
    }

    /// Whether the request exceeded its user's share of the server.
    pub fn is_busy(&self) -> bool {
        self.next_step == WHEN_BUSY
    }

    /// Adapts the error to a request that creates a path: 404 then means that a parent directory is missing, and
    /// becomes 409.
    pub(crate) fn for_new(mut self) -> Self {
        if self.status == StatusCode::NOT_FOUND {
            self.status = StatusCode::CONFLICT;
            "create the parent directory first, or add ?parents=true"
                .clone_into(&mut self.next_step);
        }
        self
    }

    /// Replaces the next step.
    pub(crate) fn with_next_step(self, next_step: &str) -> Self {
        Self { next_step: next_step.to_owned(), ..self }
    }
}

/// Returns an error with status 400.
pub(crate) fn bad_request(error: impl fmt::Display) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, error.to_string(), SEE_MANUAL)
}

impl From<ClientError> for HttpError {
    fn from(error: ClientError) -> Self {
        if let ClientError::Unauthenticated { why, cause } = &error {
            let next_step = if *cause == Some(Cause::KerberosLoginEnded) {
                "run `kinit`, and replace the cookie or credentials with those of a new login"
            } else {
                "ask an administrator for a new access key; `doldam web` needs a join token on a secured cluster"
            };
            return Self { cause: *cause, ..Self::new(StatusCode::UNAUTHORIZED, why, next_step) };
        }
        let (status, next_step) = match error.refusal() {
            Some(refusal) => of_refusal(refusal),
            None => (None, None),
        };
        let next_step = next_step.map(ToOwned::to_owned).or_else(|| error.next_step());
        Self::new(
            status.unwrap_or_else(|| of_kind(error.kind())),
            with_causes(&error),
            next_step.unwrap_or_else(|| SEE_MANUAL.to_owned()),
        )
    }
}

/// Returns the HTTP status and the next step for a namespace error. Each is `None` if the default applies: the generic
/// status for that kind of error, or the advice that the CLI gives.
fn of_refusal(refusal: &FsError) -> (Option<StatusCode>, Option<&'static str>) {
    match refusal {
        FsError::NotFound { .. } => {
            (Some(StatusCode::NOT_FOUND), Some("check the path by listing its parent directory"))
        }
        FsError::AlreadyExists { .. } => (
            Some(StatusCode::CONFLICT),
            Some("choose another name, or add ?overwrite=true to replace a file"),
        ),
        FsError::DirectoryNotEmpty { .. } => (
            Some(StatusCode::CONFLICT),
            Some("empty it first, or add ?recursive=true to delete it with its contents"),
        ),
        FsError::NotADirectory { .. } => (
            Some(StatusCode::CONFLICT),
            Some("check the path: it names a file where a directory is needed"),
        ),
        FsError::IsADirectory { .. } => {
            (Some(StatusCode::CONFLICT), Some("give the full path of a file, including its name"))
        }
        FsError::NotAllowed { .. } => (Some(StatusCode::CONFLICT), None),
        FsError::LeaseHeld { .. } => (Some(StatusCode::LOCKED), None),
        FsError::NamesQuotaExceeded { .. } | FsError::SpaceQuotaExceeded { .. } => {
            (Some(StatusCode::INSUFFICIENT_STORAGE), None)
        }
        _ => (None, None),
    }
}

fn of_kind(kind: ErrorKind) -> StatusCode {
    match kind {
        ErrorKind::Request => StatusCode::BAD_REQUEST,
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::Stale => StatusCode::CONFLICT,
        ErrorKind::Mismatch => StatusCode::BAD_GATEWAY,
        ErrorKind::Damaged => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, Json(self)).into_response();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER);
        }
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(refusal: FsError) -> u16 {
        HttpError::from(ClientError::from(refusal)).status.as_u16()
    }

    #[test]
    fn each_refusal_has_its_status() {
        let path = || "/a".to_owned();
        assert_eq!(status(FsError::NotFound { path: path() }), 404);
        assert_eq!(status(FsError::AlreadyExists { path: path() }), 409);
        let held = FsError::LeaseHeld { path: path(), holder: "x".into(), ends_in_secs: 3 };
        assert_eq!(status(held), 423);
        let full = FsError::NamesQuotaExceeded { path: path(), quota: 3, used: 3, asked: 1 };
        assert_eq!(status(full), 507);
        let full = FsError::SpaceQuotaExceeded { path: path(), quota: 3, used: 3, asked: 1 };
        assert_eq!(status(full), 507);
        assert_eq!(
            status(FsError::NoDatanodes { path: path(), refusals: Vec::new(), shortage: None }),
            503
        );
        assert_eq!(status(FsError::Internal { what: path() }), 500);
    }

    #[test]
    fn the_json_error_contains_the_cause_and_the_next_step() {
        let missing = HttpError::from(ClientError::from(FsError::NotFound { path: "/a/b".into() }));
        assert_eq!(
            serde_json::to_string(&missing).unwrap(),
            "{\"status\":404,\"error\":\"/a/b: no such file or directory\",\
             \"next_step\":\"check the path by listing its parent directory\"}"
        );
        let for_new = missing.for_new();
        assert_eq!(for_new.status, StatusCode::CONFLICT);
        assert!(for_new.next_step.contains("parents=true"));
    }
}
