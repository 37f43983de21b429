//! `/api/erasure`: the erasure coding policies with their progress. Also marks the converted files in a listing.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use doldam_client::{Client, ClientError, ErasurePolicy, FileKind};
use futures::TryStreamExt;
use futures::future::try_join_all;
use serde::Serialize;
use tracing::debug;

use crate::entry::Entry;
use crate::error::HttpError;
use crate::managed::visible;
use crate::selection::{LOOKUPS_MAX, Order, Page, PageOptions, Selection};
use crate::{Web, query};

/// A policy, and the totals of its directory. They are unknown if the user may not list the whole tree.
#[derive(Debug, Serialize)]
pub(crate) struct Progress {
    #[serde(flatten)]
    policy: ErasurePolicy,
    total_bytes: Option<u64>,
    coded_bytes: Option<u64>,
    saved_bytes: Option<u64>,
}

/// Responds to `GET /api/erasure`, in order of the paths.
pub(crate) async fn policies(
    State(web): State<Web>,
    parts: Parts,
) -> Result<Json<Page<Progress>>, HttpError> {
    let PageOptions { filter, after, limit } = query(&parts)?;
    let list = async {
        let mut selection = Selection::new(Order::Asc, &filter, &after, limit)?;
        let _turn = web.scan(&parts).await?;
        let client = web.client_for(&parts).await?;
        let mut policies = client.erasure_policies();
        while let Some(policy) = policies.try_next().await? {
            let path = policy.path.clone();
            let entry =
                Progress { policy, total_bytes: None, coded_bytes: None, saved_bytes: None };
            selection.offer((String::new(), path.clone()), &path, entry)?;
        }
        let mut page = selection.finish();
        for chunk in page.entries.chunks_mut(LOOKUPS_MAX) {
            let lookups: Vec<_> = chunk.iter_mut().map(|entry| measure(&client, entry)).collect();
            try_join_all(lookups).await?;
        }
        Ok(Json(page))
    };
    web.shared.outage.read(&web, Box::pin(list)).await
}

async fn measure(client: &Client, entry: &mut Progress) -> Result<(), ClientError> {
    let path = entry.policy.path.as_str();
    let below = visible(client.stat(path).await)?.and_then(|status| status.below);
    let usage = visible(client.erasure_usage(path).await)?;
    if let Some((below, usage)) = below.zip(usage) {
        entry.total_bytes = Some(below.bytes);
        entry.coded_bytes = Some(usage.coded_bytes);
        entry.saved_bytes = Some(usage.saved_bytes);
    }
    Ok(())
}

/// Sets `coded_bytes` for the converted files among the `entries` of `directory`. This takes one call for each file,
/// unless the directory's totals show that none is converted.
///
/// A failed lookup leaves the remaining entries unmarked, because the listing is useful without the marks.
pub(crate) async fn mark_converted(client: &Client, directory: &str, entries: &mut [Entry]) {
    if let Err(error) = mark_all(client, directory, entries).await {
        debug!(directory, %error, "cannot mark the erasure-coded files of a listing");
    }
}

fn has_data(entry: &Entry) -> bool {
    entry.kind == FileKind::File && !entry.is_link && entry.bytes > 0
}

async fn mark_all(
    client: &Client,
    directory: &str,
    entries: &mut [Entry],
) -> Result<(), ClientError> {
    if !entries.iter().any(has_data) {
        return Ok(());
    }
    let usage = client.erasure_usage(directory).await?;
    if usage.coded_bytes == 0 && client.stat(directory).await?.below.is_some() {
        return Ok(());
    }
    for chunk in entries.chunks_mut(LOOKUPS_MAX) {
        let lookups: Vec<_> =
            chunk.iter_mut().map(|entry| mark(client, directory, entry)).collect();
        try_join_all(lookups).await?;
    }
    Ok(())
}

async fn mark(client: &Client, directory: &str, entry: &mut Entry) -> Result<(), ClientError> {
    if has_data(entry) {
        let path = format!("{}/{}", directory.trim_end_matches('/'), entry.path);
        let usage = visible(client.erasure_usage(path).await)?;
        entry.coded_bytes = usage.map(|it| it.coded_bytes).filter(|bytes| *bytes > 0);
    }
    Ok(())
}
