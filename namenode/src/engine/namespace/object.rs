//! Files as S3 objects.
//!
//! An object is written like any shared file. Its `Create` also names the bucket and the conditions, and its `Complete`
//! stores the attributes and a *content tag* with the ETag. The tag records the digest that it was made for, so it
//! stops applying when any command changes the bytes.
//!
//! [`directory`] maintains the directories that keys imply, and [`upload`] the multipart uploads. Buckets have
//! [`settings`], which include their [`lifecycle`] rules.

pub(crate) mod directory;
pub(crate) mod lifecycle;
pub(crate) mod part;
pub(crate) mod settings;
pub(crate) mod upload;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::id::InodeId;
use doldam_proto::limits::XATTR_VALUE_BYTES_MAX;
use doldam_proto::object::{
    CONDITION_ETAGS_MAX, ETAG_BYTES, HEADERS_XATTR, ObjectPath, PARTS_XATTR, TAGS_XATTR, etag,
};
use doldam_proto::path::FsPath;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::pending_object::Kind as State;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::{
    Checksum, Conditions, ContentTag, FileRecord, NewObject, ObjectAttributes, ObjectCommand,
    ObjectEnd, ObjectStart, PendingObject, PendingWrite, VersionCommand,
};

use super::NamespaceError;
use super::attributes::xattr;
use super::resolve::{lookup_if_exists, not_found, parse};
use super::transaction::Transaction;
use super::versions::{bucket, commands, locks};
use super::write::lease::Write;
use crate::engine::records::inodes;
use crate::engine::tables::Tables;

/// The maximum length of an ETag in a condition, of a checksum, and of the name of its algorithm.
const VALUE_BYTES_MAX: usize = 64;
/// How much of a file's digest its content tag records.
const DIGEST_PREFIX_BYTES: usize = 16;

pub(super) fn apply(
    txn: &mut Transaction<'_>,
    command: &ObjectCommand,
) -> Result<Kind, NamespaceError> {
    let change = command.change.as_ref().ok_or_else(|| invalid("command", "is empty"))?;
    let name = || Target::find(&txn.set, command.name.as_ref());
    match change {
        Change::PutMarker(put) => name().and_then(|it| directory::put_marker(txn, &it, put)),
        Change::Delete(conditions) => {
            name().and_then(|it| commands::delete_key(txn, &it, conditions))
        }
        Change::DeleteBucket(_) => name().and_then(|it| directory::delete_bucket(txn, &it)),
        Change::CreateUpload(create) => name().and_then(|it| upload::create(txn, &it, create)),
        Change::CreatePart(create) => name().and_then(|it| part::create(txn, &it, create)),
        Change::AbortUpload(abort) => {
            name().and_then(|it| upload::abort(txn, &it, &abort.upload_id))
        }
        Change::ExpireUploads(expire) => upload::expire(txn, *expire),
        Change::SetAcl(canned) => name().and_then(|it| settings::set_acl(txn, &it, *canned)),
        Change::Configure(new) => name().and_then(|it| settings::configure(txn, &it, new)),
        Change::ExpireFile(_) => name().and_then(|it| lifecycle::expire(txn, &it)),
        Change::Versioning(new) => name().and_then(|it| bucket::configure(txn, &it, new)),
        Change::Version(change) => name().and_then(|it| commands::apply(txn, &it, change)),
    }
}

/// Whether `change` deletes an object, a version, a bucket or an upload.
pub(super) fn only_frees(change: &doldam_proto::wire::command::Change) -> bool {
    let doldam_proto::wire::command::Change::Object(command) = change else { return false };
    matches!(
        command.change,
        Some(
            Change::Delete(_)
                | Change::DeleteBucket(_)
                | Change::AbortUpload(_)
                | Change::ExpireFile(_)
                | Change::Version(VersionCommand {
                    change: Some(VersionChange::Delete(_) | VersionChange::Expire(_)),
                    ..
                })
        )
    )
}

/// An object's name, in a bucket that exists.
pub(crate) struct Target<'n> {
    pub(crate) bucket: InodeId,
    pub(crate) key: &'n str,
    pub(crate) paths: ObjectPath,
}

impl<'n> Target<'n> {
    pub(crate) fn find(
        tables: &dyn Tables,
        name: Option<&'n doldam_proto::wire::ObjectName>,
    ) -> Result<Self, NamespaceError> {
        let name = name.ok_or_else(|| invalid("name", "is missing"))?;
        let paths = ObjectPath::of(name)?;
        Ok(Self { bucket: bucket(tables, &paths.bucket)?, key: &name.key, paths })
    }
}

/// Returns the directory at `path`, or fails with `NotFound` for that path.
pub(crate) fn bucket(tables: &dyn Tables, path: &FsPath) -> Result<InodeId, NamespaceError> {
    match lookup_if_exists(tables, path)? {
        Some(id) if inodes::require(tables, id)?.file.is_none() => Ok(id),
        Some(_) | None => Err(not_found(path).into()),
    }
}

fn invalid(field: &str, why: &str) -> FsError {
    FsError::InvalidArgument { field: field.to_owned(), why: why.to_owned() }
}

/// Returns the S3 state of an invisible inode, if it has any.
pub(crate) fn state(write: &PendingWrite) -> Option<&State> {
    write.object.as_ref()?.kind.as_ref()
}

fn pending(state: State) -> Box<PendingObject> {
    Box::new(PendingObject { kind: Some(state) })
}

/// Whether the inode is a multipart upload or a finished part, which have no writer.
pub(crate) fn is_parked(write: &PendingWrite) -> bool {
    match state(write) {
        Some(State::Upload(_)) => true,
        Some(State::Part(part)) => part.tag.is_some(),
        Some(State::Object(_)) | None => false,
    }
}

/// Returns a file's content tag, unless the contents have changed since it was stored.
pub(crate) fn tag_of(file: &FileRecord) -> Option<&ContentTag> {
    file.tag.as_deref().filter(|tag| file.digest.starts_with(&tag.digest_prefix))
}

/// Checks the bucket of the new object `path`, and returns the state of its write.
pub(crate) fn start(
    txn: &mut Transaction<'_>,
    start: &ObjectStart,
    path: &FsPath,
) -> Result<NewObject, NamespaceError> {
    let bucket_path = parse(&start.bucket)?;
    let key =
        path.as_str().strip_prefix(bucket_path.as_str()).and_then(|rest| rest.strip_prefix('/'));
    let key = key.ok_or_else(|| invalid("bucket", "is not an ancestor of the path"))?;
    let target = Target {
        bucket: bucket(&txn.set, &bucket_path)?,
        key,
        paths: ObjectPath::new(&start.bucket, key)?,
    };
    let mut object = NewObject {
        bucket_id: target.bucket.0,
        conditions: start.conditions.clone(),
        ..NewObject::default()
    };
    if !start.upload_id.is_empty() {
        let upload = upload::find(&txn.set, txn.caller(), &target, &start.upload_id)?;
        (object.upload_inode, object.charged_bytes) =
            (upload.write.id.0, upload.state.stored_bytes);
    }
    Ok(object)
}

/// Records that the write `id` of `object` has begun, and returns the value for its `PendingWrite`.
pub(crate) fn started(
    txn: &mut Transaction<'_>,
    object: NewObject,
    id: InodeId,
) -> Result<Box<PendingObject>, NamespaceError> {
    if object.upload_inode != 0 {
        upload::begin_completion(txn, InodeId(object.upload_inode), id)?;
        txn.replaces_file = true; // The upload already counts as the object's name.
    }
    Ok(pending(State::Object(object)))
}

/// Checks `conditions` against the `file` that is now at `path`.
pub(crate) fn check_file(
    conditions: Option<&Conditions>,
    path: &str,
    file: Option<&FileRecord>,
) -> Result<(), FsError> {
    let Some(conditions) = conditions else { return Ok(()) };
    // An open file may already have more bytes than its ETag describes.
    if file.is_some_and(|file| file.pending.is_some()) && compares_etags(Some(conditions)) {
        return Err(FsError::FileChanged { path: path.to_owned() });
    }
    check(conditions, path, file.map(|file| etag(&file.digest, tag_of(file))).as_deref())
}

/// Checks `conditions` against the ETag of the object at `path`, or its absence.
fn check(conditions: &Conditions, path: &str, current: Option<&str>) -> Result<(), FsError> {
    let Conditions { if_match, if_none_match } = conditions;
    let is_bounded = |etags: &[String]| {
        etags.len() <= CONDITION_ETAGS_MAX && etags.iter().all(|it| it.len() <= VALUE_BYTES_MAX)
    };
    if !is_bounded(if_match) || !is_bounded(if_none_match) {
        let why = format!("the limit is {CONDITION_ETAGS_MAX} ETags of {VALUE_BYTES_MAX} bytes");
        return Err(invalid("conditions", &why));
    }
    let matches =
        |etags: &[String]| current.is_some_and(|now| etags.iter().any(|it| it == "*" || it == now));
    if !if_match.is_empty() && !matches(if_match) {
        let path = path.to_owned();
        return Err(if current.is_some() {
            FsError::FileChanged { path }
        } else {
            FsError::NotFound { path }
        });
    }
    if matches(if_none_match) {
        Err(FsError::AlreadyExists { path: path.to_owned() })
    } else {
        Ok(())
    }
}

/// Whether the result of `conditions` reveals something about a file's contents.
pub(crate) fn compares_etags(conditions: Option<&Conditions>) -> bool {
    conditions.is_some_and(|it| it.if_match.iter().chain(&it.if_none_match).any(|etag| etag != "*"))
}

/// Returns the conditions of a write, if it is that of an object.
pub(crate) fn conditions_of(write: &PendingWrite) -> Option<&Conditions> {
    let Some(State::Object(object)) = state(write) else { return None };
    object.conditions.as_ref()
}

/// Returns the bucket of a write, if it is that of an object.
pub(crate) fn bucket_of(write: &PendingWrite) -> Option<InodeId> {
    let Some(State::Object(object)) = state(write) else { return None };
    Some(InodeId(object.bucket_id))
}

/// Refuses to flush or concatenate the write of an object or a part.
pub(crate) fn refuse(write: &Write) -> Result<(), FsError> {
    match state(&write.pending) {
        Some(_) => Err(invalid("inode_id", "the write of an S3 object can only be completed")),
        None => Ok(()),
    }
}

/// Prepares the completion of a write. If it completes a multipart upload, it takes the blocks of the adopted parts.
pub(crate) fn gather(
    txn: &mut Transaction<'_>,
    write: &Write,
    end: Option<&ObjectEnd>,
) -> Result<(), NamespaceError> {
    match (state(&write.pending), end) {
        (Some(State::Object(NewObject { upload_inode: 0, .. }) | State::Part(_)), Some(_))
        | (None, None) => Ok(()),
        (Some(State::Object(object)), Some(end)) => {
            upload::complete(txn, InodeId(object.upload_inode), write, &end.adopted_parts)
        }
        (Some(State::Upload(_)) | None, Some(_)) | (Some(_), None) => {
            Err(invalid("object", "must be set if and only if it was set in Create").into())
        }
    }
}

/// Adds the content tag and the attributes to a write that is about to be closed with `digest`.
pub(crate) fn describe(
    txn: &mut Transaction<'_>,
    write: &mut Write,
    end: &ObjectEnd,
    digest: FileDigest,
) -> Result<(), NamespaceError> {
    if let Some(tag) = &end.tag {
        check_tag(tag)?;
        let digest_prefix = Bytes::copy_from_slice(&digest.0[..DIGEST_PREFIX_BYTES]);
        write.file.tag = Some(Box::new(ContentTag { digest_prefix, ..tag.clone() }));
    }
    write.inode.xattr_count =
        put_attributes(txn, write.id, write.inode.xattr_count, end.attributes.as_ref())?;
    if let Some(lock) = end.attributes.as_ref().and_then(|it| it.lock.as_deref())
        && let Some(State::Object(object)) = state(&write.pending)
    {
        let (bucket, is_multipart) = (InodeId(object.bucket_id), object.upload_inode != 0);
        locks::request(txn, bucket, &mut write.inode, *lock, is_multipart)?;
    }
    Ok(())
}

fn check_tag(tag: &ContentTag) -> Result<(), FsError> {
    if ![0, ETAG_BYTES].contains(&tag.md5.len()) || tag.upload_id.len() > VALUE_BYTES_MAX {
        return Err(invalid("tag", "has an invalid MD5 or upload id"));
    }
    check_checksum(tag.checksum.as_ref())
}

fn check_checksum(checksum: Option<&Checksum>) -> Result<(), FsError> {
    if checksum.is_some_and(|it| it.algorithm.len().max(it.value.len()) > VALUE_BYTES_MAX) {
        return Err(invalid("checksum", "is too long"));
    }
    Ok(())
}

/// Replaces the S3 attributes of an inode that has `count` extended attributes. Returns its new count.
fn put_attributes(
    txn: &mut Transaction<'_>,
    id: InodeId,
    mut count: u32,
    attributes: Option<&ObjectAttributes>,
) -> Result<u32, NamespaceError> {
    let ObjectAttributes { headers, tags, parts, .. } = attributes.cloned().unwrap_or_default();
    for (name, value) in [(HEADERS_XATTR, headers), (TAGS_XATTR, tags), (PARTS_XATTR, parts)] {
        count = xattr::replace(txn, id, count, name, attribute(name, value)?)?;
    }
    Ok(count)
}

/// Checks the `value` of the attribute `name`. An empty one stands for none.
pub(super) fn attribute(name: &str, value: Bytes) -> Result<Option<Bytes>, FsError> {
    if value.len() > XATTR_VALUE_BYTES_MAX {
        return Err(invalid(name, &format!("exceeds the limit of {XATTR_VALUE_BYTES_MAX} bytes")));
    }
    Ok(Some(value).filter(|it| !it.is_empty()))
}

#[cfg(test)]
pub(crate) mod tests;
