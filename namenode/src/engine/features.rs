//! Determines which changes a group may apply only once all of its members have been upgraded.

use doldam_proto::account::is_plain_account;
use doldam_proto::wire::SetUser;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::security_command::Change as SecurityChange;

use super::namespace::attributes::xattr::is_restricted;

/// Names the feature for which `change` needs [`ACL_FEATURE_LEVEL`](super::membership::ACL_FEATURE_LEVEL), if any.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a change that is added later has a later level"
)]
pub(crate) fn of_acl_level(change: &Change) -> Option<&'static str> {
    let names =
        |are_plain: bool| (!are_plain).then_some("names with spaces or characters outside ASCII");
    let attributes = |name| is_restricted(name).then_some("attributes outside the user namespace");
    let is_plain = |user: &SetUser| {
        let mut all = user.add_groups.iter().chain(&user.remove_groups).chain([&user.name]);
        all.all(|name| is_plain_account(name))
    };
    match change {
        Change::ChangeAcl(_) => Some("ACLs"),
        Change::SetSafeMode(_) => Some("safe mode"),
        Change::ExpireTrash(command) if command.of_hadoop => Some("Hadoop's trash"),
        Change::SetPolicy(command) if command.counts_itself => Some("a name quota of 1"),
        Change::SetXattr(command) => attributes(&command.name),
        Change::RemoveXattr(command) => attributes(&command.name),
        Change::SetAttributes(it) => {
            names(is_plain_account(&it.owner) && is_plain_account(&it.group))
        }
        Change::SetUserQuota(command) => names(is_plain_account(&command.user)),
        Change::Security(command) => match command.change.as_ref()? {
            SecurityChange::Enable(command) => names(command.users.iter().all(is_plain)),
            SecurityChange::SetUser(user) => names(is_plain(user)),
            SecurityChange::AddKey(key) => names(is_plain_account(&key.user)),
            _ => None,
        },
        Change::Hadoop(command) => match command.change.as_ref()? {
            HadoopChange::Common(common) => of_acl_level(common.change.as_ref()?),
            HadoopChange::GrowBlock(_) => Some("blocks beyond the block size"),
            HadoopChange::MkdirsInTrash(_) | HadoopChange::MoveToTrash(_) => Some("Hadoop's trash"),
            HadoopChange::AllowSnapshot(_) => Some("snapshottable directories"),
            _ => None,
        },
        _ => None,
    }
}

/// Whether `change` needs [`OBJECT_FEATURE_LEVEL`](super::membership::OBJECT_FEATURE_LEVEL).
pub(crate) fn is_of_objects(change: &Change) -> bool {
    matches!(change, Change::Object(_))
        || matches!(change, Change::Create(create) if create.object.is_some())
        || matches!(change, Change::Complete(complete) if complete.object.is_some())
}
