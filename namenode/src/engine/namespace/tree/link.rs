//! Symbolic links. A link is a closed file without blocks, whose inode has a target that never changes.
//!
//! Renames, deletions, quotas, snapshots and the trash treat it as a file. Everything that reads or changes contents
//! must call [`refuse`]. See `docs/development/decisions/0055-symbolic-links.md`.

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::limits::{BLOCK_BYTES_DEFAULT, LINK_TARGET_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{Durability, FileRecord, InodeRecord, NewLink};

use super::delete::unlink;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{already_exists, place};
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::create::lease_held;
use crate::engine::records::{children, inodes, meta};

pub(crate) fn is_link(record: &InodeRecord) -> bool {
    !record.link_target.is_empty()
}

/// Fails with an error that names the target if `record`, which is at `path`, is a link.
pub(crate) fn refuse(path: &str, record: &InodeRecord) -> Result<(), FsError> {
    if is_link(record) { Err(FsError::link(path, &record.link_target)) } else { Ok(()) }
}

/// Creates a link. Like a new directory, it ignores an unfinished write that has reserved `path`.
pub(super) fn create(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    link: &NewLink,
) -> Result<(), NamespaceError> {
    refuse_reserved(path)?;
    check_target(&link.target)?;
    let place = place(&txn.set, path)?.ok_or_else(|| already_exists(path))?;
    if let Some(existing) = children::get(&txn.set, place.parent, place.name)? {
        if !link.replace {
            return Err(already_exists(path).into());
        }
        let record = inodes::require(&txn.set, existing)?;
        let Some(file) = &record.file else {
            return Err(FsError::IsADirectory { path: path.to_string() }.into());
        };
        if let Some(write) = &file.pending {
            return Err(lease_held(path, write).into());
        }
        unlink(txn, &place, existing, record)?;
    }
    let file = FileRecord {
        length: link.target.len() as u64,
        digest: FileDigest::of_link(&link.target).to_bytes(),
        replication: 1,
        block_bytes: BLOCK_BYTES_DEFAULT,
        durability: Durability::All.into(),
        ..FileRecord::default()
    };
    // Neither a umask nor a default ACL applies.
    let record = InodeRecord {
        link_target: link.target.clone(),
        permissions: Some(Permissions::LINK.bits()),
        acl: Vec::new(),
        ..txn.new_record(place.parent, place.name, Permissions::LINK, Some(file))?
    };
    let inode = txn.next_inode();
    inodes::put(&mut txn.set, inode, &record);
    children::put(&mut txn.set, place.parent, place.name, inode);
    txn.counters.files += 1;
    // Each write of this key starts a checkpoint.
    if !meta::has_links(&txn.set)? {
        meta::put_links(&mut txn.set);
    }
    txn.touch_directory(place.parent)
}

fn check_target(target: &str) -> Result<(), FsError> {
    if (1..=LINK_TARGET_BYTES_MAX).contains(&target.len()) && !target.contains('\0') {
        return Ok(());
    }
    let why = format!("must have 1 to {LINK_TARGET_BYTES_MAX} bytes, and no NUL character");
    Err(FsError::InvalidArgument { field: "target".to_owned(), why })
}
