//! `MKCOL`, `DELETE` and `MOVE`: changes of the namespace that transfer no data.
//!
//! At `DIRECTORY/.snapshot/NAME`, they create, delete and rename a snapshot.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use doldam_client::{Client, ClientError, FsError, FsPath, RecreatedParents, Restorer};
use doldam_proto::path::SNAPSHOT_DIR;
use doldam_proto::trash::is_in_trash;
use serde::Deserialize;
use serde_json::json;

use super::{Target, parse_path};
use crate::error::HttpError;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MkdirOptions {
    parents: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DeleteOptions {
    recursive: bool,
    skip_trash: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MoveOptions {
    to: String,
    #[serde(default)]
    overwrite: bool,
    #[serde(default)]
    parents: bool,
}

/// Splits a path of the form `DIRECTORY/.snapshot/NAME` into the directory and the snapshot's name.
fn snapshot_at(path: &FsPath) -> Option<(FsPath, &str)> {
    let snapshots = path.parent().filter(|parent| parent.name() == Some(SNAPSHOT_DIR))?;
    Some((snapshots.parent()?, path.name()?))
}

/// Responds to `MKCOL`.
pub(super) async fn create(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: MkdirOptions = target.options()?;
    let (path, client) = (parse_path(&target.path)?, target.client().await?);
    target.check_change().await?;
    let created = if let Some((directory, name)) = snapshot_at(&path).filter(|_| !options.parents) {
        client.create_snapshot(&directory, name).await.map_err(without_overwrite)?;
        true
    } else {
        let created = client.mkdir(&path, options.parents).await;
        created.map_err(|error| without_overwrite(error).for_new())?
    };
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(json!({ "created": created }))).into_response())
}

/// Responds to `DELETE`. Like `doldam rm`, it moves the path to the trash, or permanently deletes a path that is
/// already in the trash.
pub(super) async fn delete(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: DeleteOptions = target.options()?;
    let (path, client) = (parse_path(&target.path)?, target.client().await?);
    if target.conditions.has_write_precondition() {
        target.check_source().await?;
    }
    if let Some((directory, name)) = snapshot_at(&path) {
        if !options.skip_trash {
            return Err(HttpError::new(
                StatusCode::CONFLICT,
                format!("{path}: a snapshot cannot be moved to the trash"),
                "add ?skip_trash=true to delete it permanently",
            ));
        }
        client.delete_snapshot(&directory, name).await?;
    } else if options.skip_trash || is_in_trash(&path) {
        client.delete(&path, options.recursive).await?;
    } else {
        let moved = client.trash(&path, options.recursive).await?;
        if moved != path {
            return Ok(Json(json!({ "trash_path": moved.as_str() })).into_response());
        }
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Responds to `MOVE`.
pub(super) async fn rename(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: MoveOptions = target.options()?;
    let (to, client) = (parse_path(&options.to)?, target.client().await?);
    // Check that the source exists first, so that a later "not found" error must refer to the parent of `to`.
    target.check_source().await?;
    let from = parse_path(&target.path)?;
    if let Some(((directory, old), (_, new))) =
        snapshot_at(&from).zip(snapshot_at(&to)).filter(|(from, to)| from.0 == to.0)
    {
        client.rename_snapshot(&directory, old, new).await.map_err(without_overwrite)?;
        return Ok(Json(json!({ "path": to.as_str() })).into_response());
    }
    let parents = create_parents(&client, &from, &to, options.parents).await?;
    let renamed =
        client.rename(&from, &to, options.overwrite).await.and(parents.finish(&client).await);
    renamed.map_err(|error| match error.refusal() {
        Some(FsError::DirectoryNotEmpty { .. }) => {
            HttpError::from(error).with_next_step("choose another name, or empty that directory")
        }
        _ => HttpError::from(error).for_new(),
    })?;
    Ok(Json(json!({ "path": to.as_str() })).into_response())
}

/// Implements the parameter `parents`.
pub(super) async fn create_parents(
    client: &Client,
    from: &FsPath,
    to: &FsPath,
    is_wanted: bool,
) -> Result<RecreatedParents, HttpError> {
    if !is_wanted {
        return Ok(RecreatedParents::default());
    }
    Restorer::new(client).create_parents(from, to).await.map_err(without_overwrite)
}

/// Converts the error of a request that has no `overwrite` parameter, so that the next step does not suggest one.
pub(super) fn without_overwrite(error: ClientError) -> HttpError {
    match error.refusal() {
        Some(FsError::AlreadyExists { .. }) => {
            HttpError::from(error).with_next_step("choose another name")
        }
        _ => error.into(),
    }
}
