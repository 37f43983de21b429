//! Creates the directories of a sync's target, and implements `sync --preserve` for them.
//!
//! With `--preserve`, a directory gets the source's permissions plus full access for its owner when the walk enters it.
//! It gets the exact permissions and the modification time once all its contents are done.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;

use super::applier::Roots;
use super::change::Entry;
use super::endpoints::TargetSide;
use super::source::{Pending, Route};
use super::target::refuse_links;
use crate::error::CommandError;
use crate::transfer::new_directory::{self, fillable};
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack, PreservedAttributes};

/// The stack of directories that the walk has entered and not yet left.
pub(super) struct Directories {
    route: Rc<Route>,
    stack: DirectoryStack<Pending>,
}

impl Directories {
    pub(super) fn new(route: Rc<Route>, stack: DirectoryStack<Pending>) -> Self {
        Self { route, stack }
    }

    /// Enters the directory at `relative`, after any ancestors that have not been entered yet. An ancestor that the
    /// filter excludes is first entered this way, when the walk reaches an included entry inside it.
    pub(super) async fn enter(&mut self, relative: &str) -> Result<(), CommandError> {
        self.stack.go_to(&format!("{relative}/"));
        let entered = self.stack.innermost().map(str::len);
        for directory in std::iter::once("").chain(descent(relative)) {
            if entered.is_none_or(|entered| directory.len() > entered) {
                let pending = self.route.open_directory(directory).await?;
                self.stack.enter(directory, pending);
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

/// Creates the target directory at `relative` unless it exists. `listed` is its source, if the walk has returned that.
pub(super) async fn create(
    roots: &Roots,
    relative: &str,
    listed: Option<&Entry>,
) -> Result<(), CommandError> {
    let client = &roots.client;
    let local = roots.local_path(relative);
    let remote = roots.remote_path(relative)?;
    match roots.towards {
        TargetSide::Cluster => {
            let failed = || CommandError::cluster("create the directory", &remote);
            if relative.is_empty() {
                new_directory::parents_in_cluster(client, &remote).await.map_err(failed())?;
            }
            let permissions = new_directory::for_upload(client, &local)?;
            client.mkdir_with(&remote, true, permissions).await.map(drop).map_err(failed())
        }
        TargetSide::ThisMachine => {
            let permissions = if let Some(source) = listed.filter(|source| !source.has_acl) {
                fillable(source.permissions)
            } else {
                let status =
                    client.stat(&remote).await.map_err(CommandError::cluster("stat", &remote))?;
                new_directory::for_download(client, &remote, &status).await?
            };
            refuse_links(&roots.local, relative)?;
            // Without a final `.`, which would make the directory its own parent.
            let local: std::path::PathBuf = local.components().collect();
            if let Some(parent) = local.parent().filter(|_| relative.is_empty()) {
                fs::create_dir_all(parent)
                    .map_err(CommandError::local("create the directory", parent))?;
            }
            new_directory::on_this_machine(&local, permissions).await
        }
    }
}

/// Creates the target directory if necessary, and gives its owner full access so that it can be filled. Returns the
/// attributes of the source directory.
pub(super) async fn open(
    roots: &Roots,
    relative: &str,
) -> Result<PreservedAttributes, CommandError> {
    let client = &roots.client;
    let local = roots.local_path(relative);
    let remote = roots.remote_path(relative)?;
    let opened = |kept: PreservedAttributes| fillable(kept.permissions);
    match roots.towards {
        TargetSide::Cluster => {
            let kept = PreservedAttributes::for_upload(&local)?;
            let now =
                client.try_stat(&remote).await.map_err(CommandError::cluster("stat", &remote))?;
            let now = now.filter(doldam_client::FileStatus::is_dir);
            if now.is_none() {
                let made = client.mkdir(&remote, true).await;
                made.map_err(CommandError::cluster("create the directory", &remote))?;
            }
            if now.is_none_or(|now| now.permissions != opened(kept)) {
                let set = client.set_permissions(&remote, opened(kept)).await;
                set.map_err(CommandError::cluster("set the permissions of", &remote))?;
            }
            Ok(kept)
        }
        TargetSide::ThisMachine => {
            let source =
                client.stat(&remote).await.map_err(CommandError::cluster("stat", &remote))?;
            let kept = PreservedAttributes::for_download(client, &remote, &source).await?;
            refuse_links(&roots.local, relative)?;
            fs::create_dir_all(&local)
                .map_err(CommandError::local("create the directory", &local))?;
            if PreservedAttributes::of_local(&local)?.permissions != opened(kept) {
                let set =
                    fs::set_permissions(&local, fs::Permissions::from_mode(opened(kept).bits()));
                set.map_err(CommandError::local("set the permissions of", &local))?;
            }
            Ok(kept)
        }
    }
}

/// Gives a target directory the permissions and modification time of its source.
pub(super) async fn finish(
    roots: &Roots,
    relative: &str,
    kept: PreservedAttributes,
) -> Result<(), CommandError> {
    match roots.towards {
        TargetSide::Cluster => {
            let path = roots.remote_path(relative)?;
            let now =
                roots.client.stat(&path).await.map_err(CommandError::cluster("stat", &path))?;
            kept.set_in_cluster(&roots.client, &path, now).await
        }
        TargetSide::ThisMachine => {
            let path = roots.local_path(relative);
            if PreservedAttributes::of_local(&path)? == kept {
                return Ok(());
            }
            kept.set_on_this_machine(&path)
        }
    }
}
