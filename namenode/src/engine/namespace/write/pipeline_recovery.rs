//! Pipeline recovery: gives a block a new generation stamp and new targets after a datanode failed.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{BlockRecord, RecoverBlockCommand, RecoverBlockOutcome};

use super::block::{check_targets, mismatch, own_block};
use super::lease::{Write, require_write};
use super::open_block::{
    drop_written, floor, floor_holders, has_flushed, in_progress, newest, renew,
};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::ascend;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::blocks;

/// Issues the next generation stamp for an open block. The write resumes after the `length` bytes that `holders` have.
///
/// Datanodes that leave the pipeline delete their partial replicas, unless these hold flushed or synced bytes.
pub(crate) fn recover_block(
    txn: &mut Transaction<'_>,
    command: &RecoverBlockCommand,
) -> Result<Kind, NamespaceError> {
    set_pipeline(txn, command, |block| renew(block, command.targets.clone()))
}

/// Like [`recover_block`], but keeps the command's generation stamp, which a Hadoop client obtains before it names the
/// new pipeline.
pub(crate) fn resume_block(
    txn: &mut Transaction<'_>,
    command: &RecoverBlockCommand,
) -> Result<Kind, NamespaceError> {
    set_pipeline(txn, command, |block| {
        let targets = block.open.as_mut().map_or(&mut block.replicas, |open| &mut open.targets);
        targets.clone_from(&command.targets);
        command.generation
    })
}

/// Validates and stores a block's new pipeline. `retarget` sets the targets in the record and returns their generation
/// stamp.
fn set_pipeline(
    txn: &mut Transaction<'_>,
    command: &RecoverBlockCommand,
    retarget: impl FnOnce(&mut BlockRecord) -> u64,
) -> Result<Kind, NamespaceError> {
    let write = require_write(txn, command.inode_id)?;
    let id = BlockId(command.block_id);
    let (index, before) = own_block(txn, &write, id, Generation(command.generation))?;
    check(txn, &write, &before, command)?;
    let mut after = before.clone();
    let generation = retarget(&mut after);
    if let Some(flushed) = &mut after.flushed {
        let more = command.holders.iter().filter(|node| !flushed.nodes.contains(node));
        let more: Vec<u32> = more.copied().collect();
        flushed.nodes.extend(more);
    }
    let stays = |node: &u32| command.targets.contains(node) || has_flushed(&after, *node);
    let before_targets = in_progress(&before).map_or(&[][..], |writing| writing.targets);
    let left: Vec<u32> = before_targets.iter().filter(|node| !stays(node)).copied().collect();
    drop_written(txn, &before, newest(&before), &left);
    blocks::put(&mut txn.set, write.id, index, &after);
    Ok(Kind::RecoverBlock(RecoverBlockOutcome {
        generation,
        index,
        length: command.length,
        holders: command.holders.clone(),
        targets: command.targets.clone(),
    }))
}

fn check(
    txn: &Transaction<'_>,
    write: &Write,
    before: &BlockRecord,
    command: &RecoverBlockCommand,
) -> Result<(), NamespaceError> {
    let refuse = |why: String| Err(NamespaceError::from(mismatch(before, why)));
    let wrong = |field: &str, why: String| {
        Err(NamespaceError::from(FsError::InvalidArgument { field: field.to_owned(), why }))
    };
    let Some(writing) = in_progress(before) else {
        return refuse("is finalized and cannot be resumed".to_owned());
    };
    if command.generation > writing.generation {
        return refuse(format!("generation {} was never issued", command.generation));
    }
    if command.targets.is_empty() {
        let path = ascend(&txn.set, write.id, &write.inode)?.display_path();
        return Err(FsError::NoDatanodes { path, refusals: Vec::new(), shortage: None }.into());
    }
    check_targets(txn, "targets", &command.targets)?;
    if !command.targets.starts_with(&command.holders) {
        return wrong("holders", "must be the first targets".to_owned());
    }
    let (length, least) = (command.length, floor(before));
    if length < least || length > write.file.block_bytes {
        return wrong("length", format!("{length} is not between {least} and the block size"));
    }
    if (length == 0) != command.holders.is_empty() {
        return wrong("holders", format!("{} have {length} bytes", command.holders.len()));
    }
    let known = floor_holders(before);
    let may_hold = |node: &u32| writing.targets.contains(node) || known.contains(node);
    match command.holders.iter().find(|node| !may_hold(node)) {
        Some(node) => wrong("holders", format!("datanode {node} was not in the pipeline")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
