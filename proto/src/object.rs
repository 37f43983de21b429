//! Files as S3 objects: how keys map to paths, and which ETag a file has.
//!
//! A *bucket* is a directory, and a *key* is a path below it. A key that ends with a slash names a directory. A key is
//! never rewritten: one that is not the normal form of a path is invalid.

mod version;

use data_encoding::HEXLOWER;

pub use self::version::{VersionPath, parse_version, version_text};
use crate::FsError;
use crate::path::FsPath;
use crate::wire::{ContentTag, ObjectName, Part};

/// The extended attribute with an object's headers and user metadata.
pub const HEADERS_XATTR: &str = "user.s3.headers";
/// The extended attribute with the tags of an object or a bucket.
pub const TAGS_XATTR: &str = "user.s3.tags";
/// The hidden extended attribute that lists the parts of an object.
pub const PARTS_XATTR: &str = "system.s3.parts";

/// The maximum number of lifecycle rules of one directory.
pub const LIFECYCLE_RULES_MAX: usize = 1000;
/// The highest part number of a multipart upload.
pub const PARTS_MAX: u32 = 10_000;
/// The maximum number of ETags in one condition.
pub const CONDITION_ETAGS_MAX: usize = 16;
/// The length of an ETag's hash in bytes.
pub const ETAG_BYTES: usize = 16;
/// The ETag of an empty upload, and so of every directory.
pub const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// The paths that an [`ObjectName`] stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObjectPath {
    /// The bucket's directory.
    pub bucket: FsPath,
    /// The object's file or directory. It is the bucket if the key is empty.
    pub path: FsPath,
    /// Whether the key is empty or ends with a slash.
    pub is_directory: bool,
}

impl ObjectPath {
    /// Joins the path of a bucket and a key.
    ///
    /// # Errors
    /// `InvalidPath` if the key has an empty component, or the result is not a valid path.
    pub fn new(bucket: &str, key: &str) -> Result<Self, FsError> {
        let invalid =
            |why: String| FsError::InvalidPath { path: key.chars().take(80).collect(), why };
        let parse = |text: &str| FsPath::parse(text).map_err(|error| invalid(error.to_string()));
        if key.starts_with('/') || key.contains("//") {
            return Err(invalid(
                "a key cannot start with a slash, or have two in a row".to_owned(),
            ));
        }
        let (bucket, is_directory) = (parse(bucket)?, key.is_empty() || key.ends_with('/'));
        if bucket.is_root() {
            return Err(invalid("the root directory is not a bucket".to_owned()));
        }
        Ok(Self { path: parse(&format!("{bucket}/{key}"))?, bucket, is_directory })
    }

    /// Like [`new`](Self::new), for a name from a message.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn of(name: &ObjectName) -> Result<Self, FsError> {
        Self::new(&name.bucket, &name.key)
    }
}

/// Returns the ETag, without quotes, of a file with this `digest` and `tag`.
///
/// Without a known MD5, it has the form of a multipart upload's ETag. Clients would otherwise compare it with their own
/// MD5, and report corruption.
pub fn etag(digest: &[u8], tag: Option<&ContentTag>) -> String {
    match tag.filter(|tag| !tag.md5.is_empty()) {
        Some(ContentTag { md5, parts: 0, .. }) => HEXLOWER.encode(md5),
        Some(ContentTag { md5, parts, .. }) => format!("{}-{parts}", HEXLOWER.encode(md5)),
        None => HEXLOWER.encode(&digest[..digest.len().min(ETAG_BYTES)]) + "-1",
    }
}

/// Returns the offset in its object that was predicted for `part`, whose block size is `block_bytes`.
pub fn part_offset(part: &Part, block_bytes: u64) -> u64 {
    u64::from(part.first_block) * block_bytes + part.skipped_bytes()
}

/// Returns the error for a multipart upload that does not exist.
pub fn no_such_upload() -> FsError {
    FsError::NotFound { path: "multipart upload".to_owned() }
}

/// Returns the error for a part that was replaced or discarded while its upload was being completed.
pub fn replaced_part() -> FsError {
    FsError::FileChanged { path: "part of a multipart upload".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_refused_unless_it_is_the_normal_form_of_a_path() {
        for key in ["/a", "a//b", "a//", "/", "./a", "a/..", "a\n", &"x".repeat(256)] {
            assert!(ObjectPath::new("/b", key).is_err(), "{key:?}");
        }
        let parsed =
            |key| ObjectPath::new("/b", key).map(|it| (it.path.to_string(), it.is_directory));
        assert_eq!(parsed("a/ b"), Ok(("/b/a/ b".to_owned(), false)));
        assert_eq!(parsed("a/"), Ok(("/b/a".to_owned(), true)));
        assert!(ObjectPath::new("/", "a").is_err());
    }
}
