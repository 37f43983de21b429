//! What can go wrong for a user of the library, sorted by what to do next.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::error::ErrorKind;
use doldam_proto::id::BlockId;
use doldam_proto::node::NodeAddress;
use doldam_proto::path::PathError;

/// The next step when a group has no leader.
const RESTORE_QUORUM: &str =
    "start or reconnect a majority of the namenodes (see `doldam admin members`)";

/// A try to reach a namenode that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamenodeFailure {
    /// `HOST:PORT` as configured, or as another namenode named it.
    pub address: String,
    /// The last causes, for people.
    pub cause: String,
}

/// A try to read or write a block at a datanode that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFailure {
    /// The datanode; `None` if no datanode could be chosen at all.
    pub node: Option<NodeAddress>,
    /// The cause, for people.
    pub cause: String,
    /// Whether what it sent was wrong or it called its own replica bad, rather than it not answering.
    pub bad_data: bool,
}

/// Why an operation did not succeed.
///
/// [`kind`](Self::kind) sorts errors by what to do next:
///
/// | kind | what to do |
/// |---|---|
/// | [`Request`](ErrorKind::Request) | change the request: the path, an option, or what is in its way |
/// | [`Unavailable`](ErrorKind::Unavailable) | try again later; it was tried for as long as the settings allow |
/// | [`Denied`](ErrorKind::Denied) | ask whoever owns the file, or an administrator, for the permission |
/// | [`Stale`](ErrorKind::Stale) | open the file again: it was replaced, or this writer was |
/// | [`Mismatch`](ErrorKind::Mismatch) | check which cluster is meant, and its release |
/// | [`Damaged`](ErrorKind::Damaged) | tell an administrator: no good copy was found |
///
/// [`next_step`](Self::next_step) says it in words for a person, [`refusal`](Self::refusal) has the namenode's reason
/// to match on, and the cause, where there is one, follows as [`source`](std::error::Error::source). As an
/// [`io::Error`], which is what the traits of `tokio::io` return, it has the kind that a local file system would give,
/// and is the inner error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The namenode refused.
    #[error(transparent)]
    Refused(#[from] FsError),
    /// The path breaks a rule; nothing was sent.
    #[error("invalid cluster path {path:?}")]
    InvalidPath {
        /// As given.
        path: String,
        /// Which rule.
        source: PathError,
    },
    /// An option or setting is out of range; nothing was sent.
    #[error("{option}: {why}")]
    InvalidOption {
        /// Its name.
        option: &'static str,
        /// The rule, with both numbers.
        why: String,
    },
    /// No namenode answered in time, or none could say what became of a try whose answer was lost. A change that was
    /// asked for may or may not have been made.
    #[error(
        "{operation}: no {} responded within {}: {}{}",
        if lacks_quorum(tried) { "leader" } else { "namenode" },
        Seconds(*waited),
        ListNamenodes(tried),
        outcome_note(operation)
    )]
    Unreachable {
        /// What was asked for.
        operation: &'static str,
        /// Every address that was tried, with its last causes.
        tried: Vec<NamenodeFailure>,
        /// How long.
        waited: Duration,
    },
    /// The cluster is secured, and the credentials are missing, expired, revoked or unknown.
    #[error("authentication failed: {why}")]
    Unauthenticated {
        /// The namenode's reason.
        why: String,
    },
    /// A peer answered with something the protocol does not allow.
    #[error("{peer} violated the protocol: {what}")]
    BadAnswer {
        /// Who.
        peer: String,
        /// Which rule.
        what: String,
    },
    /// No replica of a block could be read.
    #[error("{path}: block {block} (from byte {offset}) cannot be read: {}", ListNodes(tried))]
    BlockUnreadable {
        /// The file.
        path: String,
        /// The block.
        block: BlockId,
        /// The first byte of the file that is missing.
        offset: u64,
        /// Every replica with what happened there; empty if no datanode holds a good one.
        tried: Vec<NodeFailure>,
    },
    /// No pipeline took a block.
    #[error("{path}: block {index} cannot be written: {}", ListNodes(tried))]
    BlockUnwritable {
        /// The file.
        path: String,
        /// Position of the block in the file.
        index: u32,
        /// Every pipeline that was tried, with what happened there.
        tried: Vec<NodeFailure>,
    },
    /// The cluster's digest is not that of the bytes handed in or out. The file is not to be trusted.
    #[error(
        "{path}: digest mismatch: the cluster has {cluster}, but the transferred bytes have {local}"
    )]
    DigestMismatch {
        /// The file.
        path: String,
        /// As the namenode has it.
        cluster: FileDigest,
        /// Of the bytes that went through this client.
        local: FileDigest,
    },
    /// A local file was changed while it was stored; nothing is visible in the cluster.
    #[error("{}: changed while it was being read: {what}", path.display())]
    SourceChanged {
        /// The local file.
        path: PathBuf,
        /// How it shows.
        what: String,
    },
    /// A local file is there already.
    #[error("{}: already exists", path.display())]
    LocalExists {
        /// The local file.
        path: PathBuf,
    },
    /// A local file or folder cannot be used.
    #[error("cannot {action} {}", path.display())]
    Local {
        /// "read", "create", ...
        action: &'static str,
        /// The local file.
        path: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
    /// The writer failed before; this is why.
    #[error(transparent)]
    Earlier(Arc<ClientError>),
    /// The background task of an operation ended without a result: it panicked, or the runtime is going down.
    #[error("{operation} was stopped before it finished")]
    Stopped {
        /// What was under way.
        operation: &'static str,
    },
}

impl ClientError {
    /// What the caller does next: [`ErrorKind::Request`] says that the request is at fault and that a retry is
    /// useless, the others that the cluster is.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(refusal) => refusal.kind(),
            Self::InvalidPath { .. }
            | Self::InvalidOption { .. }
            | Self::LocalExists { .. }
            | Self::Local { .. } => ErrorKind::Request,
            Self::SourceChanged { .. } => ErrorKind::Stale,
            Self::Unreachable { .. } | Self::BlockUnwritable { .. } | Self::Stopped { .. } => {
                ErrorKind::Unavailable
            }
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

    /// A suggested next step, as one line for the user.
    pub fn next_step(&self) -> Option<String> {
        match self {
            Self::Refused(refusal) => refusal_next_step(refusal),
            Self::Unauthenticated { .. } => Some(
                "pass valid credentials with --credentials or DOLDAM_CREDENTIALS; a superuser creates them with \
                 `doldam admin key create USER`"
                    .to_owned(),
            ),
            Self::Unreachable { tried, .. } if lacks_quorum(tried) => Some(RESTORE_QUORUM.to_owned()),
            Self::Unreachable { tried, .. } if tried.iter().any(|it| it.cause.contains("the server's certificate")) => {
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
                Some("use the same release of Doldam on both sides".to_owned())
            }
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
            Self::BlockUnwritable { .. } => Some(
                "run `doldam doctor` on this machine: it shows datanodes that are dead, full, or unreachable at their \
                 advertised address"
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

    /// The namenode's refusal, if that is what this is.
    pub fn refusal(&self) -> Option<&FsError> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::Earlier(cause) => cause.refusal(),
            _ => None,
        }
    }

    /// Whether nothing is at the path.
    pub fn is_not_found(&self) -> bool {
        matches!(self.refusal(), Some(FsError::NotFound { .. }))
    }
}

impl From<ClientError> for io::Error {
    /// For the `AsyncRead` and `AsyncWrite` traits. The [`ClientError`] is the inner error.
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
            "empty it first, or delete it recursively; if it lists as empty, it contains an unfinished write, which is \
             removed when its lease expires"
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
        FsError::NamesQuotaExceeded { path, .. } | FsError::SpaceQuotaExceeded { path, .. } => {
            format!(
                "delete files under {path}, or ask a superuser to raise its quota (`doldam quota set`)"
            )
        }
        FsError::NoDatanodes { .. } => {
            "check `doldam admin report`, then start datanodes or free space on them".to_owned()
        }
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
        FsError::NotAllowed { .. }
        | FsError::InvalidPath { .. }
        | FsError::InvalidArgument { .. }
        | FsError::BlockMismatch { .. }
        | FsError::NotRegistered { .. } => return None,
    };
    Some(step)
}

/// Whether a member reported that it cannot reach a quorum.
fn lacks_quorum(tried: &[NamenodeFailure]) -> bool {
    let no_quorum = FsError::NotLeader { leader: String::new() }.to_string();
    tried.iter().any(|failure| failure.cause.contains(&no_quorum))
}

/// The final step of a write may have been applied although its response did not arrive.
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
            let separator = if index == 0 { "" } else { "; " };
            match &failure.node {
                Some(node) => write!(formatter, "{separator}{node}: {}", failure.cause)?,
                None => write!(formatter, "{separator}{}", failure.cause)?,
            }
        }
        Ok(())
    }
}
