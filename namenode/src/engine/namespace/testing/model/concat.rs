//! Models concat.

use std::collections::BTreeSet;

use super::{Answer, Model, Refusable, names};
use crate::engine::namespace::testing::world::BLOCK;

impl Model {
    /// Moves the only block of `write`, with `length` bytes, into `target`. It replaces the target's blocks at the same
    /// and all later indexes. Then deletes `source`.
    pub(crate) fn concat(
        &mut self,
        write: u64,
        target: &str,
        source: &str,
        length: u64,
        nodes: &BTreeSet<u32>,
    ) -> Refusable {
        let Some((&index, &block)) = self.writes[&write].blocks.first_key_value() else {
            panic!("{write} has no block");
        };
        self.commit(self.writes[&write].client, write, block, length, nodes)?;
        self.writes.remove(&write);
        let inode = self.find(target, &names(target))?;
        if !self.snapshots.is_empty() && self.files[&inode].blocks.len() > index as usize {
            self.next_inode += 1; // Replaced blocks move to a new inode, in case a snapshot has them.
        }
        let file = self.files.entry(inode).and_modify(|file| {
            file.blocks.truncate(index as usize);
            file.blocks.push(block);
            file.length = u64::from(index) * BLOCK + length;
        });
        let file = file.or_insert_with(|| panic!("{target} is no file")).clone();
        self.delete(source, false)?;
        let wanted = file.replication as usize;
        let few = file.blocks.iter().filter(|block| self.blocks[block].good.len() < wanted);
        let under_replicated = few.count() as u32;
        Ok(Answer::Completed { path: target.to_owned(), length: file.length, under_replicated })
    }
}
