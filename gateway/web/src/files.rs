//! `/files/PATH`: files and directories by the methods of HTTP, and by `MKCOL`, which makes directories.

mod conditions;
mod download;
mod listing;
mod upload;

use std::fmt;

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use doldam_client::{FileStatus, FsPath};
use doldam_proto::trash::is_in_trash;
use doldam_runtime::http::keep_place;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::conditions::{Conditions, Validators};
use crate::Web;
use crate::error::HttpError;

/// Said with every answer: what was stored by anybody must not run as a page of this server, nor be shown in one of
/// another.
const PROTECTION: [(header::HeaderName, HeaderValue); 3] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (
        header::HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

/// What a request is about.
struct Target<'a> {
    web: &'a Web,
    parts: &'a Parts,
    /// In the cluster, as typed.
    path: String,
    conditions: Conditions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DeleteOptions {
    recursive: bool,
    skip_trash: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MkdirOptions {
    parents: bool,
}

/// Answers any request below `/files`.
pub(crate) async fn answer(State(web): State<Web>, request: Request) -> Response {
    let method = request.method().clone();
    let mut response = match web.file_request() {
        Ok(place) => {
            let (parts, body) = request.into_parts();
            let answered = answer_parts(&web, &parts, body).await;
            keep_place(answered.unwrap_or_else(IntoResponse::into_response), place)
        }
        Err(busy) => busy.into_response(),
    };
    response.headers_mut().extend(PROTECTION);
    web.shared.metrics.answered(&method, response.status());
    response
}

async fn answer_parts(web: &Web, parts: &Parts, body: Body) -> Result<Response, HttpError> {
    let reads = parts.method == Method::GET || parts.method == Method::HEAD;
    web.shared.names.check(&parts.headers, !reads)?;
    let conditions = Conditions::of(&parts.method, &parts.headers)?;
    let target = Target { web, parts, path: cluster_path(parts.uri.path())?, conditions };
    match parts.method.as_str() {
        "GET" | "HEAD" => download::answer(&target).await,
        "PUT" => upload::answer(&target, body).await,
        "DELETE" => delete(&target).await,
        "MKCOL" => {
            let options: MkdirOptions = target.options()?;
            target.check_change().await?;
            let made = web.client().await?.mkdir(&target.path, options.parents).await;
            let made = made.map_err(|error| HttpError::from(error).for_new())?;
            let status = if made { StatusCode::CREATED } else { StatusCode::OK };
            Ok((status, Json(serde_json::json!({ "created": made }))).into_response())
        }
        method => {
            let known = "GET, HEAD, PUT, DELETE, MKCOL";
            let error = format!("{method} is not possible here");
            let error = HttpError::new(
                StatusCode::METHOD_NOT_ALLOWED,
                error,
                format!("use one of {known}"),
            );
            Ok(([(header::ALLOW, known)], error).into_response())
        }
    }
}

/// Moves to the trash, as `doldam rm` does; what is there already is deleted for good.
async fn delete(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: DeleteOptions = target.options()?;
    let client = target.web.client().await?;
    let path = FsPath::parse(&target.path).map_err(bad_request)?;
    if target.conditions.guard_a_change() {
        // A missing file is 404, whatever the preconditions are.
        target
            .conditions
            .check(&target.path, Some(&Validators::from(&client.stat(&path).await?)))?;
    }
    if options.skip_trash || is_in_trash(&path) {
        client.delete(&path, options.recursive).await?;
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let moved = client.trash(&path, options.recursive).await?;
    Ok(Json(serde_json::json!({ "trash_path": moved.as_str() })).into_response())
}

impl Target<'_> {
    /// Evaluates the preconditions of a change. Returns what they were evaluated against, if there are any and it
    /// exists.
    async fn check_change(&self) -> Result<Option<FileStatus>, HttpError> {
        if !self.conditions.guard_a_change() {
            return Ok(None);
        }
        let current = self.web.client().await?.try_stat(&self.path).await?;
        self.conditions.check(&self.path, current.as_ref().map(Validators::from).as_ref())?;
        Ok(current)
    }

    /// The options behind `?`; an unknown one is an error, as a misspelled one would do something else than was meant.
    fn options<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_urlencoded::from_str(self.parts.uri.query().unwrap_or_default())
            .map_err(|why| bad_request(format!("the options behind `?`: {why}")))
    }

    /// A header's value. One that is no text is an error: without its condition a request would do more than was meant.
    fn header(&self, name: header::HeaderName) -> Result<Option<&str>, HttpError> {
        let value = self.parts.headers.get(&name).map(HeaderValue::to_str).transpose();
        value.map_err(|_| bad_request(format!("the header {name} is no text")))
    }
}

/// The path in the cluster that `/files...` stands for.
fn cluster_path(path: &str) -> Result<String, HttpError> {
    let encoded = path.strip_prefix("/files").unwrap_or(path);
    let decoded = percent_decode_str(encoded).decode_utf8();
    let decoded = decoded.map_err(|_| bad_request("the path is not UTF-8 when decoded"))?;
    Ok(if decoded.is_empty() { "/".to_owned() } else { decoded.into_owned() })
}

fn bad_request(error: impl fmt::Display) -> HttpError {
    let next_step = "see docs/http.md for what is possible";
    HttpError::new(StatusCode::BAD_REQUEST, error.to_string(), next_step)
}

#[cfg(test)]
mod tests {
    use doldam_client::ClientConfig;

    use super::*;

    #[tokio::test]
    async fn a_condition_that_is_not_understood_is_refused_and_not_passed_over() {
        // There is no cluster yet: who gets as far as that is told 503.
        let web = Web::new(Vec::new(), ClientConfig::default());
        for method in [Method::PUT, Method::DELETE] {
            for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
                let value = &b"\"\xff\""[..];
                let request = axum::http::Request::builder().method(&method).uri("/files/a");
                let request = request.header(&name, value).body(Body::empty()).unwrap();
                let status = answer(State(web.clone()), request).await.status();
                assert_eq!(status, StatusCode::BAD_REQUEST, "{method}, {name}: {value:?}");
            }
        }
    }

    #[test]
    fn a_path_is_decoded_once() {
        let decoded = |path| cluster_path(path).map_err(|error| error.status.as_u16());
        assert_eq!(decoded("/files"), Ok("/".to_owned()));
        assert_eq!(decoded("/files/"), Ok("/".to_owned()));
        assert_eq!(decoded("/files/a%20b/%C3%BC%3F"), Ok("/a b/ü?".to_owned()));
        assert_eq!(decoded("/files/100%2525"), Ok("/100%25".to_owned()));
        assert_eq!(decoded("/files/%FF"), Err(400));
    }
}
