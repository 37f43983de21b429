//! `flock` and `fcntl` locks, which exclude the programs of all mounts.
//!
//! The mount decides among its own programs, and the namenode holds the union of their ranges. Whoever takes a lock
//! sees all commits before it, and whoever releases one commits first.

use std::path::Path;
use std::pin::pin;
use std::sync::atomic::Ordering;

use doldam_client::locks::{FileLocks, LockRange};
use doldam_client::{ClientError, FsError};
use doldam_proto::limits::FILE_LOCK_RANGES_MAX;
use rustix::io::Errno;
use tracing::warn;

use super::files::File;
use super::writing::{Content, Save};
use super::{FileSystem, Step};
use crate::engine::errno::Outcome;
use crate::engine::locks::{Lock, LockTable, ranges_of};

const ALL_BYTES: LockRange = LockRange { first: 0, last: LockRange::FLOCK - 1, exclusive: false };

/// The locks of one file.
#[derive(Default)]
pub(super) struct Locks {
    local: LockTable,
    cluster: Option<FileLocks>,
    /// What the namenode has confirmed, unless it has failed to respond since.
    confirmed: Option<Vec<LockRange>>,
}

/// Why a lock cannot be taken now.
enum Blocked {
    Here(Lock),
    Elsewhere,
}

impl FileSystem {
    /// Notes which thread has opened `handle`, so that a lock of its process applies to it.
    pub(crate) fn note_opener(&self, handle: u64, thread: u32) {
        self.table.lock().note_opener(handle, thread);
    }

    /// Returns a lock of another owner that excludes `wanted`.
    pub async fn test_lock(&self, wanted: Lock) -> Outcome<Option<Lock>> {
        let file = self.file_of(wanted.handle)?;
        let local = file.locks.lock().await.local.conflict(&wanted);
        if local.is_some() || self.is_frozen(file.ino) {
            return Ok(local);
        }
        let range = self.test_in_cluster(&file, wanted.range, false).await?;
        Ok(range.map(|range| Lock { owner: 0, handle: 0, pid: 0, range }))
    }

    /// Takes or converts a lock, or fails with `EAGAIN`. With `signal`, it waits instead until that future completes.
    pub async fn lock(&self, wanted: Lock, signal: Option<impl Future<Output = ()>>) -> Outcome {
        let file = self.file_of(wanted.handle)?;
        let Some(signal) = signal else {
            return self.try_lock(&file, wanted).await?.map_or(Ok(()), |_| Err(Errno::AGAIN));
        };
        let mut signal = pin!(signal);
        let is_flock = wanted.range.first == LockRange::FLOCK;
        loop {
            let released = self.lock_released.notified();
            let Some(blocked) = self.try_lock(&file, wanted).await? else { return Ok(()) };
            if is_flock {
                // Otherwise two programs that convert their shared locks would wait for each other.
                self.unlock(wanted).await?;
            } else if let Blocked::Here(held) = blocked
                && !self.waits.lock().begin(wanted.owner, held.owner)
            {
                return Err(Errno::DEADLK);
            }
            let waited = tokio::select! {
                () = &mut signal => Err(Errno::INTR),
                () = released, if matches!(blocked, Blocked::Here(_)) => Ok(()),
                tested = self.test_in_cluster(&file, wanted.range, true), if matches!(blocked, Blocked::Elsewhere) => {
                    tested.map(drop)
                }
            };
            self.waits.lock().end(wanted.owner);
            waited?;
        }
    }

    /// Releases what the owner of `lock` holds of its range. It is released even if the commit before that fails.
    pub async fn unlock(&self, lock: Lock) -> Outcome {
        let file = self.file_of(lock.handle)?;
        self.reduce(&file, |table| table.unlocked(lock.owner, lock.range)).await
    }

    /// Releases the byte ranges of the process `owner`, as closing any of its descriptors of the file does.
    pub async fn unlock_closed(&self, handle: u64, owner: u64) -> Outcome {
        self.unlock(Lock { owner, handle, pid: 0, range: ALL_BYTES }).await
    }

    /// Replaces the locks of `file` with some of them.
    pub(super) async fn reduce(
        &self,
        file: &File,
        rest: impl FnOnce(&LockTable) -> LockTable,
    ) -> Outcome {
        let mut locks = file.locks.lock().await;
        let rest = rest(&locks.local);
        if rest == locks.local { Ok(()) } else { self.keep_only(file, &mut locks, rest).await }
    }

    fn try_lock<'a>(&'a self, file: &'a File, wanted: Lock) -> Step<'a, Option<Blocked>> {
        Box::pin(async move {
            let mut locks = file.locks.lock().await;
            self.check_running().map_err(|_| Errno::NOLCK)?;
            if let Some(held) = locks.local.conflict(&wanted) {
                return Ok(Some(Blocked::Here(held)));
            }
            let next = locks.local.locked(wanted);
            if next.locks().len() > FILE_LOCK_RANGES_MAX {
                return Err(Errno::NOLCK);
            }
            let is_covered = locks.local.locks().iter().any(|it| it.range.covers(&wanted.range));
            if !is_covered && !self.is_frozen(file.ino) {
                match self.acquire(file, &mut locks, &next, wanted).await {
                    Ok(true) => {}
                    Ok(false) => {
                        self.retire(&mut locks);
                        return Ok(Some(Blocked::Elsewhere));
                    }
                    Err(errno) => {
                        let held = locks.local.clone();
                        self.keep_only(file, &mut locks, held).await.ok();
                        return Err(errno);
                    }
                }
            }
            self.keep_only(file, &mut locks, next).await.map(|()| None)
        })
    }

    /// Adds the ranges of `next` to those in the cluster, and catches up with the file. Returns false at a conflict.
    async fn acquire(
        &self,
        file: &File,
        locks: &mut Locks,
        next: &LockTable,
        wanted: Lock,
    ) -> Outcome<bool> {
        let mut content = file.content.write().await;
        // A new file gets its name, and no write that began without the lock is left.
        self.commit(file, &mut content, Save::All).await?;
        let both = ranges_of(locks.local.locks().iter().chain(next.locks()));
        if !self.publish_locks(file, locks, &mut content, both).await? {
            return Ok(false);
        }
        let is_known = match self.revalidate(file.ino).await {
            Err(_) if self.table.lock().get(file.ino)?.is_unlinked() => true,
            // A reader finds a file that another client has renamed. A program that only locks it needs neither.
            Err(Errno::STALE | Errno::ACCESS) => {
                *file.reader.lock() = None;
                self.reader(file).await.is_ok()
            }
            revalidated => revalidated.map(|()| true)?,
        };
        if !is_known {
            self.table.lock().note_lost_track(file.ino);
        }
        let version = self.table.lock().get(file.ino)?.stored.version;
        drop(content);
        self.drop_outdated_pages(file.ino).await?;
        let outdated = self.table.lock().outdated_handles(file.ino);
        // A process takes a lock once for all its descriptors. Other programs must still learn of the change.
        for (handle, opener) in outdated {
            if is_known && (handle == wanted.handle || is_thread_of(opener, wanted.pid)) {
                self.table.lock().make_current(handle, version);
            }
        }
        Ok(true)
    }

    /// Makes `next` the file's locks, also after a failure. The cluster must hold all of them already.
    fn keep_only<'a>(&'a self, file: &'a File, locks: &'a mut Locks, next: LockTable) -> Step<'a> {
        Box::pin(async move {
            let ranges = ranges_of(next.locks());
            let before = std::mem::replace(&mut locks.local, next);
            for ended in before.locks().iter().filter(|it| !locks.local.locks().contains(it)) {
                self.waits.lock().end_for(ended.owner);
            }
            self.lock_released.notify_waiters();
            if locks.cluster.is_none() || locks.confirmed.as_ref() == Some(&ranges) {
                return Ok(());
            }
            let has_ended = |old: &Lock| !ranges.iter().any(|range| range.covers(&old.range));
            // Only dropping mapped pages makes the kernel write them.
            let may_have_changed =
                before.locks().iter().any(|it| it.range.exclusive && has_ended(it))
                    && self.table.lock().is_written(file.ino);
            let written =
                if may_have_changed { self.pages.drop_all(file.ino).await } else { Ok(()) };
            let mut content = file.content.write().await;
            let saved = written.and(self.commit(file, &mut content, Save::All).await);
            self.has_lost_data.fetch_or(saved.is_err(), Ordering::SeqCst);
            let published = self.publish_locks(file, locks, &mut content, ranges).await;
            if locks.local.locks().is_empty() {
                content.fence = None;
                self.retire(locks);
            }
            saved.and(published.map(drop))
        })
    }

    /// Makes `ranges` this mount's locks in the cluster. Returns false at a conflict.
    async fn publish_locks(
        &self,
        file: &File,
        locks: &mut Locks,
        content: &mut Content,
        ranges: Vec<LockRange>,
    ) -> Outcome<bool> {
        let cluster = self.cluster_locks(file, locks)?;
        let set = Box::pin(cluster.set(ranges.clone())).await;
        content.fence = cluster.fence();
        match set {
            Ok(None) => locks.confirmed = Some(ranges),
            Ok(Some(_)) => return Ok(false),
            Err(ClientError::Refused(FsError::LeaseLost { .. })) => {
                let path = self.describe(file.ino);
                warn!(%path, "the locks were lost, because this mount did not reach the namenode within lease_soft");
                for lock in std::mem::take(locks).local.locks() {
                    self.table.lock().fail(lock.handle, Errno::IO);
                }
                content.fence = None;
                self.discard(file.ino, content, Errno::IO).await;
                self.lock_released.notify_waiters();
                return Err(Errno::IO);
            }
            Err(error) => {
                // A holder that has no lock renews no lease, so whatever it may have got expires.
                locks.cluster.take_if(|_| content.fence.is_none());
                locks.confirmed = None;
                return Err(no_lock(error));
            }
        }
        Ok(true)
    }

    fn cluster_locks<'l>(&self, file: &File, locks: &'l mut Locks) -> Outcome<&'l mut FileLocks> {
        let id = self.table.lock().get(file.ino)?.stored.identity();
        Ok(locks.cluster.get_or_insert_with(|| FileLocks::new(self.take_lease(None), id)))
    }

    /// Gives up the holder in the cluster, unless a program has a lock.
    fn retire(&self, locks: &mut Locks) {
        if locks.local.locks().is_empty() {
            self.idle_leases
                .lock()
                .extend(std::mem::take(locks).cluster.and_then(FileLocks::into_idle));
        }
    }

    fn test_in_cluster<'a>(
        &'a self,
        file: &'a File,
        range: LockRange,
        wait: bool,
    ) -> Step<'a, Option<LockRange>> {
        Box::pin(async move {
            let id = self.table.lock().get(file.ino)?.stored.identity();
            let tested = match &file.locks.lock().await.cluster {
                Some(cluster) => cluster.test(range, wait),
                None => FileLocks::new(self.client.clone(), id).test(range, wait),
            };
            tested.await.map_err(no_lock)
        })
    }

    /// Returns whether `ino` is in a snapshot. Nothing can change it, so its locks stay within this mount.
    fn is_frozen(&self, ino: u64) -> bool {
        self.table.lock().is_in_snapshot(ino)
    }
}

/// `EACCES` and `EAGAIN` would tell a program that another has the lock.
fn no_lock(error: ClientError) -> Errno {
    warn!(%error, "a lock could not be changed or tested");
    Errno::NOLCK
}

/// Threads in another PID namespace are all 0.
fn is_thread_of(thread: u32, process: u32) -> bool {
    thread == process || Path::new(&format!("/proc/{process}/task/{thread}")).exists()
}
