//! Resolves a path for a permission check, and tests the permissions and the ACL of one inode.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};
use doldam_proto::permissions::{Access, Permissions};
use doldam_proto::wire::acl_entry::Kind;
use doldam_proto::wire::{AclEntry, Caller, InodeRecord};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::settings;
use crate::engine::namespace::resolve::parse;
use crate::engine::namespace::view::place::{self, Entered};
use crate::engine::namespace::view::version_path::Version;
use crate::engine::records::{children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// An inode found while resolving a path.
pub(super) struct Entry {
    pub(super) id: InodeId,
    pub(super) record: Arc<InodeRecord>,
}

/// The result of resolving a path as far as it exists.
pub(super) struct ResolvedPath {
    /// The deepest existing ancestor directory; `None` if the path is the root or is in a snapshot.
    pub(super) above: Option<Entry>,
    /// The number of path components that lead to `above`.
    pub(super) depth: usize,
    /// The inode at the full path, if it exists.
    pub(super) entry: Option<Entry>,
    /// Whether the path's parent directory exists.
    pub(super) parent_exists: bool,
}

impl ResolvedPath {
    /// Resolves `path` in the current state, and checks that `caller` may enter each directory on it.
    pub(super) fn follow(
        tables: &dyn Tables,
        caller: &Caller,
        path: &FsPath,
    ) -> Result<Self, NamespaceError> {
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

    /// Like [`follow`](Self::follow), but also resolves `.snapshot`, which has the permissions of its directory.
    ///
    /// Entries in a snapshot have the permissions from the time of the snapshot. The caller must also be allowed to
    /// enter the snapshot's directory in the current state. A past moment has [its own rules](super::moment).
    pub(super) fn follow_to_read(
        tables: &dyn Tables,
        caller: &Caller,
        path: &FsPath,
    ) -> Result<Self, NamespaceError> {
        if caller.user == super::ANONYMOUS && !settings::is_in_public_bucket(tables, path)? {
            return Err(not_public(path.as_str()).into());
        }
        if !path.has_snapshot() {
            return Self::follow(tables, caller, path);
        }
        if let Some(version) = Version::of(tables, path)? {
            return super::version::follow(tables, caller, path, &version);
        }
        let found = |entry| Ok(Self { above: None, depth: 0, entry, parent_exists: false });
        let Some(Entered { past, directory, depth }) = place::enter(tables, path)? else {
            let way = Self::follow(tables, caller, path)?;
            let is_list =
                way.entry.is_none() && way.parent_exists && path.name() == Some(SNAPSHOT_DIR);
            return if is_list && caller.authenticated { found(way.above) } else { Ok(way) };
        };
        // Strip the last two components, `.snapshot/NAME`.
        let above = parse(&path_prefix(path, depth - 2))?;
        if let Some(now) = Self::follow(tables, caller, &above)?.entry {
            now.check(caller, Access::Enter, || above.as_str().to_owned())?;
        }
        if past.is_moment() {
            return found(super::moment::follow(&past, caller, path, depth)?);
        }
        let mut at = Entry::read(&past, directory)?;
        for (depth, name) in path.components().enumerate().skip(depth) {
            if at.record.file.is_some() {
                return found(None);
            }
            at.check(caller, Access::Enter, || path_prefix(path, depth))?;
            let Some(child) = children::get(&past, at.id, name)? else { return found(None) };
            at = Entry::read(&past, child)?;
        }
        found(Some(at))
    }
}

pub(super) fn not_public(what: &str) -> FsError {
    let why = "anonymous clients can only read the current files of public buckets".to_owned();
    FsError::NotAllowed { path: what.to_owned(), why, cause: None }
}

/// Returns the first `depth` components of `path`.
pub(super) fn path_prefix(path: &FsPath, depth: usize) -> String {
    let text = path.as_str();
    let end = text.match_indices('/').nth(depth).map_or(text.len(), |(at, _)| at);
    if end == 0 { "/".to_owned() } else { text[..end].to_owned() }
}

/// Returns whether the permissions and the ACL of an inode give `caller` all of the `wanted` access. As in POSIX, one
/// entry must grant all of it.
pub(super) fn allows(record: &InodeRecord, caller: &Caller, wanted: &[Access]) -> bool {
    let bit = |access: &Access| match access {
        Access::Read => 4,
        Access::Write => 2,
        Access::Enter => 1,
        // No permission grants these.
        Access::Remove | Access::Change | Access::GiveAway => 8,
    };
    let wanted = wanted.iter().map(bit).fold(0, |all, bit| all | bit);
    let grants = |rights: u32| rights & 7 & wanted == wanted;
    let mode = permissions_of(record).bits();
    if !record.owner.is_empty() && record.owner == caller.user {
        return grants(mode >> 6);
    }
    let entries = || record.acl.iter().filter(|entry| !entry.is_default);
    if entries().next().is_none() {
        return grants(if caller.groups.contains(&record.group) { mode >> 3 } else { mode });
    }
    if let Some(own) = entries().find(|it| it.kind() == Kind::User && it.name == caller.user) {
        return grants(own.rights & mode >> 3);
    }
    let is_member = |entry: &&AclEntry| {
        let group = if entry.name.is_empty() { &record.group } else { &entry.name };
        entry.kind() == Kind::Group && caller.groups.contains(group)
    };
    let of_groups = entries().filter(is_member).map(|entry| grants(entry.rights & mode >> 3)).max();
    of_groups.unwrap_or_else(|| grants(mode))
}

impl Entry {
    pub(super) fn read(tables: &dyn Tables, id: InodeId) -> Result<Self, StoreError> {
        Ok(Self { id, record: inodes::require_shared(tables, id)? })
    }

    pub(super) fn is_directory(&self) -> bool {
        self.record.file.is_none()
    }

    pub(super) fn is_sticky(&self) -> bool {
        self.is_directory() && permissions_of(&self.record).is_sticky()
    }

    pub(super) fn is_owned_by(&self, caller: &Caller) -> bool {
        !self.record.owner.is_empty() && self.record.owner == caller.user
    }

    /// Checks that this inode's permissions let `caller` read, write or enter it.
    pub(super) fn check(
        &self,
        caller: &Caller,
        wanted: Access,
        path: impl FnOnce() -> String,
    ) -> Result<(), NamespaceError> {
        self.check_all(caller, &[wanted], path)
    }

    /// Like [`check`](Self::check), for several kinds of access at once. The error names one that is missing.
    pub(super) fn check_all(
        &self,
        caller: &Caller,
        wanted: &[Access],
        path: impl FnOnce() -> String,
    ) -> Result<(), NamespaceError> {
        if allows(&self.record, caller, wanted) {
            return Ok(());
        }
        let missing =
            wanted.iter().find(|it| !allows(&self.record, caller, &[**it])).or(wanted.last());
        missing.map_or(Ok(()), |missing| Err(self.refused(caller, *missing, path())))
    }

    pub(super) fn refused(&self, caller: &Caller, wanted: Access, path: String) -> NamespaceError {
        let shown = |name: &str| if name.is_empty() { "-" } else { name }.to_owned();
        NamespaceError::Refused(FsError::AccessDenied {
            user: caller.user.clone(),
            wanted,
            path,
            owner: shown(&self.record.owner),
            group: shown(&self.record.group),
            permissions: permissions_of(&self.record).mode(),
        })
    }
}

/// Returns the permissions of a file or directory. An inode without stored permissions is open to all users.
pub(crate) fn permissions_of(record: &InodeRecord) -> Permissions {
    let old = || {
        if record.file.is_some() { Permissions::OLD_FILE } else { Permissions::OLD_DIRECTORY }
    };
    record
        .permissions
        .and_then(Permissions::new)
        .unwrap_or_else(old)
        .with_acl(!record.acl.is_empty())
}
