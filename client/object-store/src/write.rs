//! Writes, copies, renames and deletes objects.

use doldam_client::{
    Client, ClientError, CopyOptions, FileDigest, FileWriter, FsError, WriteOptions, WriteReport,
};
use object_store::path::Path;
use object_store::{Attributes, Error, Extensions, PutMode, PutPayload, PutResult, Result};

use crate::DoldamStore;
use crate::error::{generic, read_error, write_error};
use crate::location::path_of;
use crate::read::no_object;

/// Fails if any attributes are given, because the store does not support them yet.
pub(crate) fn refuse_attributes(attributes: &Attributes) -> Result<()> {
    if attributes.is_empty() {
        return Ok(());
    }
    Err(Error::NotImplemented {
        operation: "put with attributes".to_owned(),
        implementer: "DoldamStore".to_owned(),
    })
}

pub(crate) async fn put(
    store: &DoldamStore,
    location: &Path,
    payload: PutPayload,
    mode: PutMode,
) -> Result<PutResult> {
    if payload.content_length() == 0 {
        let options = options(store, location, &mode)?;
        let report = store.client.create_empty(path_of(location)?, options).await;
        return report.map(result).map_err(|error| refused(location, &mode, error));
    }
    let chunks: &[_] = payload.as_ref();
    if let [content] = chunks {
        let create = store.client.create(path_of(location)?);
        let report = create.options(options(store, location, &mode)?).write(content).await;
        return report.map(result).map_err(|error| refused(location, &mode, error));
    }
    let mut file = start(store, location, &mode).await?;
    for bytes in &payload {
        file.write_chunk(bytes).await.map_err(|error| refused(location, &mode, error))?;
    }
    file.close().await.map(result).map_err(|error| refused(location, &mode, error))
}

/// Creates the file for the object at `location` and returns its writer.
pub(crate) async fn start(
    store: &DoldamStore,
    location: &Path,
    mode: &PutMode,
) -> Result<FileWriter> {
    let create = store.client.create(path_of(location)?).options(options(store, location, mode)?);
    create.open().await.map_err(|error| refused(location, mode, error))
}

fn options(store: &DoldamStore, location: &Path, mode: &PutMode) -> Result<WriteOptions> {
    let options = store.options.clone();
    let (overwrite, replaces) = match mode {
        PutMode::Overwrite => (true, None),
        PutMode::Create => (false, None),
        PutMode::Update(version) => {
            let e_tag = version.e_tag.as_deref().ok_or_else(|| {
                generic(format!(
                    "{location}: an update requires the e-tag of the object that it replaces"
                ))
            })?;
            let digest = FileDigest::from_hex(e_tag).ok_or_else(|| Error::Precondition {
                path: location.to_string(),
                source: format!("invalid e-tag: {e_tag:?}").into(),
            })?;
            (true, Some(digest))
        }
    };
    Ok(WriteOptions { overwrite, replaces, ..options })
}

/// Converts the error of a put. A conditional update of a missing object is reported as a failed precondition, like an
/// update with the wrong e-tag.
fn refused(location: &Path, mode: &PutMode, error: ClientError) -> Error {
    match (write_error(location, error), mode) {
        (Error::NotFound { path, source }, PutMode::Update(_)) => {
            Error::Precondition { path, source }
        }
        (error, _) => error,
    }
}

/// Converts the report of a finished write to a `PutResult`.
pub(crate) fn result(report: WriteReport) -> PutResult {
    PutResult {
        e_tag: report.status.digest.map(|digest| digest.to_string()),
        version: None,
        extensions: Extensions::default(),
    }
}

pub(crate) async fn delete(client: &Client, location: &Path) -> Result<()> {
    let path = path_of(location)?;
    require_object(client, location).await?;
    client.delete(path, false).await.map_err(|error| read_error(location, error))
}

/// Fails unless `location` is an object. Another client may replace the object with a directory right after this check.
/// A delete that follows is not recursive, so it can remove such a directory only if it is empty.
async fn require_object(client: &Client, location: &Path) -> Result<()> {
    let status = client.stat(path_of(location)?).await;
    let status = status.map_err(|error| read_error(location, error))?;
    if status.is_dir() { Err(no_object(location)) } else { Ok(()) }
}

/// Copies an object within the cluster, without passing its data through this client. The copy keeps the replication
/// factor, block size and durability of the source.
pub(crate) async fn copy(client: &Client, from: &Path, to: &Path, overwrite: bool) -> Result<()> {
    let (source, target) = (path_of(from)?, path_of(to)?);
    let options = CopyOptions { overwrite, parents: true, shared: true, ..CopyOptions::default() };
    let copied = client.copy(&source, target, options).await;
    copied.map(drop).map_err(|error| match error.refusal() {
        Some(FsError::NotFound { path } | FsError::IsADirectory { path })
            if path == source.as_str() =>
        {
            read_error(from, error)
        }
        _ => write_error(to, error),
    })
}

/// Renames an object atomically, first creating the target directory if it is missing.
pub(crate) async fn rename(client: &Client, from: &Path, to: &Path, replace: bool) -> Result<()> {
    let (from_path, to_path) = (path_of(from)?, path_of(to)?);
    require_object(client, from).await?;
    let renamed = client.rename(&from_path, &to_path, replace).await;
    let renamed = match (renamed, to_path.parent()) {
        (Err(error), Some(parent)) if error.is_not_found() => {
            client.mkdir(parent, true).await.map_err(|error| write_error(to, error))?;
            client.rename(&from_path, &to_path, replace).await
        }
        (renamed, _) => renamed,
    };
    renamed.map_err(|error| {
        if error.is_not_found() { read_error(from, error) } else { write_error(to, error) }
    })
}
