//! Computes the digest of a patched file without reading all its blocks.
//!
//! A long file is divided into at most 64 *spans* of blocks, each of which is a subtree of its hash tree. The store
//! [remembers](Tables::with_spans) their hashes.

use std::collections::BTreeSet;
use std::ops::Range;

use doldam_proto::digest::file::FileTree;
use doldam_proto::digest::{BlockDigest, FileDigest};

use super::invalid;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::write::lease::Write;
use crate::engine::namespace::write::open_block::seen;
use crate::engine::records::{BREAK, CONTINUE, blocks, damaged};
use crate::engine::tables::{SpansKey, Table, Tables, WriteSet};

const SPANS_MAX: u64 = 64;

/// Returns the digest of `file` after its blocks at the indexes `changed` were replaced. They must all add up to
/// `length` bytes.
pub(super) fn digest_of(
    set: &WriteSet<'_>,
    file: &Write,
    changed: &BTreeSet<u32>,
    length: u64,
) -> Result<FileDigest, NamespaceError> {
    let block_bytes = file.file.block_bytes;
    let no_root = || damaged(Table::Blocks, format!("block 0 of inode {} has no root", file.id));
    let span_bytes = length.div_ceil(block_bytes * SPANS_MAX).next_power_of_two() * block_bytes;
    if span_bytes == block_bytes {
        return Ok(tree_of(set, file, 0..length)?.finish().ok_or_else(no_root)?);
    }
    let old = SpansKey { digest: file.file.digest.clone(), length: file.file.length, span_bytes };
    let mut known = Vec::new();
    set.base().with_spans(&mut |remembered| known = remembered.take(&old));
    let (mut whole, mut spans) = (FileTree::new(), Vec::new());
    for start in (0..length).step_by(span_bytes as usize) {
        let end = length.min(start + span_bytes);
        let indexes = (start / block_bytes) as u32..end.div_ceil(block_bytes) as u32;
        let is_same = end == file.file.length.min(start + span_bytes)
            && changed.range(indexes).next().is_none();
        let chaining_value = match known.get(spans.len()).filter(|_| is_same) {
            Some(value) => *value,
            None => tree_of(set, file, start..end)?.into_subtree().ok_or_else(no_root)?,
        };
        whole.push(&BlockDigest { chaining_value, root_value: None });
        spans.push(chaining_value);
    }
    let digest = whole.finish().ok_or_else(no_root)?;
    let key = || SpansKey { digest: digest.to_bytes(), length, span_bytes };
    set.base().with_spans(&mut |remembered| remembered.put(key(), spans.clone()));
    Ok(digest)
}

/// Returns the tree of the blocks that hold the bytes `range` of `file`. It starts with a block.
fn tree_of(
    tables: &dyn Tables,
    file: &Write,
    range: Range<u64>,
) -> Result<FileTree, NamespaceError> {
    let block_bytes = file.file.block_bytes;
    let (mut tree, mut offset) = (FileTree::new(), range.start);
    blocks::scan(tables, file.id, (offset / block_bytes) as u32, &mut |index, block| {
        let is_next = u64::from(index) * block_bytes == offset;
        let due = (range.end - offset).min(block_bytes);
        let Some(content) = seen(&block).filter(|it| is_next && it.length == due) else {
            return BREAK;
        };
        tree.push(&content.digest(block.block_id)?);
        offset += due;
        if offset < range.end { CONTINUE } else { BREAK }
    })?;
    if offset == range.end {
        return Ok(tree);
    }
    Err(invalid("length", format!("the file needs another block at the offset {offset}")))
}
