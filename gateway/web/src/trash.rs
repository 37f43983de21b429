//! `/api/trash`: the trash of the request's user, most recent deletion first.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use futures::TryStreamExt;
use serde::Serialize;

use crate::entry::Entry;
use crate::error::HttpError;
use crate::selection::{Order, Page, PageOptions, Selection, number_key};
use crate::{Web, query};

/// A deleted file or directory.
#[derive(Debug, Serialize)]
pub(crate) struct TrashEntry {
    /// The entry's status. Its `path` is the current path inside the trash.
    #[serde(flatten)]
    entry: Entry,
    original_path: String,
    deleted_ms: u64,
}

/// Responds to `GET /api/trash`.
pub(crate) async fn answer(
    State(web): State<Web>,
    parts: Parts,
) -> Result<Json<Page<TrashEntry>>, HttpError> {
    let options = query(&parts)?;
    web.shared.outage.read(&web, Box::pin(list(&web, &parts, options))).await.map(Json)
}

async fn list(
    web: &Web,
    parts: &Parts,
    options: PageOptions,
) -> Result<Page<TrashEntry>, HttpError> {
    let PageOptions { filter, after, limit } = options;
    let mut selection = Selection::new(Order::Desc, &filter, &after, limit)?;
    let _turn = web.scan(parts).await?;
    let mut trash = web.client_for(parts).await?.list_trash();
    while let Some(file) = trash.try_next().await? {
        let position = (number_key(file.deleted_ms), file.path.to_string());
        let deleted = TrashEntry {
            entry: file.status.into(),
            original_path: file.original.to_string(),
            deleted_ms: file.deleted_ms,
        };
        selection.offer(position, file.original.as_str(), deleted)?;
    }
    Ok(selection.finish())
}
