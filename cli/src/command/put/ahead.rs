//! Creates the subdirectories of an upload concurrently, ahead of its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_client::{Client, FsPath, Permissions};
use doldam_runtime::tasks::spawn_detached;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all, ready};
use tokio_util::task::AbortOnDropHandle;

use crate::transfer::new_directory;

/// Resolves to whether a directory was created.
type Creation = Shared<BoxFuture<'static, bool>>;

/// The creations of the directories on the current path of a walk.
///
/// A request also creates missing parents, with the same permissions. So it waits for the parents that need others.
pub(super) struct Ahead {
    client: Client,
    is_allowed: Arc<AtomicBool>,
    ancestors: Vec<Ancestor>,
}

struct Ancestor {
    source: PathBuf,
    /// `None` if they cannot be read.
    permissions: Option<Permissions>,
    creation: Creation,
}

impl Ahead {
    /// Creates directories with `client`, once `is_allowed` is set.
    pub(super) fn new(client: Client, is_allowed: Arc<AtomicBool>) -> Self {
        Self { client, is_allowed, ancestors: Vec::new() }
    }

    /// Starts creating `target` as the copy of `source`, which is the next directory of the walk.
    pub(super) fn create(&mut self, source: &Path, target: Option<FsPath>) -> Creation {
        self.ancestors.retain(|ancestor| source.starts_with(&ancestor.source));
        let permissions = new_directory::for_upload(&self.client, source).ok();
        let creation = match target.zip(permissions) {
            Some((target, permissions)) if self.is_allowed.load(Ordering::Relaxed) => {
                self.start(target, permissions).shared()
            }
            _ => ready(false).boxed().shared(),
        };
        let source = source.to_owned();
        self.ancestors.push(Ancestor { source, permissions, creation: creation.clone() });
        creation
    }

    fn start(&self, target: FsPath, permissions: Permissions) -> BoxFuture<'static, bool> {
        let different =
            self.ancestors.iter().filter(|ancestor| ancestor.permissions != Some(permissions));
        let earlier = join_all(different.map(|ancestor| ancestor.creation.clone()));
        let client = self.client.clone();
        // A task, because the walk is not polled while all slots are taken.
        let task = spawn_detached("create directory", async move {
            !earlier.await.contains(&false)
                && client.mkdir_with(&target, true, permissions).await.is_ok()
        });
        AbortOnDropHandle::new(task).map(|created| created.unwrap_or(false)).boxed()
    }
}
