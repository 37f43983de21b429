//! Which replicas share their disk space with a server-side copy. Moving or converting them would free nothing.
//!
//! Only the datanodes know that. One that reports shared bytes lists such replicas on request, for a range of block
//! ids. The [`SharedLists`] keep a few of its responses for a short time, so no copy or deletion needs to update them.

use std::collections::VecDeque;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::limits::SHARED_LISTS_MAX;
use doldam_proto::wire::{ListShared, SharedBlocks, order};
use doldam_runtime::planted::{Safeguard, is_off};

use super::{Cluster, Uptime};

/// A list is dropped at the first heartbeat after this time.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// A [`Question`] is repeated if it has no response after this time.
pub const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// A datanode's latest lists of shared replicas, oldest first, each with the time when it arrived.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedLists(VecDeque<(Uptime, SharedBlocks)>);

impl SharedLists {
    pub(super) fn expire(&mut self, now: Uptime) {
        self.0.retain(|(arrived, _)| now < *arrived + KEPT_FOR);
    }
}

/// A replica about which its datanode must be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// The datanode to ask.
    pub node: NodeId,
    block: BlockId,
}

impl Question {
    /// Returns the datanode command that asks the question.
    pub fn command(self) -> order::Kind {
        order::Kind::ListShared(ListShared { first_block: self.block.0 })
    }
}

impl Cluster {
    /// Records a datanode's responses. The block ids of each must be sorted.
    pub fn note_shared(&mut self, now: Uptime, node: NodeId, lists: Vec<SharedBlocks>) {
        let Some(node) = self.nodes.get_mut(&node) else { return };
        let kept = &mut node.shared_lists.0;
        kept.extend(lists.into_iter().map(|list| (now, list)));
        kept.drain(..kept.len().saturating_sub(SHARED_LISTS_MAX));
    }

    /// Returns how many replicas of `block` on the live ones among `nodes` share their disk space.
    ///
    /// # Errors
    /// Returns the questions to ask first.
    pub fn shared_replicas(
        &self,
        block: BlockId,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Result<u64, Vec<Question>> {
        if is_off(Safeguard::LeaveShared) || is_off(Safeguard::RoomForClients) {
            return Ok(0);
        }
        let mut shared = 0;
        let mut questions = Vec::new();
        let holders = nodes.into_iter().filter_map(|id| self.nodes.get(&id));
        for holder in holders.filter(|node| node.load.shared > 0 && node.standing.is_live()) {
            let mut lists = holder.shared_lists.0.iter().rev().map(|(_, list)| list);
            match lists.find(|list| (list.first_block..list.end_block).contains(&block.0)) {
                Some(list) => shared += u64::from(list.block_ids.binary_search(&block.0).is_ok()),
                None => questions.push(Question { node: holder.identity.id, block }),
            }
        }
        if questions.is_empty() { Ok(shared) } else { Err(questions) }
    }
}
