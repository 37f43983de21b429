//! Concat: atomically appends the contents of source files to a target file, and deletes the sources.
//!
//! The bytes get new offsets in the target, and block hashes depend on the offset. So the client first builds new
//! blocks in a separate write, and this command moves them to the target. Every file must be unchanged since its bytes
//! were copied.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::CONCAT_SOURCES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    CompleteOutcome, ConcatCommand, ConcatFile, FileRecord, InodeRecord, PendingWrite,
};

use super::block::{commit_all, discard_block, move_to};
use super::content::{Content, Purpose, settle};
use super::create::lease_held;
use super::lease::{Write, abort_write, require_write};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object;
use crate::engine::namespace::resolve::{not_found, parse, place};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::unlink;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::view::status_of;
use crate::engine::records::{CONTINUE, blocks, children, inodes};

/// Moves the blocks of a write to the end of the target, replacing its partial last block, and deletes the source
/// files.
pub(crate) fn concat(
    txn: &mut Transaction<'_>,
    command: &ConcatCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_write(txn, command.inode_id)?;
    object::refuse(&write)?;
    commit_all(txn, &mut write, &command.commits)?;
    let none = || FsError::InvalidArgument { field: "target".to_owned(), why: "none".to_owned() };
    let (path, target) = unchanged(txn, command.target.as_ref().ok_or_else(none)?)?;
    check_sources(txn, target.id, &command.sources)?;
    if write.file.block_bytes != target.file.block_bytes || write.pending.visible {
        let why = format!(
            "the write {} cannot extend a file with a block size of {}",
            write.id, target.file.block_bytes
        );
        return Err(FsError::InvalidArgument { field: "inode_id".to_owned(), why }.into());
    }
    hand_over(txn, &write, &target)?;
    abort_write(txn, write.id, write.inode)?;
    let Content { digest, block_count, under_replicated } =
        settle(txn, &target, command.length, Purpose::Close)?;
    let record = InodeRecord {
        modified_ms: txn.time_ms,
        file: Some(FileRecord {
            length: command.length,
            digest: digest.to_bytes(),
            block_count,
            ..target.file
        }),
        ..target.inode
    };
    inodes::put(&mut txn.set, target.id, &record);
    for source in &command.sources {
        delete(txn, &parse(&source.path)?)?;
    }
    let status = status_of(path.as_str().to_owned(), target.id, &record)?;
    let under_replicated_blocks = under_replicated;
    Ok(Kind::Complete(CompleteOutcome {
        status: Some(status.into()),
        under_replicated_blocks,
        version_id: 0,
    }))
}

/// Checks that the file at `expected.path` is closed and unchanged, and returns it in the form of a `Write`.
fn unchanged(
    txn: &Transaction<'_>,
    expected: &ConcatFile,
) -> Result<(FsPath, Write), NamespaceError> {
    let path = parse(&expected.path)?;
    let text = || path.as_str().to_owned();
    let Some(place) = place(&txn.set, &path)? else {
        return Err(FsError::IsADirectory { path: text() }.into());
    };
    let found = children::get(&txn.set, place.parent, place.name)?;
    let id = found.ok_or_else(|| not_found(&path))?;
    let inode = inodes::require(&txn.set, id)?;
    link::refuse(path.as_str(), &inode)?;
    let Some(file) = inode.file.clone() else {
        return Err(FsError::IsADirectory { path: text() }.into());
    };
    if let Some(write) = &file.pending {
        return Err(lease_held(&path, write).into());
    }
    let is_same = id.0 == expected.inode_id
        && file.length == expected.length
        && file.digest == expected.digest;
    if !is_same {
        return Err(FsError::FileChanged { path: text() }.into());
    }
    Ok((path, Write { id, inode, file, pending: PendingWrite::default() }))
}

/// Checks that each source is unchanged, and that no file is named twice.
fn check_sources(
    txn: &Transaction<'_>,
    target: InodeId,
    sources: &[ConcatFile],
) -> Result<(), NamespaceError> {
    let refuse = |why| FsError::InvalidArgument { field: "sources".to_owned(), why };
    if sources.len() > CONCAT_SOURCES_MAX {
        let why = format!("{} exceed the limit of {CONCAT_SOURCES_MAX}", sources.len());
        return Err(refuse(why).into());
    }
    let mut seen = BTreeSet::from([target]);
    for source in sources {
        let (path, file) = unchanged(txn, source)?;
        if !seen.insert(file.id) {
            return Err(refuse(format!("{path} is specified twice")).into());
        }
    }
    Ok(())
}

/// Moves the blocks of `write` to the same indexes of `target`, and removes the target's blocks at those indexes.
fn hand_over(
    txn: &mut Transaction<'_>,
    write: &Write,
    target: &Write,
) -> Result<(), NamespaceError> {
    let mut moved = Vec::new();
    blocks::scan(&txn.set, write.id, 0, &mut |index, block| {
        moved.push((index, block));
        CONTINUE
    })?;
    for (index, before) in moved {
        if let Some(replaced) = blocks::get(&txn.set, target.id, index)? {
            discard_block(txn, target, index, &replaced)?;
        }
        move_to(txn, write.id, index, &before, target)?;
    }
    Ok(())
}

/// Deletes a source file whose bytes were appended to the target.
fn delete(txn: &mut Transaction<'_>, path: &FsPath) -> Result<(), NamespaceError> {
    let place = place(&txn.set, path)?.ok_or_else(|| not_found(path))?;
    let found = children::get(&txn.set, place.parent, place.name)?;
    let inode = found.ok_or_else(|| not_found(path))?;
    let record = inodes::require(&txn.set, inode)?;
    txn.touch_directory(place.parent)?;
    unlink(txn, &place, inode, record)
}

#[cfg(test)]
pub(crate) mod tests;
