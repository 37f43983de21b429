//! Feature levels, and the level that each change needs.
//!
//! All members of a namenode group must apply every log entry identically. So a release that adds a change, or alters
//! the effect of one, adds a [`Level`]. A leader proposes such a change only once the group's stored
//! `Membership::feature_level` has reached it. Each command also states the [`Rules`] that it follows, so that a
//! journal always replays with its original effect.

use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::security_command::Change as SecurityChange;
use doldam_proto::wire::{EntryCommand, ObjectCommand, SecurityCommand, entry_command};

use super::records::meta;
use super::tables::{StoreError, Tables};

/// What all members of a group support. The numbers are stored, and sent to other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    /// The lowest level at which a group serves. Its leader [migrates](crate::migrate) a lower one first.
    Baseline = 13,
    /// The modes of uploaded copies and their parents, and flushes that replace no file. Scaling down deletes the keys
    /// of the datanodes that it forgets, and the Kerberos settings outlast a denial.
    SafeDefaults = 14,
}

/// The number of the highest level that this release supports.
pub(crate) const FEATURE_LEVEL: u32 = Level::SafeDefaults as u32;

/// The rules by which a command is applied. `Command::level` stores the number; 0 precedes all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The rules of [`Level::Baseline`]: the permissions of replacements and copies, the settings and upload indexes of
    /// buckets, and times set by an owner who may not write. Only a replayed command can precede them.
    Applications = 12,
    /// The rules of [`Level::SafeDefaults`].
    SafeDefaults = 14,
}

/// Whether a new directory counts its entries. It does not while a group replays a log from below feature level 5.
pub(crate) fn counts_entries(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(meta::membership(tables)?.is_none_or(|group| group.feature_level >= 5))
}

fn has_versions(command: &ObjectCommand) -> bool {
    let Some(ObjectChange::Configure(settings)) = &command.change else {
        return matches!(
            command.change,
            Some(ObjectChange::Versioning(_) | ObjectChange::Version(_))
        );
    };
    settings.lifecycle.iter().flat_map(|it| &it.rules).any(|rule| rule.noncurrent_after_ms != 0)
}

/// Returns the level that a group must have reached to apply `change`, and the name of the feature that needs it. It
/// names every variant, so that a new one does not compile without a level.
#[expect(clippy::too_many_lines, reason = "one line for each command")]
pub(crate) fn required_level(change: &Change) -> (Level, &'static str) {
    match change {
        Change::Object(command) if has_versions(command) => (Level::SafeDefaults, "S3 versioning"),
        Change::SetNodeMode(command) if command.deletes_key => {
            (Level::SafeDefaults, "forgetting the datanodes of a scaled set")
        }
        Change::Security(SecurityCommand { change: Some(SecurityChange::Disks(_)) }) => {
            (Level::SafeDefaults, "encryption at rest")
        }
        Change::Security(SecurityCommand { change: Some(SecurityChange::Enroll(command)) })
            if command.replaces =>
        {
            (Level::SafeDefaults, "replacing the key of a locked datanode")
        }
        Change::NoteClock(_) => (Level::SafeDefaults, "the history of the wall clock"),
        Change::AgeHistory(_)
        | Change::History(_)
        | Change::Entry(EntryCommand { change: Some(entry_command::Change::Restore(_)), .. }) => {
            (Level::SafeDefaults, "history")
        }
        Change::Snapshot(_) => (Level::SafeDefaults, "schedules and locks of snapshots"),
        Change::BeginPatch(_) => (Level::SafeDefaults, "random writes"),
        Change::SetLocks(_) => (Level::SafeDefaults, "locks on files"),
        Change::NoteGeneration(_) => {
            (Level::SafeDefaults, "skipping generation stamps after a restore")
        }
        Change::Entry(EntryCommand { change: Some(entry_command::Change::Relink(_)), .. }) => {
            (Level::SafeDefaults, "writing to the target of a mirror")
        }
        Change::Abandon(_)
        | Change::AddReplica(_)
        | Change::AdoptOpenBlocks(_)
        | Change::AllocateBlock(_)
        | Change::Append(_)
        | Change::BeginRecovery(_)
        | Change::CatchUp(_)
        | Change::Census(_)
        | Change::ChangeAcl(_)
        | Change::CollectGarbage(_)
        | Change::CommitBlocks(_)
        | Change::Complete(_)
        | Change::Concat(_)
        | Change::CountTotals(_)
        | Change::Create(_)
        | Change::CreateSnapshot(_)
        | Change::CreateWhole(_)
        | Change::Delete(_)
        | Change::DeleteSnapshot(_)
        | Change::DiscardUnknown(_)
        | Change::Entry(_)
        | Change::Erasure(_)
        | Change::ExpireLease(_)
        | Change::ExpireTrash(_)
        | Change::FinishRecovery(_)
        | Change::Flush(_)
        | Change::ForgetRequests(_)
        | Change::Format(_)
        | Change::Hadoop(_)
        | Change::IndexCrowded(_)
        | Change::MarkBadReplica(_)
        | Change::Mkdir(_)
        | Change::NoteReads(_)
        | Change::Object(_)
        | Change::RecoverBlock(_)
        | Change::RegisterNode(_)
        | Change::RemoveReplica(_)
        | Change::RemoveXattr(_)
        | Change::Rename(_)
        | Change::Security(_)
        | Change::SetAttributes(_)
        | Change::SetAutoBalance(_)
        | Change::SetNodeMode(_)
        | Change::SetPolicy(_)
        | Change::SetReplication(_)
        | Change::SetSafeMode(_)
        | Change::SetTimes(_)
        | Change::SetUserQuota(_)
        | Change::SetXattr(_)
        | Change::SkipBlocks(_)
        | Change::Trash(_) => (Level::Baseline, ""),
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::SetNodeModeCommand;

    use super::*;

    #[test]
    fn a_later_field_raises_the_level_of_its_change() {
        let level = |deletes_key| {
            let command = SetNodeModeCommand { deletes_key, ..Default::default() };
            required_level(&Change::SetNodeMode(command)).0
        };
        assert_eq!([false, true].map(level), [Level::Baseline, Level::SafeDefaults]);
    }
}
