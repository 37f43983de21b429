//! Validated forms of compose requests, which build a new block from parts of existing blocks.

use super::BadMessage;
use super::block_stream::block_id;
use crate::block::{BlockBytes, LocatedBlock};
use crate::id::{BlockId, Generation};
use crate::limits::BLOCK_PIECES_MAX;
use crate::wire;

/// A request to build a new block on this datanode from parts of existing blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposeBlock {
    /// The new block's id.
    pub id: BlockId,
    /// The new block's generation stamp.
    pub generation: Generation,
    /// The new block's byte offset in its file, a multiple of the block size.
    pub file_offset: u64,
    /// The file's block size, which limits the new block's length.
    pub block_bytes: BlockBytes,
    /// Whether the block must be synced to disk before it is acknowledged.
    pub sync: bool,
    /// The source ranges that make up the block.
    pub pieces: BlockPieces,
}

/// One batch of the source ranges from which a new block is built, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockPieces {
    /// The source ranges. Never empty.
    pub pieces: Vec<BlockPiece>,
    /// Whether more ranges follow in another message.
    pub more: bool,
}

/// A byte range of an existing block, to be copied into a composed block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockPiece {
    /// The source block, with its hash and replica locations.
    pub source: LocatedBlock,
    /// The offset of the range within the source block.
    pub start: u64,
    /// The length of the range in bytes, never 0.
    pub length: u64,
}

impl BlockPiece {
    /// Returns the piece that covers all of `source`.
    pub fn whole(source: LocatedBlock) -> Self {
        let length = source.length;
        Self { source, start: 0, length }
    }
}

/// Checks that a block of a file with this block size can start at `file_offset`.
pub(super) fn place_of_block(file_offset: u64, block_bytes: u64) -> Result<BlockBytes, BadMessage> {
    let Some(checked) = BlockBytes::new(block_bytes) else {
        return Err(BadMessage::new("block_bytes", format!("{block_bytes}")));
    };
    if !file_offset.is_multiple_of(block_bytes) || file_offset.checked_add(block_bytes).is_none() {
        return Err(BadMessage::new("file_offset", "not a multiple of the block size"));
    }
    Ok(checked)
}

impl TryFrom<wire::ComposeBlock> for ComposeBlock {
    type Error = BadMessage;

    fn try_from(compose: wire::ComposeBlock) -> Result<Self, BadMessage> {
        let block_bytes = place_of_block(compose.file_offset, compose.block_bytes)?;
        let none = || BadMessage::new("pieces", "an empty block");
        Ok(Self {
            id: block_id(compose.block_id)?,
            generation: Generation(compose.generation),
            file_offset: compose.file_offset,
            block_bytes,
            sync: compose.sync,
            pieces: compose.pieces.ok_or_else(none)?.try_into()?,
        })
    }
}

impl TryFrom<wire::BlockPieces> for BlockPieces {
    type Error = BadMessage;

    fn try_from(pieces: wire::BlockPieces) -> Result<Self, BadMessage> {
        let count = pieces.pieces.len();
        if !(1..=BLOCK_PIECES_MAX).contains(&count) {
            return Err(BadMessage::new(
                "pieces",
                format!("{count} is not between 1 and {BLOCK_PIECES_MAX}"),
            ));
        }
        let checked = pieces.pieces.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        Ok(Self { pieces: checked?, more: pieces.more })
    }
}

impl TryFrom<wire::BlockPiece> for BlockPiece {
    type Error = BadMessage;

    fn try_from(piece: wire::BlockPiece) -> Result<Self, BadMessage> {
        let none = || BadMessage::new("piece.source", "an empty piece");
        let source: LocatedBlock = piece.source.ok_or_else(none)?.try_into()?;
        block_id(source.id.0)?;
        let end = piece.start.checked_add(piece.length);
        if piece.length == 0 || end.is_none_or(|end| end > source.length) {
            return Err(BadMessage::new("piece.length", "the range is outside its block"));
        }
        Ok(Self { source, start: piece.start, length: piece.length })
    }
}

impl From<ComposeBlock> for wire::ComposeBlock {
    fn from(compose: ComposeBlock) -> Self {
        Self {
            block_id: compose.id.0,
            generation: compose.generation.0,
            file_offset: compose.file_offset,
            block_bytes: compose.block_bytes.get(),
            sync: compose.sync,
            pieces: Some(compose.pieces.into()),
        }
    }
}

impl From<BlockPieces> for wire::BlockPieces {
    fn from(pieces: BlockPieces) -> Self {
        Self { pieces: pieces.pieces.into_iter().map(Into::into).collect(), more: pieces.more }
    }
}

impl From<BlockPiece> for wire::BlockPiece {
    fn from(piece: BlockPiece) -> Self {
        Self { source: Some(piece.source.into()), start: piece.start, length: piece.length }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::ChainingValue;

    fn compose() -> ComposeBlock {
        let source = LocatedBlock {
            id: BlockId(5),
            generation: Generation(2),
            index: 1,
            offset: 1 << 20,
            length: 100,
            chaining_value: ChainingValue([9; 32]),
            replicas: Vec::new(),
        };
        let pieces = vec![
            BlockPiece { source: source.clone(), start: 90, length: 10 },
            BlockPiece::whole(source),
        ];
        ComposeBlock {
            id: BlockId(7),
            generation: Generation(1),
            file_offset: 3 << 20,
            block_bytes: BlockBytes::new(1 << 20).unwrap(),
            sync: true,
            pieces: BlockPieces { pieces, more: true },
        }
    }

    #[test]
    fn a_compose_request_survives_the_wire() {
        assert_eq!(ComposeBlock::try_from(wire::ComposeBlock::from(compose())), Ok(compose()));
    }

    #[test]
    fn each_broken_rule_names_its_field() {
        let field = |wire: wire::ComposeBlock| ComposeBlock::try_from(wire).unwrap_err().field;
        let good = || wire::ComposeBlock::from(compose());
        assert_eq!(field(wire::ComposeBlock { block_id: 0, ..good() }), "block_id");
        assert_eq!(field(wire::ComposeBlock { block_bytes: 3, ..good() }), "block_bytes");
        assert_eq!(field(wire::ComposeBlock { file_offset: 1 << 19, ..good() }), "file_offset");
        assert_eq!(field(wire::ComposeBlock { pieces: None, ..good() }), "pieces");
        let piece = || wire::BlockPiece::from(compose().pieces.pieces[0].clone());
        let with = |pieces| {
            let pieces = wire::BlockPieces { pieces, more: false };
            wire::ComposeBlock { pieces: Some(pieces), ..good() }
        };
        assert_eq!(field(with(Vec::new())), "pieces");
        assert_eq!(field(with(vec![piece(); BLOCK_PIECES_MAX + 1])), "pieces");
        assert_eq!(field(with(vec![wire::BlockPiece { source: None, ..piece() }])), "piece.source");
        for (start, length) in [(0, 0), (0, 101), (100, 1), (u64::MAX, 1)] {
            let piece = wire::BlockPiece { start, length, ..piece() };
            assert_eq!(field(with(vec![piece])), "piece.length", "{start} {length}");
        }
    }
}
