//! Turns a command's path arguments into absolute paths in one cluster, before the command runs.

use crate::args::cluster_path::{ClusterPath, home_directory};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;
use crate::transfer::destination::remote_path;

/// How a command uses a path. The role determines which likely mistakes cause an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The command only reads the path.
    Read,
    /// The command creates or modifies the path.
    Write,
    /// The path is the destination of a copy or move.
    Destination,
    /// The command copies the entries that the path matches.
    Source,
    /// The command deletes or moves the entries that the path matches.
    Remove,
    /// The path is the target of `sync --delete`, which deletes the entries in it that the source lacks.
    Mirror,
}

/// A path argument and its role.
pub(crate) type PathArgument<'a> = (Role, &'a mut String);

/// Replaces each argument by its absolute path, and selects the cluster that they name.
///
/// Returns the home directory if any argument is relative to it.
///
/// # Errors
/// Fails if a path is invalid or unsafe for its role, or if the paths are in different clusters.
pub(crate) async fn resolve(
    session: &mut Session,
    mut arguments: Vec<PathArgument<'_>>,
) -> Result<Option<String>, CommandError> {
    let mut home = None;
    let mut directories = Vec::new();
    for (role, text) in &mut arguments {
        let invalid = |why: String| {
            CommandError::request(
                format!("invalid cluster path {text:?}: {why}"),
                "give a path such as /logs/app.log or hdfs://HOST:PORT/logs/app.log",
            )
        };
        let path = ClusterPath::parse(text).map_err(invalid)?;
        if path.is_relative() && home.is_none() {
            home = Some(home_directory(session.settings.user.as_deref()).map_err(invalid)?);
        }
        let absolute = path.resolve(|| Ok(home.clone().unwrap_or_default())).map_err(invalid)?;
        refuse_unsafe(*role, &path, text, &absolute)?;
        session.select_cluster(text, path.namenode())?;
        if *role == Role::Destination && path.ends_with_dot() {
            directories.push(absolute.clone());
        }
        **text = absolute;
    }
    for directory in directories {
        require_directory(session, &directory).await?;
    }
    Ok(home)
}

/// Rejects ambiguous paths, and the paths that result from `./$NAME` or `hdfs://host$NAME` if the shell variable is
/// unset.
fn refuse_unsafe(
    role: Role,
    path: &ClusterPath<'_>,
    typed: &str,
    absolute: &str,
) -> Result<(), CommandError> {
    // `DIR/.` is ambiguous: Unix `cp` copies only the directory's contents, but Hadoop copies the directory itself.
    if role == Role::Source && typed.trim_end_matches('/').ends_with("/.") {
        return Err(CommandError::request(
            format!("{typed:?} could mean the directory or its contents"),
            "remove the `/.` to copy the directory, or replace it with `/*` to copy its contents",
        ));
    }
    if path.is_bare_uri() && role != Role::Read {
        return Err(CommandError::request(
            format!("the URI {typed:?} has no path"),
            format!("append the path: / for the root, or {absolute} for your home directory"),
        ));
    }
    if path.ends_with_dot() && matches!(role, Role::Remove | Role::Mirror) {
        return Err(CommandError::request(
            format!("refusing to remove {typed:?} or its contents: it ends in `.` or `..`"),
            format!("if you mean the whole of {absolute} in the cluster, give that path"),
        ));
    }
    Ok(())
}

/// Checks that a destination that must be a directory, such as `.`, exists. Otherwise a source directory would be
/// copied as that path instead of into it.
async fn require_directory(session: &Session, directory: &str) -> Result<(), CommandError> {
    let path = remote_path(directory)?;
    let status = session.connect().await?.try_stat(&path).await;
    match status.map_err(CommandError::cluster("stat", &path))? {
        Some(_) => Ok(()),
        None => Err(CommandError::request(
            format!("the destination directory {path} does not exist"),
            format!("create it with `doldam mkdir -p {path}`"),
        )),
    }
}

/// After a command with relative paths has failed, warns if the `home` directory does not exist, because that is the
/// likely cause.
pub(crate) async fn warn_if_home_is_missing(session: &Session, home: &str, result: &CommandResult) {
    let code = result.as_ref().map_or_else(CommandError::exit_code, |code| *code);
    if !matches!(code, ExitCode::BadRequest | ExitCode::Partial | ExitCode::Denied) {
        return;
    }
    if let Some(client) = session.connection()
        && let Ok(None) = client.try_stat(home).await
    {
        session.messages.warn(&format!(
            "relative paths are resolved under your home directory, {home}, which does not exist; give an \
             absolute path, or have a superuser create it with `doldam mkdir -p {home}` and `doldam chown`"
        ));
    }
}
