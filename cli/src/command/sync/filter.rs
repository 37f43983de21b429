//! Decides which entries a sync skips, according to `--exclude` and `--include`.

use std::path::{Path, PathBuf};

use crate::error::CommandError;
use crate::tree::glob::{self, Step};

/// The patterns of `--exclude` and `--include`.
#[derive(Debug, Default)]
pub(super) struct Filter {
    exclude: Vec<Pattern>,
    include: Vec<Pattern>,
}

/// The filter's decision about an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Take,
    /// Skip the entry and its whole subtree.
    Leave,
    /// Skip the directory itself but descend into it, because `--include` may match its contents.
    Search,
}

/// A filter pattern. It matches a name at any depth or, if it contains a slash, a path relative to the root.
#[derive(Debug)]
struct Pattern {
    steps: Vec<Step>,
    is_path: bool,
}

impl Filter {
    /// Parses the patterns of `--exclude` and `--include`.
    ///
    /// # Errors
    /// Fails if a pattern is malformed.
    pub(super) fn parse(exclude: &[String], include: &[String]) -> Result<Self, CommandError> {
        let all = |texts: &[String]| {
            texts.iter().map(|text| Pattern::parse(text)).collect::<Result<Vec<_>, _>>()
        };
        Ok(Self { exclude: all(exclude)?, include: all(include)? })
    }

    /// Whether the filter excludes nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.exclude.is_empty()
    }

    /// Decides whether to sync, skip or only search the entry at `relative`.
    pub(super) fn judge(&self, relative: &str, is_dir: bool) -> Verdict {
        let any = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.covers(relative));
        if !any(&self.exclude) || any(&self.include) {
            Verdict::Take
        } else if is_dir && !self.include.is_empty() {
            Verdict::Search
        } else {
            Verdict::Leave
        }
    }
}

/// Rejects a pattern that starts with the source or target directory, such as `/home/ann/src/private` for
/// `/home/ann/src`. Patterns are relative to that directory, so it would not match the intended path.
pub(super) fn refuse_rooted<'a>(
    patterns: impl Iterator<Item = &'a String>,
    roots: &[PathBuf],
) -> Result<(), CommandError> {
    for pattern in patterns {
        let roots = roots.iter().filter(|root| root.file_name().is_some());
        let mut rests =
            roots.filter_map(|root| Some((root, Path::new(pattern).strip_prefix(root).ok()?)));
        if let Some((root, rest)) =
            rests.find(|(root, rest)| root.is_absolute() && rest.file_name().is_some())
        {
            return Err(CommandError::request(
                format!(
                    "ambiguous pattern {pattern:?}: patterns are relative to {}",
                    root.display()
                ),
                format!(
                    "write ./{} instead; to match the whole path below it, write .{pattern}",
                    rest.display()
                ),
            ));
        }
    }
    Ok(())
}

impl Pattern {
    fn parse(text: &str) -> Result<Self, CommandError> {
        if text.split('/').any(|name| name == "..") {
            return Err(CommandError::request(
                format!(
                    "invalid pattern {text:?}: `..` matches nothing inside the synchronised directory"
                ),
                "specify a name, or a path relative to that directory, such as build/cache",
            ));
        }
        let mut steps = glob::parse(text)?;
        // `./private` is a path from the root, like `/private`.
        steps.retain(|step| !matches!(step, Step::Name(name) if name == "."));
        if steps.is_empty() {
            return Err(CommandError::request(
                format!("invalid pattern {text:?}: it contains no name"),
                "specify a name or a path, such as '*.tmp' or build/cache",
            ));
        }
        Ok(Self { steps, is_path: text.trim_end_matches('/').contains('/') })
    }

    /// Whether the pattern matches the entry at `relative` or any of its ancestors.
    fn covers(&self, relative: &str) -> bool {
        let mut ways = vec![0];
        relative.split('/').any(|name| {
            let from: &[usize] = if self.is_path { &ways } else { &[0] };
            let (next, is_match) = glob::advance(&self.steps, from, name);
            ways = next;
            is_match
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(exclude: &[&str], include: &[&str]) -> Filter {
        let owned =
            |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        Filter::parse(&owned(exclude), &owned(include)).unwrap()
    }

    #[test]
    fn a_name_matches_anywhere_and_a_path_from_the_root() {
        let filter = filter(&["*.tmp", "a/b", "/top", "deep/**/x"], &[]);
        for (path, verdict) in [
            ("x.tmp", Verdict::Leave),
            ("s/x.tmp", Verdict::Leave),
            ("x.tmp/below", Verdict::Leave),
            ("a/b", Verdict::Leave),
            ("a/b/c", Verdict::Leave),
            ("s/a/b", Verdict::Take),
            ("a", Verdict::Take),
            ("top", Verdict::Leave),
            ("s/top", Verdict::Take),
            ("deep/1/2/x/y", Verdict::Leave),
        ] {
            assert_eq!(filter.judge(path, false), verdict, "{path}");
        }
    }

    #[test]
    fn includes_win_and_have_directories_searched() {
        let filter = filter(&["*"], &["*.gz", "keep"]);
        assert_eq!(filter.judge("a.gz", false), Verdict::Take);
        assert_eq!(filter.judge("a.txt", false), Verdict::Leave);
        assert_eq!(filter.judge("sub", true), Verdict::Search);
        assert_eq!(filter.judge("sub/a.gz", false), Verdict::Take);
        assert_eq!(filter.judge("sub/a.txt", false), Verdict::Leave);
        assert_eq!(filter.judge("keep/a.txt", false), Verdict::Take);
    }

    #[test]
    fn many_ways_to_one_match_are_gone_once() {
        let filter = filter(&["/**/*".repeat(30).as_str()], &[]);
        assert_eq!(filter.judge(&["a"; 29].join("/"), false), Verdict::Take);
        assert_eq!(filter.judge(&["a"; 60].join("/"), false), Verdict::Leave);
    }

    #[test]
    fn a_pattern_without_a_name_is_refused() {
        assert!(Filter::parse(&["/".to_owned()], &[]).is_err());
        assert!(Filter::parse(&["[x".to_owned()], &[]).is_err());
    }
}
