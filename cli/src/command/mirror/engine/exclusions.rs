//! The paths that a mirror ignores on both sides: its lock, and the trash, which each cluster expires by itself.

use doldam_proto::path::FsPath;
use doldam_proto::trash::{HADOOP_TRASH_NAME, HOMES_NAME, TRASH_NAME};

/// The name whose lease keeps other mirrors out. A directory of that name could not be locked.
pub(crate) const LOCK: &str = ".mirror-lock.doldam-part";

/// The components of a path, of which `*` matches any name.
type Pattern = &'static [&'static str];

const TRASHES: [Pattern; 2] = [&[TRASH_NAME], &[HOMES_NAME, "*", HADOOP_TRASH_NAME]];

/// Patterns that start at the mirrored directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Exclusions(pub(crate) Vec<Pattern>);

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
        Self(patterns)
    }

    /// Returns those that are ordinary paths in the `target` directory, where they may hold its users' data.
    pub(crate) fn foreign_to(&self, target: &FsPath) -> Self {
        let own = Self::new([target; 2]);
        Self(self.0.iter().copied().filter(|it| !own.0.contains(it)).collect())
    }

    pub(crate) fn contains(&self, path: &str) -> bool {
        self.0.iter().any(|pattern| below(pattern, path).is_some_and(<[_]>::is_empty))
    }

    /// Whether `path` or a path below it is excluded.
    pub(crate) fn affects(&self, path: &str) -> bool {
        self.0.iter().any(|pattern| below(pattern, path).is_some())
    }
}
