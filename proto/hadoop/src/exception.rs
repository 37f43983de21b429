//! Maps Doldam's errors to Java exceptions. Hadoop clients act on the class name, and some programs match HDFS's
//! message text.

use doldam_proto::FsError;
use doldam_proto::permissions::Access;

/// The names of the exception classes.
#[allow(missing_docs, reason = "each constant is the name of the class")]
pub mod class {
    pub const IO: &str = "java.io.IOException";
    pub const FILE_NOT_FOUND: &str = "java.io.FileNotFoundException";
    pub const UNSUPPORTED: &str = "java.lang.UnsupportedOperationException";
    pub const ILLEGAL_ARGUMENT: &str = "org.apache.hadoop.HadoopIllegalArgumentException";
    pub const ALREADY_EXISTS: &str = "org.apache.hadoop.fs.FileAlreadyExistsException";
    pub const INVALID_PATH: &str = "org.apache.hadoop.fs.InvalidPathException";
    pub const PARENT_NOT_DIRECTORY: &str = "org.apache.hadoop.fs.ParentNotDirectoryException";
    pub const NOT_DIRECTORY: &str = "org.apache.hadoop.fs.PathIsNotDirectoryException";
    pub const NOT_EMPTY: &str = "org.apache.hadoop.fs.PathIsNotEmptyDirectoryException";
    pub const ACL: &str = "org.apache.hadoop.hdfs.protocol.AclException";
    pub const BEING_CREATED: &str = "org.apache.hadoop.hdfs.protocol.AlreadyBeingCreatedException";
    pub const NAME_TOO_LONG: &str =
        "org.apache.hadoop.hdfs.protocol.FSLimitException$PathComponentTooLongException";
    pub const NAME_QUOTA: &str = "org.apache.hadoop.hdfs.protocol.NSQuotaExceededException";
    pub const SPACE_QUOTA: &str = "org.apache.hadoop.hdfs.protocol.DSQuotaExceededException";
    pub const RECOVERING: &str = "org.apache.hadoop.hdfs.protocol.RecoveryInProgressException";
    pub const SNAPSHOT: &str = "org.apache.hadoop.hdfs.protocol.SnapshotException";
    pub const SNAPSHOT_ACCESS: &str =
        "org.apache.hadoop.hdfs.protocol.SnapshotAccessControlException";
    pub const LEASE_EXPIRED: &str = "org.apache.hadoop.hdfs.server.namenode.LeaseExpiredException";
    pub const SAFE_MODE: &str = "org.apache.hadoop.hdfs.server.namenode.SafeModeException";
    pub const XATTR_NOT_FOUND: &str = "org.apache.hadoop.hdfs.protocol.XAttrNotFoundException";
    pub const NO_SUCH_METHOD: &str = "org.apache.hadoop.ipc.RpcNoSuchMethodException";
    pub const NO_SUCH_PROTOCOL: &str = "org.apache.hadoop.ipc.RpcNoSuchProtocolException";
    pub const RETRIABLE: &str = "org.apache.hadoop.ipc.RetriableException";
    pub const RPC_SERVER: &str = "org.apache.hadoop.ipc.RpcServerException";
    pub const STANDBY: &str = "org.apache.hadoop.ipc.StandbyException";
    pub const VERSION_MISMATCH: &str = "org.apache.hadoop.ipc.RPC$VersionMismatch";
    pub const ACCESS_CONTROL: &str = "org.apache.hadoop.security.AccessControlException";
    pub const AUTHORIZATION: &str = "org.apache.hadoop.security.authorize.AuthorizationException";
    pub const INVALID_TOKEN: &str = "org.apache.hadoop.security.token.SecretManager$InvalidToken";
}

/// A failed call, as a Hadoop client sees it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{class}: {message}")]
pub struct Exception {
    /// The full name of the Java class.
    pub class: String,
    /// The exception's message.
    pub message: String,
}

impl Exception {
    /// Creates an exception of one of the [`class`]es.
    pub fn new(class: &str, message: impl Into<String>) -> Self {
        Self { class: class.to_owned(), message: message.into() }
    }

    /// Returns the class name without its package.
    pub fn simple_name(&self) -> &str {
        self.class.rsplit('.').next().unwrap_or_default()
    }
}

/// Returns the default exception class for an error. A few calls use another class, as they do in HDFS.
pub fn class_of(error: &FsError) -> &'static str {
    match error {
        _ if error.is_safe_mode() => class::SAFE_MODE,
        FsError::NotFound { .. } | FsError::IsADirectory { .. } => class::FILE_NOT_FOUND,
        FsError::AlreadyExists { .. } => class::ALREADY_EXISTS,
        FsError::NotADirectory { .. } => class::PARENT_NOT_DIRECTORY,
        FsError::DirectoryNotEmpty { .. } => class::NOT_EMPTY,
        FsError::InvalidPath { .. } => class::INVALID_PATH,
        FsError::InvalidArgument { .. } => class::ILLEGAL_ARGUMENT,
        FsError::AccessDenied { .. } | FsError::SuperuserOnly { .. } => class::ACCESS_CONTROL,
        FsError::LeaseHeld { .. } => class::BEING_CREATED,
        FsError::LeaseLost { .. } => class::LEASE_EXPIRED,
        FsError::NamesQuotaExceeded { .. } => class::NAME_QUOTA,
        FsError::SpaceQuotaExceeded { .. } => class::SPACE_QUOTA,
        FsError::NotLeader { .. } => class::STANDBY,
        FsError::Unavailable { .. } => class::RETRIABLE,
        FsError::NotAllowed { path, .. } if is_in_snapshot(path) => class::SNAPSHOT_ACCESS,
        _ => class::IO,
    }
}

/// Rejects a write to a file in a snapshot. Doldam's native calls report such a file as missing instead.
///
/// # Errors
/// Fails if `path` is in a snapshot.
pub fn check_writable(path: &str) -> Result<(), FsError> {
    if is_in_snapshot(path) {
        return Err(FsError::NotAllowed {
            path: path.to_owned(),
            why: "snapshots are read-only".to_owned(),
            cause: None,
        });
    }
    Ok(())
}

fn is_in_snapshot(path: &str) -> bool {
    path.split('/').any(|name| name == doldam_proto::path::SNAPSHOT_DIR)
}

/// Returns the exception message for an error. Common errors start with the same words as in HDFS, because Python
/// clients match on them.
pub fn message_of(error: &FsError) -> String {
    match error {
        FsError::NotFound { path } => format!("File does not exist: {path}"),
        FsError::IsADirectory { path } => format!("Path is not a file: {path}"),
        FsError::AlreadyExists { path } => format!("{path} already exists"),
        FsError::NotADirectory { path } => format!("{path} (is not a directory)"),
        FsError::DirectoryNotEmpty { path } => format!("`{path} is non empty': Directory is not empty"),
        _ if error.is_safe_mode() => "Cannot change the file system. Name node is in safe mode.\nIt was turned on \
                                      manually. Use \"hdfs dfsadmin -safemode leave\" to turn safe mode off."
            .to_owned(),
        FsError::NamesQuotaExceeded { path, quota, used, asked } => format!(
            "The NameSpace quota (directories and files) of {}{path} is exceeded: quota={quota} file count={}",
            if path.starts_with('/') { "directory " } else { "" },
            used.saturating_add(*asked)
        ),
        FsError::SpaceQuotaExceeded { path, quota, used, asked } => format!(
            "The DiskSpace quota of {path} is exceeded: quota = {} but diskspace consumed = {}",
            size(*quota),
            size(used.saturating_add(*asked))
        ),
        FsError::InvalidArgument { field, why } if field == "ACL" => format!("Invalid ACL: {why}."),
        FsError::LeaseHeld { path, holder, .. } => {
            format!("Failed to open {path} for writing because this file lease is currently owned by {holder}: {error}")
        }
        FsError::LeaseLost { inode } => format!("No lease on inode {inode}: {error}"),
        FsError::NoDatanodes { path, shortage, .. } => {
            let (available, needed) = shortage.map_or((0, 1), |shortage| (shortage.available, shortage.needed));
            format!("File {path} could only be written to {available} of the {needed} minReplication nodes: {error}")
        }
        FsError::AccessDenied { user, wanted: Access::Change, path, .. } => {
            format!("Permission denied. user={user} is not the owner of inode={path}")
        }
        FsError::AccessDenied { user, wanted: Access::Remove, path, owner, group, permissions } => {
            format!("Permission denied by sticky bit: user={user}, path=\"{path}\":{owner}:{group}:{permissions}")
        }
        FsError::SuperuserOnly { user, what } => {
            format!("Permission denied: Access denied for user {user}. Superuser privilege is required to {what}")
        }
        FsError::AccessDenied {
            user,
            wanted: wanted @ (Access::Read | Access::Write | Access::Enter),
            path,
            owner,
            group,
            permissions,
        } => {
            let access = match wanted {
                Access::Read => "READ",
                Access::Write => "WRITE",
                _ => "EXECUTE",
            };
            let inode = format!("\"{path}\":{owner}:{group}:{permissions}");
            format!("Permission denied: user={user}, access={access}, inode={inode}")
        }
        FsError::AccessDenied { .. } => format!("Permission denied: {error}"),
        _ => error.to_string(),
    }
}

/// Formats a size as HDFS's quota errors do: `5000 B = 4.88 KB`.
fn size(bytes: u64) -> String {
    let power = bytes.checked_ilog(1024).unwrap_or(0);
    let unit = 1_u128 << (10 * power);
    let prefix = ["", "K", "M", "G", "T", "P", "E"][power as usize];
    let hundredths = (u128::from(bytes) * 100 + unit / 2) / unit;
    let fraction = if u128::from(bytes).is_multiple_of(unit) {
        String::new()
    } else {
        format!(".{:02}", hundredths % 100)
    };
    format!("{bytes} B = {}{fraction} {prefix}B", hundredths / 100)
}

impl From<&FsError> for Exception {
    fn from(error: &FsError) -> Self {
        Self::new(class_of(error), message_of(error))
    }
}
