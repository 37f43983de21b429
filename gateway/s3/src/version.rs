//! Version ids in requests and responses.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use doldam_proto::object::{VersionPath, parse_version, version_text};
use doldam_proto::path::SNAPSHOT_DIR;
use doldam_proto::wire::ObjectName;

use crate::error::{Code, S3Error};

pub(crate) const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
pub(crate) const SOURCE_VERSION_ID: HeaderName =
    HeaderName::from_static("x-amz-copy-source-version-id");
pub(crate) const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

pub(crate) fn parse(text: Option<&str>) -> Result<Option<u64>, S3Error> {
    let parse = |text| {
        parse_version(text).ok_or_else(|| {
            Code::InvalidArgument.because(format!(
                "invalid version id {text:?}: expected `null` or 16 lowercase hexadecimal digits"
            ))
        })
    };
    text.map(parse).transpose()
}

/// Returns the version of `key` that the namenode must look for. A directory or a snapshot's object is its only one.
pub(crate) fn stored(key: &str, id: Option<u64>) -> Result<Option<u64>, S3Error> {
    let is_single =
        key.is_empty() || key.ends_with('/') || key.split('/').any(|name| name == SNAPSHOT_DIR);
    match id {
        Some(0) if is_single => Ok(None),
        Some(_) if is_single => {
            Err(Code::NoSuchVersion.because("the key has only the version `null`"))
        }
        id => Ok(id),
    }
}

/// Returns the name under which the version `id` of an object can be read.
pub(crate) fn readable(name: &ObjectName, id: Option<u64>) -> Result<ObjectName, S3Error> {
    let ObjectName { bucket, key } = name;
    let of_version = |id| VersionPath { bucket, id, moment: "", key }.relative();
    let key = stored(key, id)?.map_or_else(|| key.clone(), of_version);
    Ok(ObjectName { bucket: bucket.clone(), key })
}

/// Returns the header `name` with `id`. It is omitted for `null`, unless the request `has_named` that.
pub(crate) fn header(name: HeaderName, id: u64, has_named: bool) -> HeaderMap {
    let value = HeaderValue::try_from(version_text(id)).ok().filter(|_| id != 0 || has_named);
    value.map(|value| (name, value)).into_iter().collect()
}
