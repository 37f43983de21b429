//! Decides which entries a sync skips.

use std::path::{Path, PathBuf};

use super::SyncArgs;
use super::rules::Rules;
use super::selection::Selection;
use crate::error::CommandError;
use crate::exit_code::Tally;
use crate::output::messages::Messages;
use crate::tree::glob::{self, Step};

/// `--exclude`, `--include`, `--exclude-from` and `--files-from`.
#[derive(Debug, Default)]
pub(super) struct Filter {
    exclude: Vec<Pattern>,
    include: Vec<Pattern>,
    pub(super) rules: Rules,
    pub(super) selection: Option<Selection>,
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
pub(in crate::command) struct Pattern {
    pub(in crate::command) steps: Vec<Step>,
    pub(in crate::command) is_path: bool,
}

/// Parses the patterns of an option.
pub(in crate::command) fn patterns(texts: &[String]) -> Result<Vec<Pattern>, CommandError> {
    let texts = texts.iter().map(|text| readings(text)).collect::<Result<Vec<_>, _>>();
    let texts = texts.map_err(|why| {
        CommandError::request(why, "give one pattern per option, or use --exclude-from")
    })?;
    texts.into_iter().flatten().map(Pattern::parse).collect()
}

impl Filter {
    pub(super) fn of(args: &SyncArgs, messages: &Messages) -> Result<Self, CommandError> {
        let is_stdin = |path: &&PathBuf| *path == "-" || *path == "/dev/stdin";
        if args.exclude_from.iter().chain(&args.files_from).filter(is_stdin).count() > 1 {
            return Err(CommandError::request(
                "only one list can come from standard input",
                "put the others in files",
            ));
        }
        let mut filter = Self::parse(&args.exclude, &args.include)?;
        args.exclude_from.iter().try_for_each(|file| filter.rules.read(file, messages))?;
        if filter.is_empty() && !args.include.is_empty() {
            messages.warn("--include has no effect without --exclude; to copy only the matches, add --exclude '*'");
        }
        if args.delete && filter.rules.is_empty() && !args.exclude_from.is_empty() {
            messages.warn("--exclude-from has no rules, so it protects nothing from --delete");
        }
        if args.max_delete.is_some() && !args.delete {
            messages.warn("--max-delete has no effect without --delete");
        }
        filter.selection = args
            .files_from
            .as_ref()
            .map(|file| Selection::read(file, args.recursive, messages))
            .transpose()?;
        Ok(filter)
    }

    /// Reports the paths of `--files-from` that the walk of the source has not found.
    pub(super) fn report_missing(&self, messages: &Messages) -> Tally {
        let mut tally = Tally::default();
        for path in self.selection.iter().flat_map(Selection::not_found) {
            if path
                .match_indices('/')
                .all(|(at, _)| self.judge(&path[..at], true) != Verdict::Leave)
            {
                let error = CommandError::request(
                    format!("{path:?} was not found in the source"),
                    "--files-from takes exact paths, relative to the source directory",
                );
                tally.add_failure(error.exit_code());
                messages.report_failure(&error, tally.failed());
            }
        }
        tally
    }

    /// Parses the patterns of `--exclude` and `--include`.
    ///
    /// # Errors
    /// Fails if a pattern is malformed.
    pub(super) fn parse(exclude: &[String], include: &[String]) -> Result<Self, CommandError> {
        Ok(Self { exclude: patterns(exclude)?, include: patterns(include)?, ..Self::default() })
    }

    /// Whether the filter excludes nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.exclude.is_empty() && self.rules.is_empty() && self.selection.is_none()
    }

    /// Whether `--delete` applies to the entry at `relative`, which the filter includes.
    pub(super) fn may_delete(&self, relative: &str) -> bool {
        self.selection.as_ref().is_none_or(|selection| selection.has_siblings_of(relative))
    }

    /// Decides whether to sync, skip or only search the entry at `relative`.
    pub(super) fn judge(&self, relative: &str, is_dir: bool) -> Verdict {
        let any = |patterns: &[Pattern]| {
            patterns.iter().any(|pattern| pattern.matches(relative).any(|is_match| is_match))
        };
        let is_named =
            || self.include.iter().any(|pattern| pattern.matches(relative).last() == Some(true));
        if self.selection.as_ref().is_some_and(|it| !it.contains(relative))
            || (self.rules.exclude(relative, is_dir) && !is_named())
        {
            Verdict::Leave
        } else if !any(&self.exclude) || any(&self.include) {
            Verdict::Take
        } else if is_dir && !self.include.is_empty() {
            Verdict::Search
        } else {
            Verdict::Leave
        }
    }
}

/// Returns `pattern`, and what remains of it without the spaces, invisible marks and quotes that lists leave around it.
/// A pattern that matched nothing because of them would let `--delete` remove what it was to protect.
pub(super) fn readings(pattern: &str) -> Result<Vec<&str>, String> {
    let trimmed = pattern.trim_matches(|it: char| {
        it.is_whitespace() || it.is_control() || "\u{feff}\u{200b}\u{200e}".contains(it)
    });
    if trimmed.contains(['\n', '\r']) {
        return Err(format!("invalid pattern {pattern:?}: it has several lines"));
    }
    let quotes = ['"', '\'', '“', '”', '‘', '’'];
    let unquoted =
        trimmed.strip_prefix(quotes).and_then(|rest| rest.strip_suffix(quotes)).unwrap_or(trimmed);
    let is_usable = |it: &&str| !it.is_empty() && !it.ends_with('\\');
    let mut all: Vec<&str> =
        [pattern].into_iter().chain([trimmed, unquoted].into_iter().filter(is_usable)).collect();
    all.dedup();
    Ok(all)
}

/// Rejects a pattern that starts with the source or target directory, such as `/home/ann/src/private` for
/// `/home/ann/src`. Patterns are relative to that directory, so it would not match the intended path.
pub(in crate::command) fn refuse_rooted<'a>(
    patterns: impl Iterator<Item = &'a String>,
    roots: &[PathBuf],
) -> Result<(), CommandError> {
    for pattern in patterns {
        let roots = roots.iter().filter(|root| root.file_name().is_some());
        let mut rests = roots
            .filter_map(|root| Some((root, Path::new(pattern.trim()).strip_prefix(root).ok()?)));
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

    /// Returns whether the pattern matches each ancestor of the entry at `relative`, and then the entry.
    fn matches(&self, relative: &str) -> impl Iterator<Item = bool> {
        let mut ways = vec![0];
        relative.split('/').map(move |name| {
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
    fn includes_override_excludes_and_excluded_directories_are_still_searched() {
        let filter = filter(&["*"], &["*.gz", "keep"]);
        assert_eq!(filter.judge("a.gz", false), Verdict::Take);
        assert_eq!(filter.judge("a.txt", false), Verdict::Leave);
        assert_eq!(filter.judge("sub", true), Verdict::Search);
        assert_eq!(filter.judge("sub/a.gz", false), Verdict::Take);
        assert_eq!(filter.judge("sub/a.txt", false), Verdict::Leave);
        assert_eq!(filter.judge("keep/a.txt", false), Verdict::Take);
    }

    #[test]
    fn repeated_double_stars_do_not_take_exponential_time() {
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
