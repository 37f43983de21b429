//! The library's errors, classified by how the caller should react.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::error::{Cause, ErrorKind, Obstacle, PlacementRejection};
use doldam_proto::fault::{Code, Fault};
use doldam_proto::id::BlockId;
use doldam_proto::node::NodeAddress;
use doldam_proto::path::PathError;
use doldam_runtime::security::BadCertificate;
use tonic::Status;

use crate::metadata::cause_of;

/// The suggested next step when a namenode group has no leader.
const RESTORE_QUORUM: &str =
    "start or reconnect a majority of the namenodes (see `doldam admin members`)";

/// A failed attempt to reach a namenode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamenodeFailure {
    /// The namenode's `HOST:PORT`, as configured or as reported by another namenode.
    pub address: String,
    /// A human-readable description of the most recent failures.
    pub cause: String,
    /// Whether the namenode responded that it cannot reach a quorum.
    pub lacks_quorum: bool,
    /// Whether this client rejected the namenode's certificate.
    pub has_bad_certificate: bool,
}

impl NamenodeFailure {
    /// Describes a call to `address` that failed with `status`.
    pub(crate) fn of(address: &str, status: &Status) -> Self {
        Self {
            address: address.to_owned(),
            cause: cause_of(status),
            lacks_quorum: FsError::from_status(status)
                .is_some_and(|refusal| is_leaderless(&refusal)),
            has_bad_certificate: BadCertificate::is_cause_of(status),
        }
    }
}

/// Returns whether a namenode refused a call because its group has no leader.
pub(crate) fn is_leaderless(refusal: &FsError) -> bool {
    matches!(refusal, FsError::NotLeader { leader } if leader.is_empty())
}

/// A failed attempt to read or write a block at a datanode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFailure {
    /// The datanode, or `None` if no datanode could be chosen.
    pub node: Option<NodeAddress>,
    /// A human-readable description of the failure.
    pub cause: String,
    /// Whether the datanode sent corrupt data or reported its replica as bad, as opposed to not responding.
    pub bad_data: bool,
    /// The code with which the datanode responded, or `Unspecified`.
    pub code: Code,
}

impl NodeFailure {
    pub(crate) fn new(node: Option<NodeAddress>, fault: impl Into<Fault>, bad_data: bool) -> Self {
        let Fault { code, text } = fault.into();
        Self { node, cause: text, bad_data, code }
    }

    fn is_lost(&self) -> bool {
        self.bad_data && self.code == Code::NotFound
    }

    fn is_full(&self) -> bool {
        self.code == Code::NoSpace
    }

    fn is_inaccessible(&self) -> bool {
        self.code == Code::Inaccessible
    }
}

/// The error of a client operation.
///
/// [`kind`](Self::kind) classifies errors by how the caller should react:
///
/// | Kind | Action |
/// |---|---|
/// | [`Request`](ErrorKind::Request) | Fix the request: the path, an option, or a conflicting file. |
/// | [`Unavailable`](ErrorKind::Unavailable) | Retry later. The client has already retried until its timeout. |
/// | [`Denied`](ErrorKind::Denied) | Ask the file's owner or an administrator for permission. |
/// | [`Stale`](ErrorKind::Stale) | Open the file again: it was replaced, or another writer took over. |
/// | [`Mismatch`](ErrorKind::Mismatch) | Check that this is the intended cluster, and check its version. |
/// | [`Damaged`](ErrorKind::Damaged) | Notify an administrator: no good replica was found. |
///
/// [`next_step`](Self::next_step) returns a human-readable suggestion, [`refusal`](Self::refusal) returns the
/// namenode's error for pattern matching, and [`source`](std::error::Error::source) returns the underlying cause, if
/// any. The `tokio::io` traits wrap this error in an [`io::Error`] with the kind that a local file system would report.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The namenode refused the request.
    #[error(transparent)]
    Refused(#[from] FsError),
    /// The path is invalid. No request was sent.
    #[error("invalid cluster path {path:?}")]
    InvalidPath {
        /// The path as the caller gave it.
        path: String,
        /// The rule that the path violates.
        source: PathError,
    },
    /// An option or setting is out of range. No request was sent.
    #[error("{option}: {why}")]
    InvalidOption {
        /// The name of the option.
        option: &'static str,
        /// Why the value is invalid, including the value and its limit.
        why: String,
    },
    /// No namenode responded in time, or a response was lost and no namenode could then report whether the request had
    /// been applied. A requested change may or may not have been applied.
    #[error(
        "{operation}: no {} responded within {}: {}{}",
        if lacks_quorum(tried) { "leader" } else { "namenode" },
        Seconds(*waited),
        ListNamenodes(tried),
        outcome_note(operation)
    )]
    Unreachable {
        /// The name of the operation.
        operation: &'static str,
        /// Every address that was tried, with its most recent failures.
        tried: Vec<NamenodeFailure>,
        /// How long the client kept trying.
        waited: Duration,
    },
    /// The cluster is secured, and the credentials are missing, expired, revoked or unknown.
    #[error("authentication failed: {why}")]
    Unauthenticated {
        /// The namenode's reason.
        why: String,
        /// The cause, if programs can act on it.
        cause: Option<Cause>,
    },
    /// The call timed out while it waited for a file's lease recovery, which continues.
    #[error("lease recovery is {why}")]
    RecoveryPending {
        /// What the recovery waits for.
        why: String,
    },
    /// A server's response violated the protocol.
    #[error("{peer} violated the protocol: {what}")]
    BadAnswer {
        /// The server that sent the response.
        peer: String,
        /// A description of the violation.
        what: String,
    },
    /// No replica of a block could be read.
    #[error("{path}: block {block} (from byte {offset}) cannot be read: {}", ListNodes(tried))]
    BlockUnreadable {
        /// The path of the file.
        path: String,
        /// The id of the block.
        block: BlockId,
        /// The file offset of the first byte that could not be read.
        offset: u64,
        /// The failure at each replica; empty if no datanode holds a good replica.
        tried: Vec<NodeFailure>,
    },
    /// No pipeline could write a block.
    #[error("{path}: block {index} cannot be written: {}", ListNodes(tried))]
    BlockUnwritable {
        /// The path of the file.
        path: String,
        /// The index of the block in the file.
        index: u32,
        /// The failure of each pipeline that was tried.
        tried: Vec<NodeFailure>,
    },
    /// The cluster's digest of the file differs from the digest of the bytes that were written or read. Do not trust
    /// the file.
    #[error(
        "{path}: digest mismatch: the cluster has {cluster}, but the transferred bytes have {local}"
    )]
    DigestMismatch {
        /// The path of the file.
        path: String,
        /// The digest recorded by the namenode.
        cluster: FileDigest,
        /// The digest of the bytes that this client transferred.
        local: FileDigest,
    },
    /// A local file changed while it was being uploaded. The upload does not become visible.
    #[error("{}: changed while it was being read: {what}", path.display())]
    SourceChanged {
        /// The path of the local file.
        path: PathBuf,
        /// A description of the detected change.
        what: String,
    },
    /// The local target file already exists.
    #[error("{}: already exists", path.display())]
    LocalExists {
        /// The path of the local file.
        path: PathBuf,
    },
    /// An operation on a local file or directory failed.
    #[error("cannot {action} {}", path.display())]
    Local {
        /// The operation that failed, such as "read" or "create".
        action: &'static str,
        /// The path of the local file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The writer has already failed with this error.
    #[error(transparent)]
    Earlier(Arc<ClientError>),
    /// The operation's background task ended without a result, because it panicked or the runtime is shutting down.
    #[error("{operation} was stopped before it finished")]
    Stopped {
        /// The name of the operation.
        operation: &'static str,
    },
}

impl ClientError {
    /// Converts a status with the code `Unauthenticated`.
    pub(crate) fn unauthenticated(status: &Status) -> Self {
        let cause = FsError::from_status(status).and_then(|refusal| refusal.cause());
        Self::Unauthenticated { why: status.message().to_owned(), cause }
    }

    /// Classifies the error. [`ErrorKind::Request`] means that the request is at fault and retrying is useless. The
    /// other kinds point to the state of the cluster.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(refusal) => refusal.kind(),
            Self::InvalidPath { .. }
            | Self::InvalidOption { .. }
            | Self::LocalExists { .. }
            | Self::Local { .. } => ErrorKind::Request,
            Self::SourceChanged { .. } => ErrorKind::Stale,
            Self::Unreachable { .. }
            | Self::BlockUnwritable { .. }
            | Self::RecoveryPending { .. }
            | Self::Stopped { .. } => ErrorKind::Unavailable,
            Self::BlockUnreadable { tried, .. } => {
                let all_bad = !tried.is_empty() && tried.iter().all(|failure| failure.bad_data);
                if all_bad { ErrorKind::Damaged } else { ErrorKind::Unavailable }
            }
            Self::Unauthenticated { .. } => ErrorKind::Denied,
            Self::BadAnswer { .. } => ErrorKind::Mismatch,
            Self::DigestMismatch { .. } => ErrorKind::Damaged,
            Self::Earlier(cause) => cause.kind(),
        }
    }

    /// Returns a suggested next step, as one line for the user.
    pub fn next_step(&self) -> Option<String> {
        match self {
            Self::Refused(refusal) => refusal_next_step(refusal),
            Self::RecoveryPending { .. } => Some(
                "the recovery continues in the background; `doldam admin repair` shows what it waits for".to_owned(),
            ),
            Self::Unauthenticated { cause: Some(Cause::KerberosLoginEnded), .. } => {
                Some("run `kinit`, and fetch a new credentials file as in docs/kerberos.md".to_owned())
            }
            Self::Unauthenticated { .. } => Some(
                "pass valid credentials with --credentials or DOLDAM_CREDENTIALS; a superuser creates them with \
                 `doldam admin key create USER`"
                    .to_owned(),
            ),
            Self::Unreachable { tried, .. } if lacks_quorum(tried) => Some(RESTORE_QUORUM.to_owned()),
            Self::Unreachable { tried, .. } if tried.iter().any(|failure| failure.has_bad_certificate) => {
                Some("check the address, and ask an administrator for a current credentials file".to_owned())
            }
            Self::Unreachable { tried, .. } => {
                let addresses: Vec<&str> =
                    tried.iter().map(|failure| failure.address.as_str()).collect();
                Some(format!(
                    "check that a namenode is running at {} (`doldam namenode`, or `doldam local` for a whole \
                     cluster), or specify another with --namenode or DOLDAM_NAMENODE",
                    addresses.join(" or ")
                ))
            }
            Self::BadAnswer { .. } => {
                Some("run `doldam doctor`, which checks the servers' addresses and compares their versions".to_owned())
            }
            Self::BlockUnreadable { tried, .. } if tried.iter().any(NodeFailure::is_inaccessible) => Some(
                "the replica may be intact: ask an administrator to restore the datanode's access to it".to_owned(),
            ),
            Self::BlockUnreadable { path, tried, .. } if tried.iter().any(NodeFailure::is_lost) => Some(format!(
                "a datanode has lost its replica: run `doldam doctor`, which shows failed and removed disks, and \
                 `doldam fsck {path}`"
            )),
            Self::BlockUnreadable { path, .. } if self.kind() == ErrorKind::Damaged => Some(format!(
                "all replicas are corrupt: run `doldam fsck {path}`, and restore the file from another copy"
            )),
            Self::BlockUnreadable { path, tried, .. } if !tried.is_empty() => Some(format!(
                "run `doldam fsck {path}`, and `doldam doctor` on this machine: it shows datanodes that are dead, or \
                 unreachable at their advertised address"
            )),
            Self::BlockUnreadable { path, .. } => Some(format!(
                "run `doldam fsck {path}`, and start the datanodes that store its replicas"
            )),
            Self::BlockUnwritable { tried, .. } if tried.iter().any(NodeFailure::is_full) => Some(
                "a datanode ran out of space during the write: check `doldam admin report`, then start any offline \
                 datanodes, and add or free space"
                    .to_owned(),
            ),
            Self::BlockUnwritable { .. } => Some(
                "run `doldam doctor` on this machine: it shows failed disks, and datanodes that are dead, full, or \
                 unreachable at their advertised address"
                    .to_owned(),
            ),
            Self::DigestMismatch { path, .. } => {
                Some(format!("keep the original, run `doldam fsck {path}`, and report a bug"))
            }
            Self::SourceChanged { .. } => Some(
                "try again when no program is modifying it, or stream it unchecked: `doldam put - PATH < FILE`"
                    .to_owned(),
            ),
            Self::LocalExists { .. } => Some("choose another name, or allow overwriting".to_owned()),
            Self::Local { action, source, .. } => Some(local_next_step(action, source.kind()).to_owned()),
            Self::Earlier(cause) => cause.next_step(),
            Self::InvalidPath { .. } | Self::InvalidOption { .. } | Self::Stopped { .. } => None,
        }
    }

    /// Returns the namenode's error, if the namenode refused the request.
    pub fn refusal(&self) -> Option<&FsError> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::Earlier(cause) => cause.refusal(),
            _ => None,
        }
    }

    /// Returns whether the error means that the path is a symbolic link, which has no contents to read or change.
    pub fn is_link(&self) -> bool {
        self.refusal().is_some_and(FsError::is_link)
    }

    /// Returns whether the error means that the path does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self.refusal(), Some(FsError::NotFound { .. }))
    }

    /// Returns whether the file is an S3 version, which can only be replaced.
    pub fn is_version(&self) -> bool {
        matches!(self.refusal(), Some(FsError::NotAllowed { cause: Some(Cause::Version), .. }))
    }

    /// Returns whether a write failed because a datanode is full. An exceeded quota does not count.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::Refused(FsError::NoDatanodes { refusals, .. }) => {
                refusals.iter().any(|refusal| refusal.obstacles.contains(&Obstacle::Full))
            }
            Self::BlockUnwritable { tried, .. } => tried.iter().any(NodeFailure::is_full),
            Self::Earlier(cause) => cause.is_out_of_space(),
            _ => false,
        }
    }
}

impl From<ClientError> for io::Error {
    /// Converts the error for the `AsyncRead` and `AsyncWrite` traits. The [`ClientError`] becomes the inner error.
    fn from(error: ClientError) -> Self {
        let kind = match error.refusal() {
            Some(FsError::NotFound { .. }) => io::ErrorKind::NotFound,
            Some(FsError::AlreadyExists { .. }) => io::ErrorKind::AlreadyExists,
            Some(FsError::IsADirectory { .. }) => io::ErrorKind::IsADirectory,
            Some(FsError::NotADirectory { .. }) => io::ErrorKind::NotADirectory,
            Some(FsError::LeaseHeld { .. }) => io::ErrorKind::ResourceBusy,
            _ => match error.kind() {
                ErrorKind::Request => io::ErrorKind::InvalidInput,
                ErrorKind::Denied => io::ErrorKind::PermissionDenied,
                ErrorKind::Damaged => io::ErrorKind::InvalidData,
                ErrorKind::Unavailable | ErrorKind::Stale | ErrorKind::Mismatch => {
                    io::ErrorKind::Other
                }
            },
        };
        Self::new(kind, error)
    }
}

fn local_next_step(action: &str, kind: io::ErrorKind) -> &'static str {
    match kind {
        io::ErrorKind::NotFound if action != "read" => "check that the local directory exists",
        io::ErrorKind::IsADirectory => "specify a file, not a directory",
        io::ErrorKind::NotADirectory => "check the path: one of its components is a file",
        io::ErrorKind::InvalidFilename => "choose a shorter name",
        io::ErrorKind::NotFound => "check that the path exists",
        io::ErrorKind::PermissionDenied => "check the permissions of the file and its directory",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free some space on the local disk, and try again"
        }
        io::ErrorKind::ReadOnlyFilesystem => "choose a path on a writable file system",
        io::ErrorKind::ResourceBusy => "wait for the other transfer to finish",
        io::ErrorKind::InvalidInput if action == "read" => {
            "stream it from standard input: `doldam put - PATH < FILE`"
        }
        io::ErrorKind::InvalidInput => {
            "write to a regular file, or redirect the output of `doldam cat`"
        }
        _ => "check the local file and its disk",
    }
}

fn refusal_next_step(refusal: &FsError) -> Option<String> {
    let step = match refusal {
        FsError::NotFound { path } if !path.is_ascii() => {
            "check the path with `doldam ls`; names that look equal can differ in Unicode normalization".to_owned()
        }
        FsError::NotFound { .. } => "check the path with `doldam ls`".to_owned(),
        FsError::AlreadyExists { .. } => "choose another name, or delete the existing entry".to_owned(),
        FsError::DirectoryNotEmpty { .. } => {
            "empty it first, or delete it recursively; if it lists as empty, it contains a multipart upload (see \
             `doldam uploads ls`), or an unfinished write, which is removed when its lease expires"
                .to_owned()
        }
        FsError::LeaseHeld { ends_in_secs, .. } => {
            format!("wait for the other writer; if it is gone, its lease expires in at most {ends_in_secs} s")
        }
        FsError::LeaseLost { .. } => {
            "write the file again; the lease expired, or another client deleted or took over the file".to_owned()
        }
        FsError::FileChanged { .. } => "try again when no other client is changing the file".to_owned(),
        FsError::NotADirectory { .. } => {
            "a file is where a directory is required; check the path with `doldam ls -l`".to_owned()
        }
        FsError::IsADirectory { .. } => "specify a file, not a directory".to_owned(),
        FsError::XattrRefused { .. } => "list the attributes with `doldam getfattr`".to_owned(),
        FsError::AnswerLost => {
            "the change may have been applied; check the result before you try again".to_owned()
        }
        FsError::NamesQuotaExceeded { path, .. } | FsError::SpaceQuotaExceeded { path, .. }
            if !path.starts_with('/') =>
        {
            format!(
                "as {path}, delete files and snapshots, run `doldam trash empty`, and check `doldam uploads ls` for \
                 multipart uploads; or ask a superuser to raise the quota (`doldam quota set --owner`)"
            )
        }
        FsError::NamesQuotaExceeded { path, .. } | FsError::SpaceQuotaExceeded { path, .. } => {
            format!(
                "delete files under {path}, or ask a superuser to raise its quota (`doldam quota set`); unfinished \
                 multipart uploads count too (`doldam uploads ls`)"
            )
        }
        FsError::NoDatanodes { refusals, .. } => placement_next_step(refusals).to_owned(),
        FsError::NotLeader { leader } if leader.is_empty() => RESTORE_QUORUM.to_owned(),
        FsError::NotLeader { .. } | FsError::Unavailable { .. } => {
            "try again shortly".to_owned()
        }
        FsError::AccessDenied { owner, .. } => {
            let who = if owner == "-" { String::new() } else { format!("{owner} or ") };
            format!("ask {who}a superuser to change the permissions (`doldam chmod`, `doldam chown`)")
        }
        FsError::SuperuserOnly { .. } => {
            "run it as a superuser (see `superusers` in the namenode's configuration, or `doldam admin user ls` on a \
             secured cluster)"
                .to_owned()
        }
        FsError::WrongCluster { .. } => "check that the namenode address is that of the right cluster".to_owned(),
        FsError::WrongVersion { .. } => "use the same release of Doldam on both sides".to_owned(),
        FsError::Internal { .. } => "check the namenode's log, and report a bug".to_owned(),
        FsError::NotAllowed { cause: Some(Cause::NeedsUpgrade), .. } => {
            "finish the upgrade; `doldam doctor` compares the releases of the servers".to_owned()
        }
        FsError::NotAllowed { .. }
        | FsError::InvalidPath { .. }
        | FsError::InvalidArgument { .. }
        | FsError::BlockMismatch { .. }
        | FsError::NotRegistered { .. } => return None,
    };
    Some(step)
}

/// Returns the next step after no datanode accepted a block. It mentions free space only if a datanode is full.
fn placement_next_step(refusals: &[PlacementRejection]) -> &'static str {
    let is_named = |obstacle| refusals.iter().any(|refusal| refusal.obstacles.contains(&obstacle));
    let is_offline = is_named(Obstacle::Offline);
    match (is_named(Obstacle::Full), is_named(Obstacle::DiskFailed)) {
        (true, false) if is_named(Obstacle::KeepsOrphans) => {
            "add datanodes or disks; deleting restored files frees no space until `doldam admin confirm-restore`"
        }
        (true, true) => {
            "run `doldam admin disk ls`, then mount or replace the failed disks, or free space on the full ones"
        }
        (true, false) if is_offline => {
            "check `doldam admin report`, then start the offline datanodes, or free space on the full ones"
        }
        (true, false) => {
            "check `doldam admin report`, then add datanodes or disks, or free space on them"
        }
        (false, true) => {
            "run `doldam admin disk ls`, mount or replace the failed disks, and restart their datanodes"
        }
        (false, false) if is_named(Obstacle::BadReplica) && !is_offline => {
            "run `doldam fsck` on the file: it shows why its last block has no usable replica"
        }
        (false, false) if is_named(Obstacle::Excluded) && !is_offline => {
            "check the logs of the excluded datanodes, and their state in `doldam admin report`"
        }
        (false, false) => {
            "check `doldam admin report`, then start datanodes or return them to service"
        }
    }
}

/// Returns whether any of the namenodes that were tried reported that it cannot reach a quorum.
fn lacks_quorum(tried: &[NamenodeFailure]) -> bool {
    tried.iter().any(|failure| failure.lacks_quorum)
}

/// Returns the text to append to an error message if `operation` may have been applied although no response arrived,
/// such as the final step of a write. It is empty for other operations.
fn outcome_note(operation: &str) -> &'static str {
    match operation {
        "complete" | "concat" | "rename" | "handover" | "remove member" => {
            "; the outcome is unknown: the change may have been applied"
        }
        _ => "",
    }
}

struct Seconds(Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.1} s", self.0.as_secs_f64())
    }
}

struct ListNamenodes<'a>(&'a [NamenodeFailure]);

impl fmt::Display for ListNamenodes<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, failure) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(formatter, "{comma}{} ({})", failure.address, failure.cause)?;
        }
        Ok(())
    }
}

struct ListNodes<'a>(&'a [NodeFailure]);

impl fmt::Display for ListNodes<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return formatter.write_str("no datanode is known to have a good replica");
        }
        for (index, failure) in self.0.iter().enumerate() {
            if self.0[..index].contains(failure) {
                continue;
            }
            let separator = if index == 0 { "" } else { "; " };
            match &failure.node {
                Some(node) => write!(formatter, "{separator}{node}: {}", failure.cause)?,
                None => write!(formatter, "{separator}{}", failure.cause)?,
            }
        }
        Ok(())
    }
}
