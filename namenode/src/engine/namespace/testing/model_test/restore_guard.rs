//! Models a confirmed restore from an older copy: ids continue beyond those that datanodes have reported.

use doldam_proto::wire::command::Change;
use doldam_proto::wire::{DiscardUnknownCommand, SkipBlocksCommand};

use super::{Pair, view};

impl Pair {
    pub(super) fn skip_blocks(&mut self, beyond: u64) {
        let first_block = view::next_block(&self.world.tables).unwrap().0;
        let last_block = first_block + beyond;
        self.world.own(Change::SkipBlocks(SkipBlocksCommand { first_block, last_block })).unwrap();
        self.world.own(Change::DiscardUnknown(DiscardUnknownCommand {})).unwrap();
        let next = view::next_block(&self.world.tables).unwrap().0;
        assert!(next > last_block);
        self.model.skip_ids(next);
    }
}
