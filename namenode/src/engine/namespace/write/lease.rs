//! Checks leases, and ends writes that are not completed. A new file that was never flushed is discarded, and a file
//! that readers can see gets lease recovery.

use doldam_proto::FsError;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::pending_object::Kind as ObjectState;
use doldam_proto::wire::{
    AbandonCommand, Done, ExpireLeaseCommand, FileRecord, GarbageOutcome, InodeRecord,
    PendingWrite, RecoveryOutcome,
};

use super::lease_recovery;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::{locks, object};
use crate::engine::records::{BREAK, CONTINUE, damaged, inodes, leases, pending, upload_keys};
use crate::engine::tables::{Table, Tables};

/// Maximum number of writes that one `ExpireLease` command ends.
pub(crate) const EXPIRED_WRITES_MAX: usize = 1000;

/// A write in progress.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) id: InodeId,
    pub(crate) inode: InodeRecord,
    pub(crate) file: FileRecord,
    pub(crate) pending: PendingWrite,
}

/// Returns the write of `inode`, or fails with `LeaseLost` unless this command's client holds its lease.
pub(crate) fn require_write(txn: &Transaction<'_>, inode: u64) -> Result<Write, NamespaceError> {
    let write = require_blocks(txn, inode)?;
    // A patch never becomes a file.
    if write.pending.patched.is_some() {
        Err(FsError::LeaseLost { inode }.into())
    } else {
        Ok(write)
    }
}

/// Like [`require_write`], but also accepts a patch.
pub(super) fn require_blocks(txn: &Transaction<'_>, inode: u64) -> Result<Write, NamespaceError> {
    let write = require_lease(txn, inode)?;
    // Its client need not have the permission to create a file where a spare block is held.
    if write.pending.is_spare { Err(FsError::LeaseLost { inode }.into()) } else { Ok(write) }
}

/// Like [`require_blocks`], but also accepts a write that holds a spare block.
pub(super) fn require_lease(txn: &Transaction<'_>, inode: u64) -> Result<Write, NamespaceError> {
    let client = txn.client()?;
    match find_write(&txn.set, InodeId(inode))? {
        Some(write) if write.pending.client_id == client.0.as_slice() => Ok(write),
        Some(_) | None => Err(FsError::LeaseLost { inode }.into()),
    }
}

/// Returns the write `id` regardless of its lease holder, or `None` if it was completed, aborted or never started.
pub(crate) fn find_write(
    tables: &dyn Tables,
    id: InodeId,
) -> Result<Option<Write>, NamespaceError> {
    let Some(inode) = inodes::get(tables, id)? else { return Ok(None) };
    let Some(file) = inode.file.clone() else { return Ok(None) };
    let Some(pending) = file.pending.clone() else { return Ok(None) };
    Ok(Some(Write { id, inode, file, pending }))
}

/// Aborts a write at its client's request.
pub(crate) fn abandon(
    txn: &mut Transaction<'_>,
    command: AbandonCommand,
) -> Result<Kind, NamespaceError> {
    let write = require_lease(txn, command.inode_id)?;
    end(txn, write)?;
    Ok(Kind::Done(Done {}))
}

/// Ends one batch of the writes and locks of a client whose lease expired, and reports whether more remain.
pub(crate) fn expire(
    txn: &mut Transaction<'_>,
    command: &ExpireLeaseCommand,
) -> Result<Kind, NamespaceError> {
    let client = ClientId::from_slice(&command.client_id).ok_or_else(|| {
        let why = format!("{} bytes, expected 16", command.client_id.len());
        FsError::InvalidArgument { field: "client_id".to_owned(), why }
    })?;
    if client == lease_recovery::NAMENODE {
        let why = "a lease that the namenode holds for recovery does not expire".to_owned();
        return Err(FsError::InvalidArgument { field: "client_id".to_owned(), why }.into());
    }
    let mut writes = Vec::new();
    let mut more = false;
    leases::scan(&txn.set, client, &mut |inode| {
        if writes.len() == EXPIRED_WRITES_MAX {
            more = true;
            return BREAK;
        }
        writes.push(inode);
        CONTINUE
    })?;
    for inode in &writes {
        let none = || damaged(Table::Leases, format!("inode {inode} has a lease but no writer"));
        let write = find_write(&txn.set, *inode)?.ok_or_else(none)?;
        end(txn, write)?;
    }
    more |= locks::expire(txn, client, EXPIRED_WRITES_MAX)?;
    Ok(Kind::Garbage(GarbageOutcome { more, items: writes.len() as u32 }))
}

/// Ends an abandoned write: starts lease recovery if the file is visible, and discards it otherwise.
pub(crate) fn end(txn: &mut Transaction<'_>, write: Write) -> Result<(), NamespaceError> {
    if write.pending.visible {
        let RecoveryOutcome { .. } = lease_recovery::take(txn, write)?;
        return Ok(());
    }
    let parent = InodeId(write.inode.parent_id);
    abort_write(txn, write.id, write.inode)?;
    match object::state(&write.pending) {
        Some(ObjectState::Object(object)) => {
            object::directory::prune_after_write(txn, parent, InodeId(object.bucket_id))
        }
        Some(ObjectState::Upload(_) | ObjectState::Part(_)) | None => Ok(()),
    }
}

/// Discards a new file that was never flushed: releases its path and lease, and queues it for garbage collection.
pub(crate) fn abort_write(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    record: InodeRecord,
) -> Result<(), NamespaceError> {
    release(txn, inode, &record)?;
    txn.discard(inode, record)
}

/// Releases the lease and the path reservation of a write that is completed or aborted.
pub(crate) fn release(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    let write = record.file.as_ref().and_then(|file| file.pending.as_ref());
    let what = || damaged(Table::Leases, format!("inode {inode} has a lease but no writer"));
    let write = write.ok_or_else(what)?;
    leases::delete(&mut txn.set, ClientId::from_slice(&write.client_id).ok_or_else(what)?, inode);
    if let Some(ObjectState::Upload(upload)) = object::state(write) {
        upload_keys::delete(&mut txn.set, inode, &record.owner, upload);
    }
    // A visible file has no path reservation. If its name is reserved, that is by another write.
    if !write.visible {
        let key = pending::key(&record.name, write, inode);
        pending::delete(&mut txn.set, InodeId(record.parent_id), &key);
    }
    Ok(())
}
