//! Has a datanode make a replica of a committed block from another copy that it has of that block.

use doldam_proto::id::NodeId;
use doldam_proto::wire::{FinishOrder, order};

use crate::engine::cluster::Node;
use crate::engine::namespace::view::Block;
use crate::engine::repair::scheduler::Turn;

/// The copy that may have the bytes of the block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// An unfinished replica. A crash may have undone only the renames that finalized it.
    Unfinished,
    /// A replica with a newer generation stamp, which stays unchanged.
    Newer,
}

/// Commands a node to finalize a replica from `source`. If all bytes are present and correct, the node reports it.
///
/// Does nothing while the block is being written, because the writer or lease recovery may resume that very copy. The
/// node will report it again.
pub(super) fn finish(turn: &mut Turn<'_>, node: NodeId, block: &Block, source: Source) {
    if block.being_written || !turn.around.cluster.node(node).is_some_and(Node::has_stream) {
        return;
    }
    let kind = order::Kind::Finish(FinishOrder {
        block_id: block.id.0,
        generation: block.generation.0,
        file_offset: block.offset,
        length: block.length,
        chaining_value: block.chaining_value.to_bytes(),
        from_newer: source == Source::Newer,
    });
    let timeout = turn.scheduler.timeout_for(block.length);
    turn.scheduler.send(node, kind, timeout);
}
