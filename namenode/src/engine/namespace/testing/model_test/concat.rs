//! Concatenates two existing files: a separate write builds the new end of the target, and one command then joins them.

use doldam_proto::wire::ConcatCommand;
use doldam_proto::wire::command::Change;
use proptest::sample::Index;

use super::store::{CLIENT, replacing};
use super::{Expect, Nodes, Pair, compare};
use crate::engine::namespace::testing::model::Answer;
use crate::engine::namespace::testing::world::{BLOCK, allocate, commit};
use crate::engine::namespace::write::concat::tests::as_it_is;

impl Pair {
    pub(super) fn concat(&mut self, files: [Index; 2], length: u64) {
        let tree = self.model.tree().into_iter();
        let paths: Vec<_> = tree
            .filter(|(_, inode)| {
                self.model.files.get(inode).is_some_and(|it| it.target().is_none())
            })
            .collect();
        if paths.len() < 2 {
            return;
        }
        let [(target, inode), (source, _)] = files.map(|file| file.get(&paths).clone());
        let index = (self.model.files[&inode].length / BLOCK) as u32;
        if target == source {
            return;
        }
        let before = self.writes.len();
        self.create(&target, replacing(Nodes::new()), Expect::Anything);
        let Some(&write) = self.writes.get(before) else { return };
        let found = self.world.request(CLIENT, allocate(write, index));
        let expected = self.model.limited(|model| model.allocate(CLIENT, write, index, 0));
        let allocated = expected.clone();
        compare(found, expected);
        let Ok(Answer::Allocated(block)) = allocated else { return };
        self.blocks.push(block);
        let start = u64::from(index) * BLOCK;
        let change = Change::Concat(ConcatCommand {
            inode_id: write,
            target: Some(as_it_is(&self.world, &target)),
            sources: vec![as_it_is(&self.world, &source)],
            length: start + length,
            commits: vec![commit(block, index, length, &[1, 2])],
        });
        let found = self.world.request(CLIENT, change);
        let nodes = Nodes::from([1, 2]);
        compare(
            found,
            self.model.limited(|model| model.concat(write, &target, &source, length, &nodes)),
        );
    }
}
