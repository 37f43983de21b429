//! Resolves the [path of one version](VersionPath).

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::VersionPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::Caller;

use super::place::{Past, Place};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{ANONYMOUS, version::may_list};
use crate::engine::namespace::past::clock;
use crate::engine::namespace::past::moment_view::MomentView;
use crate::engine::namespace::resolve::{lookup_if_exists, not_found, parse};
use crate::engine::namespace::versions::commands::marker_error;
use crate::engine::namespace::versions::{self, Found, Stack, bucket};
use crate::engine::records::{inodes, snapshots};
use crate::engine::tables::{StoreError, Tables};

/// The path of a version in a bucket that exists.
pub(in crate::engine::namespace) struct Version<'p> {
    pub(in crate::engine::namespace) parts: VersionPath<'p>,
    pub(in crate::engine::namespace) bucket: InodeId,
    /// The path of its key.
    pub(in crate::engine::namespace) current: FsPath,
    stamp: Option<u64>,
}

impl<'p> Version<'p> {
    /// Reads `path`, if it names a version. A snapshot of that name wins only where it cannot hide a locked version.
    pub(in crate::engine::namespace) fn of(
        tables: &dyn Tables,
        path: &'p FsPath,
    ) -> Result<Option<Self>, NamespaceError> {
        let Some(parts) = VersionPath::of(path).filter(|it| !it.bucket.is_empty()) else {
            return Ok(None);
        };
        let Some(bucket) = lookup_if_exists(tables, &parse(parts.bucket)?)? else {
            return Ok(None);
        };
        let record = inodes::require(tables, bucket)?;
        if record.versioning.is_none() && snapshots::get(tables, bucket, &parts.name())?.is_some() {
            return Ok(None);
        }
        let stamp = clock::stamp_of_name(tables, parts.moment)?;
        let current = parse(&format!("{}/{}", parts.bucket, parts.key))?;
        let is_valid = stamp.is_some() || parts.moment.is_empty();
        Ok(is_valid.then_some(Self { parts, bucket, current, stamp }))
    }

    fn stack<'a>(&'a self, tables: &'a dyn Tables) -> Stack<'a> {
        Stack { tables, bucket: self.bucket, key: self.parts.key, path: &self.current }
    }

    /// Returns the version or the stored delete marker.
    pub(in crate::engine::namespace) fn find(
        &self,
        tables: &dyn Tables,
    ) -> Result<Option<Found>, StoreError> {
        let Some(stamp) = self.stamp else { return self.stack(tables).find(self.parts.id) };
        let then = MomentView::new(tables, stamp);
        versions::noncurrent(&then, self.bucket, self.parts.key, self.parts.id)
    }

    pub(super) fn place<'t>(
        &self,
        tables: &'t dyn Tables,
        path: &FsPath,
    ) -> Result<Place<'t>, NamespaceError> {
        let Some((id, _)) = self.find(tables)?.filter(|(_, it)| !versions::is_marker(it)) else {
            bucket::check_settled(&inodes::require(tables, self.bucket)?)?;
            return Err(not_found(path).into());
        };
        let then = |stamp| Place::Then(Past::Moment(MomentView::new(tables, stamp)), id);
        Ok(self.stamp.map_or(Place::Now(id), then))
    }
}

/// Returns the error for the missing object `path` of the bucket `bucket`, which tells of a delete marker if `caller`
/// may know of it. A key with one gets `NotFound` for the marker's path.
pub(super) fn missing(
    tables: &dyn Tables,
    caller: &Caller,
    bucket: InodeId,
    bucket_path: &FsPath,
    path: &FsPath,
) -> Result<FsError, NamespaceError> {
    let is_marker = |(_, record): &Found| versions::is_marker(record);
    if let Some(version) = Version::of(tables, path)? {
        let top = version.stack(tables).top_marker()?;
        if version.find(tables)?.as_ref().is_some_and(is_marker)
            || top.is_some_and(|(id, _)| id == version.parts.id)
        {
            return Ok(marker_error(path.to_string()));
        }
    } else if caller.user != ANONYMOUS
        && let Some(key) = path.as_str().strip_prefix(&format!("{bucket_path}/"))
        && let Some((id, (_, newest))) = (Stack { tables, bucket, key, path }).top_marker()?
        && may_list(tables, caller, &newest, key)?
    {
        let marker = VersionPath { bucket: bucket_path.as_str(), id, moment: "", key };
        return Ok(FsError::NotFound { path: marker.to_string() });
    }
    Ok(not_found(path))
}
