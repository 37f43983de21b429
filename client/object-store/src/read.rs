//! Reads objects.

use std::ops::Range;

use bytes::Bytes;
use doldam_client::{Client, FileReader};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, Error, Extensions, GetOptions, GetRange, GetResult, GetResultPayload, ObjectMeta,
    Result,
};

use crate::error::{generic, is_replaced, read_error};
use crate::location::{object, path_of};

/// Ranges up to this size are read before `get` returns. If the object is replaced during that read, `get` retries with
/// the new object.
const EAGER_READ_BYTES: u64 = 1 << 20;
/// The maximum number of times that `get` retries because the object was replaced during the read.
const REPLACED_MAX: u32 = 100;

pub(crate) async fn get(
    client: &Client,
    location: &Path,
    options: GetOptions,
) -> Result<GetResult> {
    if let Some(version) = &options.version {
        let why =
            format!("{location}: version {version:?} was requested, but only the latest is kept");
        return Err(Error::NotSupported { source: why.into() });
    }
    if options.head {
        return head(client, location, &options).await;
    }
    let mut replaced = 0;
    loop {
        let (file, meta) = open(client, location).await?;
        options.check_preconditions(&meta)?;
        let range = match &options.range {
            Some(range) => range.as_range(meta.size).map_err(generic)?,
            None => 0..meta.size,
        };
        if range.end - range.start > EAGER_READ_BYTES {
            let location = location.clone();
            let bytes = file.stream(range.clone());
            let bytes = bytes.map_err(move |error| read_error(&location, error)).boxed();
            return Ok(result(bytes, meta, range));
        }
        let length = (range.end - range.start) as usize;
        match file.read_at(range.start, length).await {
            Ok(bytes) => return Ok(result(stream::iter([Ok(bytes)]).boxed(), meta, range)),
            Err(error) if is_replaced(&error) && replaced < REPLACED_MAX => replaced += 1,
            Err(error) => return Err(read_error(location, error)),
        }
    }
}

async fn head(client: &Client, location: &Path, options: &GetOptions) -> Result<GetResult> {
    let status = client.stat(path_of(location)?).await;
    let status = status.map_err(|error| read_error(location, error))?;
    if status.is_dir() {
        return Err(no_object(location));
    }
    let meta = object(location.clone(), &status);
    options.check_preconditions(&meta)?;
    Ok(result(stream::empty().boxed(), meta, 0..0))
}

pub(crate) async fn get_ranges(
    client: &Client,
    location: &Path,
    ranges: &[Range<u64>],
) -> Result<Vec<Bytes>> {
    let mut replaced = 0;
    loop {
        let (file, meta) = open(client, location).await?;
        let within = |range: &Range<u64>| GetRange::Bounded(range.clone()).as_range(meta.size);
        let ranges: Vec<Range<u64>> =
            ranges.iter().map(within).collect::<Result<_, _>>().map_err(generic)?;
        match file.read_ranges(&ranges).await {
            Ok(found) => return Ok(found),
            Err(error) if is_replaced(&error) && replaced < REPLACED_MAX => replaced += 1,
            Err(error) => return Err(read_error(location, error)),
        }
    }
}

async fn open(client: &Client, location: &Path) -> Result<(FileReader, ObjectMeta)> {
    let file = client.open(path_of(location)?).await;
    let file = file.map_err(|error| read_error(location, error))?;
    let meta = object(location.clone(), file.status());
    Ok((file, meta))
}

/// Returns the `NotFound` error for a location that is a directory, because directories are not objects.
pub(crate) fn no_object(location: &Path) -> Error {
    Error::NotFound { path: location.to_string(), source: "a directory is not an object".into() }
}

fn result(
    bytes: BoxStream<'static, Result<Bytes>>,
    meta: ObjectMeta,
    range: Range<u64>,
) -> GetResult {
    GetResult {
        payload: GetResultPayload::Stream(bytes),
        meta,
        range,
        attributes: Attributes::default(),
        extensions: Extensions::default(),
    }
}
