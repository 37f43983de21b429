//! Writes a whole file in one step. Random commands alone rarely produce non-empty files, especially in nested
//! directories.

use super::{Expect, Nodes, Pair, compare};
use crate::engine::namespace::testing::model::{NewFile, Others};
use crate::engine::namespace::testing::world::{commit, complete};

pub(super) const CLIENT: u8 = 1;
const LENGTH: u64 = 9;

/// Returns the parameters of a create that overwrites any existing file.
pub(super) fn replacing(targets: Nodes) -> NewFile {
    NewFile {
        client: CLIENT,
        replication: 2,
        overwrite: true,
        parents: true,
        others: Others::GiveItUp,
        expected: None,
        targets,
    }
}

impl Pair {
    pub(super) fn store(&mut self, path: &str) {
        let (before, nodes) = (self.writes.len(), Nodes::from([1, 2]));
        self.create(path, replacing(nodes.clone()), Expect::Anything);
        let Some(&write) = self.writes.get(before) else { return };
        let block = *self.blocks.last().unwrap();
        let commits = vec![commit(block, 0, LENGTH, &[1, 2])];
        let found = self.world.request(CLIENT, complete(write, LENGTH, commits));
        let expected = self.model.limited(|model| {
            model.commit(CLIENT, write, block, LENGTH, &nodes)?;
            model.complete(CLIENT, write, LENGTH)
        });
        compare(found, expected);
    }
}
