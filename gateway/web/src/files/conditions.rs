//! Conditional requests: evaluates the preconditions of RFC 9110, section 13, in the order of section 13.2.2.

use std::time::{Duration, SystemTime};

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use doldam_client::FileStatus;

use crate::error::{HttpError, bad_request};

/// The next step after a precondition failed.
pub(super) const FETCH_AGAIN: &str = "fetch the current version, and try again";
/// The first second that an HTTP date cannot express: the year 10000.
const DATE_SECONDS_MAX: u64 = 253_402_300_800;

/// The entity tag and modification time that preconditions are compared with. A directory has neither.
#[derive(Debug, Default)]
pub(super) struct Validators {
    /// The entity tag, without quotes.
    pub(super) tag: Option<String>,
    /// The modification time, in whole seconds.
    pub(super) modified: Option<SystemTime>,
}

impl From<&FileStatus> for Validators {
    fn from(status: &FileStatus) -> Self {
        let seconds = Some(status.modified_ms / 1000)
            .filter(|time| *time < DATE_SECONDS_MAX && !status.is_dir());
        let modified = seconds.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        Self { tag: status.digest.map(|digest| digest.to_string()), modified }
    }
}

/// The preconditions of one request.
#[derive(Debug)]
pub(super) struct Conditions {
    is_read: bool,
    if_match: Option<String>,
    if_none_match: Option<String>,
    if_unmodified_since: Option<SystemTime>,
    if_modified_since: Option<SystemTime>,
}

impl Conditions {
    /// Reads the headers. An invalid date is ignored, as the RFC requires.
    pub(super) fn of(method: &Method, headers: &HeaderMap) -> Result<Self, HttpError> {
        let joined = |name: HeaderName| {
            let lines: Result<Vec<&str>, _> =
                headers.get_all(&name).iter().map(HeaderValue::to_str).collect();
            let lines =
                lines.map_err(|_| bad_request(format!("the {name} header is not ASCII text")))?;
            Ok::<_, HttpError>((!lines.is_empty()).then(|| lines.join(",")))
        };
        let date = |name| httpdate::parse_http_date(&joined(name).ok()??).ok();
        Ok(Self {
            is_read: *method == Method::GET || *method == Method::HEAD,
            if_match: joined(header::IF_MATCH)?,
            if_none_match: joined(header::IF_NONE_MATCH)?,
            if_unmodified_since: date(header::IF_UNMODIFIED_SINCE),
            if_modified_since: date(header::IF_MODIFIED_SINCE),
        })
    }

    /// Returns whether the request has any precondition that applies to a modification.
    pub(super) fn has_write_precondition(&self) -> bool {
        self.if_match.is_some()
            || self.if_none_match.is_some()
            || self.if_unmodified_since.is_some()
    }

    /// Whether `If-Match` is present.
    pub(super) fn has_if_match(&self) -> bool {
        self.if_match.is_some()
    }

    /// Evaluates the preconditions against `current`, which is `None` if the path does not exist. Returns whether a
    /// read should get 304 (Not Modified).
    ///
    /// # Errors
    ///
    /// Returns status 412 if a precondition fails.
    pub(super) fn check(
        &self,
        path: &str,
        current: Option<&Validators>,
    ) -> Result<bool, HttpError> {
        let failed = |name: &str| {
            let error = format!("{path}: the precondition {name} is false");
            Err(HttpError::new(StatusCode::PRECONDITION_FAILED, error, FETCH_AGAIN))
        };
        let modified = current.and_then(|current| current.modified);
        match (&self.if_match, self.if_unmodified_since.zip(modified)) {
            (Some(tags), _) if !matches(tags, current, false) => return failed("If-Match"),
            (None, Some((since, modified))) if modified > since => {
                return failed("If-Unmodified-Since");
            }
            _ => {}
        }
        match &self.if_none_match {
            Some(tags) if !matches(tags, current, true) => Ok(false),
            Some(_) if self.is_read => Ok(true),
            Some(_) => failed("If-None-Match"),
            None => {
                let dates = self.if_modified_since.zip(modified);
                Ok(self.is_read && dates.is_some_and(|(since, modified)| modified <= since))
            }
        }
    }
}

/// Middleware that evaluates preconditions for read-only routes. Their responses have no entity tag or modification
/// time, so only `*` can match.
pub(crate) async fn without_validators(
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let conditions = Conditions::of(request.method(), request.headers())?;
    let uri = request.uri().clone();
    let response = next.run(request).await;
    let is_unchanged = response.status().is_success()
        && conditions.check(uri.path(), Some(&Validators::default()))?;
    Ok(if is_unchanged { StatusCode::NOT_MODIFIED.into_response() } else { response })
}

/// Whether a list of entity tags, or `*`, matches. A weak tag matches only in a `weak` comparison.
fn matches(list: &str, current: Option<&Validators>, weak: bool) -> bool {
    let Some(current) = current else { return false };
    let is_current = |listed: &str| {
        let listed = if weak { listed.trim_start_matches("W/") } else { listed };
        current.tag.as_ref().is_some_and(|tag| tag.eq_ignore_ascii_case(listed.trim_matches('"')))
    };
    list.trim() == "*" || list.split(',').map(str::trim).any(is_current)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "Thu, 01 Jan 1970 00:00:09 GMT";
    const THEN: &str = "Thu, 01 Jan 1970 00:00:10 GMT";

    /// Returns the response status for a request with the headers `lines`. If the file `exists`, it has the entity tag
    /// `a` and was modified at [`THEN`].
    fn status(method: Method, exists: bool, lines: &[(&'static str, &str)]) -> u16 {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        let modified = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(10));
        let file = Validators { tag: Some("a".to_owned()), modified };
        match Conditions::of(&method, &headers).unwrap().check("/f", exists.then_some(&file)) {
            Ok(false) => 200,
            Ok(true) => 304,
            Err(error) => error.status.as_u16(),
        }
    }

    #[test]
    fn each_precondition_has_the_result_and_precedence_of_the_rfc() {
        type Case = (&'static [(&'static str, &'static str)], [u16; 3]);
        let cases: &[Case] = &[
            // The expected statuses of GET, PUT on an existing file, and PUT on a missing file.
            (&[], [200, 200, 200]),
            (&[("if-match", "\"b\", \"a\"")], [200, 200, 412]),
            (&[("if-match", "\"b\""), ("if-match", "\"a\"")], [200, 200, 412]),
            (&[("if-match", "*")], [200, 200, 412]),
            (&[("if-match", "W/\"a\"")], [412, 412, 412]),
            (&[("if-match", "\"aa\""), ("if-none-match", "\"a\"")], [412, 412, 412]),
            (&[("if-unmodified-since", BEFORE)], [412, 412, 200]),
            (&[("if-unmodified-since", THEN)], [200, 200, 200]),
            (&[("if-unmodified-since", "yesterday")], [200, 200, 200]),
            (&[("if-match", "\"a\""), ("if-unmodified-since", BEFORE)], [200, 200, 412]),
            (&[("if-none-match", "W/\"a\"")], [304, 412, 200]),
            (&[("if-none-match", "*")], [304, 412, 200]),
            (&[("if-modified-since", THEN)], [304, 200, 200]),
            (&[("if-modified-since", BEFORE)], [200, 200, 200]),
            (&[("if-none-match", "\"b\""), ("if-modified-since", THEN)], [200, 200, 200]),
        ];
        for (lines, expected) in cases {
            let requests = [(Method::GET, true), (Method::PUT, true), (Method::PUT, false)];
            assert_eq!(
                requests.map(|(method, exists)| status(method, exists, lines)),
                *expected,
                "{lines:?}"
            );
        }
    }
}
