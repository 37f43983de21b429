//! Converts client errors to `object_store` errors.

use doldam_client::{ClientError, FsError};
use object_store::Error;
use object_store::path::Path;

/// The store name that is reported in generic errors.
const STORE: &str = "Doldam";

/// Converts the error of a read, delete or listing. A directory is not an object, so it is reported as `NotFound`.
pub(crate) fn read_error(location: &Path, error: ClientError) -> Error {
    if is_gone(&error) {
        return Error::NotFound { path: location.to_string(), source: error.into() };
    }
    write_error(location, error)
}

/// Converts the error of a write.
pub(crate) fn write_error(location: &Path, error: ClientError) -> Error {
    let path = location.to_string();
    match error.refusal() {
        None if matches!(error, ClientError::Unauthenticated { .. }) => {
            Error::Unauthenticated { path, source: error.into() }
        }
        Some(FsError::NotFound { .. }) => Error::NotFound { path, source: error.into() },
        Some(FsError::AlreadyExists { .. }) => Error::AlreadyExists { path, source: error.into() },
        Some(FsError::AccessDenied { .. } | FsError::SuperuserOnly { .. }) => {
            Error::PermissionDenied { path, source: error.into() }
        }
        Some(FsError::FileChanged { .. }) => Error::Precondition { path, source: error.into() },
        _ => generic(error),
    }
}

/// Wraps an error that has no specific `object_store` variant.
pub(crate) fn generic(
    source: impl Into<Box<dyn std::error::Error + Send + Sync + 'static>>,
) -> Error {
    Error::Generic { store: STORE, source: source.into() }
}

/// Returns whether `error` means that no object exists at the path. A directory is not an object.
pub(crate) fn is_gone(error: &ClientError) -> bool {
    matches!(
        error.refusal(),
        Some(
            FsError::NotFound { .. } | FsError::NotADirectory { .. } | FsError::IsADirectory { .. }
        )
    )
}

/// Returns whether `error` means that the object was replaced while it was being read.
pub(crate) fn is_replaced(error: &ClientError) -> bool {
    matches!(error.refusal(), Some(FsError::FileChanged { .. }))
}
