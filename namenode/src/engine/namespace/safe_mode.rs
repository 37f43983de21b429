//! Safe mode: a read-only state that an administrator turns on, for example during a backup.
//!
//! As in HDFS, a writer can continue the block that it has open, but cannot add a block or close its file. Unlike in
//! HDFS, the namenode keeps repairing blocks and recovering the files of dead writers.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as ErasureChange;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Done, SetSafeModeCommand};

use super::transaction::Transaction;
use super::write::lease::find_write;
use super::{NamespaceError, hadoop};

pub(super) fn set(txn: &mut Transaction<'_>, command: SetSafeModeCommand) -> Kind {
    txn.counters.safe_mode = command.on;
    Kind::Done(Done {})
}

/// Rejects `change` if the cluster is in safe mode and the change is not allowed there.
pub(super) fn check(txn: &Transaction<'_>, change: &Change) -> Result<(), NamespaceError> {
    if !txn.counters.safe_mode {
        return Ok(());
    }
    #[expect(clippy::wildcard_enum_match_arm, reason = "a change that is not listed is refused")]
    let is_allowed = match hadoop::common(change) {
        // The first flush of a file would add it to its directory.
        Change::Flush(command) => find_write(&txn.set, InodeId(command.inode_id))?
            .is_none_or(|write| write.pending.visible),
        Change::Hadoop(command) => matches!(
            command.change,
            Some(
                HadoopChange::AbandonBlock(_)
                    | HadoopChange::RenewGeneration(_)
                    | HadoopChange::ResumeBlock(_)
                    | HadoopChange::GrowBlock(_)
                    | HadoopChange::Remember(_)
            )
        ),
        Change::Erasure(command) => {
            matches!(
                command.change,
                Some(
                    ErasureChange::Adopt(_) | ErasureChange::Rescue(_) | ErasureChange::Salvage(_)
                )
            )
        }
        Change::CommitBlocks(_)
        | Change::AgeHistory(_)
        | Change::RecoverBlock(_)
        | Change::Abandon(_)
        | Change::ExpireLease(_)
        | Change::BeginRecovery(_)
        | Change::FinishRecovery(_)
        | Change::CatchUp(_)
        | Change::RegisterNode(_)
        | Change::SetNodeMode(_)
        | Change::AddReplica(_)
        | Change::RemoveReplica(_)
        | Change::MarkBadReplica(_)
        | Change::CollectGarbage(_)
        | Change::ForgetRequests(_)
        | Change::NoteClock(_)
        | Change::NoteGeneration(_)
        | Change::NoteReads(_)
        | Change::CountTotals(_)
        | Change::Census(_)
        | Change::IndexCrowded(_)
        | Change::AdoptOpenBlocks(_)
        | Change::SkipBlocks(_)
        | Change::DiscardUnknown(_)
        | Change::Security(_)
        | Change::SetAutoBalance(_)
        | Change::SetLocks(_)
        | Change::SetSafeMode(_) => true,
        _ => false,
    };
    if is_allowed { Ok(()) } else { Err(FsError::safe_mode().into()) }
}
