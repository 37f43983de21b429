//! Feature levels, and the level that each change needs.
//!
//! All members of a namenode group must apply every log entry identically. So a release that adds a change, or alters
//! the effect of one, adds a [`Level`]. A leader proposes such a change only once the group's stored
//! `Membership::feature_level` has reached it. From level 12 on, each command also states the level whose rules
//! it follows, so that an older journal replays with its old effect.

use doldam_proto::account::is_plain_account;
use doldam_proto::wire::SetUser;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as ErasureChange;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::security_command::Change as SecurityChange;

use super::namespace::attributes::xattr::is_restricted;
use super::records::meta;
use super::tables::{StoreError, Tables};

/// What all members of a group support. The numbers are stored, and sent to other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Everything that a lone namenode could do before there were groups.
    First = 1,
    /// The changes of Hadoop clients.
    Hadoop = 2,
    /// Security records, and the rules for authenticated callers.
    Security = 3,
    /// The usage of each user, and the count of restricted directories.
    Census = 4,
    /// ACLs, safe mode and further changes of Hadoop clients.
    Acl = 5,
    /// The credential key, and the revocations of Hadoop clients' logins.
    Token = 6,
    /// Datanodes may [defer flushes](super::deferred_flush).
    Deferral = 7,
    /// S3 objects and multipart uploads.
    Object = 8,
    /// Erasure coding policies and stripes.
    Erasure = 9,
    /// Lease recovery covers the open files in snapshots, and records unheard datanodes.
    SnapshotRecovery = 10,
    /// Split stripes, manifests, and the host and rack rules of each stripe.
    SplitStripes = 11,
    /// The permissions of replacements and copies, held files, and the settings and upload indexes of buckets.
    /// Also salvaged stripes, the deletion of users, symbolic links, and times set by an owner who may not write.
    /// Also the names and hosts of datanodes.
    Applications = 12,
    /// The Kerberos settings, listed principals, proxy rules and stored tokens.
    Kerberos = 13,
    /// The modes of uploaded copies and their parents, and flushes that replace no file. Scaling down deletes the keys
    /// of the datanodes that it forgets, and the Kerberos settings outlast a denial.
    SafeDefaults = 14,
}

/// The number of the highest level that this release supports.
pub(crate) const FEATURE_LEVEL: u32 = Level::SafeDefaults as u32;

/// Returns whether the metadata is that of a lone namenode, or of a group that has reached `level`.
pub(crate) fn is_reached(tables: &dyn Tables, level: Level) -> Result<bool, StoreError> {
    Ok(meta::membership(tables)?.is_none_or(|group| group.feature_level >= level as u32))
}

/// A level, and the name of the feature that needs it for the error message.
type Requirement = (Level, &'static str);

const NONE: Requirement = (Level::First, "");
const HADOOP: Requirement = (Level::Hadoop, "Hadoop clients");
const HADOOP_TRASH: Requirement = (Level::Acl, "Hadoop's trash");
const SECURITY: Requirement = (Level::Security, "security");
const FORGETTING: Requirement = (Level::Applications, "forgetting gateways");
const NODE_NAMES: Requirement = (Level::Applications, "the names and hosts of datanodes");
const S3: Requirement = (Level::Object, "S3");
const SNAPSHOT_RECOVERY: Requirement = (Level::SnapshotRecovery, "lease recovery in snapshots");

/// Returns the level that a group must have reached to apply `change`. It names every variant, also of nested changes,
/// so that a new one does not compile without a level.
pub(crate) fn required_level(change: &Change) -> Requirement {
    let attribute =
        |name| when(is_restricted(name), (Level::Acl, "attributes outside the user namespace"));
    match change {
        Change::Mkdir(_)
        | Change::AllocateBlock(_)
        | Change::CommitBlocks(_)
        | Change::Abandon(_)
        | Change::ExpireLease(_)
        | Change::Rename(_)
        | Change::Delete(_)
        | Change::SetReplication(_)
        | Change::SetTimes(_)
        | Change::RecoverBlock(_)
        | Change::Flush(_)
        | Change::Append(_)
        | Change::BeginRecovery(_)
        | Change::FinishRecovery(_)
        | Change::AddReplica(_)
        | Change::RemoveReplica(_)
        | Change::MarkBadReplica(_)
        | Change::ForgetRequests(_)
        | Change::Format(_)
        | Change::NoteReads(_)
        | Change::CountTotals(_)
        | Change::CreateSnapshot(_)
        | Change::DeleteSnapshot(_)
        | Change::Trash(_)
        | Change::Concat(_)
        | Change::SkipBlocks(_)
        | Change::DiscardUnknown(_) => NONE,
        Change::RegisterNode(it) => when(!it.name.is_empty() || !it.host.is_empty(), NODE_NAMES),
        Change::SetNodeMode(command) if command.deletes_key => {
            (Level::SafeDefaults, "forgetting the datanodes of a scaled set")
        }
        Change::SetNodeMode(command) => when(command.scaled_down, NODE_NAMES),
        Change::CreateWhole(_) => (Level::Applications, "writes in one call"),
        Change::Entry(_) => (Level::Applications, "symbolic links and writable mounts"),
        Change::Create(command) => when(command.object.is_some(), S3),
        Change::Complete(command) => when(command.object.is_some(), S3),
        Change::CollectGarbage(command) => {
            when(command.holds.is_some(), (Level::Applications, "held files"))
        }
        Change::SetAttributes(command) => of_accounts([&command.owner, &command.group]),
        Change::SetXattr(command) => attribute(&command.name),
        Change::RemoveXattr(command) => attribute(&command.name),
        Change::SetPolicy(command) => {
            when(command.counts_itself, (Level::Acl, "a name quota of 1"))
        }
        Change::ExpireTrash(command) => when(command.of_hadoop, HADOOP_TRASH),
        Change::Hadoop(command) => command.change.as_ref().map_or(NONE, of_hadoop).max(HADOOP),
        Change::Security(command) => {
            command.change.as_ref().map_or(NONE, of_security).max(SECURITY)
        }
        Change::IndexCrowded(_) => (Level::Applications, "the index of crowded blocks"),
        Change::Census(_) => (Level::Census, "user quotas"),
        Change::SetUserQuota(command) => {
            of_accounts([&command.user]).max((Level::Census, "user quotas"))
        }
        Change::ChangeAcl(_) => (Level::Acl, "ACLs"),
        Change::SetAutoBalance(_) => (Level::Applications, "automatic balancing"),
        Change::SetSafeMode(_) => (Level::Acl, "safe mode"),
        Change::CatchUp(command) if command.unheard.is_empty() => {
            (Level::Deferral, "deferred flushes")
        }
        Change::CatchUp(_) | Change::AdoptOpenBlocks(_) => SNAPSHOT_RECOVERY,
        Change::Object(command) => of_objects(command.change.as_ref()),
        Change::Erasure(command) => of_erasure(command.change.as_ref()),
    }
}

fn when(is_needed: bool, requirement: Requirement) -> Requirement {
    if is_needed { requirement } else { NONE }
}

fn of_accounts<'a>(names: impl IntoIterator<Item = &'a String>) -> Requirement {
    let are_plain = names.into_iter().all(|name| is_plain_account(name));
    when(!are_plain, (Level::Acl, "names with spaces or characters outside ASCII"))
}

fn of_hadoop(change: &HadoopChange) -> Requirement {
    match change {
        HadoopChange::Common(common) => common.change.as_ref().map_or(NONE, required_level),
        HadoopChange::Create(_)
        | HadoopChange::Mkdirs(_)
        | HadoopChange::MoveInto(_)
        | HadoopChange::SetTimes(_)
        | HadoopChange::RenameSnapshot(_)
        | HadoopChange::AddBlock(_)
        | HadoopChange::AbandonBlock(_)
        | HadoopChange::RenewGeneration(_)
        | HadoopChange::ResumeBlock(_)
        | HadoopChange::Complete(_)
        | HadoopChange::Append(_)
        | HadoopChange::Remember(_)
        | HadoopChange::CreateSnapshot(_) => HADOOP,
        HadoopChange::GrowBlock(_) => (Level::Acl, "blocks beyond the block size"),
        HadoopChange::MkdirsInTrash(_) | HadoopChange::MoveToTrash(_) => HADOOP_TRASH,
        HadoopChange::AllowSnapshot(_) => (Level::Acl, "snapshottable directories"),
    }
}

fn of_security(change: &SecurityChange) -> Requirement {
    fn names(user: &SetUser) -> impl Iterator<Item = &String> {
        user.add_groups.iter().chain(&user.remove_groups).chain([&user.name])
    }
    match change {
        SecurityChange::Enable(command) => of_accounts(command.users.iter().flat_map(names)),
        SecurityChange::SetUser(user) => of_accounts(names(user)),
        SecurityChange::AddKey(key) => of_accounts([&key.user]),
        SecurityChange::ReplaceSecrets(secrets) => {
            when(secrets.credential_key.is_some(), (Level::Token, "tokens"))
        }
        SecurityChange::DeleteUser(_) | SecurityChange::ReleaseUserName(_) => {
            (Level::Applications, "deleting users")
        }
        SecurityChange::SetSession(_) => (Level::Applications, "shared sessions"),
        SecurityChange::UpdateServer(server) => {
            when(server.report.as_ref().is_some_and(|it| it.reenrolls), FORGETTING)
        }
        SecurityChange::ForgetGateway(_) => FORGETTING,
        SecurityChange::Kerberos(_) => (Level::Kerberos, "Kerberos and proxy users"),
        SecurityChange::Require(_)
        | SecurityChange::RevokeKey(_)
        | SecurityChange::AddJoinToken(_)
        | SecurityChange::RevokeJoinTokens(_)
        | SecurityChange::Enroll(_)
        | SecurityChange::RevokeServer(_) => SECURITY,
    }
}

const fn of_objects(change: Option<&ObjectChange>) -> Requirement {
    match change {
        None
        | Some(
            ObjectChange::PutMarker(_)
            | ObjectChange::Delete(_)
            | ObjectChange::DeleteBucket(_)
            | ObjectChange::CreateUpload(_)
            | ObjectChange::CreatePart(_)
            | ObjectChange::AbortUpload(_)
            | ObjectChange::ExpireUploads(_),
        ) => S3,
        Some(
            ObjectChange::SetAcl(_) | ObjectChange::Configure(_) | ObjectChange::ExpireFile(_),
        ) => (Level::Applications, "S3"),
    }
}

const fn of_erasure(change: Option<&ErasureChange>) -> Requirement {
    const SPLIT_STRIPES: Requirement = (Level::SplitStripes, "split stripes");
    match change {
        Some(ErasureChange::Begin(begin)) if begin.has_manifest => SPLIT_STRIPES,
        Some(
            ErasureChange::Upgrade(_)
            | ErasureChange::Rescue(_)
            | ErasureChange::SetRules(_)
            | ErasureChange::Adopt(_),
        ) => SPLIT_STRIPES,
        Some(ErasureChange::UpdateBacklog(_)) => (Level::Applications, "the conversion backlog"),
        Some(ErasureChange::Salvage(_)) => (Level::Applications, "salvaging stripes"),
        None
        | Some(
            ErasureChange::SetPolicy(_)
            | ErasureChange::EndUnset(_)
            | ErasureChange::Begin(_)
            | ErasureChange::Commit(_)
            | ErasureChange::Seal(_)
            | ErasureChange::Dissolve(_)
            | ErasureChange::Release(_),
        ) => (Level::Erasure, "erasure coding"),
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::{self, Command, HadoopCommand};

    use super::*;

    fn level(change: Change) -> u32 {
        required_level(&change).0 as u32
    }

    fn through_hadoop(change: Change) -> Change {
        let common = Box::new(Command { change: Some(change), ..Command::default() });
        let change = Some(HadoopChange::Common(common));
        Change::Hadoop(Box::new(HadoopCommand { change, ..HadoopCommand::default() }))
    }

    #[test]
    fn a_nested_change_needs_the_higher_of_both_levels() {
        let mkdir = || Change::Mkdir(wire::MkdirCommand::default());
        let acl = || Change::ChangeAcl(wire::ChangeAclCommand::default());
        assert_eq!(
            [mkdir(), through_hadoop(mkdir()), acl(), through_hadoop(acl())].map(level),
            [1, 2, 5, 5]
        );
    }

    #[test]
    fn a_later_field_raises_the_level_of_its_change() {
        let quota = |user: &str| {
            Change::SetUserQuota(wire::SetUserQuotaCommand {
                user: user.to_owned(),
                ..Default::default()
            })
        };
        assert_eq!([quota("ann"), quota("ann lee")].map(level), [4, 5]);
        let register = |host: &str| {
            Change::RegisterNode(wire::RegisterNodeCommand {
                host: host.to_owned(),
                ..Default::default()
            })
        };
        assert_eq!([register(""), register("m1")].map(level), [1, 12]);
        let catch_up =
            |unheard| Change::CatchUp(wire::CatchUpCommand { unheard, ..Default::default() });
        assert_eq!([catch_up(vec![]), catch_up(vec![1])].map(level), [7, 10]);
    }
}
