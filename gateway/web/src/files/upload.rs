//! Stores a file. It appears atomically, after its last byte was received and its stated digests were verified.

use axum::Json;
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use doldam_client::{ClientError, Durability, FsError, WriteOptions};
use doldam_runtime::config::ByteSize;
use serde::{Deserialize, Serialize};

use super::Target;
use super::conditions::FETCH_AGAIN;
use super::digests::Digests;
use crate::entry::Entry;
use crate::error::{HttpError, bad_request};
use crate::gateway::Upload;
use crate::upload_timeout::TIMEOUT;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StoreOptions {
    overwrite: bool,
    parents: bool,
    replication: Option<u32>,
    block_size: Option<ByteSize>,
    durability: Durability,
}

/// The JSON response to a successful upload.
#[derive(Debug, Serialize)]
struct Stored {
    #[serde(flatten)]
    entry: Entry,
    /// The number of blocks that are still under-replicated. The cluster re-replicates them in the background.
    under_replicated_blocks: u32,
    /// The algorithms of the request's digests that were checked.
    verified_digests: Vec<&'static str>,
}

/// Responds to `PUT`.
pub(super) async fn answer(target: &Target<'_>, body: &mut Body) -> Result<Response, HttpError> {
    let options: StoreOptions = target.options()?;
    if target.parts.headers.contains_key(header::CONTENT_RANGE) {
        return Err(bad_request("Content-Range is not supported in an upload")
            .with_next_step("send the whole file"));
    }
    let mut digests = Digests::of(&target.parts.headers)?;
    // To avoid a race, the write succeeds only if the path is still as the preconditions saw it: a file with the same
    // digest, or no file.
    let current = target.check_change().await?;
    if let Some(status) = current.as_ref().filter(|it| !it.is_dir() && it.digest.is_none()) {
        let error =
            format!("{}: a conditional upload needs read permission on the file", status.path);
        return Err(HttpError::new(
            StatusCode::FORBIDDEN,
            error,
            "ask the file's owner for access",
        ));
    }
    let may_replace = options.overwrite || target.conditions.has_if_match();
    let overwrite =
        may_replace && (current.is_some() || !target.conditions.has_write_precondition());
    let known = current.as_ref().and_then(|current| current.digest).filter(|_| overwrite);
    let was_absent = target.conditions.has_write_precondition() && current.is_none();
    let refused = |error| refusal(error, was_absent, known.is_some());
    let options = WriteOptions {
        replication: options.replication,
        block_bytes: options.block_size.map(|size| size.0),
        durability: options.durability,
        overwrite,
        parents: options.parents,
        replaces: known,
        ..WriteOptions::default()
    };
    let client = target.client().await?;
    let mut upload = Upload::new(target.web, target.parts, body, TIMEOUT);
    let created = client.create(&target.path).options(options).open().await;
    let mut file = created.map_err(refused)?;
    let filled = upload.write_to(&mut file, |bytes| digests.update(bytes)).await;
    let verified_digests = match filled.and_then(|()| digests.verify(&target.path)) {
        Ok(verified) => verified,
        Err(error) => {
            // Abort the write, so that its lease is released before the client sees the response. Ignore a failure to
            // abort, and report the original error.
            let _ = file.abandon().await;
            return Err(error);
        }
    };
    let report = file.close().await.map_err(refused)?;
    let stored = Stored {
        entry: report.status.into(),
        under_replicated_blocks: report.under_replicated_blocks,
        verified_digests,
    };
    Ok((StatusCode::CREATED, Json(stored)).into_response())
}

/// Converts a write error. The result is 412 if the file was created, changed or deleted after the preconditions were
/// checked.
fn refusal(error: ClientError, was_absent: bool, was_present: bool) -> HttpError {
    let is_another = match error.refusal() {
        Some(FsError::FileChanged { .. }) => true,
        Some(FsError::AlreadyExists { .. }) => was_absent,
        Some(FsError::NotFound { .. }) => was_present,
        _ => false,
    };
    let mut refused = HttpError::from(error).for_new();
    if is_another {
        refused.status = StatusCode::PRECONDITION_FAILED;
        FETCH_AGAIN.clone_into(&mut refused.next_step);
    }
    refused
}
