//! POSIX permission checks. They run before any other processing of a command or read.
//!
//! Superusers and the namenode itself skip the checks. For other users, one inode is read for each directory on the
//! path. Only missing permissions are reported here, and other errors are left to the command's handler: a path that
//! does not exist is checked as far as it resolves.
//!
//! Two rules differ from POSIX:
//!
//! - Overwriting a file needs write permission on both the file and its directory, because a new inode takes over the
//!   name.
//! - A user who may empty a directory may delete it recursively, whatever the permissions further down. An
//!   authenticated caller is held to the [`strict`] rules instead.

mod strict;

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::{Access, PermissionClass, Permissions};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Caller, ConcatCommand, InodeRecord, SetAttributesCommand};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{ascend, parse};
use crate::engine::namespace::tree::delete::is_empty;
use crate::engine::namespace::view::place::{self, Entered};
use crate::engine::namespace::write::lease::find_write;
use crate::engine::records::{children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// Checks that `caller` has the access `wanted` to the entry at `path`. With `None`, checks only that the caller may
/// read its status.
///
/// # Errors
/// `AccessDenied`, or if the store fails. A path that does not exist is not an error.
pub fn check_read(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    wanted: Option<Access>,
) -> Result<(), NamespaceError> {
    if caller.superuser {
        return Ok(());
    }
    if let Some(entered) = place::enter(tables, path)? {
        return check_snapshot_read(tables, caller, path, (&entered, wanted));
    }
    let way = ResolvedPath::follow(tables, caller, path)?;
    match (way.entry, wanted) {
        (Some(entry), Some(wanted)) => entry.check(caller, wanted, || path.as_str().to_owned()),
        (Some(_), None) | (None, _) => Ok(()),
    }
}

/// Checks a read of a path inside a snapshot. Entries have the permissions from the time of the snapshot, but the
/// caller must also be allowed to enter the snapshot's directory in the current state.
fn check_snapshot_read(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    (entered, wanted): (&Entered<'_>, Option<Access>),
) -> Result<(), NamespaceError> {
    let Entered { past, directory, depth } = entered;
    // Strip the last two components, `.snapshot/NAME`.
    let above = parse(&path_prefix(path, depth - 2))?;
    if let Some(now) = ResolvedPath::follow(tables, caller, &above)?.entry {
        now.check(caller, Access::Enter, || above.as_str().to_owned())?;
    }
    let mut at = Entry::read(past, *directory)?;
    for (depth, name) in path.components().enumerate().skip(*depth) {
        if at.record.file.is_some() {
            return Ok(());
        }
        at.check(caller, Access::Enter, || path_prefix(path, depth))?;
        let Some(child) = children::get(past, at.id, name)? else { return Ok(()) };
        at = Entry::read(past, child)?;
    }
    wanted.map_or(Ok(()), |wanted| at.check(caller, wanted, || path.as_str().to_owned()))
}

/// Checks that `caller` has the permissions for `change`.
pub(crate) fn check_change(
    tables: &dyn Tables,
    caller: &Caller,
    change: &Change,
) -> Result<(), NamespaceError> {
    if caller.superuser {
        return Ok(());
    }
    let asked = AccessCheck { tables, caller };
    check_basic(&asked, change)?;
    if caller.authenticated { asked.check_strict(change) } else { Ok(()) }
}

fn check_basic(asked: &AccessCheck<'_>, change: &Change) -> Result<(), NamespaceError> {
    let caller = asked.caller;
    match change {
        Change::Mkdir(command) => asked.may_add(&command.path, command.parents),
        Change::Create(command) => {
            asked.may_add(&command.path, command.parents)?;
            if command.overwrite { asked.may_replace(&command.path) } else { Ok(()) }
        }
        Change::Rename(command) => {
            asked.may_remove(&command.from, false)?;
            asked.may_add(&command.to, false)?;
            if command.replace { asked.may_remove(&command.to, false) } else { Ok(()) }
        }
        Change::Delete(command) => asked.may_remove(&command.path, command.recursive),
        Change::Trash(command) => asked.may_remove(&command.path, command.recursive),
        Change::Concat(command) => asked.may_concat(command),
        Change::Append(command) => asked.may_write(&command.path),
        Change::SetReplication(command) => asked.may_write(&command.path),
        Change::SetTimes(command) => asked.may_write(&command.path),
        Change::SetXattr(command) => asked.may_write(&command.path),
        Change::RemoveXattr(command) => asked.may_write(&command.path),
        Change::SetAttributes(command) => asked.may_change(command),
        Change::SetPolicy(command)
            if command.names_quota.is_some() || command.space_quota.is_some() =>
        {
            let (user, what) = (caller.user.clone(), "change quotas".to_owned());
            Err(FsError::SuperuserOnly { user, what }.into())
        }
        Change::SetPolicy(command) => asked.may_write(&command.path),
        Change::CreateSnapshot(command) => asked.may_write(&command.path),
        Change::DeleteSnapshot(command) => asked.may_delete_snapshot(&command.path),
        Change::Complete(command) => asked.may_link(InodeId(command.inode_id)),
        Change::Flush(command) => asked.may_link(InodeId(command.inode_id)),
        // These continue a write, so the lease authorizes them.
        Change::AllocateBlock(_)
        | Change::CommitBlocks(_)
        | Change::RecoverBlock(_)
        | Change::Abandon(_)
        // A Hadoop client's change is checked when its paths are resolved.
        | Change::Hadoop(_)
        // A security change is checked before it is proposed.
        | Change::Security(_)
        // Only the namenode itself proposes these.
        | Change::ExpireLease(_)
        | Change::BeginRecovery(_)
        | Change::FinishRecovery(_)
        | Change::RegisterNode(_)
        | Change::AddReplica(_)
        | Change::RemoveReplica(_)
        | Change::MarkBadReplica(_)
        | Change::CollectGarbage(_)
        | Change::ExpireTrash(_)
        | Change::NoteReads(_)
        | Change::ForgetRequests(_)
        | Change::CountTotals(_)
        | Change::SetNodeMode(_)
        | Change::SkipBlocks(_)
        | Change::DiscardUnknown(_)
        | Change::Format(_) => Ok(()),
    }
}

/// An inode found while resolving a path.
struct Entry {
    id: InodeId,
    record: InodeRecord,
}

/// The result of resolving a path as far as it exists.
struct ResolvedPath {
    /// The deepest existing ancestor directory; `None` if the path is the root.
    above: Option<Entry>,
    /// The number of path components that lead to `above`.
    depth: usize,
    /// The inode at the full path, if it exists.
    entry: Option<Entry>,
    /// Whether the path's parent directory exists.
    parent_exists: bool,
}

impl ResolvedPath {
    fn follow(tables: &dyn Tables, caller: &Caller, path: &FsPath) -> Result<Self, NamespaceError> {
        let mut at = Entry::read(tables, ROOT_INODE)?;
        let (mut above, mut above_depth) = (None, 0);
        let count = path.components().count();
        for (depth, name) in path.components().enumerate() {
            let parent_exists = depth + 1 == count;
            if at.record.file.is_some() {
                return Ok(Self { above, depth: above_depth, entry: None, parent_exists: false });
            }
            at.check(caller, Access::Enter, || path_prefix(path, depth))?;
            let child = children::get(tables, at.id, name)?;
            (above, above_depth) = (Some(at), depth);
            match child {
                Some(child) => at = Entry::read(tables, child)?,
                None => return Ok(Self { above, depth, entry: None, parent_exists }),
            }
        }
        Ok(Self { above, depth: above_depth, entry: Some(at), parent_exists: true })
    }
}

/// Returns the first `depth` components of `path`.
fn path_prefix(path: &FsPath, depth: usize) -> String {
    let text = path.as_str();
    let end = text.match_indices('/').nth(depth).map_or(text.len(), |(at, _)| at);
    if end == 0 { "/".to_owned() } else { text[..end].to_owned() }
}

impl Entry {
    fn read(tables: &dyn Tables, id: InodeId) -> Result<Self, StoreError> {
        Ok(Self { id, record: inodes::require(tables, id)? })
    }

    fn is_owned_by(&self, caller: &Caller) -> bool {
        !self.record.owner.is_empty() && self.record.owner == caller.user
    }

    /// Checks that this inode's permissions let `caller` read, write or enter it.
    fn check(
        &self,
        caller: &Caller,
        wanted: Access,
        path: impl FnOnce() -> String,
    ) -> Result<(), NamespaceError> {
        let who = if self.is_owned_by(caller) {
            PermissionClass::Owner
        } else if caller.groups.contains(&self.record.group) {
            PermissionClass::Group
        } else {
            PermissionClass::Others
        };
        let bit = match wanted {
            Access::Read => 4,
            Access::Write => 2,
            Access::Enter => 1,
            Access::Remove | Access::Change | Access::GiveAway => 0,
        };
        if permissions_of(&self.record).allow(who, bit) {
            return Ok(());
        }
        Err(self.refused(caller, wanted, path()))
    }

    fn refused(&self, caller: &Caller, wanted: Access, path: String) -> NamespaceError {
        let shown = |name: &str| if name.is_empty() { "-" } else { name }.to_owned();
        NamespaceError::Refused(FsError::AccessDenied {
            user: caller.user.clone(),
            wanted,
            path,
            owner: shown(&self.record.owner),
            group: shown(&self.record.group),
            permissions: permissions_of(&self.record),
        })
    }
}

/// Returns the permissions of a file or directory. Inodes created before Doldam had permissions are open to all users,
/// so that an upgrade locks no user out.
pub(crate) fn permissions_of(record: &InodeRecord) -> Permissions {
    let old = || {
        if record.file.is_some() { Permissions::OLD_FILE } else { Permissions::OLD_DIRECTORY }
    };
    record.permissions.and_then(Permissions::new).unwrap_or_else(old)
}

/// Checks the permissions for a change by a caller who is not a superuser.
struct AccessCheck<'a> {
    tables: &'a dyn Tables,
    caller: &'a Caller,
}

impl AccessCheck<'_> {
    fn follow(&self, path: &str) -> Result<(FsPath, ResolvedPath), NamespaceError> {
        let path = parse(path)?;
        let way = ResolvedPath::follow(self.tables, self.caller, &path)?;
        Ok((path, way))
    }

    /// Checks that the caller may create `path`, and with `parents` its missing ancestors. Passes if the path exists.
    fn may_add(&self, path: &str, parents: bool) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(path)?;
        match way {
            ResolvedPath { above: Some(above), depth, entry: None, parent_exists }
                if parent_exists || parents =>
            {
                above.check(self.caller, Access::Write, || path_prefix(&path, depth))
            }
            ResolvedPath { .. } => Ok(()),
        }
    }

    /// Checks that the caller may unlink `path`, and with `recursive` its contents.
    fn may_remove(&self, path: &str, recursive: bool) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(path)?;
        let ResolvedPath { above: Some(above), depth, entry: Some(entry), .. } = way else {
            return Ok(());
        };
        self.may_unlink(&above, || path_prefix(&path, depth), &entry, || path.as_str().to_owned())?;
        if recursive && entry.record.file.is_none() && !is_empty(self.tables, entry.id)? {
            entry.check(self.caller, Access::Write, || path.as_str().to_owned())?;
        }
        Ok(())
    }

    /// Checks that the caller may overwrite the file at `path`, if there is one.
    fn may_replace(&self, path: &str) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(path)?;
        let ResolvedPath { above: Some(above), depth, entry: Some(entry), .. } = way else {
            return Ok(());
        };
        entry.check(self.caller, Access::Write, || path.as_str().to_owned())?;
        self.may_unlink(&above, || path_prefix(&path, depth), &entry, || path.as_str().to_owned())
    }

    fn may_unlink(
        &self,
        above: &Entry,
        above_path: impl FnOnce() -> String,
        entry: &Entry,
        path: impl FnOnce() -> String,
    ) -> Result<(), NamespaceError> {
        above.check(self.caller, Access::Write, above_path)?;
        let is_own = entry.is_owned_by(self.caller) || above.is_owned_by(self.caller);
        if permissions_of(&above.record).is_sticky() && !is_own {
            return Err(entry.refused(self.caller, Access::Remove, path()));
        }
        Ok(())
    }

    fn may_write(&self, path: &str) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(path)?;
        let Some(entry) = way.entry else { return Ok(()) };
        entry.check(self.caller, Access::Write, || path.as_str().to_owned())
    }

    /// Checks that the caller may delete a snapshot. Snapshots have no owner, so in a sticky directory only the
    /// directory's owner may.
    fn may_delete_snapshot(&self, path: &str) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(path)?;
        let Some(entry) = way.entry else { return Ok(()) };
        entry.check(self.caller, Access::Write, || path.as_str().to_owned())?;
        if permissions_of(&entry.record).is_sticky() && !entry.is_owned_by(self.caller) {
            return Err(entry.refused(self.caller, Access::Remove, path.as_str().to_owned()));
        }
        Ok(())
    }

    /// Checks a concat: the caller must be allowed to write the target and to unlink the sources.
    fn may_concat(&self, command: &ConcatCommand) -> Result<(), NamespaceError> {
        if let Some(target) = &command.target {
            self.may_write(&target.path)?;
        }
        command.sources.iter().try_for_each(|source| self.may_remove(&source.path, false))
    }

    /// Checks a change of attributes. Only the entry's owner may make one. The owner may not give the entry to another
    /// user, and may set only a group that they belong to.
    fn may_change(&self, command: &SetAttributesCommand) -> Result<(), NamespaceError> {
        let (path, way) = self.follow(&command.path)?;
        let Some(entry) = way.entry else { return Ok(()) };
        let SetAttributesCommand { owner, group, .. } = command;
        let is_foreign = |group: &String| {
            !group.is_empty() && *group != entry.record.group && !self.caller.groups.contains(group)
        };
        let wanted = if !entry.is_owned_by(self.caller) {
            Access::Change
        } else if (!owner.is_empty() && *owner != self.caller.user) || is_foreign(group) {
            Access::GiveAway
        } else {
            return Ok(());
        };
        Err(entry.refused(self.caller, wanted, path.as_str().to_owned()))
    }

    /// Checks the permission to overwrite again when a new file gets its directory entry, because another file may have
    /// taken its path since the create.
    fn may_link(&self, inode: InodeId) -> Result<(), NamespaceError> {
        let Some(write) = find_write(self.tables, inode)? else { return Ok(()) };
        if write.pending.visible || !write.pending.overwrite {
            return Ok(());
        }
        let parent = InodeId(write.inode.parent_id);
        let Some(there) = children::get(self.tables, parent, &write.inode.name)? else {
            return Ok(());
        };
        let (above, entry) = (Entry::read(self.tables, parent)?, Entry::read(self.tables, there)?);
        let path = ascend(self.tables, there, &entry.record)?.display_path();
        entry.check(self.caller, Access::Write, || path.clone())?;
        self.may_unlink(&above, || path.clone(), &entry, || path.clone())
    }
}

#[cfg(test)]
mod tests;
