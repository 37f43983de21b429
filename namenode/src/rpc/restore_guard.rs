//! Detects that the namenode was restored from an older copy, because datanodes report newer block ids.
//!
//! The state's response is in `engine/namespace/block_map/restore_guard.rs`.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{DiscardUnknownCommand, DiscardUnknownResponse, SkipBlocksCommand};
use tracing::{info, warn};

use super::Context;
use crate::engine::cluster::Session;
use crate::engine::namespace::view::{self, ReservedIdRanges};

/// No namenode gives such ids. Who has one all the same must not use up the others.
const IDS_MAX: u64 = 1 << 62;

impl Context {
    /// The datanode `node` is about to be registered, and has blocks up to `last_block`. If the state did not give it
    /// that block, new ones get other ids from now on: before the node can be given any.
    pub(super) async fn heed_newer_blocks(
        &self,
        node: NodeId,
        last_block: BlockId,
    ) -> Result<(), FsError> {
        if last_block.0 >= IDS_MAX {
            warn!(%node, %last_block, "a datanode has a block whose id no namenode issued");
            return Ok(());
        }
        let (next, known_to) = self
            .driver
            .read(|tables| {
                Ok((view::next_block(tables)?, ReservedIdRanges::of(tables)?.known_to()))
            })
            .await?;
        let was_here = self
            .cluster_state
            .cluster()
            .node(node)
            .is_some_and(|node| node.session() != Session(0));
        // Who was not here in this run has no block of this run.
        let first_newer = if was_here { next } else { self.first_block.max(known_to) };
        if last_block < first_newer {
            return Ok(());
        }
        let command =
            SkipBlocksCommand { first_block: self.first_block.0, last_block: last_block.0 };
        self.driver.propose(None, Change::SkipBlocks(command)).await?;
        warn!(
            %node, %last_block, %first_newer,
            "a datanode has blocks that are newer than the namespace, so this is an old copy of the namenode's \
             directory: new blocks get higher ids, and orphaned replicas are kept until `doldam admin discard-unknown`"
        );
        Ok(())
    }

    /// Replicas that are kept although the state does not know their blocks, as far as they were found.
    pub(super) async fn unknown_replicas(&self) -> Result<u64, FsError> {
        let keeps_any =
            self.driver.read(|tables| Ok(ReservedIdRanges::of(tables)?.keeps_any())).await?;
        Ok(if keeps_any { self.cluster_state.unknown_replicas() } else { 0 })
    }

    /// Gives them up: the comparison with each datanode then has them dropped.
    pub(super) async fn discard_unknown(&self) -> Result<DiscardUnknownResponse, FsError> {
        let replicas = self.unknown_replicas().await?;
        self.driver.propose(None, Change::DiscardUnknown(DiscardUnknownCommand {})).await?;
        info!(replicas, "an administrator discarded unknown replicas");
        Ok(DiscardUnknownResponse { replicas })
    }
}
