//! The layout of the trash, where deleted files stay until they are restored or expire:
//! `/.trash/USER/WHEN/original/path`. Hadoop clients use `/user/USER/.Trash/WHEN/original/path` instead.

use crate::path::FsPath;

/// The name of the trash directory in the root directory.
pub const TRASH_NAME: &str = ".trash";

/// The number of path components before the original path: `.trash`, the user and the time.
const LEVELS_ABOVE: usize = 3;

/// Returns the trash directory of `user`. A slash in the user name is replaced by an underscore.
pub fn trash_of(user: &str) -> String {
    format!("/{TRASH_NAME}/{}", user.replace('/', "_"))
}

/// Returns whether `path` is the trash directory or is under it.
pub fn is_in_trash(path: &FsPath) -> bool {
    path.components().next() == Some(TRASH_NAME)
}

/// The name of the directory in the root that contains the home directories.
pub const HOMES_NAME: &str = "user";
/// The name of Hadoop's trash directory in a home directory.
pub const HADOOP_TRASH_NAME: &str = ".Trash";

/// Returns the directory into which Hadoop clients move the files that `user` deletes.
pub fn hadoop_trash_of(user: &str) -> String {
    format!("/{HOMES_NAME}/{user}/{HADOOP_TRASH_NAME}")
}

/// Returns the user whose Hadoop trash directory is `path` or contains it.
pub fn hadoop_trash_user(path: &FsPath) -> Option<&str> {
    let mut names = path.components();
    match (names.next()?, names.next()?, names.next()?) {
        (HOMES_NAME, user, HADOOP_TRASH_NAME) => Some(user),
        _ => None,
    }
}

/// Returns the original path of an entry in either trash, or `None` if `path` is not such an entry.
pub fn original_path(path: &FsPath) -> Option<FsPath> {
    let above = if is_in_trash(path) {
        LEVELS_ABOVE
    } else {
        hadoop_trash_user(path).map(|_| LEVELS_ABOVE + 1)?
    };
    let names: Vec<&str> = path.components().skip(above).collect();
    if names.is_empty() { None } else { FsPath::parse(&format!("/{}", names.join("/"))).ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_path_is_the_part_after_the_timestamp_directory() {
        let original = |text: &str| original_path(&FsPath::parse(text).unwrap());
        let path = |text: &str| Some(FsPath::parse(text).unwrap());
        assert_eq!(trash_of("ann"), "/.trash/ann");
        assert_eq!(trash_of("hdfs/host@REALM"), "/.trash/hdfs_host@REALM");
        assert_eq!(original("/.trash/ann/2026-12-17T181051Z/a/b"), path("/a/b"));
        assert_eq!(original("/.trash/ann/2026-12-17T181051Z"), None);
        assert_eq!(original("/trash/ann/x/a"), None);
        assert!(is_in_trash(&FsPath::parse("/.trash").unwrap()));
        assert!(!is_in_trash(&FsPath::parse("/.trashy/a").unwrap()));
    }
}
