//! The single reply to a request, which either its call or an interrupt sends.

use std::sync::Arc;

use fuser::{
    Generation, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
};
use parking_lot::Mutex;
use rustix::io::Errno;

use super::convert::file_attr;
use super::dispatch::Waiter;
use crate::{Attr, FileSystem, TTL};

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
replies!(ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr);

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
    pub(super) on_interrupt: OnInterrupt,
}

impl<R> Call<R> {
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
