//! Decides the destination of a copy as `cp` does: if the target is an existing directory, the source goes into it
//! under its own name; otherwise it becomes the target. `put`, `get`, `cp` and `mv` share this rule. Performs no I/O.

mod names;

use doldam_proto::path::{FsPath, PathError};

use crate::error::CommandError;
pub(crate) use names::{Claim, Names, Source, are_apart, share_last_component};

/// The type of the existing entry at the target path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    /// The target does not exist.
    Nothing,
    /// The target is a file.
    File,
    /// The target is a directory.
    Directory,
}

/// Whether the sources are copied into the target, or to the target path itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Placement {
    /// The sources are copied into the target directory under their own names.
    Into,
    /// The single source is copied to the target path itself.
    As,
}

/// Decides the placement, given the target argument `typed`, the entry that exists there, and the number of `sources`.
///
/// # Errors
/// Fails if the target is not an existing directory, although there are several sources or it ends with a slash.
pub(crate) fn place(
    typed: &str,
    existing: Existing,
    sources: usize,
) -> Result<Placement, CommandError> {
    let needs_directory = sources > 1 || typed.ends_with('/');
    match existing {
        Existing::Directory => Ok(Placement::Into),
        Existing::File | Existing::Nothing if !needs_directory => Ok(Placement::As),
        Existing::File => Err(CommandError::request(
            format!("{typed} is a file, but a directory is required"),
            "specify a directory as the target",
        )),
        Existing::Nothing => Err(CommandError::request(
            format!("{typed}: no such directory"),
            "create the directory first (`doldam mkdir -p` in the cluster); for a single source, omit the trailing \
             slash",
        )),
    }
}

/// Returns the destination of the source `name`. For a source without a name (`/`, `.`), that is the target itself.
///
/// # Errors
/// Fails if `name` is not a valid name in the cluster.
pub(crate) fn below(
    target: &FsPath,
    placement: &Placement,
    name: Option<&str>,
) -> Result<FsPath, PathError> {
    match (placement, name) {
        (Placement::Into, Some(name)) => target.join(name),
        (Placement::Into, None) | (Placement::As, _) => Ok(target.clone()),
    }
}

/// Parses a path argument into a cluster path.
///
/// # Errors
/// Fails if the path breaks a rule of [`doldam_proto::path`].
pub(crate) fn remote_path(typed: &str) -> Result<FsPath, CommandError> {
    FsPath::parse(typed).map_err(|error| {
        CommandError::request(
            format!("invalid cluster path {typed:?}: {error}"),
            "specify an absolute path in the cluster, such as /logs/2026/app.log",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_directory_takes_sources_under_their_names() {
        let target = FsPath::parse("/d").unwrap();
        let into = place("/d", Existing::Directory, 1).unwrap();
        assert_eq!(below(&target, &into, Some("a")).unwrap().as_str(), "/d/a");
        assert_eq!(below(&target, &into, None).unwrap().as_str(), "/d");
        assert_eq!(place("/d/", Existing::Directory, 2).unwrap(), Placement::Into);
    }

    #[test]
    fn a_single_source_takes_the_target_name_unless_the_target_is_a_directory() {
        let target = FsPath::parse("/new").unwrap();
        let placement = place("/new", Existing::Nothing, 1).unwrap();
        assert_eq!(below(&target, &placement, Some("a")).unwrap().as_str(), "/new");
        assert_eq!(place("/new", Existing::File, 1).unwrap(), Placement::As);
    }

    #[test]
    fn a_trailing_slash_or_several_sources_require_an_existing_directory() {
        for (typed, existing, sources) in [
            ("/x/", Existing::Nothing, 1),
            ("/x/", Existing::File, 1),
            ("/x", Existing::Nothing, 2),
            ("/x", Existing::File, 2),
        ] {
            assert!(place(typed, existing, sources).is_err(), "{typed} {existing:?} {sources}");
        }
    }

    #[test]
    fn a_relative_path_is_refused_with_the_rule() {
        let error = remote_path("a/b").unwrap_err();
        assert!(error.to_string().contains("starts with `/`"), "{error}");
    }
}
