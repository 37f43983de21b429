//! How the versions of an object are named.
//!
//! `BUCKET/.snapshot/@vID/KEY` is a read-only path of one version, in every protocol. With a moment after the id, as in
//! `@vID@c17`, it is that of a noncurrent version which only history still has.

use crate::path::{FsPath, SNAPSHOT_DIR};

const NULL: &str = "null";

/// Returns the text of a version id.
pub fn version_text(id: u64) -> String {
    if id == 0 { NULL.to_owned() } else { format!("{id:016x}") }
}

/// Reads the text of a version id.
pub fn parse_version(text: &str) -> Option<u64> {
    let id = if text == NULL { 0 } else { u64::from_str_radix(text, 16).ok()? };
    (version_text(id) == text).then_some(id)
}

/// The parts of a version's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionPath<'p> {
    /// The path of the bucket.
    pub bucket: &'p str,
    /// The version's id, which is 0 for `null`.
    pub id: u64,
    /// The name of a moment of history, or empty.
    pub moment: &'p str,
    /// The object's key.
    pub key: &'p str,
}

impl<'p> VersionPath<'p> {
    /// Splits `path`, if it has the form of a version's.
    pub fn of(path: &'p FsPath) -> Option<Self> {
        let (bucket, rest) = path.as_str().split_once("/.snapshot/")?;
        let (name, key) = rest.strip_prefix("@v")?.split_once('/')?;
        let (id, moment) = name.split_at(name.find('@').unwrap_or(name.len()));
        Some(Self { bucket, id: parse_version(id)?, moment, key })
    }

    /// Returns the name that follows `.snapshot`.
    pub fn name(&self) -> String {
        format!("@v{}{}", version_text(self.id), self.moment)
    }

    /// Returns the path relative to the bucket.
    pub fn relative(&self) -> String {
        format!("{SNAPSHOT_DIR}/{}/{}", self.name(), self.key)
    }
}

impl std::fmt::Display for VersionPath<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}/{}", self.bucket, self.relative())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_id_has_one_text() {
        assert_eq!(["null", "00000000000000fe"].map(parse_version), [Some(0), Some(254)]);
        for other in ["", "fe", "00000000000000FE", "+0000000000000fe", "0000000000000000"] {
            assert_eq!(parse_version(other), None, "{other}");
        }
    }

    #[test]
    fn a_path_splits_into_its_parts() {
        let path = FsPath::parse("/a/b/.snapshot/@v00000000000000fe@c17/c/d").unwrap();
        let parts = VersionPath { bucket: "/a/b", id: 254, moment: "@c17", key: "c/d" };
        assert_eq!((VersionPath::of(&path), parts.to_string()), (Some(parts), path.to_string()));
        for other in
            ["/b/.snapshot/@vnull", "/b/.snapshot/@v1/k", "/b/.snapshot/s/.snapshot/@vnull/k"]
        {
            assert_eq!(VersionPath::of(&FsPath::parse(other).unwrap()), None, "{other}");
        }
    }
}
