//! Directory listings. A full listing is streamed while its pages are fetched from the namenode.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use doldam_client::{Client, HadoopCallKind};
use doldam_hadoop::colons;
use doldam_hadoop::exception::class;
use doldam_hadoop::wire::{self, file_status::Kind, listing_response::Page};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use serde_json::{Value, json};
use tracing::warn;

use crate::Call;
use crate::error::Error;
use crate::json::{file_status, octal};
use crate::namenode::{find, invoke, is_taken};

/// The parent of all home directories.
pub(crate) const HOMES: &str = "/user";

/// Returns the trash directory that Hadoop's client uses for `user`.
pub(crate) fn trash_root(user: &str) -> String {
    format!("{HOMES}/{user}/.Trash")
}

pub(crate) async fn batch(call: &Call<'_>) -> Result<Value, Error> {
    let after = call.parameters.text("startafter").unwrap_or_default().to_owned();
    let exists = |path| is_taken(&call.client, path);
    let after = if call.is_from_java() {
        colons::real_name(&call.path, &after, exists).await?
    } else {
        after
    };
    let mut page = page(&call.client, &call.path, after.into()).await?;
    if call.is_from_java() {
        page.entries = escaped(call.client.clone(), call.path.clone(), page.entries).await?;
    }
    Ok(json!({"DirectoryListing": {
        "partialListing": {"FileStatuses": {"FileStatus": statuses(&page.entries)}},
        "remainingEntries": page.remaining,
    }}))
}

pub(crate) async fn all(call: &Call<'_>) -> Result<Response, Error> {
    let (client, path) = (call.client.clone(), call.path.clone());
    let mut pages = pages(client.clone(), path.clone());
    if call.is_from_java() {
        pages = pages.and_then(move |page| escaped(client.clone(), path.clone(), page)).boxed();
    }
    let pages = pages.map_ok(|page| statuses(&page));
    stream_array("{\"FileStatuses\":{\"FileStatus\":[", pages.boxed(), "\n]}}\n").await
}

/// The existing trash directories of the caller, or of all users.
pub(crate) async fn trash_roots(call: &Call<'_>) -> Result<Response, Error> {
    let client = call.client.clone();
    let users = if !call.parameters.flag("allusers", false)? {
        stream::iter([Ok(vec![call.user.clone()])]).boxed()
    } else if find(&client, HOMES).await?.is_some() {
        let name = |home: &wire::FileStatus| String::from_utf8_lossy(&home.name).into_owned();
        let pages = pages(client.clone(), HOMES.to_owned());
        pages.map_ok(move |homes| homes.iter().map(name).collect()).boxed()
    } else {
        stream::empty().boxed()
    };
    let roots = users.and_then(move |users| trash_roots_of(client.clone(), users));
    stream_array("{\"Paths\":[", roots.boxed(), "\n]}\n").await
}

async fn trash_roots_of(client: Client, users: Vec<String>) -> Result<Vec<Value>, Error> {
    let mut roots = Vec::new();
    for user in users {
        let path = trash_root(&user);
        let status = match find(&client, &path).await {
            Ok(Some(status)) => status,
            Err(error) if error.exception.class != class::ACCESS_CONTROL => return Err(error),
            Ok(None) | Err(_) => continue,
        };
        roots.push(json!({
            "access_time": status.accessed_ms,
            "block_replication": status.replication(),
            "blocksize": status.block_size(),
            "group": status.group,
            "isdir": status.kind() == Kind::Directory,
            "length": status.length,
            "modification_time": status.modified_ms,
            "owner": status.owner,
            "path": path,
            "permission": octal(status.permission),
        }));
    }
    Ok(roots)
}

/// Escapes the colons in the names of the `entries` of `directory`.
async fn escaped(
    client: Client,
    directory: String,
    mut entries: Vec<wire::FileStatus>,
) -> Result<Vec<wire::FileStatus>, Error> {
    for entry in &mut entries {
        if entry.name.contains(&b':') {
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            entry.name = colons::listed_name(&directory, &name, |path| is_taken(&client, path))
                .await?
                .into();
        }
    }
    Ok(entries)
}

fn statuses(entries: &[wire::FileStatus]) -> Vec<Value> {
    entries.iter().map(file_status).collect()
}

async fn page(client: &Client, path: &str, start_after: Bytes) -> Result<Page, Error> {
    let request =
        wire::ListingRequest { path: path.to_owned(), start_after, with_locations: false };
    let response: wire::ListingResponse =
        invoke(client, HadoopCallKind::Read, "getListing", request).await?;
    let missing = || Error::new(class::FILE_NOT_FOUND, format!("File {path} does not exist."));
    response.page.ok_or_else(missing)
}

fn pages(client: Client, path: String) -> BoxStream<'static, Result<Vec<wire::FileStatus>, Error>> {
    let pages = stream::try_unfold(Some(Bytes::new()), move |after| {
        let (client, path) = (client.clone(), path.clone());
        async move {
            let Some(after) = after else { return Ok(None) };
            let Page { entries, remaining } = page(&client, &path, after).await?;
            let next = entries.last().filter(|_| remaining > 0).map(|last| last.name.clone());
            Ok(Some((entries, next)))
        }
    });
    pages.boxed()
}

/// Streams the items of `pages` as a JSON array between `start` and `end`. An error in the first page becomes an error
/// response. A later error closes the connection, leaving both the body and its JSON unterminated.
async fn stream_array(
    start: &'static str,
    mut pages: BoxStream<'static, Result<Vec<Value>, Error>>,
    end: &'static str,
) -> Result<Response, Error> {
    let first = pages.try_next().await?.unwrap_or_default();
    let mut separator = "\n";
    let items = stream::iter([Ok(first)]).chain(pages).map(move |page| match page {
        Ok(page) => {
            let mut text = String::new();
            for item in page {
                text.push_str(&format!("{separator}{item}"));
                separator = ",\n";
            }
            Ok(text)
        }
        Err(Error { exception, .. }) => {
            warn!(cause = ?exception.message, "a WebHDFS listing was interrupted");
            Err(io::Error::other(exception))
        }
    });
    let fixed = |text: &str| stream::once(future::ready(Ok(text.to_owned())));
    let body = Body::from_stream(fixed(start).chain(items).chain(fixed(end)));
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
