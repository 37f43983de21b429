//! From the errors of the client to those of the trait.

use doldam_client::{ClientError, FsError};
use object_store::Error;
use object_store::path::Path;

/// How errors without a variant of their own are called.
const STORE: &str = "Doldam";

/// What went wrong with an object that is read, deleted or listed: a directory is none.
pub(crate) fn of_reading(location: &Path, error: ClientError) -> Error {
    if is_gone(&error) {
        return Error::NotFound { path: location.to_string(), source: error.into() };
    }
    of_writing(location, error)
}

/// What went wrong with an object that is written.
pub(crate) fn of_writing(location: &Path, error: ClientError) -> Error {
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

/// Any other.
pub(crate) fn generic(
    source: impl Into<Box<dyn std::error::Error + Send + Sync + 'static>>,
) -> Error {
    Error::Generic { store: STORE, source: source.into() }
}

/// Whether there is no such object.
pub(crate) fn is_gone(error: &ClientError) -> bool {
    matches!(
        error.refusal(),
        Some(
            FsError::NotFound { .. } | FsError::NotADirectory { .. } | FsError::IsADirectory { .. }
        )
    )
}

/// Whether another object took the place of one that is being read.
pub(crate) fn is_replaced(error: &ClientError) -> bool {
    matches!(error.refusal(), Some(FsError::FileChanged { .. }))
}
