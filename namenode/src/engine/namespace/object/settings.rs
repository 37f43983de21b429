//! The settings of buckets, and canned ACLs on existing objects.
//!
//! Settings are hidden extended attributes. So they move with their directory, count towards its owner's quota, and are
//! deleted with it.

use bytes::Bytes;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::XATTR_VALUE_BYTES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{BucketSettings, CannedAcl, Done, InodeRecord, Lifecycle};
use prost::Message;

use super::{Target, invalid, lifecycle};
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::permissions_of;
use crate::engine::namespace::attributes::xattr;
use crate::engine::namespace::resolve::{lookup_if_exists, not_found};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::write::permissions::{no_wider_than, with_canned};
use crate::engine::records::{children, format, inodes, meta, xattrs};
use crate::engine::tables::{StoreError, Tables};

const CORS_XATTR: &str = "system.s3.cors";
const PUBLIC_XATTR: &str = "system.s3.public";

/// Returns the settings of a directory that all users may know.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<BucketSettings, StoreError> {
    Ok(BucketSettings {
        cors: xattrs::get(tables, id, CORS_XATTR)?,
        is_public: Some(xattrs::get(tables, id, PUBLIC_XATTR)?.is_some()),
        lifecycle: None,
        versioning: inodes::require(tables, id)?.versioning.map(|it| *it),
    })
}

/// Whether `path` is in a public bucket. A snapshot never is, because it would undo the deletion of a public file.
pub(crate) fn is_in_public_bucket(tables: &dyn Tables, path: &FsPath) -> Result<bool, StoreError> {
    let mut at = ROOT_INODE;
    for name in path.components().filter(|_| !path.has_snapshot()) {
        let Some(child) = children::get(tables, at, name)? else { break };
        if xattrs::get(tables, child, PUBLIC_XATTR)?.is_some() {
            return Ok(true);
        }
        at = child;
    }
    Ok(false)
}

pub(super) fn configure(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    new: &BucketSettings,
) -> Result<Kind, NamespaceError> {
    let id = target.bucket;
    let mut record = inodes::require(&txn.set, id)?;
    let mut rules = None;
    if let Some(Lifecycle { rules: new, .. }) = &new.lifecycle {
        lifecycle::check(new)?;
        let user = txn.caller().filter(|_| !new.is_empty()).map_or_default(|it| it.user.clone());
        let mut new = new.clone();
        // A member with an earlier release would store the rules without this field.
        for rule in &mut new {
            rule.has_no_prefix &= txn.follows(Rules::SafeDefaults);
        }
        if new.iter().any(|rule| rule.noncurrent_after_ms != 0) {
            format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
        }
        meta::put_lifecycle(&mut txn.set, id, !new.is_empty());
        rules = Some(Lifecycle { rules: new, user, is_stopped: false }.encode_to_vec().into());
    }
    let public = new.is_public.map(|is| Bytes::from_static(if is { b"read" } else { b"" }));
    for (name, value) in
        [(CORS_XATTR, new.cors.clone()), (PUBLIC_XATTR, public), (lifecycle::XATTR, rules)]
    {
        let Some(value) = value else { continue };
        if value.len() > XATTR_VALUE_BYTES_MAX {
            return Err(invalid(
                "rules",
                &format!("exceed the limit of {XATTR_VALUE_BYTES_MAX} bytes"),
            )
            .into());
        }
        let value = Some(value).filter(|it| !it.is_empty());
        record.xattr_count = xattr::replace(txn, id, record.xattr_count, name, value)?;
    }
    inodes::put(&mut txn.set, id, &record);
    Ok(Kind::Done(Done {}))
}

/// Gives a file the mode and the ACL of a new one with this canned ACL, but no rights of the default ACL that it lacks.
/// A directory keeps the entries of its ACL, which stand for a bucket policy.
pub(super) fn set_acl(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    canned: i32,
) -> Result<Kind, NamespaceError> {
    let path = &target.paths.path;
    let id = lookup_if_exists(&txn.set, path)?.ok_or_else(|| not_found(path))?;
    set_acl_of(txn, target, id, canned)
}

/// Like [`set_acl`], for the version `id` of `target`.
pub(in crate::engine::namespace) fn set_acl_of(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    id: InodeId,
    canned: i32,
) -> Result<Kind, NamespaceError> {
    let canned = CannedAcl::try_from(canned).map_err(|_| invalid("ACL", "is unknown"))?;
    let path = &target.paths.path;
    let mut record = inodes::require(&txn.set, id)?;
    if record.file.is_none() != target.paths.is_directory {
        return Err(not_found(path).into());
    }
    if link::is_link(&record) {
        return Ok(Kind::Done(Done {}));
    }
    if record.file.is_some() {
        let private = Permissions::OLD_FILE.with_umask(0o077);
        let new = txn.new_record(InodeId(record.parent_id), "", private, record.file.clone())?;
        let mut new = InodeRecord { permissions: new.permissions, acl: new.acl, ..record.clone() };
        if txn.follows(Rules::SafeDefaults) {
            let narrower = no_wider_than(new.clone(), &record)?;
            if (narrower.permissions, &narrower.acl) != (new.permissions, &new.acl) {
                format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
            }
            new = narrower;
        }
        record = new;
    } else if record.acl.iter().all(|entry| entry.is_default) {
        record.permissions = Some(permissions_of(&record).bits() & !0o077);
    }
    let record = with_canned(&txn.set, record, canned, Some(target.bucket))?;
    // S3 can still delete a directory that it has created as a key.
    let is_implicit = record.is_implicit && record.is_marker;
    inodes::put(&mut txn.set, id, &InodeRecord { is_implicit, has_default_mode: false, ..record });
    Ok(Kind::Done(Done {}))
}
