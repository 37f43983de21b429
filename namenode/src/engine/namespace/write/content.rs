//! Validates the blocks of a write and computes the file's digest when it is flushed or completed.

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::digest::file::FileTree;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::limits::FILE_BLOCKS_MAX;
use doldam_proto::wire::BlockRecord;

use super::block;
use super::block::mismatch;
use super::lease::Write;
use super::open_block::{
    VisibleContent, close_open, committed, in_progress, promoted, seen, seen_of_commit,
};
use super::truncated_blocks::is_aside;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::replica_index;
use crate::engine::namespace::block_map::replica_index::is_under_replicated;
use crate::engine::namespace::object::part::start_of;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{BREAK, CONTINUE, blocks, damaged, stripes};
use crate::engine::tables::{StoreError, Table};

/// The operation for which the blocks are validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A flush: the last block may still be open, and counts up to its flushed length.
    Flush,
    /// A close: every block must be committed, and blocks beyond the end are removed.
    Close,
}

/// The digest and block counts of a write's content.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) digest: FileDigest,
    pub(crate) block_count: u32,
    pub(crate) under_replicated: u32,
}

/// Checks that the blocks add up to exactly `length` bytes, applies the commits that were deferred until the flush or
/// close, and removes truncated blocks.
///
/// A close also removes uncommitted blocks allocated beyond the end.
pub(crate) fn settle(
    txn: &mut Transaction<'_>,
    write: &Write,
    length: u64,
    purpose: Purpose,
) -> Result<Content, NamespaceError> {
    let (reader, digest) = read(txn, write, length, purpose)?;
    for (index, before, step) in reader.steps {
        let after = match step {
            Step::Remove if is_aside(index) => {
                block::discard_block(txn, write, index, &before)?;
                continue;
            }
            Step::Remove => {
                block::remove(txn, write.id, index, &before)?;
                continue;
            }
            Step::CloseOpen => close_open(txn, &before),
            Step::Unflush => BlockRecord { flushed: None, ..before.clone() },
            Step::Promote => {
                let open = before.open.as_ref();
                let commit = open.and_then(|open| open.commit.clone());
                let gone = || damaged(Table::Blocks, "a pending commit is missing");
                let commit = commit.ok_or_else(gone)?;
                txn.committed_late(BlockId(before.block_id));
                BlockRecord { flushed: None, ..promoted(txn, &before, &commit) }
            }
        };
        blocks::put(&mut txn.set, write.id, index, &after);
        replica_index::update(txn, Some(&before), Some(&after))?;
    }
    let (block_count, under_replicated) = (reader.block_count, reader.under_replicated);
    Ok(Content { digest, block_count, under_replicated })
}

/// The change to make to one block's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Remove the block.
    Remove,
    /// Undo the reopening of a block to which the append wrote nothing.
    CloseOpen,
    /// Clear the flush record, so that readers see the committed content.
    Unflush,
    /// Apply the commit that was deferred until this flush or close.
    Promote,
}

/// Scans the blocks of a write once, in order, to validate and hash them.
struct Reader {
    purpose: Purpose,
    /// The offset of the first byte, which is 0 except in a part of an object.
    start: u64,
    length: u64,
    block_bytes: u64,
    block_count: u32,
    next: u32,
    tree: FileTree,
    under_replicated: u32,
    steps: Vec<(u32, BlockRecord, Step)>,
}

fn read(
    txn: &Transaction<'_>,
    write: &Write,
    length: u64,
    purpose: Purpose,
) -> Result<(Reader, FileDigest), NamespaceError> {
    let block_bytes = write.file.block_bytes;
    let too_long = || {
        let why =
            format!("{length} bytes exceed the limit of {FILE_BLOCKS_MAX} blocks of {block_bytes}");
        FsError::InvalidArgument { field: "length".to_owned(), why }
    };
    let block_count = u32::try_from(length.div_ceil(block_bytes))
        .ok()
        .filter(|count| *count <= FILE_BLOCKS_MAX)
        .ok_or_else(too_long)?;
    let start = start_of(write);
    let mut reader = Reader {
        purpose,
        start,
        length,
        block_bytes,
        block_count,
        next: (start / block_bytes) as u32,
        tree: FileTree::new(),
        under_replicated: 0,
        steps: Vec::new(),
    };
    let mut refusal = None;
    blocks::scan(&txn.set, write.id, 0, &mut |index, block| {
        let is_split = block.stripe_id != 0
            && !stripes::require(&txn.set, InodeId(block.stripe_id))?.split_blocks.is_empty();
        refusal = reader.take(index, block, is_split)?.err();
        if refusal.is_some() { BREAK } else { CONTINUE }
    })?;
    if let Some(refusal) = refusal {
        return Err(refusal.into());
    }
    if reader.next < block_count {
        return Err(reader.missing().into());
    }
    if start > 0 {
        return Ok((reader, FileDigest::empty())); // A part of an object has no digest of its own.
    }
    let no_root = || damaged(Table::Blocks, format!("block 0 of inode {} has no root", write.id));
    let digest = std::mem::take(&mut reader.tree).finish().ok_or_else(no_root)?;
    Ok((reader, digest))
}

impl Reader {
    /// Adds the next block. One that `is_split` lacks no replicas, because its pieces protect it.
    fn take(
        &mut self,
        index: u32,
        block: BlockRecord,
        is_split: bool,
    ) -> Result<Result<(), FsError>, StoreError> {
        if is_aside(index) {
            self.steps.push((index, block, Step::Remove));
            return Ok(Ok(()));
        }
        if index >= self.block_count {
            return Ok(self.beyond(index, block));
        }
        if index != self.next {
            return Ok(Err(self.missing()));
        }
        let start = u64::from(index) * self.block_bytes;
        let expected = self.length.min(start + self.block_bytes) - start.max(self.start);
        let (step, length) = match self.part(&block, index + 1 == self.block_count) {
            Ok((content, step)) => {
                self.tree.push(&content.digest(block.block_id)?);
                (step, content.length)
            }
            Err(why) => return Ok(Err(mismatch(&block, why))),
        };
        if length != expected {
            return Ok(Err(mismatch(&block, format!("has {length} bytes, expected {expected}"))));
        }
        self.under_replicated += u32::from(match step {
            Some(Step::Promote) => block.open.as_ref().is_some_and(|open| {
                let nodes = open.commit.as_ref().map_or(0, |commit| commit.node_ids.len());
                nodes < block.wanted as usize
            }),
            Some(_) | None => block.committed && !is_split && is_under_replicated(&block),
        });
        self.steps.extend(step.map(|step| (index, block, step)));
        self.next += 1;
        Ok(Ok(()))
    }

    /// Returns the part of a block that belongs to the file and the change to its record, or the reason why the block
    /// is invalid.
    fn part<'b>(
        &self,
        block: &'b BlockRecord,
        is_last: bool,
    ) -> Result<(VisibleContent<'b>, Option<Step>), &'static str> {
        if let Some(open) = &block.open
            && let Some(commit) = &open.commit
        {
            return Ok((seen_of_commit(commit), Some(Step::Promote)));
        }
        if in_progress(block).is_none() {
            return Ok((committed(block), block.flushed.is_some().then_some(Step::Unflush)));
        }
        let is_cut = block.open.as_ref().is_some_and(|open| open.start != block.length);
        match (self.purpose, seen(block)) {
            (_, None) => Err("was allocated but not committed"),
            (Purpose::Close, Some(_)) if block.flushed.is_some() => {
                Err("was flushed but not committed")
            }
            (_, Some(_)) if block.flushed.is_none() && is_cut => {
                Err("was truncated but not committed")
            }
            (Purpose::Close, Some(content)) => Ok((content, Some(Step::CloseOpen))),
            (Purpose::Flush, Some(_)) if !is_last => Err("is neither the last block nor committed"),
            (Purpose::Flush, Some(content)) => Ok((content, None)),
        }
    }

    fn beyond(&mut self, index: u32, block: BlockRecord) -> Result<(), FsError> {
        match self.purpose {
            // The writer may already be writing later blocks.
            Purpose::Flush => Ok(()),
            Purpose::Close if block.committed => {
                let why = format!("lies beyond the end of a file of {} bytes", self.length);
                Err(mismatch(&block, why))
            }
            Purpose::Close => {
                self.steps.push((index, block, Step::Remove));
                Ok(())
            }
        }
    }

    fn missing(&self) -> FsError {
        let why = format!(
            "{} bytes require {} blocks of {}, but the block at index {} is missing",
            self.length, self.block_count, self.block_bytes, self.next
        );
        FsError::InvalidArgument { field: "length".to_owned(), why }
    }
}
