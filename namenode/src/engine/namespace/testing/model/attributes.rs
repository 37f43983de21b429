//! Models the attributes of files and directories: owners, permissions, times, extended attributes and policies. They
//! are stored by inode, and copied in full for each snapshot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::file::{DirectoryPolicy, FileStatus};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    Command, SetAttributesCommand, SetPolicyCommand, SetXattrCommand, Xattr, XattrMode,
};

use super::{Answer, Model, Refusable, names, not_allowed};

/// The earliest and latest value that a timestamp may have, because some test steps run several commands.
type Times = (u64, u64);

/// The attributes of a file or directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inode {
    owner: String,
    group: String,
    /// `None` if the creator is unknown, in which case all users have access.
    permissions: Option<u32>,
    is_link: bool,
    created: Times,
    modified: Times,
    accessed: Times,
    xattrs: BTreeMap<String, Bytes>,
    policy: DirectoryPolicy,
}

impl Inode {
    /// Asserts that the status and extended attributes from the namespace match the model.
    pub(crate) fn compare(&self, found: &FileStatus, xattrs: Vec<Xattr>) {
        let everybodys = if found.is_dir() { 0o777 } else { 0o666 };
        let permissions = self.permissions.unwrap_or(everybodys);
        let read = (&found.owner, &found.group, found.permissions.bits(), found.policy);
        let expected = (&self.owner, &self.group, permissions, self.policy);
        assert_eq!(read, expected, "{}", found.path);
        for (time, (first, last)) in [
            (found.created_ms, self.created),
            (found.modified_ms, self.modified),
            (found.accessed_ms, self.accessed),
        ] {
            assert!((first..=last).contains(&time), "{time} of {found:?} is not in {self:?}");
        }
        let xattrs: BTreeMap<String, Bytes> =
            xattrs.into_iter().map(|xattr| (xattr.name, xattr.value)).collect();
        assert_eq!(xattrs, self.xattrs, "{}", found.path);
    }

    fn change(&mut self, command: &SetAttributesCommand) {
        self.permissions = command.permissions.filter(|_| !self.is_link).or(self.permissions);
        if command.accessed_ms != 0 {
            self.accessed = (command.accessed_ms, command.accessed_ms);
        }
        let names = [(&command.owner, &mut self.owner), (&command.group, &mut self.group)];
        for (name, current) in names {
            if !name.is_empty() {
                current.clone_from(name);
            }
        }
    }

    fn set_xattr(&mut self, command: &SetXattrCommand) -> Result<(), FsError> {
        let SetXattrCommand { path, name, value, .. } = command;
        match (command.mode(), self.xattrs.contains_key(name)) {
            (XattrMode::Create, true) => {
                return Err(refused(path, name, "already exists", Some(Cause::XattrExists)));
            }
            (XattrMode::Replace, false) => {
                return Err(refused(path, name, "does not exist", Some(Cause::XattrMissing)));
            }
            _ if self.is_link => return Err(not_allowed(path)),
            _ => _ = self.xattrs.insert(name.clone(), value.clone()),
        }
        Ok(())
    }
}

fn refused(path: &str, name: &str, why: &str, cause: Option<Cause>) -> FsError {
    let path = path.to_owned();
    let name = name.to_owned();
    let why = why.to_owned();
    FsError::XattrRefused { path, name, why, cause }
}

/// The attributes of all current inodes, and their copies from the creation of each snapshot.
#[derive(Debug, Default)]
pub(crate) struct Attributes {
    pub(crate) now: BTreeMap<u64, Inode>,
    pub(crate) then: BTreeMap<(u64, String), BTreeMap<u64, Inode>>,
}

impl Attributes {
    /// Records the implicit effects of a test step that ran the commands from `first` to `last`. New inodes belong to
    /// their creator, and inodes whose entries or contents differ from `before` get a new modification time.
    pub(crate) fn follow(
        &mut self,
        before: &Model,
        after: &Model,
        first: &Command,
        last: &Command,
    ) {
        let now = (first.time_ms, last.time_ms);
        let inodes = after.directories.keys().chain(after.files.keys()).chain(after.writes.keys());
        let is_new = |inode: &u64| !self.now.contains_key(inode);
        // In id order, a new directory comes before its new children.
        let new: BTreeSet<u64> = inodes.copied().filter(is_new).collect();
        for inode in new {
            let mut made = Inode { created: now, modified: now, ..Inode::default() };
            if let Some(maker) = &first.caller {
                let group = directory_of(after, inode).map(|directory| &self.now[&directory].group);
                let group = group.filter(|group| !group.is_empty()).or(maker.groups.first());
                made.group = group.cloned().unwrap_or_default();
                made.owner.clone_from(&maker.user);
                let is_directory = after.directories.contains_key(&inode);
                made.permissions = Some(if is_directory { 0o755 } else { 0o644 });
            }
            made.is_link = after.files.get(&inode).is_some_and(|file| file.target().is_some());
            if made.is_link {
                made.permissions = Some(0o777);
            }
            self.now.insert(inode, made);
        }
        for (inode, entries) in &after.directories {
            if before.directories.get(inode) != Some(entries) {
                self.now.entry(*inode).or_default().modified = now;
            }
        }
        for (inode, file) in &after.files {
            let was = before.files.get(inode).map(|file| (file.length, &file.blocks));
            if was != Some((file.length, &file.blocks)) {
                self.now.entry(*inode).or_default().modified = now;
            }
        }
        self.then.retain(|snapshot, _| after.snapshots.contains_key(snapshot));
        for snapshot in after.snapshots.keys() {
            self.then.entry(snapshot.clone()).or_insert_with(|| self.now.clone());
        }
    }

    /// Applies a client's change to the attributes of a path.
    pub(crate) fn set(&mut self, model: &mut Model, change: &Change) -> Refusable {
        match change {
            Change::SetReplication(command) => {
                let (path, replication) = (&command.path, command.replication);
                return model.limited(|model| model.set_replication(path, replication));
            }
            Change::SetPolicy(command) => return self.set_policy(model, command),
            Change::SetAttributes(command) => self.at(model, &command.path)?.change(command),
            Change::SetTimes(command) => {
                let time_ms = command.modified_ms;
                self.at(model, &command.path)?.modified = (time_ms, time_ms);
            }
            Change::SetXattr(command) => self.at(model, &command.path)?.set_xattr(command)?,
            Change::RemoveXattr(command) => {
                let (path, name) = (&command.path, &command.name);
                let gone = self.at(model, path)?.xattrs.remove(name);
                gone.ok_or_else(|| {
                    refused(path, name, "does not exist", Some(Cause::XattrMissing))
                })?;
            }
            other => panic!("{other:?} sets nothing"),
        }
        Ok(Answer::Done)
    }

    fn at(&mut self, model: &Model, path: &str) -> Result<&mut Inode, FsError> {
        let inode = model.find(path, &names(path))?;
        Ok(self.now.entry(inode).or_default())
    }

    fn set_policy(&mut self, model: &mut Model, command: &SetPolicyCommand) -> Refusable {
        let directory = self.at(model, &command.path)?;
        let was = directory.policy;
        let policy = DirectoryPolicy {
            names_quota: changed(was.names_quota, command.names_quota),
            space_quota: changed(was.space_quota, command.space_quota),
            replication: changed(was.replication, command.replication),
            block_bytes: changed(was.block_bytes, command.block_bytes),
        };
        let (names, space) = (policy.names_quota.unwrap_or(0), policy.space_quota.unwrap_or(0));
        let answer = model.set_quotas(&command.path, names, space)?;
        directory.policy = policy;
        Ok(answer)
    }

    /// Sets the access time of `file`, if it exists.
    pub(crate) fn note_read(&mut self, file: u64, time_ms: u64) {
        if let Some(file) = self.now.get_mut(&file) {
            file.accessed = (time_ms, time_ms);
        }
    }

    /// Returns the default replication factor and block size for a new file at `path`, from the nearest ancestors that
    /// set them.
    pub(crate) fn defaults(&self, model: &Model, path: &str) -> DirectoryPolicy {
        let names = names(path);
        let depths = (0..=names.len()).rev();
        let above = depths.filter_map(|depth| model.find(path, &names[..depth]).ok());
        let policies: Vec<DirectoryPolicy> = above.map(|inode| self.now[&inode].policy).collect();
        DirectoryPolicy {
            replication: policies.iter().find_map(|policy| policy.replication),
            block_bytes: policies.iter().find_map(|policy| policy.block_bytes),
            ..DirectoryPolicy::default()
        }
    }
}

/// Returns the new value of a policy field: `None` keeps the old value, and 0 clears it.
fn changed<T: Default + PartialEq>(was: Option<T>, asked: Option<T>) -> Option<T> {
    asked.or(was).filter(|value| *value != T::default())
}

/// Returns the parent directory of an inode or of an unfinished write.
fn directory_of(model: &Model, inode: u64) -> Option<u64> {
    let mut directories = model.directories.iter();
    let holder = directories.find(|(_, entries)| entries.values().any(|entry| *entry == inode));
    let write = model.writes.get(&inode);
    holder.map(|(directory, _)| *directory).or(write.map(|write| write.parent))
}
