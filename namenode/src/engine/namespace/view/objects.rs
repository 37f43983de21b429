//! Describes S3 objects, multipart uploads and their parts.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{LIST_ENTRIES_MAX, LOCATE_BLOCKS_MAX};
use doldam_proto::object::{
    EMPTY_ETAG, HEADERS_XATTR, ObjectPath, PARTS_XATTR, TAGS_XATTR, etag, part_offset,
    replaced_part,
};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{
    Caller, FileRecord, InodeRecord, ListPartsRequest, ListPartsResponse, ObjectAttributes,
    ObjectInfo, ObjectStatus, PartStatus,
};

use super::place::{self, Place};
use super::uploads::upload_status;
use super::version_path;
use super::{Located, blocks, bounded, status_of};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::visibility::Viewer;
use crate::engine::namespace::object::upload::{find_to_manage, owns};
use crate::engine::namespace::object::{
    Target, bucket, directory, lifecycle, part, settings, tag_of,
};
use crate::engine::namespace::resolve::not_found;
use crate::engine::namespace::versions;
use crate::engine::records::{BREAK, inodes, meta, xattrs};
use crate::engine::tables::{StoreError, Tables};

/// Returns the status of the object `key`. The ETag of a file that `viewer` may not read reveals nothing.
pub(super) fn object_status(
    viewer: Viewer<'_>,
    key: String,
    id: InodeId,
    record: InodeRecord,
) -> ObjectStatus {
    let (length, etag) = match &record.file {
        Some(file) if viewer.may(&record, &[Access::Read]) => {
            (file.length, etag(&file.digest, tag_of(file)))
        }
        Some(file) => (file.length, etag(&u128::from(id.0).to_be_bytes(), None)),
        None => (0, EMPTY_ETAG.to_owned()),
    };
    ObjectStatus {
        key,
        length,
        modified_ms: record.version.as_ref().map_or(record.modified_ms, |it| it.created_ms),
        etag,
        version_id: versions::id_of(&record),
        owner: record.owner,
        ..ObjectStatus::default()
    }
}

/// Turns the error for the missing object `path` into `NotFound`, which names the bucket if that is missing too.
pub(crate) fn explain_missing(
    tables: &dyn Tables,
    caller: &Caller,
    bucket_path: &FsPath,
    path: &FsPath,
    error: NamespaceError,
) -> NamespaceError {
    match error {
        NamespaceError::Refused(FsError::NotFound { .. } | FsError::NotADirectory { .. }) => {
            bucket(tables, bucket_path)
                .and_then(|id| version_path::missing(tables, caller, id, bucket_path, path))
                .map_or_else(|error| error, Into::into)
        }
        NamespaceError::Refused(_) | NamespaceError::Store(_) => error,
    }
}

/// Describes the object at `path`, for a caller who may read it. Also returns its inode if it is being written.
pub(crate) fn object(
    tables: &dyn Tables,
    path: &FsPath,
    is_directory: bool,
    with_parts: bool,
) -> Result<(ObjectInfo, Option<InodeId>), NamespaceError> {
    let place = place::find(tables, path)?;
    let (tables, id): (&dyn Tables, InodeId) = match &place {
        Place::Now(id) => (tables, *id),
        Place::Then(past, id) => (past, *id),
        Place::Snapshots(_) => return Err(not_found(path).into()),
    };
    let record = inodes::require(tables, id)?;
    let is_object = match &record.file {
        Some(_) => !is_directory,
        None => is_directory && directory::is_key(tables, id, &record)?,
    };
    if !is_object {
        return Err(not_found(path).into());
    }
    let tag = record.file.as_ref().and_then(tag_of).cloned();
    let with_parts = with_parts && tag.as_ref().is_some_and(|tag| tag.parts > 0);
    let attributes = Some(attributes(tables, id, &record, with_parts)?);
    let is_open = matches!(place, Place::Now(_))
        && record.file.as_ref().is_some_and(|it| it.pending.is_some());
    let status = Some(object_status(Viewer::default(), String::new(), id, record));
    Ok((ObjectInfo { status, tag, attributes, settings: None }, is_open.then_some(id)))
}

/// Describes a bucket, with its owner and its tags.
pub(crate) fn bucket_info(
    tables: &dyn Tables,
    name: &ObjectPath,
    caller: &Caller,
    with_settings: bool,
) -> Result<ObjectInfo, NamespaceError> {
    let id = bucket(tables, &name.bucket)?;
    let (record, viewer) = (inodes::require(tables, id)?, Viewer::of(caller));
    let attributes =
        viewer.may(&record, &[Access::Read]).then(|| attributes(tables, id, &record, false));
    let mut settings =
        with_settings.then(|| settings::get(tables, id).map(Box::new)).transpose()?;
    if let Some(settings) = settings.as_mut().filter(|_| attributes.is_some()) {
        settings.lifecycle = Some(lifecycle::described(tables, id)?);
    }
    let status = Some(object_status(viewer, String::new(), id, record));
    Ok(ObjectInfo { status, tag: None, attributes: attributes.transpose()?, settings })
}

fn attributes(
    tables: &dyn Tables,
    id: InodeId,
    record: &InodeRecord,
    with_parts: bool,
) -> Result<ObjectAttributes, StoreError> {
    let get = |name, is_wanted: bool| {
        let found =
            if is_wanted && record.xattr_count > 0 { xattrs::get(tables, id, name)? } else { None };
        Ok::<_, StoreError>(found.unwrap_or_default())
    };
    Ok(ObjectAttributes {
        headers: get(HEADERS_XATTR, true)?,
        tags: get(TAGS_XATTR, true)?,
        parts: get(PARTS_XATTR, with_parts)?,
        lock: versions::locks::lock_of(record).map(Box::new),
    })
}

/// Returns a multipart upload, with one page of its finished parts.
pub(crate) fn parts(
    tables: &dyn Tables,
    caller: &Caller,
    request: &ListPartsRequest,
) -> Result<ListPartsResponse, NamespaceError> {
    let target = Target::find(tables, request.name.as_ref())?;
    let upload = find_to_manage(tables, Some(caller), &target, &request.upload_id)?;
    let max = bounded(request.max_entries, LIST_ENTRIES_MAX);
    let ids = part::finished(tables, &upload, request.start_after, max + 1)?;
    let mut parts = Vec::new();
    for id in ids.iter().take(max) {
        parts.extend(part::find(tables, *id)?.map(|(write, part)| PartStatus {
            part: Some(part),
            inode_id: id.0,
            block_bytes: write.file.block_bytes,
            modified_ms: write.inode.modified_ms,
        }));
    }
    let attributes = Some(attributes(tables, upload.write.id, &upload.write.inode, false)?);
    Ok(ListPartsResponse {
        upload: Some(upload_status(upload)),
        attributes,
        parts,
        more: ids.len() > max,
    })
}

/// Like [`locate`](super::locate), for the part `id` of one of the caller's uploads. The part appears as a file whose
/// bytes before its own are missing.
pub(crate) fn locate_part(
    tables: &dyn Tables,
    caller: &Caller,
    id: InodeId,
    offset: u64,
    max_blocks: u32,
) -> Result<Located, NamespaceError> {
    let found = part::find(tables, id)?.filter(|(write, _)| owns(Some(caller), &write.inode));
    let (write, part) = found.ok_or_else(replaced_part)?;
    let block_bytes = write.file.block_bytes;
    let length = part_offset(&part, block_bytes) + part.length;
    let block_count = length.div_ceil(block_bytes) as u32;
    let digest = vec![0; doldam_proto::digest::VALUE_BYTES].into();
    let file = FileRecord { length, block_count, digest, pending: None, ..write.file };
    let first = (offset / block_bytes).clamp(part.first_block.into(), block_count.into()) as u32;
    let blocks = blocks::seen_blocks(
        tables,
        id,
        &write.inode,
        &file,
        first,
        bounded(max_blocks, LOCATE_BLOCKS_MAX),
    )?;
    let record = InodeRecord { file: Some(file), ..write.inode };
    Ok(Located {
        status: status_of(format!("part {}", part.number), id, &record)?,
        blocks,
        cuts: 0,
    })
}

/// Whether any multipart upload may have to expire.
pub(crate) fn has_uploads(tables: &dyn Tables) -> Result<bool, StoreError> {
    let mut found = false;
    meta::scan_uploads(tables, InodeId(0), &mut |_, _| {
        found = true;
        BREAK
    })?;
    Ok(found)
}
