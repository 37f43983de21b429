//! Storing a file: it appears whole when its last byte has come, or not at all.

use std::time::Duration;

use axum::Json;
use axum::body::{Body, BodyDataStream};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use doldam_client::{ClientError, Durability, FileWriter, FsError, WriteOptions, WriteReport};
use doldam_runtime::config::ByteSize;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::conditions::FETCH_AGAIN;
use super::{Target, bad_request};
use crate::entry::Entry;
use crate::error::HttpError;
use crate::metrics::Metrics;
use crate::upload_timeout::{TooSlow, UploadTimeout};

/// How long the rest of a refused upload is taken and thrown away: most senders listen only when they have sent all.
const DISCARD_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StoreOptions {
    overwrite: bool,
    parents: bool,
    replication: Option<u32>,
    block_size: Option<ByteSize>,
    durability: Durability,
}

/// A file that was stored.
#[derive(Debug, Serialize)]
struct Stored {
    #[serde(flatten)]
    entry: Entry,
    /// Blocks with fewer replicas than wanted so far; the cluster makes the others.
    under_replicated_blocks: u32,
}

/// Answers `PUT`.
pub(super) async fn answer(target: &Target<'_>, body: Body) -> Result<Response, HttpError> {
    let mut body = body.into_data_stream();
    match store(target, &mut body).await {
        Ok(report) => {
            let stored = Stored {
                entry: report.status.into(),
                under_replicated_blocks: report.under_replicated_blocks,
            };
            Ok((StatusCode::CREATED, Json(stored)).into_response())
        }
        Err(error) => {
            // Who waits to be told to go on has sent nothing, and will not.
            if !target.parts.headers.contains_key(header::EXPECT) {
                discard(&mut body).await;
            }
            Err(error)
        }
    }
}

async fn store(target: &Target<'_>, body: &mut BodyDataStream) -> Result<WriteReport, HttpError> {
    let options: StoreOptions = target.options()?;
    if target.parts.headers.contains_key(header::CONTENT_RANGE) {
        return Err(bad_request("a part of a file cannot be replaced; send all of it"));
    }
    // The write pins what the preconditions saw: that very file, or none.
    let current = target.check_change().await?;
    let may_replace = options.overwrite || target.conditions.require_a_match();
    let overwrite = may_replace && (current.is_some() || !target.conditions.guard_a_change());
    let known = current.as_ref().and_then(|current| current.digest).filter(|_| overwrite);
    let was_absent = target.conditions.guard_a_change() && current.is_none();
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
    let client = target.web.client().await?;
    let _place = target.web.transfer().await?;
    let created = client.create(&target.path).options(options).open().await;
    let mut file = created.map_err(refused)?;
    match fill(&mut file, body, &target.web.shared.metrics).await {
        Ok(()) => file.close().await.map_err(refused),
        Err(error) => {
            // So that the path is free when the sender hears of it. The error that counts is the first.
            let _ = file.abandon().await;
            Err(error)
        }
    }
}

/// Converts the error of a write. It is a failed precondition if the file appeared, changed or vanished meanwhile.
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

/// Writes all that comes. If the connection breaks, this ends with an error or is dropped, and the file with it.
async fn fill(
    file: &mut FileWriter,
    body: &mut BodyDataStream,
    metrics: &Metrics,
) -> Result<(), HttpError> {
    let mut pace = UploadTimeout::new();
    loop {
        let bytes = match pace.wait(body.next()).await {
            Ok(None) => return Ok(()),
            Ok(Some(Ok(bytes))) => bytes,
            Ok(Some(Err(cause))) => {
                return Err(bad_request(format!("the upload broke off: {cause}")));
            }
            Err(TooSlow) => {
                return Err(HttpError::new(
                    StatusCode::REQUEST_TIMEOUT,
                    "the upload stood still for too long; nothing was stored",
                    "check the connection, and send it again",
                ));
            }
        };
        pace.received(bytes.len());
        metrics.received(bytes.len());
        file.write_all(&bytes).await.map_err(|error| match error.downcast::<ClientError>() {
            Ok(cause) => cause.into(),
            Err(error) => bad_request(error),
        })?;
    }
}

async fn discard(body: &mut BodyDataStream) {
    let rest = async { while let Some(Ok(_bytes)) = body.next().await {} };
    // What has not come by then is not waited for.
    let _ = timeout(DISCARD_FOR, rest).await;
}
