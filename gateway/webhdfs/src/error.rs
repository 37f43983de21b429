//! Errors as HDFS reports them: a `RemoteException` object, with an HTTP status that depends on the Java class.

use std::fmt::Display;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use doldam_client::{ClientError, FsError};
use doldam_hadoop::exception::{Exception, class};
use doldam_runtime::tasks::with_causes;
use doldam_web::gateway::HttpError;
use serde_json::json;

pub(crate) const END_OF_FILE: &str = "java.io.EOFException";
const INVALID_PARAMETER: &str = "java.lang.IllegalArgumentException";

/// A failed request.
#[derive(Debug)]
pub(crate) struct Error {
    status: StatusCode,
    pub(crate) exception: Exception,
    /// Whether no namenode responded, so that a change may have been applied.
    pub(crate) is_unanswered: bool,
}

impl Error {
    pub(crate) fn new(class: &str, message: impl Into<String>) -> Self {
        Exception::new(class, message).into()
    }

    /// Returns the error for an invalid parameter. Hadoop's client detects unsupported operations by the start of this
    /// message.
    pub(crate) fn invalid_parameter(name: &str, why: impl Display) -> Self {
        let message = format!("Invalid value for webhdfs parameter \"{name}\": {why}");
        Self::new(INVALID_PARAMETER, message)
    }

    pub(crate) fn unsupported(what: impl Display, why: &str) -> Self {
        Self::new(class::UNSUPPORTED, format!("{what} is not supported: {why}"))
    }

    pub(crate) fn not_found(path: &str) -> Self {
        Exception::from(&FsError::NotFound { path: path.to_owned() }).into()
    }

    /// Returns the error for a request that reached no leader. This is normally a `StandbyException`, which makes
    /// clients repeat the request at another server. If the change `may_have_applied`, repeating it is unsafe, so the
    /// error is an `IOException`.
    pub(crate) fn without_leader(error: &HttpError, may_have_applied: bool) -> Self {
        let HttpError { error: cause, next_step, .. } = error;
        if may_have_applied {
            let next_step = "the change may have been applied, so check it before you try again";
            return Self::new(class::IO, format!("{cause}; {next_step}"));
        }
        Self::new(class::STANDBY, format!("{cause}; {next_step}"))
    }
}

impl From<Exception> for Error {
    fn from(exception: Exception) -> Self {
        let status = match exception.class.as_str() {
            class::FILE_NOT_FOUND => StatusCode::NOT_FOUND,
            INVALID_PARAMETER
            | class::ILLEGAL_ARGUMENT
            | class::INVALID_PATH
            | class::UNSUPPORTED => StatusCode::BAD_REQUEST,
            class::RETRIABLE => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::FORBIDDEN,
        };
        Self { status, exception, is_unanswered: false }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        if let Some(refusal) = error.refusal() {
            return Exception::from(refusal).into();
        }
        let mut cause = &error;
        while let ClientError::Earlier(earlier) = cause {
            cause = earlier;
        }
        let message = with_causes(cause);
        match cause {
            ClientError::Unauthenticated { .. } => Self::new(class::ACCESS_CONTROL, message),
            ClientError::InvalidPath { .. } => Self::new(class::INVALID_PATH, message),
            ClientError::InvalidOption { .. } => Self::new(INVALID_PARAMETER, message),
            ClientError::Unreachable { .. } => {
                Self { is_unanswered: true, ..Self::new(class::STANDBY, message) }
            }
            _ => match cause.next_step() {
                Some(next_step) => Self::new(class::IO, format!("{message}; {next_step}")),
                None => Self::new(class::IO, message),
            },
        }
    }
}

impl From<HttpError> for Error {
    fn from(error: HttpError) -> Self {
        let class = match error.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST => {
                class::ACCESS_CONTROL
            }
            StatusCode::SERVICE_UNAVAILABLE => class::RETRIABLE,
            _ => class::IO,
        };
        let message = format!("{}; {}", error.error, error.next_step);
        Self { status: error.status, ..Self::new(class, message) }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = json!({"RemoteException": {
            "exception": self.exception.simple_name().rsplit('$').next(),
            "javaClassName": self.exception.class,
            "message": self.exception.message,
        }});
        let mut response = (self.status, Json(body)).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use axum::body::to_bytes;
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_status_follows_from_the_exception_class() {
        let status = |error: Error| error.into_response().status().as_u16();
        assert_eq!(status(Error::not_found("/a")), 404);
        assert_eq!(status(Error::invalid_parameter("op", "unknown")), 400);
        assert_eq!(status(Error::unsupported("CREATESYMLINK", "no links")), 400);
        assert_eq!(status(Error::new(class::INVALID_PATH, "")), 400);
        assert_eq!(status(Error::new(class::RETRIABLE, "")), 503);
        for name in [class::IO, class::ACCESS_CONTROL, class::ALREADY_EXISTS, class::STANDBY] {
            assert_eq!(status(Error::new(name, "")), 403, "{name}");
        }
    }

    #[tokio::test]
    async fn the_body_is_a_remote_exception_with_the_innermost_class_name() {
        let body = Error::new(class::INVALID_TOKEN, "expired").into_response().into_body();
        let bytes = to_bytes(body, usize::MAX).await.unwrap();
        let expected = json!({"RemoteException": {
            "exception": "InvalidToken",
            "javaClassName": "org.apache.hadoop.security.token.SecretManager$InvalidToken",
            "message": "expired",
        }});
        assert_eq!(serde_json::from_slice::<Value>(&bytes).unwrap(), expected);
    }

    #[test]
    fn gateway_errors_keep_their_status_and_get_the_headers_that_it_needs() {
        for (status, name, needed) in [
            (StatusCode::UNAUTHORIZED, class::ACCESS_CONTROL, header::WWW_AUTHENTICATE),
            (StatusCode::SERVICE_UNAVAILABLE, class::RETRIABLE, header::RETRY_AFTER),
        ] {
            let error = Error::from(HttpError::new(status, "refused", "try again"));
            assert_eq!(error.exception, Exception::new(name, "refused; try again"));
            let response = error.into_response();
            assert_eq!(response.status(), status);
            assert!(response.headers().contains_key(needed), "{status}");
        }
    }

    #[test]
    fn a_client_fails_over_unless_its_change_may_have_been_applied() {
        let cause = ClientError::Unreachable {
            operation: "rename",
            tried: Vec::new(),
            waited: Duration::ZERO,
        };
        let error = Error::from(ClientError::Earlier(Arc::new(cause)));
        assert_eq!(error.exception.class, class::STANDBY);
        assert!(error.is_unanswered);
        let no_leader = HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "no leader", "wait");
        assert_eq!(Error::without_leader(&no_leader, false).exception.class, class::STANDBY);
        assert_eq!(Error::without_leader(&no_leader, true).exception.class, class::IO);
    }
}
