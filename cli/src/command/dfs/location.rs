//! Resolves a path argument as Hadoop does: its URI, its absolute form, its pattern and how its matches are printed.

use std::path::PathBuf;

use doldam_proto::path::FsPath;

use super::failure::{Failure, Outcome};
use crate::args::parse_address;
use crate::tree::glob::{PathSyntax, is_pattern};

/// The namenode's port if a URI has none.
pub(super) const DEFAULT_PORT: u16 = 8020;
/// The maximum number of patterns that one argument may expand to through braces that contain slashes, such as
/// `{a/b,c}`.
const ALTERNATIVES_MAX: usize = 1000;

/// A path argument in the cluster.
#[derive(Debug, Clone)]
pub(super) struct Location {
    /// The argument as the user typed it.
    pub(super) typed: String,
    /// The `HOST:PORT` in the argument, if it is a URI with an authority.
    pub(super) namenode: Option<String>,
    /// The absolute path, with `.` and `..` resolved. Wildcards and escapes are kept.
    path: String,
    style: Style,
}

/// How paths are printed.
#[derive(Debug, Clone)]
enum Style {
    /// As absolute paths after this prefix, which is a scheme and authority or is empty.
    Absolute(String),
    /// As paths relative to this directory.
    Relative(String),
}

impl Location {
    /// Resolves `typed` for a user whose home directory is `home`.
    pub(super) fn parse(typed: &str, home: &str) -> Outcome<Self> {
        check_not_empty(typed)?;
        let (authority, path) = split_uri(typed).map_err(|why| Failure::at(typed, why))?;
        let namenode = (!authority.is_empty()).then(|| address(authority)).transpose();
        let namenode = namenode.map_err(|why| Failure::at(typed, why))?;
        let prefix = &typed[..typed.len() - path.len()];
        let is_absolute = path.starts_with('/');
        let mut names = if is_absolute { Vec::new() } else { names_of(home) };
        for name in names_of(path) {
            match name {
                "." => {}
                ".." => {
                    names.pop().ok_or_else(|| Failure::at(typed, "Path is above the root"))?;
                }
                name => names.push(name),
            }
        }
        let style = if is_absolute || !prefix.is_empty() {
            Style::Absolute(prefix.to_owned())
        } else {
            Style::Relative(home.to_owned())
        };
        Ok(Self { typed: typed.to_owned(), namenode, path: format!("/{}", names.join("/")), style })
    }

    /// Returns the argument as a single path, or `None` if it has wildcards.
    pub(super) fn literal(&self) -> Option<Outcome<FsPath>> {
        if PathSyntax::Literal.is_selected() {
            return Some(FsPath::parse(&self.path).map_err(|why| Failure::at(&self.typed, why)));
        }
        let has_wildcard = unescaped(&self.path).any(|(_, letter)| "*?[{".contains(letter));
        let parse = || FsPath::parse(&unescape(&self.path));
        (!has_wildcard).then(|| parse().map_err(|why| Failure::at(&self.typed, why)))
    }

    /// Translates the argument into one or more native patterns that together match the same paths.
    pub(super) fn patterns(&self) -> Outcome<Vec<String>> {
        let (mut waiting, mut patterns) = (vec![self.path.clone()], Vec::new());
        while let Some(pattern) = waiting.pop() {
            match expand_braces(&pattern) {
                Some(alternatives) => waiting.extend(alternatives),
                None => patterns.push(native_pattern(&pattern)),
            }
            if waiting.len() + patterns.len() > ALTERNATIVES_MAX {
                return Err(Failure::at(&self.typed, "Too many alternatives in braces"));
            }
        }
        patterns.sort();
        patterns.dedup();
        Ok(patterns)
    }

    /// Formats `path`, a match of this argument, for printing in the same style as the argument.
    pub(super) fn show(&self, path: &FsPath) -> String {
        let home = match &self.style {
            Style::Absolute(prefix) => return format!("{prefix}{path}"),
            Style::Relative(home) => names_of(home),
        };
        let shared = home.iter().zip(path.components()).take_while(|(a, b)| *a == b).count();
        let mut names = vec![".."; home.len() - shared];
        names.extend(path.components().skip(shared));
        if names.is_empty() { ".".to_owned() } else { names.join("/") }
    }
}

/// Formats the path `relative` for printing, under the directory that is printed as `shown`.
pub(super) fn show_below(shown: &str, relative: &str) -> String {
    match (shown, relative) {
        (_, "") => shown.to_owned(),
        (".", _) => relative.to_owned(),
        _ => format!("{}/{relative}", shown.strip_suffix('/').unwrap_or(shown)),
    }
}

/// Whether `typed` is a `file:` URI.
pub(super) fn is_local(typed: &str) -> bool {
    scheme_of(typed).is_some_and(|scheme| scheme.eq_ignore_ascii_case("file"))
}

/// The absolute local path of a plain path or a `file:` URI.
pub(super) fn local_path(typed: &str) -> Outcome<PathBuf> {
    check_not_empty(typed)?;
    let path = match scheme_of(typed) {
        None => typed,
        Some(scheme) => match split_authority(&typed[scheme.len() + 1..]) {
            ("" | "localhost", path) if is_local(typed) => path,
            _ => return Err(Failure::at(typed, "Is not a local path")),
        },
    };
    let absolute = std::path::absolute(path).map_err(|why| Failure::at(typed, why))?;
    Ok(absolute.components().collect())
}

/// Returns the namenode's `HOST:PORT` for a file system that is given as a URI or an address.
pub(super) fn namenode_of(text: &str) -> Result<String, String> {
    match split_uri(text)? {
        ("", path) if path == text => address(text),
        (authority, _) => address(authority),
    }
}

/// Returns the namenodes to use for `address`: the whole `configured` list if it contains `address`, and otherwise only
/// `address`.
pub(super) fn with_standbys(address: String, configured: &[String]) -> Vec<String> {
    if configured.contains(&address) { configured.to_vec() } else { vec![address] }
}

/// Rejects an empty path, so that an unset shell variable cannot resolve to the home directory.
fn check_not_empty(typed: &str) -> Outcome {
    if typed.is_empty() { Err(Failure::usage("A path cannot be empty")) } else { Ok(()) }
}

fn names_of(path: &str) -> Vec<&str> {
    path.split('/').filter(|name| !name.is_empty()).collect()
}

fn scheme_of(typed: &str) -> Option<&str> {
    let (scheme, _) = typed.split_once(":/")?;
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter));
    is_scheme.then_some(scheme)
}

/// Splits the part of a URI after its scheme into the authority and the path.
fn split_authority(rest: &str) -> (&str, &str) {
    match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    }
}

/// Splits a cluster URI or a plain path into its authority, which may be empty, and its path.
fn split_uri(typed: &str) -> Result<(&str, &str), String> {
    let Some(scheme) = scheme_of(typed) else {
        return match split_authority(typed) {
            ("", _) => Ok(("", typed)),
            _ => Err("A path cannot start with two slashes".to_owned()),
        };
    };
    match scheme.to_ascii_lowercase().as_str() {
        "hdfs" | "doldam" => Ok(split_authority(&typed[scheme.len() + 1..])),
        "file" => Err("Local paths are not supported here".to_owned()),
        _ => Err(format!("No FileSystem for scheme \"{scheme}\"")),
    }
}

fn address(authority: &str) -> Result<String, String> {
    if authority.contains(':') && !authority.ends_with(']') {
        parse_address(authority)
    } else {
        parse_address(&format!("{authority}:{DEFAULT_PORT}"))
    }
}

/// The characters that are neither a backslash nor escaped by one, with their positions.
fn unescaped(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut is_escaped = false;
    text.char_indices().filter(move |(_, letter)| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && *letter == '\\';
        !was_escaped && !is_escaped
    })
}

fn unescape(text: &str) -> String {
    let (mut plain, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        plain.push(if letter == '\\' { letters.next().unwrap_or(letter) } else { letter });
    }
    plain
}

/// Expands the first top-level pair of braces that contains a slash, and returns one pattern per alternative. This is
/// needed because Doldam's own patterns allow braces only within one path component.
fn expand_braces(pattern: &str) -> Option<Vec<String>> {
    let (mut depth, mut cuts) = (0_usize, Vec::new());
    for (at, letter) in unescaped(pattern) {
        match (letter, depth) {
            ('{', 0) => (depth, cuts) = (1, vec![at]),
            ('{', _) => depth += 1,
            (',', 1) => cuts.push(at),
            ('}', 1) if pattern[cuts[0]..at].contains('/') => {
                cuts.push(at);
                let (head, tail) = (&pattern[..cuts[0]], &pattern[at + 1..]);
                let parts = cuts.windows(2).map(|pair| &pattern[pair[0] + 1..pair[1]]);
                return Some(parts.map(|part| format!("{head}{part}{tail}")).collect());
            }
            ('}', 1..) => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Translates a Hadoop glob into Doldam's own pattern syntax. They differ in two ways: Hadoop's `**` matches only one
/// level, and Hadoop treats a backslash as an escape even in a path component without wildcards.
fn native_pattern(pattern: &str) -> String {
    let names = names_of(pattern).into_iter().map(|name| match name {
        "**" => "*".to_owned(),
        _ if is_pattern(name) => name.to_owned(),
        _ => unescape(name),
    });
    format!("/{}", names.collect::<Vec<_>>().join("/"))
}
