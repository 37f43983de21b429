//! Glob patterns: `*`, `?`, `[a-z]` and `{a,b}` within a name, and `**` for any number of directory levels.
//!
//! Callers first look for an entry with exactly the given path, and expand the pattern only if there is none. Names
//! that start with a dot are matched like any other. In a path, brackets alone do not make a name a pattern: otherwise
//! `a[1].csv` would stand for `a1.csv` as soon as its own file is gone.

pub(crate) mod name_pattern;

use std::sync::atomic::{AtomicU8, Ordering};

use name_pattern::NamePattern;

use crate::error::CommandError;

/// The characters that can make a name a pattern.
const SPECIAL: [char; 4] = ['*', '?', '[', '{'];

/// The [`PathSyntax`]. It is process-wide, so that no command can expand a path without honouring it.
static PATH_SYNTAX: AtomicU8 = AtomicU8::new(PathSyntax::Wildcards as u8);

/// Which names in a path argument are patterns. Explicit patterns, such as filters, are not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathSyntax {
    /// None, for `--literal`.
    Literal,
    /// All with a special character, except those that only have brackets.
    Wildcards,
    /// All with a special character, for `--glob` and `dfs`.
    Glob,
}

impl PathSyntax {
    /// Makes this the syntax of all paths.
    pub(crate) fn select(self) {
        PATH_SYNTAX.store(self as u8, Ordering::Relaxed);
    }

    /// Whether this is the syntax of paths.
    pub(crate) fn is_selected(self) -> bool {
        PATH_SYNTAX.load(Ordering::Relaxed) == self as u8
    }
}

/// One component of a pattern.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// Matches exactly this name.
    Name(String),
    /// Matches any name that fits this pattern.
    Pattern(NamePattern),
    /// Any number of directory levels.
    AnyDepth,
}

/// Whether the path argument `path` is expanded as a pattern if it does not exist.
pub(crate) fn is_pattern(path: &str) -> bool {
    !PathSyntax::Literal.is_selected()
        && path.split('/').any(|name| {
            name.contains(SPECIAL) && (PathSyntax::Glob.is_selected() || !has_only_brackets(name))
        })
}

/// Whether `path` has a component such as `x[1].txt` or `{id}`, which may or may not be meant as a pattern.
pub(crate) fn has_bracketed_name(path: &str) -> bool {
    path.split('/').any(has_only_brackets)
}

/// Returns the next step for a `path` that was not found, if it may have been meant as a pattern.
pub(crate) fn hint_for_brackets(path: &str) -> Option<&'static str> {
    (PathSyntax::Wildcards.is_selected() && has_bracketed_name(path))
        .then_some("check the name; brackets alone do not make a pattern, unless you add --glob")
}

/// Whether `name` has brackets or braces, but no `*`, `?` or list such as `{a,b}`.
fn has_only_brackets(name: &str) -> bool {
    let mut has_brackets = false;
    let mut open_braces = 0_usize;
    for (char, _) in characters(name).filter(|(_, is_escaped)| !is_escaped) {
        match char {
            '*' | '?' => return false,
            ',' if open_braces > 0 => return false,
            '{' => open_braces += 1,
            '}' => open_braces = open_braces.saturating_sub(1),
            _ => {}
        }
        has_brackets |= matches!(char, '[' | '{');
    }
    has_brackets
}

/// Removes the escapes from `path`. Returns `None` if it has an unescaped special character.
pub(crate) fn unescape(path: &str) -> Option<String> {
    let unescape_name = |name: &str| -> Option<String> {
        if !is_pattern(name) {
            return Some(name.to_owned());
        }
        let literal = |(char, is_escaped)| (is_escaped || !SPECIAL.contains(&char)).then_some(char);
        characters(name).map(literal).collect()
    };
    let names: Option<Vec<String>> = path.split('/').map(unescape_name).collect();
    names.map(|names| names.join("/"))
}

/// The characters of `name`, each with whether a backslash escapes it.
fn characters(name: &str) -> impl Iterator<Item = (char, bool)> {
    let mut chars = name.chars();
    std::iter::from_fn(move || match chars.next()? {
        '\\' => Some((chars.next().unwrap_or('\\'), true)),
        char => Some((char, false)),
    })
}

/// Splits the filter `pattern` into one step per path component. A name with only brackets also matches itself.
///
/// # Errors
/// Fails if a component is malformed, for example with an unclosed bracket.
pub(crate) fn parse(pattern: &str) -> Result<Vec<Step>, CommandError> {
    split(pattern, |name| {
        if !name.contains(SPECIAL) {
            return Ok(None);
        }
        let matcher = matcher(name, pattern)?;
        Ok(Some(if has_only_brackets(name) { matcher.or_name(name) } else { matcher }))
    })
}

/// Like [`parse`], for a path argument. The [`PathSyntax`] decides which of its names are patterns.
///
/// # Errors
/// Fails if a component is malformed.
pub(crate) fn parse_path(path: &str) -> Result<Vec<Step>, CommandError> {
    split(path, |name| is_pattern(name).then(|| matcher(name, path)).transpose())
}

fn split(
    pattern: &str,
    matcher_of: impl Fn(&str) -> Result<Option<NamePattern>, CommandError>,
) -> Result<Vec<Step>, CommandError> {
    let mut steps: Vec<Step> = Vec::new();
    for name in pattern.split('/').filter(|name| !name.is_empty()) {
        if name == "**" {
            // Consecutive `**` steps are merged, to avoid duplicate matches.
            if !matches!(steps.last(), Some(Step::AnyDepth)) {
                steps.push(Step::AnyDepth);
            }
        } else if let Some(matcher) = matcher_of(name)? {
            steps.push(Step::Pattern(matcher));
        } else {
            steps.push(Step::Name(name.to_owned()));
        }
    }
    Ok(steps)
}

/// Parses a pattern for single names, as used by `find -name`.
///
/// # Errors
/// Fails if the pattern is malformed.
pub(crate) fn name_matcher(pattern: &str) -> Result<NamePattern, CommandError> {
    matcher(pattern, pattern)
}

fn matcher(name: &str, whole: &str) -> Result<NamePattern, CommandError> {
    NamePattern::parse(name).map_err(|error| {
        CommandError::request(
            format!("invalid pattern {whole:?}: {error}"),
            "escape special characters with `\\`; for a path, --literal turns patterns off",
        )
    })
}

/// Matches `name` against the start of `steps`, and returns the steps that remain. `**` can match in several ways, so
/// there may be several remainders.
///
/// An empty remainder means that the entry itself matches.
pub(crate) fn descend<'a>(steps: &'a [Step], name: &str) -> Vec<&'a [Step]> {
    match steps {
        [] => Vec::new(),
        [Step::Name(wanted), rest @ ..] => {
            if wanted == name {
                vec![rest]
            } else {
                Vec::new()
            }
        }
        [Step::Pattern(matcher), rest @ ..] => {
            if matcher.matches(name) {
                vec![rest]
            } else {
                Vec::new()
            }
        }
        [Step::AnyDepth] => vec![&[], steps],
        [Step::AnyDepth, rest @ ..] => {
            let mut ways = vec![steps];
            ways.extend(descend(rest, name));
            ways
        }
    }
}

/// Matches `name` against the pattern `steps`, starting from each step index in `ways`. Returns the sorted, distinct
/// indexes at which matching continues inside the entry, and whether the entry itself matches.
pub(crate) fn advance(steps: &[Step], ways: &[usize], name: &str) -> (Vec<usize>, bool) {
    let rests = ways.iter().flat_map(|way| descend(&steps[*way..], name));
    let mut ways: Vec<usize> = rests.map(|rest| steps.len() - rest.len()).collect();
    ways.sort_unstable();
    ways.dedup();
    let is_match = ways.pop_if(|way| *way == steps.len()).is_some();
    (ways, is_match)
}

/// Applies [`descend`] to each component of a path.
pub(crate) fn descend_all<'a, 'n>(
    steps: &'a [Step],
    names: impl Iterator<Item = &'n str>,
) -> Vec<&'a [Step]> {
    names.fold(vec![steps], |ways, name| {
        let mut ways: Vec<&'a [Step]> =
            ways.into_iter().flat_map(|steps| descend(steps, name)).collect();
        // Each `**` produces duplicate remainders. All remainders are suffixes of the same steps, so equal lengths mean
        // duplicates.
        ways.sort_unstable_by_key(|steps| steps.len());
        ways.dedup_by_key(|steps| steps.len());
        ways
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, path: &str) -> bool {
        let steps = parse(pattern).unwrap();
        let names = path.split('/').filter(|name| !name.is_empty());
        descend_all(&steps, names).iter().any(|steps| steps.is_empty())
    }

    #[test]
    fn patterns_match_within_one_name() {
        for (pattern, path, expected) in [
            ("/a/*.gz", "/a/x.gz", true),
            ("/a/*.gz", "/a/b/x.gz", false),
            ("/a/?", "/a/ü", true),
            ("/a/[0-9]*", "/a/7x", true),
            ("/a/[0-9]*", "/a/x7", false),
            ("/*/{x,y}", "/q/y", true),
            ("/*/{x,y}", "/q/z", false),
            ("/a/b", "/a/b", true),
            ("/a[1]", "/a1", true),
            ("/a[1]", "/a[1]", true),
            ("/*", "/.hidden", true),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
    }

    #[test]
    fn brackets_alone_do_not_make_a_path_a_pattern() {
        for name in
            ["a[1].csv", "[a-z]", "a[", "{id}", "Kim, Ann {2}", "{1}, {2}", "a[1,2]", r"[1]\*"]
        {
            assert!(!is_pattern(name), "{name}");
        }
        for pattern in ["a[1]*", "a[1]?", "{a,b}", "{a,{b}}", r"a\[1\]", "/run[1]/*"] {
            assert!(is_pattern(pattern), "{pattern}");
        }
    }

    #[test]
    fn two_stars_match_any_depth() {
        for (pattern, path, expected) in [
            ("/a/**/x", "/a/x", true),
            ("/a/**/x", "/a/b/c/x", true),
            ("/a/**/x", "/a/b/c/y", false),
            ("/**/**/x", "/x", true),
            ("/a/**", "/a/b/c", true),
            ("/a/**", "/b", false),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
    }

    #[test]
    fn repeated_double_stars_do_not_take_exponential_time() {
        assert!(matches(&"/**/*".repeat(30), &"/a".repeat(60)));
        assert!(!matches(&"/**/*".repeat(30), &"/a".repeat(29)));
    }

    #[test]
    fn a_malformed_pattern_is_named() {
        let error = parse("/a/[x").unwrap_err().to_string();
        assert!(error.contains("/a/[x"), "{error}");
    }
}
