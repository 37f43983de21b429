//! Detects sources that would get the same name in the target directory, so that one source never overwrites another.
//! `-f` permits overwriting only the files that existed before the command.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::path::{Path, PathBuf};

use futures::stream::{LocalBoxStream, StreamExt};

use crate::error::CommandError;
use crate::tree::glob::is_pattern;
use crate::tree::remote_tree::RemoteEntry;

/// The maximum number of names that are tracked. Each takes about 200 bytes, including its source path.
const NAMES_MAX: usize = 1_000_000;

/// A local or cluster entry that is copied or moved into a target directory.
pub(crate) trait Source {
    /// Returns the name that this source gets in the target, and its own path.
    ///
    /// # Errors
    /// Fails if the source's name cannot be used in the target.
    fn claim(&self) -> Result<Claim, CommandError>;
}

/// The name that a source will have in the target directory.
pub(crate) struct Claim {
    /// The name in the target. It is empty if only the source's contents are copied.
    pub(crate) name: String,
    /// The path of the source.
    pub(crate) path: PathBuf,
    /// Whether the source is a directory.
    pub(crate) is_dir: bool,
}

impl Source for RemoteEntry {
    fn claim(&self) -> Result<Claim, CommandError> {
        let name = self.path.name().unwrap_or_default().to_owned();
        let path = PathBuf::from(self.path.as_str());
        Ok(Claim { name, path, is_dir: self.status.is_dir() })
    }
}

/// The names in the target directory that this command's sources have already claimed.
pub(crate) struct Names {
    action: &'static str,
    target: PathBuf,
    replaces: bool,
    max: usize,
    /// For each claimed name, the path of its source and whether that is a directory.
    taken: BTreeMap<String, (PathBuf, bool)>,
}

impl Names {
    /// Creates an empty set of names. `action` is the verb for the error message "cannot ACTION PATH". `replaces` is
    /// whether existing files in `target` may be overwritten.
    pub(crate) fn new(action: &'static str, target: impl Into<PathBuf>, replaces: bool) -> Self {
        let target = target.into();
        Self { action, target, replaces, max: NAMES_MAX, taken: BTreeMap::new() }
    }

    /// Filters the sources in `found`: duplicates are dropped, and a source whose name collides with an earlier one
    /// becomes an error.
    pub(crate) fn admit_all<S: Source + 'static>(
        mut self,
        found: LocalBoxStream<'static, Result<S, CommandError>>,
    ) -> LocalBoxStream<'static, Result<S, CommandError>> {
        let admitted = found.filter_map(move |found| {
            let admitted = found.and_then(|source| Ok(self.admit(&source)?.then_some(source)));
            ready(admitted.transpose())
        });
        admitted.boxed_local()
    }

    /// Claims the name of `source`. Returns false if the same source was already admitted, and fails if another source
    /// has that name.
    fn admit(&mut self, source: &impl Source) -> Result<bool, CommandError> {
        let Claim { name, path, is_dir } = source.claim()?;
        let (action, shown) = (self.action, path.display());
        let first = match self.taken.get(&name) {
            // A source without a name, such as `dir/.`, is copied as its contents, whose names may collide with any
            // other source.
            None if self.replaces && name.is_empty() => self.taken.values().next(),
            None if self.replaces => self.taken.get(""),
            first => first,
        };
        let Some((first, is_first_dir)) = first else {
            if self.taken.len() < self.max {
                self.taken.insert(name, (path, is_dir));
            } else if self.replaces {
                let (max, target) = (self.max, self.target.display());
                return Err(CommandError::request(
                    format!("cannot {action} {shown}: {max} other sources already go to {target}"),
                    "process one directory at a time; otherwise one file could replace another without notice",
                ));
            }
            return Ok(true);
        };
        if *first == path {
            return Ok(false);
        }
        // Without `-f`, two directories can be merged: a file that is in both fails when it is copied, instead of being
        // overwritten.
        if is_dir && *is_first_dir && !self.replaces {
            return Ok(true);
        }
        let (first, target) = (first.display(), self.target.join(&name));
        Err(CommandError::request(
            format!(
                "cannot {action} {shown} to {}: {first} has the same destination",
                target.display()
            ),
            "run a separate command for it, with another name, or with -f to replace the other file",
        ))
    }
}

/// Whether `typed` is a single argument that matches entries of only one directory, so that their names cannot collide.
pub(crate) fn are_apart(typed: &[impl AsRef<Path>]) -> bool {
    let [typed] = typed else { return false };
    let Some(typed) = typed.as_ref().to_str() else { return false };
    let typed = typed.trim_end_matches('/');
    let (directory, name) = typed.rsplit_once('/').unwrap_or(("", typed));
    !is_pattern(directory) && name != "**"
}

/// Whether two arguments in `typed` have the same last component, so that their names may collide in the target.
pub(crate) fn share_last_component(typed: &[impl AsRef<Path>]) -> bool {
    let mut seen = BTreeSet::new();
    let mut names = typed.iter().filter_map(|typed| typed.as_ref().file_name());
    !names.all(|name| seen.insert(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::testing::file_status;
    use crate::transfer::destination::remote_path;

    #[test]
    fn sources_have_distinct_names_only_if_they_match_in_a_single_directory() {
        for (sources, expected) in [
            (&["/in/*"][..], true),
            (&["/in/*.csv/"], true),
            (&["*.csv"], true),
            (&["**"], false),
            (&["/in/**"], false),
            (&["/*/a"], false),
            (&["/**/a"], false),
            (&["/in/a", "/in/b"], false),
        ] {
            assert_eq!(are_apart(sources), expected, "{sources:?}");
        }
    }

    #[test]
    fn overwriting_is_refused_once_the_limit_on_tracked_names_is_exceeded() {
        let file = |path| RemoteEntry { path: remote_path(path).unwrap(), status: file_status(1) };
        for replaces in [false, true] {
            let mut names = Names { max: 1, ..Names::new("copy", "/t", replaces) };
            assert!(names.admit(&file("/a/x")).unwrap());
            // This name exceeds the limit, so it is not tracked. Without `-f` that is safe, because creating a file
            // fails if it already exists.
            assert_eq!(names.admit(&file("/a/y")).is_err(), replaces);
            assert!(names.admit(&file("/b/x")).is_err());
        }
    }
}
