//! Decides when a flush may be reported to the namenode.

use doldam_runtime::clock::Uptime;

use super::WritePipeline;
use super::block::Reached;
use super::messages::{Flush, WriteAction};

/// A flush that the application is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingFlush {
    pub(super) length: u64,
    pub(super) sync: bool,
}

impl WritePipeline {
    /// Returns the block index and the offset in that block at which the flush ends. The offset is 0 if the flush ends
    /// with the previous block.
    fn end_of(&self, wanted: PendingFlush) -> (u32, u64) {
        ((wanted.length / self.block_bytes) as u32, wanted.length % self.block_bytes)
    }

    /// Returns whether the pending flush ends exactly at the acknowledged length of block `index`. The block then needs
    /// a pipeline to confirm or sync those bytes, although it has no new ones to send.
    pub(super) fn flush_waits_for(&self, index: u32) -> bool {
        self.wanted
            .is_some_and(|wanted| self.end_of(wanted) == (index, self.acknowledged_of(index)))
    }

    fn acknowledged_of(&self, index: u32) -> u64 {
        self.blocks.get(&index).map_or(0, |block| block.acknowledged)
    }

    /// Returns the action for the pending flush, once all bytes up to its end are acknowledged.
    pub(super) fn poll_flush(&mut self, now: Uptime) -> Option<WriteAction> {
        let wanted = self.wanted?;
        // If the application has closed the file, no flush is needed: completing the file makes all of it visible.
        if self.request.is_some() || self.length.is_some() {
            return None;
        }
        let (index, part) = self.end_of(wanted);
        let before_done = self.blocks.keys().next().is_none_or(|first| *first >= index);
        if !before_done || self.next_index < index {
            return None;
        }
        let open = match part {
            0 => None,
            part => {
                let Reached { commit, synced } = self.blocks.get(&index)?.reached.as_ref()?;
                if commit.length != part || (wanted.sync && !synced) {
                    return None;
                }
                Some(commit.clone())
            }
        };
        let PendingFlush { length, sync } = wanted;
        let block = self.blocks.get_mut(&index).filter(|_| open.is_some());
        let ask_for_nodes = block.is_some_and(|block| block.renewal.take_due(now));
        self.request = Some(super::Request::Flush);
        self.commits_in_flight = std::mem::take(&mut self.commits);
        let commits = self.commits_in_flight.clone();
        Some(WriteAction::Flush(Flush { length, sync, commits, open, ask_for_nodes }))
    }

    /// Records that the namenode has applied the flush, and the block commits that were sent with it.
    pub(super) fn flushed(&mut self, length: u64, sync: bool, more_nodes: bool) {
        if self.request != Some(super::Request::Flush) {
            return;
        }
        self.request = None;
        self.commits_in_flight.clear();
        let (index, part) = self.end_of(PendingFlush { length, sync });
        if let Some(block) = self.blocks.get_mut(&index) {
            block.flushed(part);
            self.short = more_nodes.then_some(index);
        }
        if self.wanted.is_some_and(|wanted| wanted.length <= length && (sync || !wanted.sync)) {
            self.wanted = None;
        }
    }
}
