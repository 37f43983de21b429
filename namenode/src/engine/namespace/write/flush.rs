//! Flush: makes the bytes written so far visible to readers.

use doldam_proto::FsError;
use doldam_proto::block::BlockCommit;
use doldam_proto::id::InodeId;
use doldam_proto::wire;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, CatchUpCommand, Done, FileRecord, FlushCommand, FlushOutcome, FlushedBlock,
    InodeRecord, PendingWrite,
};

use super::block::{check_content, commit_all, mismatch_of, own_block};
use super::complete::{check_length, cuts_with, link, path_of_write};
use super::content::{Content, Purpose, settle};
use super::lease::{Write, find_write, require_write};
use super::open_block::{deferred, drop_written, in_progress, newest};
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::view::status_of;
use crate::engine::records::{blocks, children, inodes};

/// Commits finished blocks, records the length of the open block, and makes `length` bytes of the file visible. The
/// first flush of a new file adds its directory entry, replacing an existing file if the writer asked to overwrite.
///
/// The write stays open. A pending truncate becomes permanent.
pub(crate) fn flush(
    txn: &mut Transaction<'_>,
    command: &FlushCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_write(txn, command.inode_id)?;
    object::refuse(&write)?;
    commit_all(txn, &mut write, &command.commits)?;
    let mut length = command.length;
    if let Some(open) = &command.open {
        let open = BlockCommit::try_from(open.clone()).map_err(FsError::from)?;
        length = length.saturating_add(note_open(txn, &write, &open, command)? - open.length);
    }
    check_length(&write, length)?;
    let content = settle(txn, &write, length, Purpose::Flush)?;
    let path = path_of_write(txn, &write)?;
    if !write.pending.visible {
        if command.keeps_existing
            && txn.follows(Rules::SafeDefaults)
            && children::get(&txn.set, InodeId(write.inode.parent_id), &write.inode.name)?.is_some()
        {
            return Err(FsError::AlreadyExists { path }.into());
        }
        link(txn, &mut write, &path)?;
    }
    let status = status_of(path, write.id, &show(txn, write, length, &content))?;
    Ok(Kind::Flush(FlushOutcome { status: Some(status.into()) }))
}

/// Records [deferred flushes](crate::engine::deferred_flush). They are already acknowledged, so neither a lost lease
/// nor a quota prevents that.
pub(crate) fn catch_up(
    txn: &mut Transaction<'_>,
    command: &CatchUpCommand,
) -> Result<Kind, NamespaceError> {
    let done = Ok(Kind::Done(Done {}));
    let Some(write) = find_write(&txn.set, InodeId(command.inode_id))? else { return done };
    let index = write.file.block_count.saturating_sub(1);
    let Some(block) = blocks::get(&txn.set, write.id, index)? else { return done };
    let is_meant = |it: &&FlushedBlock| {
        (block.block_id, it.generation) == (command.block_id, command.generation)
    };
    let Some(mut flushed) = deferred(&block).filter(is_meant).cloned() else { return done };
    // A pipeline that has not been superseded can still acknowledge flushes.
    flushed.deferred = !command.ends_deferral || newest(&block) == flushed.generation;
    if !flushed.deferred {
        flushed.unheard.clone_from(&command.unheard);
    }
    if let Some(longer) = command.longer.clone().filter(|it| it.length > flushed.length) {
        check_content(txn, &write, index, &longer.clone().try_into().map_err(FsError::from)?)?;
        let wire::BlockCommit { length, chaining_value, root_value, .. } = longer;
        flushed = FlushedBlock { length, chaining_value, root_value, ..flushed };
    }
    let length = u64::from(index) * write.file.block_bytes + flushed.length;
    if block.flushed.as_ref() != Some(&flushed) {
        blocks::put(
            &mut txn.set,
            write.id,
            index,
            &BlockRecord { flushed: Some(flushed), ..block },
        );
    }
    if length > write.file.length {
        let content = settle(txn, &write, length, Purpose::Flush)?;
        show(txn, write, length, &content);
    }
    done
}

/// Stores and returns the inode of an open file with `length` visible bytes.
pub(crate) fn show(
    txn: &mut Transaction<'_>,
    write: Write,
    length: u64,
    content: &Content,
) -> InodeRecord {
    let cuts = cuts_with(&write, length);
    let pending = PendingWrite {
        visible: true,
        untouched: false,
        least_length: length,
        aside_count: 0,
        ..write.pending
    };
    let record = InodeRecord {
        modified_ms: txn.time_ms,
        file: Some(FileRecord {
            length,
            digest: content.digest.to_bytes(),
            block_count: content.block_count,
            pending: Some(pending),
            cuts,
            ..write.file
        }),
        ..write.inode
    };
    inodes::put(&mut txn.set, write.id, &record);
    record
}

/// Records the flushed length of the open block, and whether it is synced. Older partial replicas on datanodes that
/// left the pipeline are deleted, except that synced ones are kept until the next sync. Returns the flushed length,
/// which exceeds that of `open` if [`catch_up`] has overtaken it.
fn note_open(
    txn: &mut Transaction<'_>,
    write: &Write,
    open: &BlockCommit,
    command: &FlushCommand,
) -> Result<u64, NamespaceError> {
    let is_synced = command.synced;
    let (index, before) = own_block(txn, write, open.id, open.generation)?;
    let Some(writing) = in_progress(&before) else {
        return Err(mismatch_of(open, "is finalized".to_owned()).into());
    };
    if writing.generation != open.generation.0 {
        let why = format!("now has generation {}", writing.generation);
        return Err(mismatch_of(open, why).into());
    }
    check_content(txn, write, index, open)?;
    let wire = wire::BlockCommit::from(open.clone());
    if let Some(node) = wire.node_ids.iter().find(|node| !writing.targets.contains(node)) {
        let why = format!("datanode {node} is not in the pipeline");
        return Err(mismatch_of(open, why).into());
    }
    let synced = before.synced.as_ref().map_or(&[][..], |synced| &synced.nodes);
    let stays = |node: &u32| {
        wire.node_ids.contains(node)
            || writing.targets.contains(node)
            || (!is_synced && synced.contains(node))
    };
    let mut others = before.flushed.as_ref().map_or(Vec::new(), |flushed| flushed.nodes.clone());
    others.extend_from_slice(synced);
    others.sort_unstable();
    others.dedup();
    others.retain(|node| !stays(node));
    drop_written(txn, &before, newest(&before) - 1, &others);
    let flushed = FlushedBlock {
        generation: wire.generation,
        length: wire.length,
        chaining_value: wire.chaining_value,
        root_value: wire.root_value,
        nodes: wire.node_ids,
        deferred: false,
        unheard: Vec::new(),
    };
    let earlier = deferred(&before).filter(|it| it.generation == flushed.generation);
    let is_outdated =
        earlier.is_some() && before.synced.as_ref().is_some_and(|it| it.length > flushed.length);
    let synced =
        if is_synced && !is_outdated { Some(flushed.clone()) } else { before.synced.clone() };
    let flushed = match earlier {
        Some(earlier) if earlier.length > flushed.length => earlier.clone(),
        _ => FlushedBlock { deferred: command.defer || earlier.is_some(), ..flushed },
    };
    let length = flushed.length;
    let after = BlockRecord { flushed: Some(flushed), synced, ..before };
    blocks::put(&mut txn.set, write.id, index, &after);
    Ok(length)
}

#[cfg(test)]
mod tests;
