//! `GETFILECHECKSUM`: HDFS's default file checksum, which is the MD5 of the per-block MD5s of the chunk CRCs. Doldam
//! computes it by reading the file.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use data_encoding::HEXLOWER;
use doldam_client::FileReader;
use doldam_hadoop::checksum::{BlockChecksum, CHUNK_BYTES};
use doldam_runtime::shares::Share;
use doldam_web::gateway::{HttpError, Transfer};
use futures::{FutureExt, TryStreamExt, stream};
use md5::{Digest as _, Md5};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::warn;

use crate::error::Error;
use crate::json::respond;
use crate::{Call, download, redirect};

/// The longest time without sending anything to the client. Hadoop's client times out after 60 s.
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// How long a checksum waits for its turn. It is long because the client cannot retry once the response has begun.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(10);
const MD5_BYTES: u64 = 16;
/// The initial size of the buffer in which Hadoop collects the MD5s of the blocks. Hadoop also hashes the buffer's
/// unused zero bytes, so this code must do the same.
const BUFFER_BYTES_MIN: u64 = 32;
/// The length of an encoded checksum: the chunk size, the CRCs per block and the MD5.
const CHECKSUM_BYTES: usize = 28;

pub(crate) async fn get(call: &Call<'_>) -> Result<Response, Error> {
    let reader = download::reader(call).await?;
    if !redirect::is_followed(call.parameters)? {
        return redirect::to_data(call);
    }
    let web = &call.server.web;
    let mut checksum =
        compute(web.job(call.parts, QUEUE_TIMEOUT), web.start_transfer(call.parts), reader).boxed();
    if let Ok(result) = timeout(KEEP_ALIVE, &mut checksum).await {
        return result.map(respond);
    }
    // The checksum is taking long, so send spaces before the JSON to keep the client from timing out. The status has
    // then been sent, so an error can only close the connection.
    let text = stream::try_unfold(Some(checksum), |checksum| async move {
        let Some(mut checksum) = checksum else { return Ok(None) };
        match timeout(KEEP_ALIVE, &mut checksum).await {
            Err(_elapsed) => Ok(Some((" ".to_owned(), Some(checksum)))),
            Ok(Ok(result)) => Ok(Some((result.to_string(), None))),
            Ok(Err(Error { exception, .. })) => {
                warn!(cause = ?exception.message, "a WebHDFS checksum failed");
                Err(io::Error::other(exception))
            }
        }
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(text)).into_response())
}

async fn compute(
    turn: impl Future<Output = Result<Share, HttpError>>,
    _transfer: Transfer,
    reader: FileReader,
) -> Result<Value, Error> {
    let _turn = turn.await?;
    let (length, block_bytes) = (reader.status().length, reader.status().block_bytes);
    let blocks = length.div_ceil(block_bytes);
    let mut md5 = Md5::new();
    for index in 0..blocks {
        let mut block = BlockChecksum::md5_of_crcs();
        let mut pieces = reader.stream(index * block_bytes..(index + 1) * block_bytes);
        while let Some(piece) = pieces.try_next().await? {
            block.update(&piece);
        }
        md5.update(block.finish());
    }
    let buffer_bytes = (blocks * MD5_BYTES).next_power_of_two().max(BUFFER_BYTES_MIN);
    for _ in blocks..buffer_bytes / MD5_BYTES {
        md5.update([0; MD5_BYTES as usize]);
    }
    let (chunk_bytes, crc) = if blocks == 0 { (0, "CRC32") } else { (CHUNK_BYTES, "CRC32C") };
    let crcs_per_block = if blocks > 1 { block_bytes / CHUNK_BYTES as u64 } else { 0 };
    let digest = HEXLOWER.encode(&md5.finalize());
    Ok(json!({"FileChecksum": {
        "algorithm": format!("MD5-of-{crcs_per_block}MD5-of-{chunk_bytes}{crc}"),
        "bytes": format!("{chunk_bytes:08x}{crcs_per_block:016x}{digest}00000000"),
        "length": CHECKSUM_BYTES,
    }}))
}
