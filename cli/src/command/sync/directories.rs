//! Implements `sync --preserve` for directories.
//!
//! When the walk enters a directory, the target directory gets the source's permissions plus full access for its owner.
//! It gets the exact permissions and the modification time once all its contents are done.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;

use doldam_client::Permissions;

use super::copier::Roots;
use super::endpoints::TargetSide;
use super::local_side::refuse_links;
use super::route::{Pending, Route};
use crate::error::CommandError;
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
        let ends = relative.match_indices('/').map(|(end, _)| end);
        let last = Some(relative.len()).filter(|end| *end > 0);
        for end in std::iter::once(0).chain(ends).chain(last) {
            if entered.is_none_or(|entered| end > entered) {
                let directory = &relative[..end];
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

/// Creates the target directory if necessary, and gives its owner full access so that it can be filled. Returns the
/// attributes of the source directory.
pub(super) async fn open(
    roots: &Roots,
    relative: &str,
) -> Result<PreservedAttributes, CommandError> {
    let client = &roots.client;
    let local = roots.local_path(relative);
    let remote = roots.remote_path(relative)?;
    let opened = |kept: PreservedAttributes| {
        Permissions::new(kept.permissions.bits() | 0o700).unwrap_or(kept.permissions)
    };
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
            kept.set_in_cluster(&roots.client, &path, &now).await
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
