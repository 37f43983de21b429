//! The paths that a mirror ignores on both sides: its lock, the trash, which each cluster expires by itself, and those
//! of `--exclude`.

use doldam_proto::path::FsPath;
use doldam_proto::trash::{HADOOP_TRASH_NAME, HOMES_NAME, TRASH_NAME};

use crate::tree::glob::{Step, descend_all};

/// The name whose lease keeps other mirrors out. A directory of that name could not be locked.
pub(crate) const LOCK: &str = ".mirror-lock.doldam-part";

/// The components of a path, of which `*` matches any name.
type Pattern = &'static [&'static str];

const TRASHES: [Pattern; 2] = [&[TRASH_NAME], &[HOMES_NAME, "*", HADOOP_TRASH_NAME]];

/// Patterns for paths in the mirrored directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Exclusions {
    own: Vec<Pattern>,
    /// The user's patterns for whole paths.
    pub(crate) paths: Vec<Vec<Step>>,
    /// The user's patterns for names at any depth.
    pub(crate) names: Vec<Vec<Step>>,
}

/// Returns the part of `pattern` that lies below `path`.
fn below(pattern: Pattern, path: &str) -> Option<Pattern> {
    path.split_terminator('/').skip(1).try_fold(pattern, |pattern, name| {
        let (first, rest) = pattern.split_first()?;
        [name, "*"].contains(first).then_some(rest)
    })
}

impl Exclusions {
    /// Returns the exclusions of a mirror between two `directories`, in either direction.
    pub(crate) fn new(directories: [&FsPath; 2]) -> Self {
        let mut patterns: Vec<Pattern> = vec![&[LOCK]];
        for directory in directories {
            patterns.extend(TRASHES.into_iter().filter_map(|it| below(it, directory.as_str())));
        }
        Self { own: patterns, ..Self::default() }
    }

    /// Returns those that are ordinary paths in the `target` directory, where they may hold its users' data.
    pub(crate) fn foreign_to(&self, target: &FsPath) -> Self {
        let mut foreign = self.clone();
        foreign.own.retain(|pattern| !Self::new([target; 2]).own.contains(pattern));
        foreign
    }

    pub(crate) fn contains(&self, path: &str) -> bool {
        let name = &path[path.rfind('/').unwrap_or(0)..];
        let matches = |steps, path| rests(steps, path).iter().any(|rest| rest.is_empty());
        self.own.iter().any(|pattern| below(pattern, path).is_some_and(<[_]>::is_empty))
            || self.paths.iter().any(|steps| matches(steps, path))
            || self.names.iter().any(|steps| matches(steps, name))
    }

    /// Whether `path` or one of its ancestors is excluded.
    pub(crate) fn covers(&self, path: &str) -> bool {
        self.contains(path) || path.match_indices('/').any(|(end, _)| self.contains(&path[..end]))
    }

    /// Whether `path` or a path below it is excluded because of its place, so that a rename would change that.
    pub(crate) fn affects(&self, path: &str) -> bool {
        self.own.iter().any(|pattern| below(pattern, path).is_some())
            || self.paths.iter().any(|steps| !rests(steps, path).is_empty())
    }

    /// Whether a path below `path` can be excluded.
    pub(crate) fn reaches_below(&self, path: &str) -> bool {
        !self.names.is_empty() || self.affects(path)
    }
}

/// Returns what remains of a pattern after `path`, for each way to match it.
fn rests<'a>(steps: &'a [Step], path: &str) -> Vec<&'a [Step]> {
    descend_all(steps, path.split_terminator('/').skip(1))
}
