//! Additional permission rules for authenticated callers, who may be malicious.
//!
//! - A recursive delete needs permission to empty every directory that it removes.
//! - Entries in the trash are deleted later, so moving to the trash needs the same permissions.
//! - Only a user's own deletions create that user's trash.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::permissions::Access;
use doldam_proto::trash::{is_in_trash, trash_of};
use doldam_proto::wire::command::Change;

use super::{AccessCheck, Entry, permissions_of};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{AncestorPath, ascend, parse};
use crate::engine::namespace::tree::delete::is_empty;
use crate::engine::records::{BREAK, CONTINUE, children, totals};

/// The most entries that one delete inspects, while all other changes wait. The files of a directory that has no
/// subdirectories and no sticky bit are not inspected.
const INSPECTED_MAX: usize = if cfg!(test) { 50 } else { 250_000 };

impl AccessCheck<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "`check_basic` names every change")]
    pub(super) fn check_strict(&self, change: &Change) -> Result<(), NamespaceError> {
        match change {
            Change::Delete(command) if command.recursive => self.may_empty(&command.path),
            Change::Trash(command) if command.recursive => self.may_empty(&command.path),
            Change::Rename(command) if is_in_trash(&parse(&command.to)?) => {
                self.may_add_to_trash(&command.to)?;
                self.may_empty(&command.from)
            }
            Change::Mkdir(command) => self.may_add_to_trash(&command.path),
            Change::Create(command) => self.may_add_to_trash(&command.path),
            _ => Ok(()),
        }
    }

    fn may_add_to_trash(&self, path: &str) -> Result<(), NamespaceError> {
        if !is_in_trash(&parse(path)?) {
            return Ok(());
        }
        let (_, way) = self.follow(path)?;
        // The user's trash, `/.trash/USER`, must already exist. `way.depth` counts the path's existing ancestors.
        if way.depth >= 2 || way.entry.as_ref().is_some_and(|entry| entry.is_owned_by(self.caller))
        {
            return Ok(());
        }
        let why = format!(
            "only deleting a file creates a trash, which is {}",
            trash_of(&self.caller.user)
        );
        Err(FsError::NotAllowed { path: path.to_owned(), why }.into())
    }

    /// Checks that the caller could remove everything below `path`, one entry at a time.
    fn may_empty(&self, path: &str) -> Result<(), NamespaceError> {
        let top = self.follow(path)?.1.entry.filter(|entry| entry.record.file.is_none());
        let (mut waiting, mut inspected): (Vec<InodeId>, usize) =
            (top.iter().map(|it| it.id).collect(), 0);
        while let Some(id) = waiting.pop() {
            if is_empty(self.tables, id)? {
                continue;
            }
            let directory = Entry::read(self.tables, id)?;
            for wanted in [Access::Read, Access::Enter, Access::Write] {
                directory.check(self.caller, wanted, || self.path_of(&directory))?;
            }
            let is_guarded = permissions_of(&directory.record).is_sticky()
                && !directory.is_owned_by(self.caller);
            let below = totals::get(self.tables, id)?.and_then(|totals| totals.below);
            if !is_guarded && below.is_some_and(|below| below.directories == 0) {
                continue;
            }
            let mut entries = Vec::new();
            children::scan(self.tables, id, "", &mut |_, child| {
                entries.push(child);
                if inspected + entries.len() > INSPECTED_MAX { BREAK } else { CONTINUE }
            })?;
            inspected += entries.len();
            if inspected > INSPECTED_MAX {
                let why = format!(
                    "the permissions of more than {INSPECTED_MAX} entries would have to be checked; delete some of \
                     its entries first, or ask a superuser"
                );
                return Err(FsError::NotAllowed { path: path.to_owned(), why }.into());
            }
            for child in entries {
                let entry = Entry::read(self.tables, child)?;
                if is_guarded && !entry.is_owned_by(self.caller) {
                    return Err(entry.refused(self.caller, Access::Remove, self.path_of(&entry)));
                }
                waiting.extend(entry.record.file.is_none().then_some(child));
            }
        }
        Ok(())
    }

    /// Returns the path of `entry` for an error message, or only its name if the store fails.
    fn path_of(&self, entry: &Entry) -> String {
        ascend(self.tables, entry.id, &entry.record)
            .map_or_else(|_| entry.record.name.clone(), AncestorPath::display_path)
    }
}
