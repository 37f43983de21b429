//! Restores a tree to a past moment, or undoes one user's changes in it.
//!
//! The first pass only brings entries back, so that a renamed one is still there to be moved. If anything is left, a
//! second pass removes the newer entries, and reports what fails.

use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::path::{SNAPSHOT_DIR, moment_name};
use doldam_proto::trash::{hadoop_trash_user, is_in_trash};
use doldam_proto::wire::PlanUndoRequest;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, mpsc};

use super::steps::{self, Guide, Step, Steps, kept};
use super::{History, When};
use crate::client::parse;
use crate::{ClientError, ErrorKind, FileStatus, FsError, FsPath, Permissions};

/// The number of entries that are restored at a time.
const SLOTS: usize = 128;

/// The options of [`History::restore`] and [`History::undo`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Whether to change nothing, and only report the topmost changes.
    pub dry_run: bool,
}

/// What a restore has done.
#[derive(Debug)]
#[non_exhaustive]
pub enum RestoreEvent {
    /// This path has its earlier file or directory again.
    Restored(FsPath),
    /// This restored path is a copy, and lacks its earlier owner, group or quotas, which only a superuser can set. It
    /// comes in addition to [`Restored`](Self::Restored).
    OwnershipLost(FsPath),
    /// This newer entry was moved to history.
    Removed(FsPath),
    /// This path was not restored, for the given reason. The restore goes on.
    Skipped(FsPath, Box<ClientError>),
    /// History begins only at this time, so an undo leaves earlier changes as they are.
    BeginsLater(String),
    /// History has had to give up entries since that time, so some may stay missing.
    Incomplete {
        /// Whether any of them had lasted for an hour.
        is_lasting: bool,
    },
}

/// The events of a restore, which runs while the stream is polled. An error ends it. A restore is not atomic, but it
/// can be repeated, and can itself be undone.
pub type RestoreStream = BoxStream<'static, Result<RestoreEvent, ClientError>>;

enum Goal {
    Moment(When),
    Undo { user: String, since: When },
}

impl History {
    /// Makes the tree at `path` what it was at the time `at`. Newer entries move to history. The path need not exist
    /// any more, and its missing ancestors return too.
    pub fn restore(
        &self,
        path: impl AsRef<str>,
        at: When,
        options: RestoreOptions,
    ) -> RestoreStream {
        self.run(path.as_ref(), Goal::Moment(at), options)
    }

    /// Undoes what `user` has deleted, changed and created at and below `path` since the time `since`. Names that
    /// others have changed afterwards are skipped.
    pub fn undo(
        &self,
        path: impl AsRef<str>,
        user: &str,
        since: When,
        options: RestoreOptions,
    ) -> RestoreStream {
        self.run(path.as_ref(), Goal::Undo { user: user.to_owned(), since }, options)
    }

    fn run(&self, path: &str, goal: Goal, options: RestoreOptions) -> RestoreStream {
        let (events, mut received) = mpsc::channel(SLOTS);
        let (history, top) = (self.clone(), parse(path));
        let work = async move {
            let job = Job {
                history,
                top: top?,
                stamp: 0,
                plan: None,
                dry_run: options.dry_run,
                is_last_pass: options.dry_run,
                has_left_some: AtomicBool::new(false),
                slots: Semaphore::new(SLOTS),
                events,
            };
            job.run(goal).await
        };
        let failure = stream::once(work).filter_map(|done| std::future::ready(done.err().map(Err)));
        stream::select(stream::poll_fn(move |task| received.poll_recv(task)).map(Ok), failure)
            .boxed()
    }
}

struct Job {
    history: History,
    top: FsPath,
    stamp: u64,
    /// The request of an undo, without its path.
    plan: Option<PlanUndoRequest>,
    dry_run: bool,
    is_last_pass: bool,
    has_left_some: AtomicBool,
    slots: Semaphore,
    events: mpsc::Sender<RestoreEvent>,
}

fn bad_time(why: String) -> ClientError {
    FsError::InvalidArgument { field: "time".to_owned(), why }.into()
}

impl Job {
    async fn run(mut self, goal: Goal) -> Result<(), ClientError> {
        let (Goal::Moment(when) | Goal::Undo { since: when, .. }) = goal;
        let (status, counters) = self.history.settled(Some(when)).await?;
        self.stamp = status.stamp.max(counters.earliest);
        if let Goal::Undo { user, .. } = goal {
            let (since, started) = (self.stamp, counters.stamp);
            let top = self.top.to_string();
            self.plan = Some(PlanUndoRequest { user, since, started, top, ..Default::default() });
            if status.stamp < counters.earliest {
                self.tell(RestoreEvent::BeginsLater(status.earliest)).await;
            }
        } else if status.stamp < counters.earliest {
            let first = status.earliest;
            return Err(bad_time(format!("is too early; history begins at {first}")));
        } else if self.history.client.try_stat(self.version_of(&self.top)).await?.is_none() {
            return Err(bad_time(format!("history does not have {} at that time", self.top)));
        }
        if self.stamp < counters.lasting_from.max(counters.short_lived_from) {
            self.tell(RestoreEvent::Incomplete { is_lasting: self.stamp < counters.lasting_from })
                .await;
        }
        if !self.dry_run {
            self.history.handed_over().await?;
        }
        loop {
            let first = self.first_steps().await?;
            self.run_steps(first).await?;
            if self.is_last_pass || !self.has_left_some.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.is_last_pass = true;
        }
    }

    fn version_of(&self, path: &FsPath) -> String {
        format!("/{SNAPSHOT_DIR}/{}{path}", moment_name(self.stamp))
    }

    async fn first_steps(&self) -> Result<Steps, ClientError> {
        let (client, path) = (&self.history.client, self.top.clone());
        if self.plan.is_some() {
            return Ok(self.planned(&path, !path.is_root()));
        }
        let ancestors: Vec<FsPath> = std::iter::successors(path.parent(), FsPath::parent).collect();
        for above in ancestors.iter().rev().filter(|_| !self.dry_run) {
            if client.try_stat(above).await?.is_none() {
                let then = client.stat(self.version_of(above)).await?;
                if !self.history.reinstate(&then.path, above.as_str(), None, None).await? {
                    client.create_dir(above, Permissions::PRIVATE).await?;
                    self.copy_attributes(&then, above).await?;
                }
                self.tell(RestoreEvent::Restored(above.clone())).await;
            }
        }
        let step = Step {
            then: Some(client.stat(self.version_of(&path)).await?),
            now: client.try_stat(&path).await?,
            path,
            stamp: self.stamp,
            may_move: true,
            guide: Guide::Moment,
            obstacle: None,
        };
        Ok(stream::iter([Ok(step)]).boxed())
    }

    fn planned(&self, path: &FsPath, is_entry: bool) -> Steps {
        let request = self.plan.clone().unwrap_or_default();
        let request = PlanUndoRequest { path: path.to_string(), is_entry, ..request };
        steps::plan(&self.history.client, request)
    }

    async fn tell(&self, event: RestoreEvent) {
        // The receiver is dropped only together with this job.
        _ = self.events.send(event).await;
    }

    /// Runs the steps of one directory: one in the directory's own slot, and more while others are free.
    fn run_steps(&self, mut steps: Steps) -> BoxFuture<'_, Result<(), ClientError>> {
        async move {
            let mut running = FuturesUnordered::new();
            loop {
                let next = tokio::select! {
                    biased;
                    Some(done) = running.next() => { let () = done?; continue },
                    next = steps.try_next() => next?,
                };
                let Some(step) = next else { break };
                let mut slot = None;
                while !running.is_empty() && slot.is_none() {
                    slot = self.slots.try_acquire().ok();
                    if slot.is_none() {
                        running.try_next().await?;
                    }
                }
                running.push(self.run_step(step, slot));
            }
            running.try_collect().await
        }
        .boxed()
    }

    /// Fails only if the cluster does.
    async fn run_step(
        &self,
        step: Step,
        _slot: Option<tokio::sync::SemaphorePermit<'_>>,
    ) -> Result<(), ClientError> {
        let is_trash = |path: &FsPath| is_in_trash(path) || hadoop_trash_user(path).is_some();
        if is_trash(&step.path) && !is_trash(&self.top) {
            return Ok(());
        }
        match self.apply(&step).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            Err(error) if self.is_last_pass => {
                self.tell(RestoreEvent::Skipped(step.path, Box::new(error))).await;
            }
            Err(_) => self.has_left_some.store(true, Ordering::Relaxed),
            Ok(()) => {}
        }
        Ok(())
    }

    async fn apply(&self, step: &Step) -> Result<(), ClientError> {
        let is_directory = step.now.as_ref().is_some_and(FileStatus::is_dir);
        if let Some(why) = &step.obstacle {
            if is_directory {
                self.descend(step, None, Guide::Plan).await?;
            }
            return Err(kept(&step.path, why));
        }
        match (&step.then, &step.now) {
            (Some(then), Some(now)) if is_same(then, now) && !is_directory => Ok(()),
            (Some(then), Some(now))
                if is_same(then, now)
                    || (step.guide == Guide::Missing && is_directory && then.is_dir()) =>
            {
                self.descend(step, Some(then), step.guide).await
            }
            (_, Some(_)) if step.guide == Guide::Missing => Ok(()),
            (Some(_), _) if self.dry_run => {
                self.tell(RestoreEvent::Restored(step.path.clone())).await;
                Ok(())
            }
            (Some(then), _) => self.bring_back(step, then).await,
            (None, Some(now)) => self.remove(step, now).await,
            (None, None) => Ok(()),
        }
    }

    async fn descend(
        &self,
        step: &Step,
        then: Option<&FileStatus>,
        guide: Guide,
    ) -> Result<(), ClientError> {
        let version = then.map(|then| then.path.as_str());
        let steps = match guide {
            Guide::Plan => self.planned(&step.path, false),
            Guide::Moment | Guide::Missing => {
                steps::compare(&self.history.client, &step.path, version, step.stamp, guide)
            }
        };
        self.run_steps(steps).await
    }

    /// Returns whether what removes newer entries must wait for the next pass.
    fn must_wait(&self) -> bool {
        self.has_left_some.fetch_or(!self.is_last_pass, Ordering::Relaxed);
        !self.is_last_pass
    }

    async fn remove(&self, step: &Step, now: &FileStatus) -> Result<(), ClientError> {
        if self.must_wait() {
            return Ok(());
        }
        if now.is_dir() {
            self.descend(step, None, step.guide).await?;
        }
        if !self.dry_run {
            self.history.retire(&step.path, now, step.stamp).await?;
        }
        self.tell(RestoreEvent::Removed(step.path.clone())).await;
        Ok(())
    }

    async fn bring_back(&self, step: &Step, then: &FileStatus) -> Result<(), ClientError> {
        let (path, now) = (&step.path, step.now.as_ref());
        let scope = step.may_move.then_some(self.top.as_str());
        let replaced = now.map(|now| now.inode);
        let reinstate = || self.history.reinstate(&then.path, path.as_str(), replaced, scope);
        let is_back = match reinstate().await {
            Err(error) if matches!(error.refusal(), Some(FsError::DirectoryNotEmpty { .. })) => {
                if self.must_wait() {
                    return Ok(());
                }
                self.descend(step, None, step.guide).await?;
                reinstate().await?
            }
            is_back => is_back?,
        };
        if !is_back {
            return self.copy(step, then).await;
        }
        self.tell(RestoreEvent::Restored(path.clone())).await;
        if then.is_dir() { self.descend(step, Some(then), step.guide).await } else { Ok(()) }
    }

    async fn copy(&self, step: &Step, then: &FileStatus) -> Result<(), ClientError> {
        let (path, mut now) = (&step.path, step.now.as_ref());
        if let Some(other) = now.take_if(|now| now.is_dir() != then.is_dir()) {
            if self.must_wait() {
                return Ok(());
            }
            self.remove(step, other).await?;
        }
        let guide = if step.guide == Guide::Plan { Guide::Missing } else { step.guide };
        match now {
            _ if !then.is_dir() => self.history.copy(then, path, now).await?,
            Some(now) if is_more_open(now, then) => {
                return Err(kept(
                    path,
                    "it is open to more users than the directory that it replaced",
                ));
            }
            Some(_) => {
                if step.guide == Guide::Plan {
                    self.descend(step, None, Guide::Plan).await?;
                }
                return self.descend(step, Some(then), guide).await;
            }
            None => {
                self.history.client.create_dir(path, Permissions::PRIVATE).await?;
                self.descend(step, Some(then), guide).await?;
            }
        }
        // The next pass would find a new directory in place, so this one must report the failure.
        let event = match self.copy_attributes(then, path).await {
            Ok(()) => RestoreEvent::Restored(path.clone()),
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            Err(error) => RestoreEvent::Skipped(path.clone(), Box::new(error)),
        };
        self.tell(event).await;
        Ok(())
    }

    async fn copy_attributes(&self, then: &FileStatus, path: &FsPath) -> Result<(), ClientError> {
        if !self.history.copy_attributes(then, path).await? {
            self.tell(RestoreEvent::OwnershipLost(path.clone())).await;
        }
        Ok(())
    }
}

/// Whether a file is `then` or a finished copy of it, or two directories are the same one.
fn is_same(then: &FileStatus, now: &FileStatus) -> bool {
    if then.is_dir() || now.is_dir() || then.digest.is_none() || now.digest.is_none() {
        // The digest of a file that the user may not read is withheld.
        return (then.inode, then.length) == (now.inode, now.length)
            && (then.is_dir() || then.modified_ms == now.modified_ms);
    }
    // A copy gets its time last, after the other attributes.
    let has_attributes =
        then.inode == now.inode || then.is_link() || then.modified_ms == now.modified_ms;
    has_attributes && (then.digest, &then.link_target) == (now.digest, &now.link_target)
}

/// Whether users other than the owner can do more in the directory `now` than in `then`.
fn is_more_open(now: &FileStatus, then: &FileStatus) -> bool {
    let allowed = then.permissions.bits() & if now.group == then.group { 0o077 } else { 0o007 };
    now.permissions.bits() & 0o077 & !(allowed | (allowed & 0o007) << 3) != 0
}
