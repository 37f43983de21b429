//! Cluster paths as users type them: absolute, relative to the home directory, or as a URI.
//!
//! As in Hadoop, `.` and `..` are resolved lexically, and a URI is not percent-decoded.

use doldam_proto::path::FsPath;
use doldam_runtime::address::strip_cluster_scheme;
use doldam_runtime::user::system_user;

use crate::args::parse_namenode;

/// A syntactically valid path argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterPath<'a> {
    namenode: Option<String>,
    /// Empty only for a URI without a path.
    path: &'a str,
}

impl<'a> ClusterPath<'a> {
    /// Parses `text`. A leading colon, which `sync` requires on cluster paths, is accepted by all commands.
    ///
    /// # Errors
    /// Fails if `text` is empty, is a URI of another file system, or has an invalid host or name.
    pub(crate) fn parse(text: &'a str) -> Result<Self, String> {
        let text = text.strip_prefix(':').unwrap_or(text);
        let first_name = text.split('/').next().unwrap_or_default();
        let parsed = match strip_cluster_scheme(text) {
            Some(rest) => Self::parse_uri(rest)?,
            None if text.trim().is_empty() => {
                return Err("the path is empty; check for an unset shell variable".to_owned());
            }
            None if text == "-" => {
                return Err("`-` is not a cluster path; write ./- for that name".to_owned());
            }
            None if first_name.contains(':') => {
                return Err("only hdfs:// and doldam:// URIs are cluster paths; start a relative path with ./ if \
                            its first name contains a colon"
                    .to_owned());
            }
            None => Self { namenode: None, path: text },
        };
        // The user's home directory is not known yet, so validate the path against a placeholder of the same depth.
        parsed.resolve(|| Ok("/user/NAME".to_owned()))?;
        Ok(parsed)
    }

    /// Parses the part of a URI after the scheme.
    fn parse_uri(rest: &'a str) -> Result<Self, String> {
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        if !authority.is_empty() {
            return Ok(Self { namenode: Some(parse_namenode(authority)?), path });
        }
        if !path.starts_with('/') {
            return Err("expected hdfs://HOST:PORT/PATH or hdfs:///PATH".to_owned());
        }
        Ok(Self { namenode: None, path })
    }

    /// The `HOST:PORT` in the URI, if any.
    pub(crate) fn namenode(&self) -> Option<&str> {
        self.namenode.as_deref()
    }

    /// Whether the path is resolved under the home directory.
    pub(crate) fn is_relative(&self) -> bool {
        !self.path.starts_with('/')
    }

    /// Whether this is a URI without a path, which means the home directory, as in Hadoop.
    pub(crate) fn is_bare_uri(&self) -> bool {
        self.path.is_empty()
    }

    /// Whether the last component is `.` or `..`.
    pub(crate) fn ends_with_dot(&self) -> bool {
        matches!(self.path.trim_end_matches('/').rsplit('/').next(), Some("." | ".."))
    }

    /// Returns the absolute path. It ends with a slash if the argument can only mean a directory.
    ///
    /// # Errors
    /// Fails if the result is not a valid path, or if the path is relative and `home` fails.
    pub(crate) fn resolve(
        &self,
        home: impl FnOnce() -> Result<String, String>,
    ) -> Result<String, String> {
        let base = if self.is_relative() { home()? } else { String::new() };
        let path = join(&base, self.path)?;
        let is_directory = self.path.ends_with('/') || self.ends_with_dot();
        Ok(if is_directory && !path.is_root() { format!("{path}/") } else { path.to_string() })
    }
}

/// Whether `text` is marked as a cluster path, by a leading colon or as a URI.
pub(crate) fn is_marked(text: &str) -> bool {
    text.starts_with(':') || strip_cluster_scheme(text).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns the home directory of `user`, or of the current user.
///
/// # Errors
/// Fails if the user name would resolve to another directory (such as `..`), or be expanded as a pattern.
pub(crate) fn home_directory(user: Option<&str>) -> Result<String, String> {
    let user = user.map_or_else(system_user, ToOwned::to_owned);
    let home = format!("/user/{user}");
    if user.contains(['*', '?', '[', '{']) || FsPath::parse(&home).is_err() {
        return Err(format!("the user {user:?} has no home directory; give an absolute path"));
    }
    Ok(home)
}

/// Appends `path` to the absolute or empty `base`, resolving `.` and `..`.
///
/// # Errors
/// Fails if the result is above the root or is not a valid path.
pub(crate) fn join(base: &str, path: &str) -> Result<FsPath, String> {
    let mut names = Vec::new();
    for name in base.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." => {
                names.pop().ok_or("`..` leads above the root directory")?;
            }
            name => names.push(name),
        }
    }
    FsPath::parse(&format!("/{}", names.join("/"))).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_resolves_to_a_namenode_and_an_absolute_path() {
        for (text, namenode, path) in [
            ("/a//b/", None, "/a/b/"),
            ("//a/b", None, "/a/b"),
            ("/a/../b", None, "/b"),
            ("/a:b", None, "/a:b"),
            (":/a", None, "/a"),
            ("a/b", None, "/user/ann/a/b"),
            ("./a:b", None, "/user/ann/a:b"),
            (".", None, "/user/ann/"),
            ("../bob", None, "/user/bob"),
            ("../..", None, "/"),
            ("hdfs:/a", None, "/a"),
            ("hdfs:///a%20b?#", None, "/a%20b?#"),
            ("HDFS://nn/a", Some("nn:8020"), "/a"),
            ("doldam://[::1]:9000/", Some("[::1]:9000"), "/"),
            ("hdfs://nn:1", Some("nn:1"), "/user/ann"),
        ] {
            let parsed = ClusterPath::parse(text).unwrap();
            assert_eq!(parsed.namenode(), namenode, "{text}");
            assert_eq!(parsed.resolve(|| home_directory(Some("ann"))).unwrap(), path, "{text}");
        }
    }

    #[test]
    fn doubtful_spellings_are_refused() {
        let plain = ["", " ", ":", "-", "/..", "../../..", "a\n", "nn:8020/a", "file:///a"];
        let uris = ["hdfs:", "hdfs://", "hdfs:a", "hdfs://:1/a", "hdfs://nn:x/a", "hdfs://u@nn/a"];
        for text in plain.into_iter().chain(uris) {
            assert!(ClusterPath::parse(text).is_err(), "{text:?}");
        }
        for user in ["..", "a/..", "a*"] {
            assert!(home_directory(Some(user)).is_err(), "{user}");
        }
    }
}
