//! Completes a write. A new file appears atomically under its path; a file that was already visible is closed.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::pending_object::Kind as ObjectState;
use doldam_proto::wire::{
    BlockCommit, CompleteCommand, CompleteOutcome, EntryUpdate, FileRecord, InodeRecord, ObjectEnd,
};

use super::block::commit_all;
use super::content::{Content, Purpose, settle};
use super::lease::{Write, release, require_blocks};
use super::{patch, permissions};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object;
use crate::engine::namespace::resolve::{AncestorPath, ascend, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::entry;
use crate::engine::namespace::versions::identity;
use crate::engine::namespace::view::status_of;
use crate::engine::records::{children, format, inodes, pending};

/// Commits the last blocks, and checks that all blocks add up to exactly `length` bytes. Adds the file's directory
/// entry if it has none yet.
///
/// Uncommitted blocks allocated beyond the end are removed, and their partial replicas are deleted.
pub(crate) fn complete(
    txn: &mut Transaction<'_>,
    command: &CompleteCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_blocks(txn, command.inode_id)?;
    commit_all(txn, &mut write, &command.commits)?;
    if let Some(patched) = &write.pending.patched {
        return patch::complete(txn, &write, patched, command.length);
    }
    check_length(&write, command.length)?;
    let end = command.object.as_deref();
    object::gather(txn, &write, end)?;
    let content = settle(txn, &write, command.length, Purpose::Close)?;
    let path = path_of_write(txn, &write)?;
    let under_replicated_blocks = content.under_replicated;
    let is_new_file = !write.pending.visible && end.is_none();
    let mut record =
        if let (Some(ObjectState::Part(part)), Some(end)) = (object::state(&write.pending), end) {
            let part = part.clone();
            object::part::finish(txn, write, part, command.length, &content, end)?
        } else {
            if !write.pending.visible {
                link(txn, &mut write, &path)?;
            }
            if let Some(end) = end {
                object::describe(txn, &mut write, end, content.digest)?;
            }
            close(txn, write, command.length, &content)?
        };
    let inode = InodeId(command.inode_id);
    // A file that replaces another may have got that one's owner.
    if let Some(update) = command.update.as_deref()
        && is_new_file
        && txn.caller().is_none_or(|caller| caller.superuser || caller.user == record.owner)
    {
        let EntryUpdate { permissions, modified_ms, accessed_ms, .. } = *update;
        let update = EntryUpdate { permissions, modified_ms, accessed_ms, ..Default::default() };
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
        entry::update(txn, &parse(&path)?, &update)?;
        record = inodes::require(&txn.set, inode)?;
    }
    let status = status_of(path, inode, &record)?;
    Ok(Kind::Complete(CompleteOutcome {
        status: Some(status.into()),
        under_replicated_blocks,
        version_id: 0,
    }))
}

/// Completes a `file` that this command has created, and that has at most one block.
pub(super) fn complete_new(
    txn: &mut Transaction<'_>,
    file: InodeId,
    block: Option<&BlockCommit>,
    object: Option<Box<ObjectEnd>>,
) -> Result<CompleteOutcome, NamespaceError> {
    let command = CompleteCommand {
        inode_id: file.0,
        length: block.map_or(0, |block| block.length),
        commits: block.into_iter().cloned().collect(),
        object,
        update: None,
    };
    let Kind::Complete(completed) = complete(txn, &command)? else {
        let what = "completing a file returned an unexpected outcome".to_owned();
        return Err(FsError::Internal { what }.into());
    };
    Ok(completed)
}

/// Releases the lease and stores the file as closed, with `length` and `content`. Returns its new record.
pub(crate) fn close(
    txn: &mut Transaction<'_>,
    write: Write,
    length: u64,
    content: &Content,
) -> Result<InodeRecord, NamespaceError> {
    release(txn, write.id, &write.inode)?;
    let record = InodeRecord {
        modified_ms: txn.time_ms,
        reach: 0,
        file: Some(FileRecord {
            length,
            digest: content.digest.to_bytes(),
            block_count: content.block_count,
            pending: None,
            cuts: cuts_with(&write, length),
            ..write.file
        }),
        ..write.inode
    };
    inodes::put(&mut txn.set, write.id, &record);
    Ok(record)
}

/// Checks that `length` does not shrink the visible file. Only the first flush after a truncate may do that.
pub(crate) fn check_length(write: &Write, length: u64) -> Result<(), FsError> {
    let least = write.pending.least_length;
    if length >= least {
        return Ok(());
    }
    let why = format!("{length} bytes is less than the file's current length of {least}");
    Err(FsError::InvalidArgument { field: "length".to_owned(), why })
}

/// Returns the new value of the file's `cuts` counter once `length` bytes become visible. It counts how often the file
/// lost visible bytes. Comparing lengths is not enough, because data appended after a truncate may exceed the old
/// length.
pub(crate) fn cuts_with(write: &Write, length: u64) -> u32 {
    let (shown, pending) = (write.file.length, &write.pending);
    let is_cut = length < shown || (pending.untouched && pending.least_length < shown);
    write.file.cuts.saturating_add(u32::from(is_cut))
}

/// Returns the current or future path of the file being written.
pub(crate) fn path_of_write(
    txn: &Transaction<'_>,
    write: &Write,
) -> Result<String, NamespaceError> {
    match ascend(&txn.set, write.id, &write.inode)? {
        AncestorPath::Path(path) => Ok(path),
        unlinked @ AncestorPath::Unlinked(_) => {
            Err(FsError::NotFound { path: unlinked.display_path() }.into())
        }
        too_deep @ AncestorPath::BeyondLimits(_) => {
            let why = "a parent directory was moved, and the path is now too long".to_owned();
            Err(FsError::InvalidPath { path: too_deep.display_path(), why }.into())
        }
    }
}

/// Gives a new file its directory entry and its permissions. Replaces an existing file if the writer asked for that.
pub(crate) fn link(
    txn: &mut Transaction<'_>,
    write: &mut Write,
    path: &str,
) -> Result<(), NamespaceError> {
    let parent = InodeId(write.inode.parent_id);
    let existing = children::get(&txn.set, parent, &write.inode.name)?;
    match existing {
        Some(existing) => {
            replace_file(txn, existing, path, write)?;
            txn.overwrite_target_gone = write.pending.replaces && txn.versions.has_kept;
        }
        None if !write.pending.expected_digest.is_empty()
            || identity::edited_by(write).is_some() =>
        {
            return Err(FsError::NotFound { path: path.to_owned() }.into());
        }
        None => {
            object::check_file(object::conditions_of(&write.pending), path, None)?;
            txn.overwrite_target_gone = write.pending.replaces;
        }
    }
    if let Some(access) = write.pending.access.take() {
        let bucket = object::bucket_of(&write.pending);
        permissions::decide(txn, &mut write.inode, &access, existing, bucket)?;
    }
    let key = pending::key(&write.inode.name, &write.pending, write.id);
    pending::delete(&mut txn.set, parent, &key);
    children::put(&mut txn.set, parent, &write.inode.name, write.id);
    txn.counters.files += 1;
    txn.touch_directory(parent)
}

/// Checks that the file to be overwritten has the digest `expected`. An empty `expected` matches any file.
pub(crate) fn check_expected(
    path: &str,
    file: &FileRecord,
    expected: &[u8],
) -> Result<(), FsError> {
    if expected.is_empty() || file.digest == expected {
        return Ok(());
    }
    Err(FsError::FileChanged { path: path.to_owned() })
}

/// Unlinks the file that the new one replaces.
fn replace_file(
    txn: &mut Transaction<'_>,
    existing: InodeId,
    path: &str,
    new: &mut Write,
) -> Result<(), NamespaceError> {
    let (record, write) = (inodes::require(&txn.set, existing)?, &new.pending);
    let Some(file) = &record.file else {
        return Err(FsError::IsADirectory { path: path.to_owned() }.into());
    };
    if !write.overwrite {
        return Err(FsError::AlreadyExists { path: path.to_owned() }.into());
    }
    check_expected(path, file, &write.expected_digest)?;
    object::check_file(object::conditions_of(write), path, Some(file))?;
    let edited = match identity::edited_by(new) {
        Some(id) if id != existing => {
            return Err(FsError::FileChanged { path: path.to_owned() }.into());
        }
        id => id.map(|_| record.clone()),
    };
    txn.count_unlinked(&record)?;
    txn.discard(existing, record)?;
    if let Some(edited) = edited.filter(|it| it.version.is_some() || txn.versions.has_kept) {
        identity::inherit(txn, new, existing, &edited)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
