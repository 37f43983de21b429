//! Lists multipart uploads: those of one bucket for S3 clients, and those below a path for operators.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{LIST_ENTRIES_MAX, NAME_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{
    Caller, ListUploadsRequest, ListUploadsResponse, UploadStatus, UploadWindow,
};

use super::path_of;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::bucket;
use crate::engine::namespace::object::upload::{Found, owns};
use crate::engine::records::{BREAK, CONTINUE, inodes, meta, pending, upload_keys};
use crate::engine::tables::Tables;

/// The most uploads that a page examines. It exceeds a page of S3 by the one that shows whether there are more.
const PAGE: usize = LIST_ENTRIES_MAX as usize + 1;
/// The start of a cursor in the index. The inode id and the key of the last upload follow.
const IN_INDEX: &str = "index ";

fn bad_cursor() -> FsError {
    FsError::InvalidArgument {
        field: "from".to_owned(),
        why: "is not from an earlier page".to_owned(),
    }
}

pub(super) fn upload_status(upload: Found) -> UploadStatus {
    let upload_id = upload.id();
    let Found { write, state } = upload;
    UploadStatus {
        key: state.key,
        upload_id,
        owner: write.inode.owner,
        created_ms: write.inode.created_ms,
        checksum: state.checksum,
        permissions: state.permissions,
        replication: write.file.replication,
        block_bytes: write.file.block_bytes,
        bucket: String::new(),
        stored_bytes: state.stored_bytes,
        awaits_part_bytes: state.bucket_id != 0 && state.part_bytes == 0,
    }
}

/// Returns one page of the multipart uploads in the bucket `bucket_path`. Those from before feature level 12 come
/// first, and are in no index.
pub(crate) fn uploads(
    tables: &dyn Tables,
    caller: &Caller,
    bucket_path: &FsPath,
    prefix: &str,
    request: &ListUploadsRequest,
) -> Result<ListUploadsResponse, NamespaceError> {
    let id = bucket(tables, bucket_path)?;
    let user = if owns(Some(caller), &inodes::require(tables, id)?) { "" } else { &caller.user };
    let mut page = ListUploadsResponse::default();
    let mut after = prefix.as_bytes().to_vec();
    if let Some(cursor) = request.from.strip_prefix(IN_INDEX) {
        let (last, key) = cursor.split_once(' ').ok_or_else(bad_cursor)?;
        after =
            after.max(upload_keys::position(key, InodeId(last.parse().map_err(|_| bad_cursor())?)));
    } else if let Some(mut old) = without_index(tables, id, &request.from)? {
        old.uploads
            .retain(|it| it.key.starts_with(prefix) && (user.is_empty() || it.owner == user));
        return Ok(old);
    }
    let UploadWindow { key_marker, id_marker, delimiter, entries } =
        request.window.clone().unwrap_or_default();
    let position_after = |key: &str, upload| {
        let rest = key.strip_prefix(prefix).filter(|_| !delimiter.is_empty());
        match rest.and_then(|rest| rest.split_once(&delimiter)) {
            // No text contains this byte.
            Some((group, _)) => {
                [prefix.as_bytes(), group.as_bytes(), delimiter.as_bytes(), b"\xff"].concat()
            }
            None => upload_keys::position(key, upload),
        }
    };
    let marked = id_marker.first_chunk().map_or(u64::MAX, |bytes| u64::from_be_bytes(*bytes));
    after = after.max(position_after(&key_marker, InodeId(marked)));
    while let Some(next) = upload_keys::next(tables, id, user, &after)? {
        let upload = upload_status(Found::require(tables, next)?);
        if !upload.key.starts_with(prefix) {
            break;
        }
        after = position_after(&upload.key, next);
        let count = page.uploads.len() + 1;
        if count == PAGE && count != entries as usize {
            page.next = format!("{IN_INDEX}{} {}", next.0, upload.key);
        }
        page.uploads.push(upload);
        if count == PAGE || count == entries as usize {
            break;
        }
    }
    Ok(page)
}

/// Returns a page of the uploads of all users that are in no index, unless none follow `from`.
fn without_index(
    tables: &dyn Tables,
    bucket: InodeId,
    from: &str,
) -> Result<Option<ListUploadsResponse>, NamespaceError> {
    if from.len() > NAME_BYTES_MAX {
        return Err(bad_cursor().into());
    }
    let mut page = ListUploadsResponse::default();
    let mut ids = Vec::new();
    pending::scan(tables, bucket, from.max(pending::UPLOADS), &mut |name, id| {
        if name >= pending::INDEXED_UPLOADS || ids.len() == PAGE {
            return BREAK;
        }
        ids.push(id);
        name.clone_into(&mut page.next);
        CONTINUE
    })?;
    for id in &ids {
        page.uploads.extend(Found::of(tables, *id)?.map(upload_status));
    }
    Ok((!ids.is_empty()).then_some(page))
}

/// Returns one page of the uploads that `caller` may abort, and whose object or home is in the tree `top`.
pub(crate) fn uploads_below(
    tables: &dyn Tables,
    caller: &Caller,
    top: &FsPath,
    from: &str,
) -> Result<ListUploadsResponse, NamespaceError> {
    let after = if from.is_empty() { 0 } else { from.parse().map_err(|_| bad_cursor())? };
    let mut page = ListUploadsResponse::default();
    let mut ids = Vec::new();
    meta::scan_uploads(tables, InodeId(after), &mut |id, _| {
        ids.push(id);
        if ids.len() < PAGE {
            return CONTINUE;
        }
        page.next = id.0.to_string();
        BREAK
    })?;
    let is_below = |path: &str| FsPath::parse(path).is_ok_and(|path| path.starts_with(top));
    for id in ids {
        let Some(upload) = Found::of(tables, id)? else { continue };
        let directory = upload.addressed_by(tables)?;
        let Some(bucket) = path_of(tables, directory)? else { continue };
        let may_abort = owns(Some(caller), &upload.write.inode)
            || owns(Some(caller), &inodes::require(tables, directory)?);
        if may_abort
            && (is_below(&format!("{bucket}/{}", upload.state.key))
                || path_of(tables, upload.home())?.is_some_and(|home| is_below(&home)))
        {
            page.uploads.push(UploadStatus { bucket, ..upload_status(upload) });
        }
    }
    Ok(page)
}
