//! The names that several sources get in one directory: none replaces what another of them brings there. What -f gives
//! up is what was there before.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::path::{Path, PathBuf};

use futures::stream::{LocalBoxStream, StreamExt};

use crate::error::CommandError;
use crate::tree::glob::is_pattern;
use crate::tree::remote_tree::RemoteEntry;

/// Names that are held at once; with their sources some 200 bytes each.
const NAMES_MAX: usize = 1_000_000;

/// What goes into a directory.
pub(crate) trait Source {
    /// What it is there, and where it comes from.
    ///
    /// # Errors
    /// If it cannot keep its name.
    fn claim(&self) -> Result<Claim, CommandError>;
}

/// A name that a source is to have in the target.
pub(crate) struct Claim {
    /// Empty if the target takes the content of the source.
    pub(crate) name: String,
    /// Where the source is.
    pub(crate) path: PathBuf,
    /// Whether it is a directory.
    pub(crate) is_dir: bool,
}

impl Source for RemoteEntry {
    fn claim(&self) -> Result<Claim, CommandError> {
        let name = self.path.name().unwrap_or_default().to_owned();
        let path = PathBuf::from(self.path.as_str());
        Ok(Claim { name, path, is_dir: self.status.is_dir() })
    }
}

/// The names in one target that sources of this command have.
pub(crate) struct Names {
    action: &'static str,
    target: PathBuf,
    replaces: bool,
    max: usize,
    /// Whose they are, and whether that is a directory.
    taken: BTreeMap<String, (PathBuf, bool)>,
}

impl Names {
    /// None so far. `action` is as in "cannot ... PATH"; `replaces` tells whether files in `target` may be replaced.
    pub(crate) fn new(action: &'static str, target: impl Into<PathBuf>, replaces: bool) -> Self {
        let target = target.into();
        Self { action, target, replaces, max: NAMES_MAX, taken: BTreeMap::new() }
    }

    /// All that is `found` and has a name of its own. In the place of what has not there is an error.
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

    /// Whether `source` is to go there: what is named twice does so once.
    fn admit(&mut self, source: &impl Source) -> Result<bool, CommandError> {
        let Claim { name, path, is_dir } = source.claim()?;
        let (action, shown) = (self.action, path.display());
        let first = match self.taken.get(&name) {
            // What a source without a name brings may have any.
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
        // Two directories become one. A file that is in both is refused where it is met, unless it may be replaced.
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

/// Whether all that is `typed` is in one directory, and so has different names.
pub(crate) fn are_apart(typed: &[impl AsRef<Path>]) -> bool {
    let [typed] = typed else { return false };
    let Some(typed) = typed.as_ref().to_str() else { return false };
    let typed = typed.trim_end_matches('/');
    let (folder, name) = typed.rsplit_once('/').unwrap_or(("", typed));
    !is_pattern(folder) && name != "**"
}

/// Whether two of `typed` end alike, so that they may want the same name.
pub(crate) fn end_alike(typed: &[impl AsRef<Path>]) -> bool {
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
    fn only_what_one_directory_has_is_apart() {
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
    fn nothing_is_replaced_by_what_comes_after_too_many_names() {
        let file = |path| RemoteEntry { path: remote_path(path).unwrap(), status: file_status(1) };
        for replaces in [false, true] {
            let mut names = Names { max: 1, ..Names::new("copy", "/t", replaces) };
            assert!(names.admit(&file("/a/x")).unwrap());
            // Where nothing may be replaced the target itself refuses a name that is taken.
            assert_eq!(names.admit(&file("/a/y")).is_err(), replaces);
            assert!(names.admit(&file("/b/x")).is_err());
        }
    }
}
