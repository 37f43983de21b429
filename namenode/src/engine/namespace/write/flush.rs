//! Flush: makes the bytes written so far visible to readers.

use doldam_proto::FsError;
use doldam_proto::block::BlockCommit;
use doldam_proto::wire;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockRecord, FileRecord, FlushCommand, FlushOutcome, FlushedBlock, InodeRecord, PendingWrite,
};

use super::block::{check_content, commit_all, mismatch_of, own_block};
use super::complete::{check_length, cuts_with, link, path_of_write};
use super::content::{Purpose, settle};
use super::lease::{Write, require_write};
use super::open_block::{drop_written, in_progress, newest};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::view::status_of;
use crate::engine::records::{blocks, inodes};

/// Commits finished blocks, records the length of the open block, and makes `length` bytes of the file visible. The
/// first flush of a new file adds its directory entry, replacing an existing file if the writer asked to overwrite.
///
/// The write stays open. A pending truncate becomes permanent.
pub(crate) fn flush(
    txn: &mut Transaction<'_>,
    command: &FlushCommand,
) -> Result<Kind, NamespaceError> {
    let mut write = require_write(txn, command.inode_id)?;
    commit_all(txn, &mut write, &command.commits)?;
    if let Some(open) = &command.open {
        let open = BlockCommit::try_from(open.clone()).map_err(FsError::from)?;
        note_open(txn, &write, &open, command.synced)?;
    }
    check_length(&write, command.length)?;
    let content = settle(txn, &write, command.length, Purpose::Flush)?;
    let path = path_of_write(txn, &write)?;
    if !write.pending.visible {
        link(txn, &write, &path)?;
    }
    let cuts = cuts_with(&write, command.length);
    let pending = PendingWrite {
        visible: true,
        untouched: false,
        least_length: command.length,
        aside_count: 0,
        ..write.pending
    };
    let record = InodeRecord {
        modified_ms: txn.time_ms,
        file: Some(FileRecord {
            length: command.length,
            digest: content.digest.to_bytes(),
            block_count: content.block_count,
            pending: Some(pending),
            cuts,
            ..write.file
        }),
        ..write.inode
    };
    inodes::put(&mut txn.set, write.id, &record);
    let status = status_of(path, write.id, &record)?;
    Ok(Kind::Flush(FlushOutcome { status: Some(status.into()) }))
}

/// Records the flushed length of the open block, and whether it is synced. Older partial replicas on datanodes that
/// left the pipeline are deleted, except that synced ones are kept until the next sync.
fn note_open(
    txn: &mut Transaction<'_>,
    write: &Write,
    open: &BlockCommit,
    is_synced: bool,
) -> Result<(), NamespaceError> {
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
    };
    let synced = if is_synced { Some(flushed.clone()) } else { before.synced.clone() };
    let after = BlockRecord { flushed: Some(flushed), synced, ..before };
    blocks::put(&mut txn.set, write.id, index, &after);
    Ok(())
}

#[cfg(test)]
mod tests;
