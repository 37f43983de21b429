//! Interprets local paths that no shell has expanded, as in settings, unit files and quoted arguments.
//!
//! A path that exists always means itself, so a directory with a name such as `~` opens.

use std::path::{Path, PathBuf};

use doldam_runtime::address::strip_cluster_scheme;
use doldam_runtime::user::{home_of, system_user};
use percent_encoding::percent_decode_str;

/// The HDFS storage types that keep their data. They make no difference here.
const STORAGE_TYPES: [&str; 4] = ["DISK", "SSD", "ARCHIVE", "NVDIMM"];

/// Interprets the path of a file that a command reads or writes. Only its start is special, because a file may have any
/// name: `~`, `~USER/`, `$VARIABLE/` or `file:`.
pub(crate) fn file(path: PathBuf) -> Result<PathBuf, String> {
    let Some(text) = path.to_str() else { return Ok(path) };
    let (first, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    let is_variable =
        first.strip_prefix('$').and_then(split_variable).is_some_and(|(_, rest)| rest.is_empty());
    let is_special = text == "~"
        || (!rest.is_empty() && (first.starts_with('~') || first.ends_with(':') || is_variable));
    if !is_special || exists(&path) {
        return Ok(path);
    }
    let expanded = if is_variable {
        expand_variables(first).map(|first| first + rest)
    } else {
        expand_start(text)
    };
    match expanded {
        Err(_) if exists(Path::new(first)) && !first.ends_with(':') => Ok(path),
        expanded => expanded
            .map(PathBuf::from)
            .map_err(|why| format!("{why}; give a plain path, or start it with ./")),
    }
}

/// Interprets a path that is created if it is missing, such as a data directory. Every spelling of a shell or of
/// `hdfs-site.xml` is either expanded or refused.
pub(crate) fn directory(path: PathBuf) -> Result<PathBuf, String> {
    let Some(text) = path.to_str().filter(|_| !exists(&path)) else { return Ok(path) };
    let existing = path.ancestors().find(|it| it.is_absolute() && exists(it));
    let (known, new) = text.split_at(existing.map_or(0, |it| it.as_os_str().len()));
    interpret(known, new).map_err(|why| format!("{why}; to use exactly this name, create it first"))
}

/// Whether the relative `path` would have another meaning if it did not exist.
pub(crate) fn is_ambiguous(path: &Path) -> bool {
    path.is_relative()
        && path.to_str().is_some_and(|text| interpret("", text).as_deref() != Ok(path))
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Interprets the `new` part of a path, which follows the existing directory `known`.
fn interpret(known: &str, new: &str) -> Result<PathBuf, String> {
    let text = if known.is_empty() {
        expand_start(&expand_variables(strip_storage_type(new.trim())?)?)?
    } else {
        known.to_owned() + &expand_variables(new.trim_end())?
    };
    let existing = Path::new(&text).ancestors().find(|it| it.is_absolute() && exists(it));
    let new = &text[existing.map_or(0, |it| it.as_os_str().len())..];
    let starts_path =
        |rest: &str| ["/", "~", "./", "file:"].iter().any(|start| rest.starts_with(start));
    if new.contains([',', ';'])
        || new.match_indices([':', ' ']).any(|(at, _)| starts_path(&new[at + 1..]))
    {
        return Err("it looks like a list, but one path is expected".to_owned());
    }
    let is_syntax = |it: &char| it.is_control() || "*?[]{}\"`\\“”‘’\u{feff}".contains(*it);
    let first = new.chars().next().filter(|first| "'%".contains(*first));
    match new.chars().find(is_syntax).or(first) {
        Some(found) => Err(format!(
            "it contains {found:?}, but patterns, quotes and escapes are not interpreted here"
        )),
        None if text.is_empty() => Err("it is empty".to_owned()),
        None => Ok(text.into()),
    }
}

fn strip_storage_type(text: &str) -> Result<&str, String> {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        None => Ok(text),
        Some((name, rest)) if STORAGE_TYPES.iter().any(|it| it.eq_ignore_ascii_case(name)) => {
            Ok(rest.trim_start())
        }
        Some((name, _)) => Err(format!("the storage type [{name}] is not supported")),
    }
}

/// Expands a leading `~`, `~USER` or `file:`, and refuses other URIs.
fn expand_start(text: &str) -> Result<String, String> {
    let (first, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    if let Some(user) = first.strip_prefix('~') {
        let home = if user.is_empty() { java_property("user.home") } else { home_of(user) };
        return home
            .map(|home| home + rest)
            .ok_or_else(|| format!("the home directory {first} is unknown"));
    }
    if first.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("file:")) {
        let path = text[5..]
            .strip_prefix("//localhost")
            .or(text[5..].strip_prefix("//"))
            .unwrap_or(&text[5..]);
        let decoded =
            percent_decode_str(path).decode_utf8().ok().filter(|path| path.starts_with('/'));
        return decoded
            .map(Into::into)
            .ok_or_else(|| "a local URI has the form file:///PATH".to_owned());
    }
    let is_scheme = first.strip_suffix(':').is_some_and(|scheme| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter))
    });
    if is_scheme && (rest.starts_with("//") || strip_cluster_scheme(text).is_some()) {
        return Err("a URI is not a local path".to_owned());
    }
    Ok(text.to_owned())
}

fn expand_variables(mut text: &str) -> Result<String, String> {
    let mut expanded = String::new();
    while let Some((before, after)) = text.split_once('$') {
        let (name, rest) =
            split_variable(after).ok_or("`$` is not followed by the name of a variable")?;
        let value =
            java_property(name).or_else(|| variable(name.strip_prefix("env.").unwrap_or(name)));
        expanded += before;
        expanded += &value
            .filter(|value| !value.is_empty())
            .ok_or_else(|| format!("the variable {name} is not set"))?;
        text = rest;
    }
    Ok(expanded + text)
}

/// Splits the text after a `$` into `NAME` or `{NAME}` and the rest.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(text.len());
    let parts =
        text.strip_prefix('{').map_or(Some(text.split_at(end)), |braced| braced.split_once('}'));
    parts.filter(|(name, _)| !name.is_empty())
}

/// Evaluates `NAME`, `NAME-DEFAULT` or `NAME:-DEFAULT` in the environment, as shells and Hadoop do.
pub(crate) fn variable(expression: &str) -> Option<String> {
    let Some((name, default)) = expression.split_once('-') else {
        return std::env::var(expression).ok();
    };
    let value = std::env::var(name.trim_end_matches(':')).ok();
    value
        .filter(|value| !value.is_empty() || !name.ends_with(':'))
        .or_else(|| Some(default.to_owned()))
}

/// Returns one of the Java system properties that Hadoop's site files commonly use.
pub(crate) fn java_property(name: &str) -> Option<String> {
    match name {
        "user.name" => Some(system_user()),
        "user.home" => variable("HOME")
            .filter(|home| home.starts_with('/'))
            .or_else(|| home_of(&system_user())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_expanded_or_refused() {
        let home = java_property("user.home").unwrap();
        for (typed, meant) in [
            ("~/new", format!("{home}/new")),
            ("file://${user.home}/new", format!("{home}/new")),
            ("/new/$CARGO_PKG_NAME-${env.CARGO_PKG_NAME}", "/new/doldam-doldam".to_owned()),
            ("${UNSET_NAME:-/new}/a", "/new/a".to_owned()),
            (" [SSD]file:///new/a%20b\r", "/new/a b".to_owned()),
            ("file:/new", "/new".to_owned()),
            ("/new/Ann's disk/10:30~", "/new/Ann's disk/10:30~".to_owned()),
        ] {
            assert_eq!(directory(typed.into()), Ok(meant.into()));
        }
        for (typed, why) in [
            ("$UNSET_NAME/a", "UNSET_NAME is not set"),
            ("${hadoop.tmp.dir}/dfs", "hadoop.tmp.dir is not set"),
            ("$(pwd)/a", "`$`"),
            ("~no-such-user/a", "unknown"),
            ("/new,/b", "list"),
            ("/new:/b", "list"),
            ("/new /b", "list"),
            ("/new/*/a", "'*'"),
            ("'/new'", "quotes"),
            ("[RAM_DISK]/new", "RAM_DISK"),
            ("file://host/a", "file:///PATH"),
            ("hdfs://host/a", "URI"),
            (" ", "empty"),
        ] {
            assert!(directory(typed.into()).unwrap_err().contains(why), "{typed}");
        }
    }

    #[test]
    fn existing_directories_and_file_names_keep_their_meaning() {
        let parent = tempfile::Builder::new().prefix("a,$b*").tempdir().unwrap();
        for path in [parent.path().to_owned(), parent.path().join("new")] {
            assert_eq!(directory(path.clone()), Ok(path));
        }
        for name in
            ["~$draft.docx", "$HOME", "$RECYCLE.BIN/a", "a/$HOME/~", "./~/a", "a,b*", "c:/a"]
        {
            assert_eq!(file(name.into()), Ok(name.into()));
        }
        assert_eq!(file("$CARGO_PKG_NAME/$a".into()), Ok("doldam/$a".into()));
    }
}
