//! POSIX permission checks. They run before any other processing of a command or read.
//!
//! A call consists of [`Operation`]s on paths, and the table in [`rules`] lists what each one [`Need`]s. Superusers and
//! the namenode itself skip the checks. For other users, one inode is read for each directory on the path. Only missing
//! permissions are reported here, and other errors are left to the command's handler: a path that does not exist is
//! checked as far as it resolves.
//!
//! Unlike in POSIX, overwriting a file needs write permission on both the file and its directory, because a new inode
//! takes over the name.

mod entry;
mod expiry;
pub(super) mod moment;
mod needs;
pub mod rules;
mod tree;
pub(super) mod version;
pub(in crate::engine) mod visibility;

use doldam_proto::FsError;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::object::{ObjectPath, VersionPath};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::entry_command::Change as EntryChange;
use doldam_proto::wire::erasure_command::Change as ErasureChange;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::{
    BucketSettings, Caller, CopySource, CreateCommand, EntryCommand, InodeRecord, ObjectCommand,
    RenameCommand, SetAttributesCommand,
};
use doldam_runtime::planted::{Safeguard, is_off};

pub(crate) use self::entry::permissions_of;
use self::entry::{Entry, ResolvedPath};
use self::expiry::MovedTree;
use self::needs::{Target, quotas_need_superuser};
pub use self::rules::{Need, Operation, Protocol};
pub(crate) use self::tree::{TreeChecks, permission_changes};
use super::attributes::xattr;
use super::resolve::{AncestorPath, ascend, parse};
use super::tree::entry::{attributes_of, rename_of};
use super::write::lease::find_write;
use super::{NamespaceError, object, view};
use crate::engine::records::{children, inodes, locks};
use crate::engine::tables::{StoreError, Tables};

/// The caller who reads a public bucket of a secured cluster. No user's name has a colon.
pub(crate) const ANONYMOUS: &str = "s3:anonymous";

/// Checks that `caller` may perform `operation` on `path`, which may be in a snapshot.
///
/// # Errors
/// `AccessDenied`, or if the store fails. A path that does not exist is not an error.
pub fn check(
    tables: &dyn Tables,
    caller: &Caller,
    protocol: Protocol,
    operation: Operation,
    path: &FsPath,
) -> Result<(), NamespaceError> {
    if caller.superuser {
        return Ok(());
    }
    let target = Target {
        tables,
        caller,
        path,
        trees: None,
        way: ResolvedPath::follow_to_read(tables, caller, path)?,
    };
    operation.needs(protocol, caller.authenticated).try_for_each(|need| target.check(need))
}

/// Checks that `caller` may reach `path` and has each `wanted` access to it, for calls that ask about permissions.
///
/// # Errors
/// As [`check`].
pub fn check_access(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    wanted: &[Access],
) -> Result<(), NamespaceError> {
    if caller.superuser {
        return Ok(());
    }
    let entry = ResolvedPath::follow_to_read(tables, caller, path)?.entry;
    entry.map_or(Ok(()), |entry| entry.check_all(caller, wanted, || path.to_string()))
}

/// Checks that `caller` may list and enter the directory `id` at `path`, whose parent was checked before.
pub(super) fn check_walk(
    tables: &dyn Tables,
    caller: &Caller,
    id: InodeId,
    path: &str,
) -> Result<(), NamespaceError> {
    let Some(record) = inodes::get(tables, id)?.filter(|_| !caller.superuser) else {
        return Ok(());
    };
    let entry = moment::strictest(tables, caller, Entry { id, record: record.into() }, &|| {
        path.to_owned()
    })?;
    let way = ResolvedPath { above: None, depth: 0, entry: Some(entry), parent_exists: true };
    // Only the error needs the path, which a moved ancestor may have made too long.
    let target = Target {
        tables,
        caller,
        path: &parse(path).unwrap_or_else(|_| FsPath::root()),
        trees: None,
        way,
    };
    Operation::List
        .needs(Protocol::Hadoop, caller.authenticated)
        .try_for_each(|need| target.check(need))
}

/// Whether a check has passed. A failure of the store is no denial.
pub(super) fn is_granted(checked: Result<(), NamespaceError>) -> Result<bool, StoreError> {
    match checked {
        Ok(()) => Ok(true),
        Err(NamespaceError::Refused(_)) => Ok(false),
        Err(NamespaceError::Store(error)) => Err(error),
    }
}

/// Returns the path of the file `id`, if `caller` may read it and could also have found it by its name. Ids can be
/// guessed, unlike the names in a directory that may be searched but not listed.
///
/// # Errors
/// If the store fails.
pub(crate) fn find_by_id(
    tables: &dyn Tables,
    caller: &Caller,
    id: InodeId,
) -> Result<Option<FsPath>, StoreError> {
    let path = view::path_of(tables, id)?.and_then(|path| FsPath::parse(&path).ok());
    let Some(path) = path.filter(|path| VersionPath::of(path).is_none()) else { return Ok(None) };
    let record = inodes::require(tables, id)?;
    let mut unknown = std::iter::successors(path.parent(), FsPath::parent)
        .filter(|_| record.owner != caller.user);
    let may = |operation, path: &FsPath| check(tables, caller, Protocol::Native, operation, path);
    match may(Operation::Read, &path)
        .and_then(|()| unknown.try_for_each(|above| may(Operation::List, &above)))
    {
        Ok(()) => Ok(record.file.is_some().then_some(path)),
        Err(NamespaceError::Refused(_)) => Ok(None),
        Err(NamespaceError::Store(error)) => Err(error),
    }
}

/// Checks that `caller` may lock the file with the identity `id`: as its owner, or by reaching it and being able to
/// read or write it.
pub(crate) fn check_lock(
    tables: &dyn Tables,
    caller: &Caller,
    id: InodeId,
) -> Result<(), NamespaceError> {
    let record = inodes::get(tables, locks::bearer(tables, id)?)?;
    let Some(record) = record.filter(|it| it.owner != caller.user) else {
        return Ok(());
    };
    let is_open_to = |access| entry::allows(&record, caller, &[access]);
    // The file itself has no path if it is a noncurrent S3 version.
    let is_reached = match view::path_of(tables, InodeId(record.parent_id))? {
        Some(path) => is_granted(check_access(tables, caller, &parse(&path)?, &[Access::Enter]))?,
        None => true,
    };
    let may_open = is_reached && (is_open_to(Access::Read) || is_open_to(Access::Write));
    if caller.superuser || (may_open && caller.user != ANONYMOUS) {
        return Ok(());
    }
    let why = "can be locked only by a user who may read or write it".to_owned();
    Err(FsError::NotAllowed { path: super::locks::name_of(id), why, cause: None }.into())
}

/// Whether `caller` may list and enter the directory `record`.
pub(super) fn may_browse(record: &InodeRecord, caller: &Caller) -> bool {
    caller.superuser || entry::allows(record, caller, &[Access::Read, Access::Enter])
}

/// Whether `caller` may read the file `record`.
pub(super) fn may_read(caller: Option<&Caller>, record: &InodeRecord) -> bool {
    caller.is_none_or(|caller| caller.superuser || entry::allows(record, caller, &[Access::Read]))
}

/// Whether `caller` may remove the entry of `record`. Unlike the other checks, it also applies in a replay, so the
/// effect of a command may depend on it.
pub(super) fn may_unlink(
    tables: &dyn Tables,
    caller: Option<&Caller>,
    record: &InodeRecord,
) -> Result<bool, StoreError> {
    let Some(caller) = caller.filter(|caller| !caller.superuser) else { return Ok(true) };
    let parent = Entry::read(tables, InodeId(record.parent_id))?;
    let is_guarded =
        parent.is_sticky() && !parent.is_owned_by(caller) && record.owner != caller.user;
    Ok(entry::allows(&parent.record, caller, &[Access::Write]) && !is_guarded)
}

/// Checks the permissions for the changes of a caller who is not a superuser.
pub(super) struct ChangeCheck<'a> {
    pub(super) tables: &'a dyn Tables,
    pub(super) caller: &'a Caller,
    pub(super) protocol: Protocol,
    /// The client whose leases the change may use.
    pub(super) client: Option<ClientId>,
    /// Whether the fields for the [permissions of new files](super::write::permissions) have an effect, and owners may
    /// always set times.
    pub(super) has_access_rule: bool,
    pub(super) trees: Option<&'a TreeChecks>,
}

impl ChangeCheck<'_> {
    #[expect(clippy::too_many_lines, reason = "one line for each command")]
    pub(super) fn change(&self, change: &Change) -> Result<(), NamespaceError> {
        if self.caller.user == ANONYMOUS {
            return Err(entry::not_public("this change").into());
        }
        let add = |parents| if parents { Operation::AddWithParents } else { Operation::Add };
        let delete = |recursive| if recursive { Operation::DeleteTree } else { Operation::Delete };
        match change {
            Change::Mkdir(command) => self.operation(add(command.parents), &command.path),
            Change::Create(command) | Change::CreateWhole(command) => self.create(add(command.parents), command),
            Change::Object(command) => self.object(command),
            Change::Entry(command) => self.entry(command),
            Change::Rename(command) => self.rename(command),
            Change::Delete(command) => self.operation(delete(command.recursive), &command.path),
            Change::Trash(command) => self.operation(delete(command.recursive), &command.path),
            Change::Concat(command) => self.concat(command),
            Change::Append(command) => self.operation(Operation::Append, &command.path),
            Change::BeginPatch(command) => {
                self.operation(Operation::Append, &command.path)?;
                self.operation(Operation::Read, &command.path)
            }
            // Like an open file, a lock outlasts a change of the permissions.
            Change::SetLocks(command) if command.is_held => Ok(()),
            Change::SetLocks(command) => check_lock(self.tables, self.caller, InodeId(command.inode_id)),
            Change::SetReplication(command) => self.operation(Operation::Modify, &command.path),
            Change::SetTimes(command) => self.set_times(&command.path),
            Change::SetXattr(command) => self.set_xattr(&command.path, &command.name),
            Change::RemoveXattr(command) => self.set_xattr(&command.path, &command.name),
            Change::ChangeAcl(command) => self.operation(Operation::SetAttributes, &command.path),
            Change::SetAttributes(command) => self.set_attributes(command),
            Change::SetPolicy(command) if command.names_quota.or(command.space_quota).is_some() => {
                self.operation(Operation::SetQuota, &command.path)
            }
            Change::SetPolicy(command) => self.operation(Operation::SetDefaults, &command.path),
            Change::Erasure(command) => match &command.change {
                Some(ErasureChange::SetPolicy(it)) => self.operation(Operation::SetDefaults, &it.path),
                _ => Ok(()), // Only the namenode itself proposes the others.
            },
            Change::History(_) => Err(self.superuser_only("purge or configure history")),
            Change::SetUserQuota(_) => Err(quotas_need_superuser(self.caller).into()),
            Change::CreateSnapshot(command) => self.operation(Operation::CreateSnapshot, &command.path),
            Change::DeleteSnapshot(command) => self.operation(Operation::DeleteSnapshot, &command.path),
            Change::Snapshot(command) => {
                self.operation(Operation::CreateSnapshot, &command.path)?;
                self.operation(Operation::DeleteSnapshot, &command.path)
            }
            Change::Complete(command) => self.link(InodeId(command.inode_id)),
            Change::Flush(command) => self.link(InodeId(command.inode_id)),
            // These continue a write, so the lease authorizes them.
            Change::AllocateBlock(_)
            | Change::CommitBlocks(_)
            | Change::RecoverBlock(_)
            | Change::Abandon(_)
            // A Hadoop client's change is checked when its paths are resolved.
            | Change::Hadoop(_)
            // These are checked before they are proposed.
            | Change::Security(_)
            | Change::SetAutoBalance(_)
            | Change::SetSafeMode(_)
            // Only the namenode itself proposes these.
            | Change::ExpireLease(_)
            | Change::BeginRecovery(_)
            | Change::FinishRecovery(_)
            | Change::CatchUp(_)
            | Change::RegisterNode(_)
            | Change::AddReplica(_)
            | Change::RemoveReplica(_)
            | Change::MarkBadReplica(_)
            | Change::CollectGarbage(_)
            | Change::ExpireTrash(_)
            | Change::AgeHistory(_)
            | Change::NoteClock(_) | Change::NoteGeneration(_) | Change::NoteReads(_)
            | Change::ForgetRequests(_)
            | Change::CountTotals(_)
            | Change::Census(_)
            | Change::IndexCrowded(_)
            | Change::AdoptOpenBlocks(_)
            | Change::SetNodeMode(_)
            | Change::SkipBlocks(_)
            | Change::DiscardUnknown(_)
            | Change::Format(_) => Ok(()),
        }
    }

    fn superuser_only(&self, what: &str) -> NamespaceError {
        FsError::SuperuserOnly { user: self.caller.user.clone(), what: what.to_owned() }.into()
    }

    fn concat(&self, command: &doldam_proto::wire::ConcatCommand) -> Result<(), NamespaceError> {
        command.target.iter().try_for_each(|it| self.operation(Operation::Append, &it.path))?;
        command.sources.iter().try_for_each(|source| {
            self.operation(Operation::Delete, &source.path)?;
            self.operation(Operation::CompareDigest, &source.path)
        })
    }

    pub(super) fn operation(&self, operation: Operation, path: &str) -> Result<(), NamespaceError> {
        self.meets(operation, &self.target(&parse(path)?)?)
    }

    fn target<'t>(&'t self, path: &'t FsPath) -> Result<Target<'t>, NamespaceError> {
        let Self { tables, caller, trees, .. } = *self;
        Ok(Target { tables, caller, path, trees, way: ResolvedPath::follow(tables, caller, path)? })
    }

    fn meets(&self, operation: Operation, target: &Target<'_>) -> Result<(), NamespaceError> {
        operation
            .needs(self.protocol, self.caller.authenticated)
            .try_for_each(|need| target.check(need))
    }

    fn create(&self, add: Operation, command: &CreateCommand) -> Result<(), NamespaceError> {
        self.operation(add, &command.path)?;
        if self.caller.authenticated {
            self.operation(Operation::Write, &command.path)?;
        }
        self.copy_from(command.access.as_ref().and_then(|it| it.source.as_deref()))?;
        if command.overwrite {
            self.operation(Operation::Overwrite, &command.path)?;
        }
        let conditions = command.object.as_ref().and_then(|object| object.conditions.as_ref());
        if !command.expected_digest.is_empty() || object::compares_etags(conditions) {
            self.operation(Operation::CompareDigest, &command.path)?;
        }
        Ok(())
    }

    fn copy_from(&self, source: Option<&CopySource>) -> Result<(), NamespaceError> {
        let Some(source) = source.filter(|_| self.has_access_rule) else { return Ok(()) };
        check(self.tables, self.caller, self.protocol, Operation::Read, &parse(&source.path)?)
    }

    /// The handlers check who owns a multipart upload.
    fn object(&self, command: &ObjectCommand) -> Result<(), NamespaceError> {
        let (Some(name), Some(change)) = (&command.name, &command.change) else { return Ok(()) };
        let name = ObjectPath::of(name)?;
        if let ObjectChange::CreatePart(part) = change {
            self.copy_from(part.source.as_ref())?;
        }
        let (path, operations): (_, &[Operation]) = match change {
            ObjectChange::PutMarker(_) => {
                (&name.path, &[Operation::AddWithParents, Operation::SetXattr])
            }
            ObjectChange::Version(version) => return self.version(&name, version),
            ObjectChange::Delete(conditions) if object::compares_etags(Some(conditions)) => {
                (&name.path, &[Operation::Delete, Operation::CompareDigest])
            }
            ObjectChange::Delete(_) | ObjectChange::ExpireFile(_) => {
                (&name.path, &[Operation::Delete])
            }
            ObjectChange::SetAcl(_) => (&name.path, &[Operation::SetAttributes]),
            ObjectChange::Configure(BucketSettings { is_public: Some(true), .. }) => {
                let what = "allow public reads".to_owned();
                return Err(FsError::SuperuserOnly { user: self.caller.user.clone(), what }.into());
            }
            ObjectChange::Configure(_) | ObjectChange::Versioning(_) => {
                (&name.bucket, &[Operation::SetAttributes, Operation::SetDefaults])
            }
            ObjectChange::DeleteBucket(_) => (&name.bucket, &[Operation::Delete]),
            ObjectChange::CreateUpload(_) | ObjectChange::CreatePart(_) => {
                (&name.path, &[Operation::AddWithParents, Operation::Write, Operation::Overwrite])
            }
            ObjectChange::AbortUpload(_) | ObjectChange::ExpireUploads(_) => (&name.bucket, &[]),
        };
        let target = self.target(path)?;
        if matches!(change, ObjectChange::Delete(_)) {
            self.delete_marker(&name, &target)?;
        }
        operations.iter().try_for_each(|operation| self.meets(*operation, &target))
    }

    fn entry(&self, command: &EntryCommand) -> Result<(), NamespaceError> {
        let path = parse(&command.path)?;
        let target = self.target(&path)?;
        let operations: &[Operation] = match &command.change {
            Some(EntryChange::Link(link)) if link.replace => {
                &[Operation::Add, Operation::Write, Operation::Delete]
            }
            Some(EntryChange::Link(_)) => &[Operation::Add, Operation::Write],
            Some(EntryChange::Directory(_)) => &[Operation::Add],
            Some(EntryChange::Remove(_)) => &[Operation::Delete],
            Some(EntryChange::Rename(change)) => {
                return self.rename(&rename_of(&command.path, change));
            }
            Some(EntryChange::Update(change)) => {
                if let Some(attributes) = attributes_of(&command.path, change) {
                    self.set_attributes(&attributes)?;
                }
                let has_times = change.modified_ms.or(change.accessed_ms).is_some();
                if has_times { &[Operation::SetTimes] } else { &[Operation::Stat] }
            }
            Some(EntryChange::Restore(restore)) if restore.from.is_empty() => &[Operation::Delete],
            Some(EntryChange::Restore(restore)) => {
                let from = parse(&restore.from)?;
                check(self.tables, self.caller, self.protocol, Operation::Read, &from)?;
                &[Operation::Add, Operation::Write, Operation::Delete]
            }
            Some(EntryChange::Relink(_)) => {
                let what = "relink an entry".to_owned();
                return Err(FsError::SuperuserOnly { user: self.caller.user.clone(), what }.into());
            }
            None => &[],
        };
        operations.iter().try_for_each(|operation| self.meets(*operation, &target))
    }

    /// A replayed command may precede the rule that lets an owner set times without write permission.
    fn set_times(&self, path: &str) -> Result<(), NamespaceError> {
        self.operation(
            if self.has_access_rule { Operation::SetTimes } else { Operation::Modify },
            path,
        )
    }

    fn set_xattr(&self, path: &str, name: &str) -> Result<(), NamespaceError> {
        if xattr::is_restricted(name) {
            return Err(xattr::needs_superuser(&self.caller.user).into());
        }
        self.operation(Operation::SetXattr, path)
    }

    fn rename(&self, command: &RenameCommand) -> Result<(), NamespaceError> {
        let (from, to) = (parse(&command.from)?, parse(&command.to)?);
        let source = if from.parent() == to.parent() { Operation::Rename } else { Operation::Move };
        let moved = self.target(&from)?;
        self.meets(source, &moved)?;
        let target = self.target(&to)?;
        self.meets(Operation::Add, &target)?;
        if let Some(directory) = moved.directory()
            && (MovedTree { id: directory.id, from: &from, to: &to })
                .expires(self.tables, self.caller)?
            && !is_off(Safeguard::CheckMovesToExpiry)
        {
            self.meets(Operation::MoveToExpire, &moved).map_err(|error| match error {
                // Hadoop's `rename` would return only `false` for another refusal.
                NamespaceError::Refused(denial @ FsError::AccessDenied { .. }) if self.protocol == Protocol::Native => {
                    moved.not_allowed(format!(
                        "its contents would expire in {to}, which needs the permission to delete them: {denial}"
                    ))
                }
                error @ (NamespaceError::Refused(_) | NamespaceError::Store(_)) => error,
            })?;
        }
        if command.access.is_some() && self.has_access_rule {
            self.operation(Operation::SetAttributes, &command.from)?;
            if command.replace {
                self.meets(Operation::Overwrite, &target)?;
            }
        }
        if command.replace { self.meets(Operation::RenameOver, &target) } else { Ok(()) }
    }

    /// The owner may not give the entry to another user, and may set only a group that they belong to.
    fn set_attributes(&self, command: &SetAttributesCommand) -> Result<(), NamespaceError> {
        let SetAttributesCommand { path, owner, group, .. } = command;
        let path = parse(path)?;
        let target = self.target(&path)?;
        self.meets(Operation::SetAttributes, &target)?;
        let gives_away = |entry: &&Entry| {
            let keeps_group = group.is_empty() || *group == entry.record.group;
            (!owner.is_empty() && *owner != self.caller.user)
                || !(keeps_group || self.caller.groups.contains(group))
        };
        target.refuse(target.way.entry.as_ref().filter(gives_away), Access::GiveAway)
    }

    /// Checks the permission to overwrite again when a new file gets its directory entry, because another file may have
    /// taken its path since the create. The handler rejects another client's write, without naming its path.
    fn link(&self, inode: InodeId) -> Result<(), NamespaceError> {
        let Some(write) = find_write(self.tables, inode)? else { return Ok(()) };
        let is_own =
            self.client.is_some_and(|client| write.pending.client_id == client.0.as_slice());
        if !is_own || write.pending.visible || !write.pending.overwrite {
            return Ok(());
        }
        let parent = InodeId(write.inode.parent_id);
        let Some(there) = children::get(self.tables, parent, &write.inode.name)? else {
            return Ok(());
        };
        let (above, entry) = (Entry::read(self.tables, parent)?, Entry::read(self.tables, there)?);
        // An edit of a version keeps the rights that it began with, like a patch. The owner could grant them anyway.
        let is_edit = entry.record.version.is_some() && !write.pending.expected_digest.is_empty();
        if is_edit && entry.record.owner == self.caller.user {
            return Ok(());
        }
        // The handler also rejects a path that is unlinked or too long.
        let AncestorPath::Path(path) = ascend(self.tables, there, &entry.record)? else {
            return Ok(());
        };
        let path = parse(&path)?;
        let depth = path.components().count() - 1;
        let way =
            ResolvedPath { above: Some(above), depth, entry: Some(entry), parent_exists: true };
        let target =
            Target { tables: self.tables, caller: self.caller, path: &path, trees: None, way };
        self.meets(Operation::Overwrite, &target)?;
        if write.pending.expected_digest.is_empty()
            && !object::compares_etags(object::conditions_of(&write.pending))
        {
            Ok(())
        } else {
            self.meets(Operation::CompareDigest, &target)
        }
    }
}

#[cfg(test)]
mod secured_test;
#[cfg(test)]
pub(crate) mod tests;
