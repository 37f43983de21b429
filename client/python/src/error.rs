//! Converts errors to Python's exceptions. `OSError` chooses its own subclass from the error number.

use std::io;

use doldam_client::{ClientError, CredentialsError, ErrorKind, FsError};
use doldam_runtime::tasks::with_causes;
use pyo3::exceptions::{PyConnectionError, PyOSError, PyValueError};
use pyo3::prelude::*;
use rustix::io::Errno;

pub(crate) fn of_client(error: &ClientError) -> PyErr {
    let mut message = with_causes(error);
    if let Some(step) = error.next_step() {
        let step = step
            .replace("with --credentials", "with the option `credentials`")
            .replace("with --namenode", "with the URL, the option `namenodes`");
        message = format!("{message}; {step}");
    }
    let number = errno(error).raw_os_error();
    match error {
        ClientError::Earlier(cause) => of_client(cause),
        ClientError::InvalidPath { .. }
        | ClientError::InvalidOption { .. }
        | ClientError::Refused(FsError::InvalidPath { .. }) => PyValueError::new_err(message),
        ClientError::Unreachable { .. } => PyConnectionError::new_err((number, message)),
        ClientError::Refused(
            FsError::NotFound { path }
            | FsError::AlreadyExists { path }
            | FsError::NotADirectory { path }
            | FsError::IsADirectory { path },
        ) => {
            // Python appends the file name to the message.
            let why = message.strip_prefix(&format!("{path}: ")).unwrap_or(&message);
            PyOSError::new_err((number, why.to_owned(), path.clone()))
        }
        _ => PyOSError::new_err((number, message)),
    }
}

pub(crate) fn of_credentials(error: CredentialsError) -> PyErr {
    let message = with_causes(&error);
    match error {
        CredentialsError::Read { source, .. } => {
            PyOSError::new_err((local_errno(&source).raw_os_error(), message))
        }
        _ => PyValueError::new_err(message),
    }
}

fn errno(error: &ClientError) -> Errno {
    let by_kind = match error.kind() {
        ErrorKind::Request => Errno::INVAL,
        ErrorKind::Denied => Errno::ACCESS,
        ErrorKind::Stale => Errno::STALE,
        ErrorKind::Unavailable | ErrorKind::Mismatch | ErrorKind::Damaged => Errno::IO,
    };
    match error {
        _ if error.is_out_of_space() => Errno::NOSPC,
        ClientError::Local { source, .. } => local_errno(source),
        ClientError::LocalExists { .. } => Errno::EXIST,
        ClientError::RecoveryPending { .. } => Errno::BUSY,
        ClientError::Unreachable { .. } => Errno::HOSTUNREACH,
        ClientError::Refused(refusal) => match refusal {
            _ if refusal.is_safe_mode() => Errno::ROFS,
            _ if refusal.is_link() => Errno::LOOP, // As with `O_NOFOLLOW`.
            FsError::NotFound { .. } => Errno::NOENT,
            FsError::AlreadyExists { .. } => Errno::EXIST,
            FsError::NotADirectory { .. } => Errno::NOTDIR,
            FsError::IsADirectory { .. } => Errno::ISDIR,
            FsError::DirectoryNotEmpty { .. } => Errno::NOTEMPTY,
            FsError::NamesQuotaExceeded { .. } | FsError::SpaceQuotaExceeded { .. } => Errno::DQUOT,
            FsError::LeaseHeld { .. } => Errno::BUSY,
            FsError::NotAllowed { .. } | FsError::SuperuserOnly { .. } => Errno::PERM,
            _ => by_kind,
        },
        _ => by_kind,
    }
}

fn local_errno(error: &io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(match error.kind() {
        io::ErrorKind::NotFound => Errno::NOENT,
        io::ErrorKind::PermissionDenied => Errno::ACCESS,
        io::ErrorKind::IsADirectory => Errno::ISDIR,
        io::ErrorKind::ResourceBusy => Errno::BUSY,
        io::ErrorKind::InvalidInput => Errno::INVAL,
        _ => Errno::IO,
    })
}
