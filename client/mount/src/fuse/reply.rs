//! The single reply to a request, which either its call or an interrupt sends.

use std::sync::Arc;

use fuser::{
    Generation, LockType, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr,
};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Notify;

use super::convert::file_attr;
use super::dispatch::Waiter;
use crate::{Attr, FileSystem, Lock, Space, TTL};

const STATFS_BLOCK_BYTES: u32 = 4096;
const NAME_BYTES_MAX: u32 = 255;
/// The cluster has no fixed number of inodes, but some programs refuse to write if none is free.
const FREE_INODES: u64 = 1 << 30;
/// A mount never reuses an inode number.
pub(super) const GENERATION: Generation = Generation(0);

/// One of fuser's reply types.
pub(super) trait Reply: Send + 'static {
    fn fail(self, errno: fuser::Errno);
}

macro_rules! replies {
    ($($reply:ty),*) => {$(
        impl Reply for $reply {
            fn fail(self, errno: fuser::Errno) {
                self.error(errno);
            }
        }
    )*};
}

replies!(ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty);
replies!(ReplyCopyFileRange, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr);

/// What a program learns if it stops waiting.
#[derive(Debug, Clone, Copy)]
pub(super) enum OnInterrupt {
    /// `EINTR`, after which it may repeat the call.
    Retry,
    /// `EINTR`, and this handle's later writes fail. A repeated append would store its bytes twice.
    FailHandle(u64),
    /// `EIO`. Some C libraries report `EINTR` from `close` as success.
    Fail,
}

/// A request in progress.
pub(super) struct Call<R> {
    pub(super) files: Arc<FileSystem>,
    pub(super) reply: Mutex<Option<R>>,
    on_interrupt: OnInterrupt,
    /// Notified when the program receives any signal.
    pub(super) signal: Notify,
}

impl<R> Call<R> {
    pub(super) fn new(files: Arc<FileSystem>, reply: R, on_interrupt: OnInterrupt) -> Self {
        Self { files, reply: Mutex::new(Some(reply)), on_interrupt, signal: Notify::new() }
    }

    /// Replies, or returns false if an interrupt already has.
    pub(super) fn send(&self, send: impl FnOnce(R)) -> bool {
        let Some(reply) = self.reply.lock().take() else { return false };
        send(reply);
        true
    }
}

impl<R: Reply> Waiter for Call<R> {
    fn fail(&self, errno: Errno) {
        self.send(|reply| reply.fail(fuser::Errno::from_i32(errno.raw_os_error())));
    }

    fn signal(&self) {
        self.signal.notify_one();
    }

    fn interrupt(&self) {
        match self.on_interrupt {
            OnInterrupt::Retry => self.fail(Errno::INTR),
            OnInterrupt::FailHandle(handle) => {
                self.files.interrupted(handle);
                self.fail(Errno::INTR);
            }
            OnInterrupt::Fail => self.fail(Errno::IO),
        }
    }
}

impl Call<ReplyEmpty> {
    pub(super) fn done(&self) {
        self.send(ReplyEmpty::ok);
    }
}

impl Call<ReplyAttr> {
    pub(super) fn attr(&self, attr: &Attr) {
        self.send(|reply| reply.attr(&attr.ttl, &file_attr(attr)));
    }
}

impl Call<ReplyEntry> {
    /// Hands one lookup of the inode to the kernel, or else gives it back.
    pub(super) fn entry(&self, attr: &Attr) {
        if !self.send(|reply| reply.entry_with_ttls(&attr.ttl, &TTL, &file_attr(attr), GENERATION))
        {
            self.files.forget(attr.ino, 1);
        }
    }
}

impl Call<ReplyLock> {
    pub(super) fn conflict(&self, found: Option<Lock>) {
        self.send(|reply| match found {
            Some(Lock { pid, range, .. }) => {
                let kind = if range.exclusive { LockType::Write } else { LockType::Read };
                // The kernel refuses a larger offset, which only another kind of client can lock.
                reply.locked(range.first, range.last.min(i64::MAX.cast_unsigned()), kind, pid);
            }
            None => reply.locked(0, 0, LockType::Unlock, 0),
        });
    }
}

impl Call<ReplyStatfs> {
    pub(super) fn space(&self, space: Space) {
        let unit = STATFS_BLOCK_BYTES;
        let total = space.total_bytes / u64::from(unit);
        let free = space.free_bytes / u64::from(unit);
        let inodes = space.files.saturating_add(FREE_INODES);
        self.send(|reply| {
            reply.statfs(total, free, free, inodes, FREE_INODES, unit, NAME_BYTES_MAX, unit);
        });
    }
}

impl Call<ReplyXattr> {
    /// A `capacity` of 0 asks only for the length.
    pub(super) fn value(&self, value: &[u8], capacity: u32) {
        self.send(|reply| match value.len() as u32 {
            length if capacity == 0 => reply.size(length),
            length if length > capacity => reply.error(fuser::Errno::ERANGE),
            _ => reply.data(value),
        });
    }
}
