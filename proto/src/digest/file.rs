//! Merges block hashes into the file's digest, which equals the output of `b3sum`.

use super::block::{BlockDigest, left_leaves, merge, merge_root, subtree_value};
use super::{ChainingValue, FileDigest};

/// Computes a file's digest from its block hashes.
///
/// `first` is the digest of block 0, or `None` for an empty file, and `rest` holds the later blocks' hashes in order.
/// All blocks but the last must be full and of a power-of-two size, which the namenode checks at commit. Returns `None`
/// if the file has only one block and that block has no `root_value`.
pub fn file_digest(first: Option<&BlockDigest>, rest: &[ChainingValue]) -> Option<FileDigest> {
    let Some(first) = first else { return Some(FileDigest::empty()) };
    if rest.is_empty() {
        return first.root_value;
    }
    let mut blocks = Vec::with_capacity(rest.len() + 1);
    blocks.push(first.chaining_value);
    blocks.extend_from_slice(rest);
    let (left, right) = blocks.split_at(left_leaves(blocks.len()));
    Some(merge_root(&subtree_value(left)?, &subtree_value(right)?))
}

/// Computes a file's digest block by block. Unlike [`file_digest`], it does not need all block hashes in memory.
///
/// It keeps one hash for each full subtree (a Merkle mountain range). Two adjacent subtrees of equal size are merged
/// only when the next block shows that they are not the whole file, because the root is merged with a different flag.
#[derive(Debug, Clone, Default)]
pub struct FileTree {
    root_of_first: Option<FileDigest>,
    subtrees: Vec<ChainingValue>,
    blocks: u64,
}

impl FileTree {
    /// Creates the tree of an empty file.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends the next block. All blocks but the last must be full and of the same power-of-two size.
    pub fn push(&mut self, block: &BlockDigest) {
        if self.blocks == 0 {
            self.root_of_first = block.root_value;
        }
        while self.subtrees.len() > self.blocks.count_ones() as usize {
            self.merge_last_two();
        }
        self.subtrees.push(block.chaining_value);
        self.blocks += 1;
    }

    /// Returns the file's digest, or `None` if the file has only one block and that block has no `root_value`.
    pub fn finish(mut self) -> Option<FileDigest> {
        match self.subtrees[..] {
            [] => Some(FileDigest::empty()),
            [_] => self.root_of_first,
            [_, _, ..] => {
                while self.subtrees.len() > 2 {
                    self.merge_last_two();
                }
                Some(merge_root(self.subtrees.first()?, self.subtrees.last()?))
            }
        }
    }

    /// Returns the hash of the blocks as a subtree of a longer file, unless there are none.
    pub fn into_subtree(mut self) -> Option<ChainingValue> {
        while self.subtrees.len() > 1 {
            self.merge_last_two();
        }
        self.subtrees.pop()
    }

    fn merge_last_two(&mut self) {
        if let Some(right) = self.subtrees.pop()
            && let Some(left) = self.subtrees.pop()
        {
            self.subtrees.push(merge(&left, &right));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_incremental_digest_equals_the_digest_of_all_blocks() {
        let value = |index: u8| ChainingValue([index; 32]);
        for count in 0..70 {
            let root_value = Some(FileDigest([255; 32]));
            let first = BlockDigest { chaining_value: value(0), root_value };
            let rest: Vec<ChainingValue> = (1..count).map(value).collect();
            let mut tree = FileTree::new();
            if count > 0 {
                tree.push(&first);
            }
            for chaining_value in &rest {
                tree.push(&BlockDigest { chaining_value: *chaining_value, root_value: None });
            }
            let expected = file_digest((count > 0).then_some(&first), &rest);
            assert_eq!(tree.finish(), expected, "{count} blocks");
        }
    }
}
