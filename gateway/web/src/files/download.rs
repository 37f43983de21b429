//! `GET` and `HEAD`: sends a file or a byte range of it, verifying all data before it is sent.
//!
//! The first bytes are read before the response starts, so an unreadable file yields an error status rather than a
//! truncated body. If a later read fails, the connection closes before `Content-Length` is reached, so that the client
//! cannot mistake partial data for the whole file.

use std::ops::Range;

use axum::Json;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use data_encoding::BASE64;
use doldam_client::{ClientError, FileReader, FileStatus, FsError};
use futures::TryStreamExt;
use serde::Deserialize;

use super::conditions::Validators;
use super::listing::Sort;
use super::{Target, listing};
use crate::entry::Entry;
use crate::error::{HttpError, bad_request};
use crate::selection::Order;

const REPR_DIGEST: header::HeaderName = header::HeaderName::from_static("repr-digest");

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ReadOptions {
    show: Show,
    /// The pagination cursor: the `next` field of the previous page of a listing.
    pub(super) after: String,
    /// The maximum number of entries in a page of a listing, at most 1000.
    pub(super) limit: u32,
    pub(super) sort: Option<Sort>,
    pub(super) order: Option<Order>,
    /// Text that a listed name must contain.
    pub(super) filter: Option<String>,
    /// Whether a listing reports the erasure-coded bytes of each file.
    pub(super) erasure: bool,
}

impl ReadOptions {
    pub(super) fn sorts_or_filters(&self) -> bool {
        self.sort.is_some() || self.order.is_some() || self.filter.is_some()
    }
}

/// The `show` query parameter, which selects the information to return about a path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Show {
    /// A file's bytes, or a directory's entries.
    #[default]
    Content,
    /// The path's status, such as its length, digest and times.
    Status,
    /// A file's blocks and their replica locations.
    Blocks,
}

/// Responds to `GET` and `HEAD`.
pub(super) async fn answer(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: ReadOptions = target.options()?;
    let response = match respond(target, options).await? {
        Found::File(reader) => return send(target, *reader).await,
        Found::Json(response) => response,
    };
    // A listing or a status has no entity tag or modification time, so only `*` can match it.
    let is_unchanged = target.conditions.check(&target.path, Some(&Validators::default()))?;
    Ok(if is_unchanged { StatusCode::NOT_MODIFIED.into_response() } else { response })
}

enum Found {
    File(Box<FileReader>),
    Json(Response),
}

async fn respond(target: &Target<'_>, options: ReadOptions) -> Result<Found, HttpError> {
    let client = target.client().await?;
    let only_for_listings =
        || bad_request("`sort`, `order` and `filter` apply only to the listing of a directory");
    match options.show {
        Show::Status | Show::Blocks if options.sorts_or_filters() => {
            return Err(only_for_listings());
        }
        Show::Status => {
            return Ok(Found::Json(
                Json(Entry::from(client.stat(&target.path).await?)).into_response(),
            ));
        }
        Show::Blocks => {
            if client.stat(&target.path).await?.is_dir() {
                return Err(
                    ClientError::from(FsError::IsADirectory { path: target.path.clone() }).into()
                );
            }
            let file = client.fsck_with_placement(&target.path, false).try_next().await?;
            let gone = || ClientError::from(FsError::NotFound { path: target.path.clone() });
            return Ok(Found::Json(Json(file.ok_or_else(gone)?).into_response()));
        }
        Show::Content => {}
    }
    let opened = if target.parts.method == Method::HEAD {
        client.open(&target.path).await
    } else {
        client.open_held(&target.path).await
    };
    match opened {
        Ok(_) if options.sorts_or_filters() => Err(only_for_listings()),
        Ok(reader) => Ok(Found::File(Box::new(reader))),
        Err(error) if matches!(error.refusal(), Some(FsError::IsADirectory { .. })) => {
            listing::answer(target, &options).await.map(Found::Json)
        }
        Err(error) => Err(error.into()),
    }
}

async fn send(target: &Target<'_>, reader: FileReader) -> Result<Response, HttpError> {
    let (length, tag) = (reader.status().length, tag(reader.status()));
    let mut response = Response::default();
    describe(&mut response, reader.status(), &tag);
    if target.conditions.check(&target.path, Some(&Validators::from(reader.status())))? {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Ok(response);
    }
    let same_file = target.header(header::IF_RANGE)?.is_none_or(|known| known == tag);
    let asked = target.header(header::RANGE)?.filter(|_| same_file);
    let range = match asked.map_or(Part::Whole, |asked| part(asked, length)) {
        Part::Whole => 0..length,
        Part::Range(range) => {
            let said = format!("bytes {}-{}/{length}", range.start, range.end - 1);
            set(&mut response, header::CONTENT_RANGE, &said);
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            range
        }
        Part::Unsatisfiable => {
            let error = format!("{}: the range is outside the file of {length} bytes", target.path);
            let next_step = "request a range within the file";
            let error = HttpError::new(StatusCode::RANGE_NOT_SATISFIABLE, error, next_step);
            let length = format!("bytes */{length}");
            return Ok(([(header::CONTENT_RANGE, length)], error).into_response());
        }
    };
    set(&mut response, header::CONTENT_LENGTH, &(range.end - range.start).to_string());
    if target.parts.method != Method::HEAD {
        let transfer = target.web.start_transfer(target.parts);
        *response.body_mut() = target.web.download(reader, range, transfer).await?;
    }
    Ok(response)
}

/// The part of a file that a `Range` header selects.
#[derive(Debug, PartialEq, Eq)]
enum Part {
    Whole,
    Range(Range<u64>),
    /// The range is outside the file and cannot be satisfied.
    Unsatisfiable,
}

/// Interprets the `Range` header `asked` for a file of `length` bytes. A malformed header or multiple ranges select the
/// whole file, as HTTP permits.
fn part(asked: &str, length: u64) -> Part {
    let Ok(ranges) = http_range_header::parse_range_header(asked) else { return Part::Whole };
    match ranges.validate(length).as_deref() {
        Ok([range]) => Part::Range(*range.start()..*range.end() + 1),
        Ok(_) => Part::Whole,
        Err(_) => Part::Unsatisfiable,
    }
}

/// Returns the file's entity tag: its BLAKE3 digest in quotes.
fn tag(status: &FileStatus) -> String {
    let digest = status.digest.map(|digest| digest.to_string());
    format!("\"{}\"", digest.unwrap_or_default())
}

fn describe(response: &mut Response, status: &FileStatus, tag: &str) {
    set(response, header::ETAG, tag);
    if let Some(digest) = status.digest {
        set(response, REPR_DIGEST, &format!("blake3=:{}:", BASE64.encode(&digest.0)));
    }
    if let Some(modified) = Validators::from(status).modified {
        set(response, header::LAST_MODIFIED, &httpdate::fmt_http_date(modified));
    }
    set(response, header::ACCEPT_RANGES, "bytes");
    set(response, header::CACHE_CONTROL, "no-cache");
    // Make browsers download the file instead of rendering or running it, whatever it contains.
    set(response, header::CONTENT_TYPE, "application/octet-stream");
    set(response, header::CONTENT_DISPOSITION, "attachment");
}

fn set(response: &mut Response, name: header::HeaderName, value: &str) {
    // The conversion cannot fail, because all callers pass printable ASCII.
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_headers_are_parsed_as_the_rfc_specifies() {
        assert_eq!(part("bytes=0-0", 10), Part::Range(0..1));
        assert_eq!(part("bytes=3-", 10), Part::Range(3..10));
        assert_eq!(part("bytes=-3", 10), Part::Range(7..10));
        assert_eq!(part("bytes=-30", 10), Part::Range(0..10));
        assert_eq!(part("bytes=3-99999999999999999999", 10), Part::Range(3..10));
        assert_eq!(part("bytes=10-", 10), Part::Unsatisfiable);
        assert_eq!(part("bytes=0-", 0), Part::Unsatisfiable);
        assert_eq!(part("bytes=0-1,4-5", 10), Part::Whole);
        assert_eq!(part("lines=0-1", 10), Part::Whole);
        assert_eq!(part("bytes=5-3", 10), Part::Whole);
    }
}
