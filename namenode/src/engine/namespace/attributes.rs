//! Commands that change the attributes of a file or directory: replication, owner, permissions and times.

pub(crate) mod acl;
pub(crate) mod census;
pub(crate) mod owners;
pub(crate) mod policy;
pub(crate) mod recount_usage;
pub(crate) mod usage;
pub(crate) mod xattr;

use doldam_proto::FsError;
use doldam_proto::account::{BadAccount, check_account};
use doldam_proto::id::InodeId;
use doldam_proto::limits::READS_NOTED_MAX;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, Done, InodeRecord, NoteReadsCommand, SetAttributesCommand, SetReplicationCommand,
    SetReplicationOutcome, SetTimesCommand,
};

use super::NamespaceError;
use super::block_map::replica_index;
use super::erasure::policy::exempt_for_replication;
use super::resolve::{lookup, parse};
use super::transaction::Transaction;
use super::tree::link;
use super::write::create::check_replication;
use crate::engine::records::{BREAK, CONTINUE, blocks, inodes};

/// The number of block records read per scan.
const SLICE: usize = 1024;

/// Sets a file's replication factor. The repair planner then adds or removes replicas.
pub(super) fn set_replication(
    txn: &mut Transaction<'_>,
    command: &SetReplicationCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    check_replication(command.replication)?;
    let inode = lookup(&txn.set, &path)?;
    let mut record = inodes::require(&txn.set, inode)?;
    let is_link = link::is_link(&record);
    let Some(file) = &mut record.file else {
        return Err(FsError::IsADirectory { path: path.as_str().to_owned() }.into());
    };
    let previous = file.replication;
    if is_link {
        return Ok(Kind::SetReplication(SetReplicationOutcome { previous }));
    }
    if previous != command.replication {
        file.replication = command.replication;
        inodes::put(&mut txn.set, inode, &record);
        want(txn, inode, command.replication)?;
    }
    exempt_for_replication(txn, inode, previous != command.replication, command.needs_replicas)?;
    Ok(Kind::SetReplication(SetReplicationOutcome { previous }))
}

/// Sets the wanted replica count on every block of a file. A block of a sealed stripe gets it when that is dissolved.
fn want(txn: &mut Transaction<'_>, inode: InodeId, wanted: u32) -> Result<(), NamespaceError> {
    let mut from = 0;
    loop {
        let mut slice = Vec::new();
        blocks::scan(&txn.set, inode, from, &mut |index, block| {
            slice.push((index, block));
            if slice.len() == SLICE { BREAK } else { CONTINUE }
        })?;
        let Some((last, _)) = slice.last() else { return Ok(()) };
        from = last + 1;
        for (index, before) in slice.into_iter().filter(|(_, block)| block.parity_share == 0) {
            let after = BlockRecord { wanted, ..before.clone() };
            blocks::put(&mut txn.set, inode, index, &after);
            replica_index::update(txn, Some(&before), Some(&after))?;
        }
    }
}

/// Sets the owner, group, permissions or access time of a file or directory.
pub(super) fn set_attributes(
    txn: &mut Transaction<'_>,
    command: &SetAttributesCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    let permissions = check_permissions(command.permissions)?;
    let inode = lookup(&txn.set, &path)?;
    // S3 must not remove a directory that has chosen permissions, because the next upload would recreate it without.
    let before = inodes::require(&txn.set, inode)?;
    let mut record = InodeRecord { is_implicit: false, ..before.clone() };
    if let Some(permissions) = permissions.filter(|_| !link::is_link(&before)) {
        record.permissions = Some(permissions.bits());
    }
    if command.accessed_ms != 0 {
        record.accessed_ms = command.accessed_ms;
    }
    let names = [
        ("owner", &command.owner, &mut record.owner),
        ("group", &command.group, &mut record.group),
    ];
    for (field, name, current) in names {
        if !name.is_empty() {
            let refuse = |bad: BadAccount| FsError::InvalidArgument {
                field: field.to_owned(),
                why: bad.to_string(),
            };
            check_account(name).map_err(refuse)?;
            current.clone_from(name);
        }
    }
    record.has_default_mode &= permissions.is_none_or(|it| it == Permissions::DIRECTORY)
        && (&record.owner, &record.group) == (&before.owner, &before.group);
    inodes::put(&mut txn.set, inode, &record);
    Ok(Kind::Done(Done {}))
}

/// Sets the access time of the given files to the command's time. Skips files that were deleted.
pub(super) fn note_reads(
    txn: &mut Transaction<'_>,
    command: &NoteReadsCommand,
) -> Result<Kind, NamespaceError> {
    if command.inode_ids.len() > READS_NOTED_MAX {
        let why =
            format!("{} files exceed the limit of {READS_NOTED_MAX}", command.inode_ids.len());
        return Err(FsError::InvalidArgument { field: "inode_ids".to_owned(), why }.into());
    }
    for id in command.inode_ids.iter().copied().map(InodeId) {
        let Some(mut record) = inodes::get(&txn.set, id)? else { continue };
        if record.file.is_some() && record.parent_id != 0 && record.accessed_ms != txn.time_ms {
            record.accessed_ms = txn.time_ms;
            inodes::put(&mut txn.set, id, &record);
        }
    }
    Ok(Kind::Done(Done {}))
}

/// Parses permission bits, and rejects undefined ones.
pub(super) fn check_permissions(bits: Option<u32>) -> Result<Option<Permissions>, FsError> {
    let refuse = |why| FsError::InvalidArgument { field: "permissions".to_owned(), why };
    bits.map(Permissions::try_from).transpose().map_err(refuse)
}

/// Returns the permissions for a new inode. `masked_bits` are those that the client's umask removed.
pub(super) fn new_permissions(
    bits: Option<u32>,
    masked_bits: u32,
    default: Permissions,
) -> Result<Permissions, FsError> {
    let unmasked = check_permissions(bits.map(|bits| bits | masked_bits & 0o777))?;
    Ok(unmasked.map_or(default, |unmasked| unmasked.with_umask(masked_bits)))
}

/// Sets the modification time of a file or directory.
pub(super) fn set_times(
    txn: &mut Transaction<'_>,
    command: &SetTimesCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    let inode = lookup(&txn.set, &path)?;
    let mut record = inodes::require(&txn.set, inode)?;
    record.modified_ms = command.modified_ms;
    inodes::put(&mut txn.set, inode, &record);
    Ok(Kind::Done(Done {}))
}

#[cfg(test)]
mod quota_test;
#[cfg(test)]
mod tests;
