//! Creates the subdirectories of a copy in the cluster concurrently, ahead of its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_client::{Client, FsPath, Permissions};
use doldam_runtime::tasks::spawn_detached;
use futures::future::{BoxFuture, Shared, join_all, ready};
use futures::{FutureExt, StreamExt};
use tokio_util::task::AbortOnDropHandle;

use super::traversal::{Position, Walk};
use crate::error::CommandError;

/// How many entries ahead of the files the directories are created.
pub(crate) const LOOK_AHEAD: usize = 128;

/// Creates the directories of one source at a time.
#[derive(Default)]
pub(crate) struct Ahead {
    is_allowed: Arc<AtomicBool>,
}

impl Ahead {
    /// Starts creating the subdirectories of the current source, whose own copy must exist.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(true, Ordering::Relaxed);
    }

    /// Creates the directories of `walk` below `root`, and removes them from it. One stays in the walk if it gets no
    /// `permissions` or fails, so that the traversal creates it, or reports it and skips its contents.
    pub(crate) fn of<E: Send + 'static>(
        &self,
        client: &Client,
        root: &FsPath,
        walk: Walk<E>,
        permissions: impl Fn(&E) -> Option<Permissions> + Send + 'static,
    ) -> Walk<E> {
        self.is_allowed.store(false, Ordering::Relaxed);
        let mut creations = Creations::new(client, root);
        let is_allowed = Arc::clone(&self.is_allowed);
        let create = move |found: Result<(Position, E), CommandError>| {
            let directory =
                found.as_ref().ok().filter(|(at, _)| at.is_dir && !at.relative.is_empty());
            let creating = directory.map(|(at, entry)| {
                let is_allowed = is_allowed.load(Ordering::Relaxed);
                creations.create(&at.relative, permissions(entry).filter(|_| is_allowed))
            });
            async move {
                let Some(creating) = creating else { return Some(found) };
                (!creating.await).then_some(found)
            }
        };
        walk.map(create).buffered(LOOK_AHEAD).filter_map(ready).boxed()
    }
}

/// Resolves to whether a directory was created.
pub(crate) type Creation = Shared<BoxFuture<'static, bool>>;

/// The creations of the directories on the current path of a walk.
///
/// A request also creates missing parents, with the same permissions. So it waits for the parents that need others.
pub(crate) struct Creations {
    client: Client,
    root: FsPath,
    ancestors: Vec<Ancestor>,
}

struct Ancestor {
    relative: PathBuf,
    permissions: Option<Permissions>,
    creation: Creation,
}

impl Creations {
    pub(crate) fn new(client: &Client, root: &FsPath) -> Self {
        Self { client: client.clone(), root: root.clone(), ancestors: Vec::new() }
    }

    /// Starts creating the next directory of the walk. Without `permissions`, neither it nor its subtree is created.
    pub(crate) fn create(&mut self, relative: &str, permissions: Option<Permissions>) -> Creation {
        self.ancestors.retain(|ancestor| Path::new(relative).starts_with(&ancestor.relative));
        let creation = match self.root.join(relative).ok().zip(permissions) {
            Some((target, permissions)) => self.start(target, permissions).shared(),
            None => ready(false).boxed().shared(),
        };
        let relative = relative.into();
        self.ancestors.push(Ancestor { relative, permissions, creation: creation.clone() });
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
