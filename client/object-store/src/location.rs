//! Converts object locations to file paths, and file statuses to object metadata.

use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{ClientError, FileStatus, FsPath};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, Result};

use crate::error::generic;

/// The end of the year 9999, in milliseconds since the Unix epoch. Later modification times are clamped to it.
const LATEST_MS: u64 = 253_402_300_799_999;

/// Returns the path of the file that stores the object at `location`.
///
/// # Errors
/// Fails if the location is not a valid file path.
pub(crate) fn path_of(location: &Path) -> Result<FsPath> {
    let path = format!("/{location}");
    FsPath::parse(&path).map_err(|source| {
        let refusal = ClientError::InvalidPath { path, source };
        Error::NotSupported { source: refusal.into() }
    })
}

/// Returns the object metadata of the file at `path`.
///
/// # Errors
/// Fails if the path that the cluster sent is not a valid object location.
pub(crate) fn object_at(path: &str, status: &FileStatus) -> Result<ObjectMeta> {
    let location = Path::parse(path).map_err(generic)?;
    Ok(object(location, status))
}

/// Converts a file's status to object metadata.
pub(crate) fn object(location: Path, status: &FileStatus) -> ObjectMeta {
    let modified = UNIX_EPOCH + Duration::from_millis(status.modified_ms.min(LATEST_MS));
    ObjectMeta {
        location,
        last_modified: modified.into(),
        size: status.length,
        e_tag: status.digest.map(|digest| digest.to_string()),
        version: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_map_to_paths_verbatim_and_invalid_paths_are_rejected() {
        for (location, path) in
            [("", "/"), ("a/b c.parquet", "/a/b c.parquet"), ("%41/ü~#", "/%41/ü~#")]
        {
            let location = Path::parse(location).unwrap();
            assert_eq!(path_of(&location).unwrap().as_str(), path);
        }
        for location in ["a\u{85}b".to_owned(), "n".repeat(256), "a/".repeat(257) + "b"] {
            let refusal = path_of(&Path::parse(&location).unwrap()).unwrap_err();
            assert!(matches!(refusal, Error::NotSupported { .. }), "{location}: {refusal}");
        }
    }
}
