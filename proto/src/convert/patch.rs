//! Validated forms of patch requests, which build a new block from an old one and the bytes that have changed.

use std::ops::Range;

use bytes::Bytes;

use super::BadMessage;
use super::block_stream::block_id;
use super::compose::{BlockPiece, place_of_block};
use crate::block::BlockBytes;
use crate::id::{BlockId, Generation};
use crate::limits::{FRAME_PAYLOAD_BYTES, PATCH_RANGES_MAX};
use crate::wire;

/// A request to build a changed block. Batches of [`PatchRanges`] follow. All other bytes after `base` are zeros.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchBlock {
    /// The new block's id.
    pub id: BlockId,
    /// The new block's generation stamp.
    pub generation: Generation,
    /// The byte offset of both blocks in their file, a multiple of the block size.
    pub file_offset: u64,
    /// The file's block size.
    pub block_bytes: BlockBytes,
    /// The new block's length, never 0.
    pub length: u64,
    /// The start of the old block, as far as the new one keeps it.
    pub base: Option<BlockPiece>,
    /// The size of the groups that the ranges touch. Only the form of the replica depends on it.
    pub changed_bytes: u64,
    /// Whether the datanode must verify and copy all of `base`.
    pub must_copy: bool,
}

/// One batch of the changed bytes of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchRanges {
    /// Offsets in the block, in ascending order. The bytes of these ranges follow the message.
    pub ranges: Vec<Range<u64>>,
    /// Whether another batch follows.
    pub more: bool,
    hash: Bytes,
}

impl PatchRanges {
    /// Describes `bytes`, which are those of all `ranges`.
    pub fn new(ranges: Vec<Range<u64>>, bytes: &[u8], more: bool) -> Self {
        let mut batch = Self { ranges, more, hash: Bytes::new() };
        batch.hash = Bytes::copy_from_slice(batch.hash_with(bytes).as_bytes());
        batch
    }

    /// Returns the number of bytes that follow the message.
    pub fn byte_count(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    /// Returns whether the message and its `bytes` are what their sender hashed.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        self.hash == self.hash_with(bytes).as_slice()
    }

    fn hash_with(&self, bytes: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(bytes);
        for range in &self.ranges {
            hasher.update(&range.start.to_le_bytes()).update(&range.end.to_le_bytes());
        }
        hasher.update(&[u8::from(self.more)]).finalize()
    }
}

impl TryFrom<wire::PatchBlock> for PatchBlock {
    type Error = BadMessage;

    fn try_from(patch: wire::PatchBlock) -> Result<Self, BadMessage> {
        let wire::PatchBlock { file_offset, length, changed_bytes, must_copy, .. } = patch;
        let block_bytes = place_of_block(file_offset, patch.block_bytes)?;
        if !(1..=block_bytes.get()).contains(&length) {
            return Err(BadMessage::new("length", format!("{length} does not fit the block size")));
        }
        let base = patch.base.map(BlockPiece::try_from).transpose()?;
        let is_start = |base: &BlockPiece| {
            base.start == 0 && base.length <= length && base.source.offset == file_offset
        };
        if !base.as_ref().is_none_or(is_start) {
            return Err(BadMessage::new("base", "not the start of a block at the same offset"));
        }
        Ok(Self {
            id: block_id(patch.block_id)?,
            generation: Generation(patch.generation),
            file_offset,
            block_bytes,
            length,
            base,
            changed_bytes: changed_bytes.min(length),
            must_copy,
        })
    }
}

impl From<PatchBlock> for wire::PatchBlock {
    fn from(patch: PatchBlock) -> Self {
        Self {
            block_id: patch.id.0,
            generation: patch.generation.0,
            file_offset: patch.file_offset,
            block_bytes: patch.block_bytes.get(),
            length: patch.length,
            base: patch.base.map(Into::into),
            changed_bytes: patch.changed_bytes,
            must_copy: patch.must_copy,
        }
    }
}

impl TryFrom<wire::PatchRanges> for PatchRanges {
    type Error = BadMessage;

    fn try_from(batch: wire::PatchRanges) -> Result<Self, BadMessage> {
        let wire::PatchRanges { offsets, lengths, hash, more } = batch;
        if offsets.len() != lengths.len() || offsets.len() > PATCH_RANGES_MAX {
            let why = format!("must be at most {PATCH_RANGES_MAX}, each with a length");
            return Err(BadMessage::new("offsets", why));
        }
        let range = |(offset, length)| u64::from(offset)..u64::from(offset) + u64::from(length);
        let ranges = offsets.into_iter().zip(lengths).map(range).collect();
        let batch = Self { ranges, more, hash };
        if batch.byte_count() > FRAME_PAYLOAD_BYTES as u64 || (more && batch.byte_count() == 0) {
            let why = format!("must add up to between 1 and {FRAME_PAYLOAD_BYTES} bytes");
            return Err(BadMessage::new("lengths", why));
        }
        Ok(batch)
    }
}

impl From<PatchRanges> for wire::PatchRanges {
    fn from(batch: PatchRanges) -> Self {
        let ranges = batch.ranges.iter();
        let (offsets, lengths) =
            ranges.map(|range| (range.start as u32, (range.end - range.start) as u32)).unzip();
        Self { offsets, lengths, hash: batch.hash, more: batch.more }
    }
}
