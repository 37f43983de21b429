//! Handles replicas whose generation stamp is newer than restored metadata.
//!
//! An append after the backup has replaced the replicas that the metadata lists. Their bytes are usually still the
//! start of the newer ones, from which each datanode can recreate its replica. The newer stamp is also recorded as
//! issued. Later writers then skip it, and its replicas become stale ones, which go once the restore is confirmed.

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::NodeId;
use doldam_proto::wire::NoteGenerationCommand;
use doldam_proto::wire::command::Change;

use super::finish::{Source, finish};
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view::{self, ReplicaVerdict, ReservedIdRanges};
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::scheduler::Turn;
use crate::engine::tables::StoreError;

/// Handles a replica that a block report has, and that its block does not list.
pub(super) fn found(
    turn: &mut Turn<'_>,
    node: NodeId,
    replica: &ReplicaId,
    verdict: ReplicaVerdict,
) -> Result<(), StoreError> {
    let tables = turn.around.tables;
    let is_unissued = verdict == ReplicaVerdict::Contradiction;
    if !is_unissued && !ReservedIdRanges::of(tables)?.is_ambiguous(replica) {
        return Ok(());
    }
    let block = view::block(tables, replica.block)?;
    let Some(block) = block.filter(|block| block.generation < replica.generation) else {
        return Ok(());
    };
    // Without the gate, nothing would keep the replica for a newer copy of the metadata.
    if is_unissued && RestoreGate::of(tables)?.protects(block.id) {
        let command =
            NoteGenerationCommand { block_id: block.id.0, generation: replica.generation.0 };
        turn.scheduler.propose(Change::NoteGeneration(command));
    }
    let is_needed = block.wanted as usize > Assessment::of(&block, turn.around.cluster).live.len();
    if is_needed && replica.length >= block.length && !block.good.contains(&node) {
        finish(turn, node, &block, Source::Newer);
    }
    Ok(())
}
