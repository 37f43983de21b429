//! The errors of `dfs` verbs, worded as in Hadoop so that scripts written for `hdfs dfs` recognize them.

use std::{fmt, io};

use doldam_client::{ClientError, ErrorKind, FsError};

use crate::error::CommandError;

/// Reason for a path that does not exist.
const NOT_FOUND: &str = "No such file or directory";
/// Reason for a path that must not exist.
pub(super) const EXISTS: &str = "File exists";
/// Reason for a directory where a file is needed.
pub(super) const IS_DIRECTORY: &str = "Is a directory";
/// Reason for a file where a directory is needed.
pub(super) const NOT_DIRECTORY: &str = "Is not a directory";

/// The result of a verb, or of its work on one path.
pub(super) type Outcome<T = ()> = Result<T, Failure>;

/// Why a verb failed. It is printed after the verb's name.
#[derive(Debug)]
pub(super) enum Failure {
    /// The arguments are invalid. This ends the verb with exit code 255.
    Usage(String),
    /// Nothing exists at this path or matches this pattern.
    Missing(String),
    /// A complete message.
    Message(String),
    /// An error of the cluster, this machine or standard output.
    Command(CommandError),
}

impl Failure {
    /// Returns the failure for invalid arguments.
    pub(super) fn usage(why: impl fmt::Display) -> Self {
        Self::Usage(why.to_string())
    }

    /// Returns a failure for the path that is printed as `shown`.
    pub(super) fn at(shown: &str, why: impl fmt::Display) -> Self {
        Self::Message(format!("`{shown}': {why}"))
    }

    /// Returns a function that converts a client error into a failure. `shown` is the path to name in the message.
    pub(super) fn of(shown: &str) -> impl FnOnce(ClientError) -> Self {
        let convert = CommandError::cluster("access", shown.to_owned());
        move |error| convert(error).into()
    }

    /// Whether the remaining paths would fail in the same way.
    pub(super) fn is_fatal(&self) -> bool {
        match self {
            Self::Usage(_) | Self::Command(CommandError::Output(_)) => true,
            Self::Command(error) => error.is_cluster_unavailable(),
            Self::Missing(_) | Self::Message(_) => false,
        }
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        match &error {
            CommandError::Cluster { path, source, .. } => match source.refusal() {
                Some(FsError::NotFound { .. }) => Self::Missing(path.clone()),
                Some(FsError::AlreadyExists { .. }) => Self::at(path, EXISTS),
                Some(FsError::IsADirectory { .. }) => Self::at(path, IS_DIRECTORY),
                Some(FsError::NotADirectory { path: file }) => Self::at(file, NOT_DIRECTORY),
                Some(FsError::DirectoryNotEmpty { .. }) => Self::at(path, "Directory is not empty"),
                _ if source.kind() == ErrorKind::Denied => {
                    Self::Message(format!("Permission denied: {source}"))
                }
                _ => Self::Command(error),
            },
            CommandError::Local { path, source, .. }
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Self::Missing(path.display().to_string())
            }
            _ => Self::Command(error),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(text) | Self::Message(text) => formatter.write_str(text),
            Self::Missing(shown) => write!(formatter, "`{shown}': {NOT_FOUND}"),
            Self::Command(error) => formatter.write_str(&error.one_line()),
        }
    }
}
