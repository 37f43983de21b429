//! Tracks the directories of a sync with `--preserve`.
//!
//! A directory gets the source's permissions plus full access for its owner when the walk enters it.
//! It gets the exact permissions and the modification time once all its contents are done.

use std::rc::Rc;

use super::applier::Applier;
use super::change::Entry;
use crate::error::CommandError;
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack};

/// The stack of directories that the walk has entered and not yet left.
pub(super) struct Directories {
    applier: Rc<Applier>,
    stack: DirectoryStack<Entry>,
}

impl Directories {
    pub(super) fn new(applier: Rc<Applier>, stack: DirectoryStack<Entry>) -> Self {
        Self { applier, stack }
    }

    /// Enters the directory at `relative`, after any ancestors that have not been entered yet. An ancestor that the
    /// filter excludes is first entered this way, when the walk reaches an included entry inside it.
    pub(super) async fn enter(&mut self, relative: &str) -> Result<(), CommandError> {
        self.stack.go_to(&format!("{relative}/"));
        let entered = self.stack.innermost().map(str::len);
        for directory in std::iter::once("").chain(descent(relative)) {
            if entered.is_none_or(|entered| directory.len() > entered) {
                let source = self.applier.open_directory(directory).await?;
                self.stack.enter(directory, source);
            }
        }
        Ok(())
    }

    /// Returns a guard that delays setting the innermost directory's attributes until it is dropped.
    pub(super) fn guard(&self) -> Option<DirectoryGuard> {
        self.stack.guard()
    }
}

/// Returns the directories that lead from the root to `relative`, including that one.
pub(super) fn descent(relative: &str) -> impl Iterator<Item = &str> {
    let ancestors = relative.match_indices('/').map(|(end, _)| &relative[..end]);
    ancestors.chain(Some(relative).filter(|last| !last.is_empty()))
}
