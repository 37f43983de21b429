//! A directory, a page at a time: one with a million names costs no more than one with a thousand.

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::Target;
use crate::entry::Entry;
use crate::error::HttpError;

/// Some entries of a directory.
#[derive(Debug, Serialize)]
struct Listing {
    /// The directory.
    path: String,
    /// In byte order; the `path` of each is its name only.
    entries: Vec<Entry>,
    /// What to ask for with `?after=` to get the next ones; absent behind the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// At most `limit` entries behind `after`.
pub(super) async fn answer(
    target: &Target<'_>,
    after: &str,
    limit: u32,
) -> Result<Response, HttpError> {
    let page = target.web.client().await?.list_page(&target.path, after, limit).await?;
    let last = page.entries.last().map(|entry| entry.path.clone());
    let listing = Listing {
        path: target.path.clone(),
        entries: page.entries.into_iter().map(Into::into).collect(),
        next: last.filter(|_| page.more),
    };
    Ok(Json(listing).into_response())
}
