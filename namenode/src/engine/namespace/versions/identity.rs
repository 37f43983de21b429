//! The *identity* under which mounts follow and lock a file. It is the file's inode id, unless the file is an *edit*:
//! a version that stands for a change in place, and continues the identity of the one that it replaced.
//!
//! An identity has one *bearer*, which is the last of its versions to have been current.

use doldam_proto::id::InodeId;
use doldam_proto::wire::{InodeRecord, Xattr};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::may_read;
use crate::engine::namespace::attributes::usage::shown_in;
use crate::engine::namespace::attributes::xattr;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::lease::Write;
use crate::engine::records::{inodes, locks};
use crate::engine::tables::StoreError;

fn identity_of(id: InodeId, record: &InodeRecord) -> InodeId {
    let first = record.file.as_ref().map(|file| file.first_inode_id);
    first.filter(|first| *first != 0).map_or(id, InodeId)
}

/// Returns the version that `write` edits, if it is an edit.
pub(in crate::engine::namespace) fn edited_by(write: &Write) -> Option<InodeId> {
    let id = write.pending.access.as_ref()?.edited_inode_id;
    (id != 0).then_some(InodeId(id))
}

/// Gives the edit `new` what a change in place would have kept of the version `old`.
pub(in crate::engine::namespace) fn inherit(
    txn: &mut Transaction<'_>,
    new: &mut Write,
    old: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    new.file.first_inode_id = identity_of(old, record).0;
    new.file.cuts = record.file.as_ref().map_or(0, |file| file.cuts).saturating_add(1);
    // The new file may belong to its writer, who could then read them.
    if !may_read(txn.caller(), record) && txn.caller().is_some_and(|it| it.user != record.owner) {
        return Ok(());
    }
    // Replacing a `null` version has removed them already.
    for Xattr { name, value } in xattr::visible_xattrs(txn.set.base(), old, "")? {
        let count = new.inode.xattr_count;
        new.inode.xattr_count = xattr::replace(txn, new.id, count, &name, Some(value))?;
    }
    Ok(())
}

/// Makes the file `id`, which has become current, the bearer of its identity. If another current file has that, as
/// after a rename, `id` gets a new one.
pub(super) fn claim(txn: &mut Transaction<'_>, id: InodeId) -> Result<(), StoreError> {
    let mut record = inodes::require(&txn.set, id)?;
    let mut identity = identity_of(id, &record);
    let bearer = locks::bearer(&txn.set, identity)?;
    if bearer == id {
        return Ok(());
    }
    let is_taken = inodes::get(&txn.set, bearer)?
        .is_some_and(|it| shown_in(&it).is_some() && identity_of(bearer, &it) == identity);
    if let Some(file) = record.file.as_mut().filter(|_| is_taken) {
        identity = txn.next_inode();
        file.first_inode_id = identity.0;
        inodes::put(&mut txn.set, id, &record);
    }
    locks::put_bearer(&mut txn.set, identity, id);
    Ok(())
}

/// Forgets that the removed inode `id` was a bearer.
pub(super) fn release(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
) -> Result<(), StoreError> {
    let identity = identity_of(id, record);
    if identity != id && locks::bearer(&txn.set, identity)? == id {
        locks::put_bearer(&mut txn.set, identity, identity);
    }
    Ok(())
}
