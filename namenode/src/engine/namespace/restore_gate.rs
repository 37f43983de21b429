//! The gate that holds back destructive automatic work until an administrator confirms a restore.
//!
//! Restored metadata has old rules, policies and trash, and another backup may still be restored instead. So until the
//! confirmation, [`RestoreGate`] closes the two ways in which the namenode destroys anything:
//!
//! - It refuses the changes that [`destroys`] lists, unless a client has requested them.
//! - It keeps the replicas that may be all that is left of a block in another backup, whoever has deleted that block.
//!   It also keeps the excess replicas of restored blocks.
//!
//! The gate is closed while a range of skipped block ids is kept ([`ReservedIdRanges`]), so it is replicated and
//! durable. It only refuses, and the journal has no refused commands, so a replay ignores it.

use doldam_proto::FsError;
use doldam_proto::id::BlockId;
use doldam_proto::wire::Command;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_runtime::planted::{Safeguard, is_off};

use super::NamespaceError;
use super::block_map::restore_guard::ReservedIdRanges;
use crate::engine::tables::{StoreError, Tables};

/// What reports and errors say about work that the gate holds back.
pub(crate) const HELD_BACK: &str =
    "the namenode was restored, and waits for a superuser to run `doldam admin confirm-restore`";

/// Whether a restore awaits its confirmation, and which blocks are older than that restore.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestoreGate {
    /// The first block id that was allocated after the restore; `None` if the gate is open.
    first_new_block: Option<BlockId>,
}

impl RestoreGate {
    pub(crate) fn of(tables: &dyn Tables) -> Result<Self, StoreError> {
        let last = ReservedIdRanges::of(tables)?.kept().last();
        Ok(Self { first_new_block: last.map(|range| BlockId(range.end)) })
    }

    pub(crate) fn is_closed(self) -> bool {
        self.first_new_block.is_some()
    }

    /// Whether a replica of `block` may be deleted only if another one with its generation stamp has replaced it.
    pub(crate) fn protects(self, block: BlockId) -> bool {
        self.first_new_block.is_some_and(|first| block < first)
    }
}

/// Refuses `command` if it is destructive automatic work, and the gate is closed.
pub(super) fn check(tables: &dyn Tables, command: &Command) -> Result<(), NamespaceError> {
    let is_held = command.request.is_none() && command.change.as_ref().is_some_and(destroys);
    if is_held && RestoreGate::of(tables)?.is_closed() && !is_off(Safeguard::RefuseAfterRestore) {
        let path = "automatic work".to_owned();
        return Err(FsError::NotAllowed { path, why: HELD_BACK.to_owned(), cause: None }.into());
    }
    Ok(())
}

/// Whether a change without a request id can remove or replace a file, or the form in which a block is stored. It names
/// every variant, so that a new one does not compile without a decision.
fn destroys(change: &Change) -> bool {
    match change {
        Change::Erasure(command) => command.change.as_ref().is_some_and(step_destroys),
        Change::Append(_)
        | Change::BeginPatch(_)
        | Change::Complete(_)
        | Change::Concat(_)
        | Change::Create(_)
        | Change::CreateWhole(_)
        | Change::Delete(_)
        | Change::DeleteSnapshot(_)
        | Change::Entry(_)
        | Change::ExpireTrash(_)
        | Change::Flush(_)
        | Change::History(_)
        | Change::Object(_)
        | Change::RemoveXattr(_)
        | Change::Rename(_)
        | Change::SetReplication(_)
        | Change::Trash(_) => true,
        // A Hadoop client has requested it, but need not send a request id.
        Change::Hadoop(_)
        // It must advance the clock of history, and removes no rows while the gate is closed.
        | Change::AgeHistory(_)
        // These end writes or release blocks, whose replicas are protected. The leases from before the restore do not
        // expire.
        | Change::Abandon(_)
        | Change::AdoptOpenBlocks(_)
        | Change::BeginRecovery(_)
        | Change::CollectGarbage(_)
        | Change::ExpireLease(_)
        | Change::FinishRecovery(_)
        // Repair, which never removes the last replica.
        | Change::AddReplica(_)
        | Change::MarkBadReplica(_)
        | Change::RemoveReplica(_)
        // These remove no data.
        | Change::AllocateBlock(_)
        | Change::CatchUp(_)
        | Change::Census(_)
        | Change::ChangeAcl(_)
        | Change::CommitBlocks(_)
        | Change::CountTotals(_)
        | Change::CreateSnapshot(_)
        | Change::DiscardUnknown(_)
        | Change::ForgetRequests(_)
        | Change::Format(_)
        | Change::IndexCrowded(_)
        | Change::Mkdir(_)
        | Change::NoteClock(_)
        | Change::NoteGeneration(_)
        | Change::NoteReads(_)
        | Change::RecoverBlock(_)
        | Change::RegisterNode(_)
        | Change::Security(_)
        | Change::SetAttributes(_)
        | Change::SetAutoBalance(_)
        | Change::SetLocks(_)
        | Change::SetNodeMode(_)
        | Change::SetPolicy(_)
        | Change::SetSafeMode(_)
        | Change::SetTimes(_)
        | Change::SetUserQuota(_)
        | Change::SetXattr(_)
        | Change::SkipBlocks(_)
        | Change::Snapshot(_) => false,
    }
}

fn step_destroys(step: &Step) -> bool {
    match step {
        Step::Begin(_) | Step::Seal(_) => true,
        // A restore needs these to rebuild blocks. The replicas of the pieces and the parity are protected.
        Step::Adopt(_)
        | Step::Dissolve(_)
        | Step::Release(_)
        | Step::Rescue(_)
        | Step::Salvage(_)
        // These remove no data.
        | Step::Commit(_)
        | Step::EndUnset(_)
        | Step::SetPolicy(_)
        | Step::SetRules(_)
        | Step::UpdateBacklog(_)
        | Step::Upgrade(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::{
        BeginStripe, DeleteCommand, DiscardUnknownCommand, ErasureCommand, ExpireTrashCommand,
        ExpireUploads, ObjectCommand, SkipBlocksCommand, object_command,
    };

    use super::*;
    use crate::engine::namespace::apply_again;
    use crate::engine::namespace::testing::world::World;

    fn delete(path: &str) -> Change {
        Change::Delete(DeleteCommand { path: path.to_owned(), recursive: false })
    }

    fn restored() -> World {
        let mut world = World::new();
        world.write_file("/a", &[5]);
        world.write_file("/b", &[5]);
        world.own(Change::SkipBlocks(SkipBlocksCommand { first_block: 3, last_block: 3 })).unwrap();
        world
    }

    #[test]
    fn only_clients_destroy_anything_until_the_restore_is_confirmed() {
        let expire = object_command::Change::ExpireUploads(ExpireUploads::default());
        let automatic = [
            Change::ExpireTrash(ExpireTrashCommand::default()),
            Change::Object(Box::new(ObjectCommand { name: None, change: Some(expire) })),
            Change::Erasure(ErasureCommand { change: Some(Step::Begin(BeginStripe::default())) }),
            delete("/a"),
        ];
        let is_held = |world: &mut World, change: &Change| {
            let outcome = world.own(change.clone());
            matches!(outcome, Err(FsError::NotAllowed { why, .. }) if why == HELD_BACK)
        };
        let mut world = restored();
        for change in &automatic {
            assert!(is_held(&mut world, change), "{change:?}");
        }
        world.request(1, delete("/b")).unwrap();
        world.own(Change::DiscardUnknown(DiscardUnknownCommand {})).unwrap();
        for change in &automatic {
            assert!(!is_held(&mut world, change), "{change:?}");
        }
        assert!(!world.exists("/a") && !world.exists("/b"));
    }

    #[test]
    fn the_journal_of_a_release_without_the_gate_replays() {
        let command = Command { change: Some(delete("/a")), ..Command::default() };
        apply_again(&restored().tables, &command).unwrap().outcome.unwrap();
    }

    #[test]
    fn blocks_that_are_written_after_the_restore_are_not_protected() {
        let mut world = restored();
        let new = BlockId(world.create(1, "/new").block_id);
        let gate = RestoreGate::of(&world.tables).unwrap();
        assert!(gate.protects(BlockId(1)) && gate.protects(BlockId(3)) && !gate.protects(new));
    }
}
