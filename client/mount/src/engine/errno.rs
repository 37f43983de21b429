//! Chooses the error number that a program sees.

use doldam_client::Cause;
use doldam_client::{Access, ClientError, ErrorKind, FsError, PathError};
use rustix::io::Errno;

/// The result of a file system operation.
pub(crate) type Outcome<T = ()> = Result<T, Errno>;

pub(crate) fn of(error: &ClientError) -> Errno {
    match error.refusal() {
        Some(refusal) if refusal.is_safe_mode() => Errno::ROFS,
        None if matches!(error, ClientError::RecoveryPending { .. }) => Errno::BUSY,
        // The kernel never opens a link, so another client has put it in the file's place.
        Some(refusal) if refusal.is_link() => Errno::STALE,
        Some(FsError::NotFound { .. }) => Errno::NOENT,
        Some(FsError::AlreadyExists { .. }) => Errno::EXIST,
        Some(FsError::NotADirectory { .. }) => Errno::NOTDIR,
        Some(FsError::IsADirectory { .. }) => Errno::ISDIR,
        Some(FsError::DirectoryNotEmpty { .. }) => Errno::NOTEMPTY,
        Some(FsError::NamesQuotaExceeded { .. } | FsError::SpaceQuotaExceeded { .. }) => {
            Errno::DQUOT
        }
        Some(FsError::LeaseHeld { .. }) => Errno::BUSY,
        Some(
            FsError::NotAllowed { .. }
            | FsError::SuperuserOnly { .. }
            | FsError::AccessDenied {
                wanted: Access::Remove | Access::Change | Access::GiveAway,
                ..
            },
        ) => Errno::PERM,
        Some(FsError::XattrRefused { cause, .. }) => match cause {
            Some(Cause::XattrExists) => Errno::EXIST,
            Some(Cause::XattrMissing) => Errno::NODATA,
            _ => Errno::NOSPC,
        },
        _ if error.is_out_of_space() => Errno::NOSPC,
        _ => match error.kind() {
            ErrorKind::Request => Errno::INVAL,
            ErrorKind::Denied => Errno::ACCESS,
            ErrorKind::Stale => Errno::STALE,
            ErrorKind::Unavailable | ErrorKind::Mismatch | ErrorKind::Damaged => Errno::IO,
        },
    }
}

/// Adjusts the error of an operation on a known inode. An error about its path means that another client changed it.
pub(crate) fn for_inode(errno: Errno) -> Errno {
    let is_about_path = [Errno::NOENT, Errno::NOTDIR, Errno::ISDIR, Errno::EXIST].contains(&errno);
    if is_about_path { Errno::STALE } else { errno }
}

pub(crate) fn of_path(error: PathError) -> Errno {
    match error {
        PathError::TooLong { .. } | PathError::NameTooLong { .. } | PathError::TooDeep => {
            Errno::NAMETOOLONG
        }
        PathError::NotAbsolute | PathError::DotComponent | PathError::ControlCharacter => {
            Errno::INVAL
        }
    }
}
