//! Translates each FUSE request into a call of the [`FileSystem`].
//!
//! fuser's defaults serve the other requests, so the kernel itself implements `lseek`.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use fuser::{
    AccessFlags, CopyFileRangeFlags, FallocateFlags, FileHandle, FileType, FopenFlags, INodeNo,
    IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request,
    RequestId, SecurityContext, WriteFlags, XattrFlags,
};
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::capabilities::negotiate;
use super::convert::{
    bits, file_attr, file_type, handle_flags, has_flag, lock, open_mode, time, utf8,
};
use super::reply::{GENERATION, OnInterrupt};
use super::runner::Adapter;
use crate::{Attr, LockRange, SetAttr, TTL};

impl fuser::Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        negotiate(config, self.local_locks);
        Ok(())
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), fuser::Errno> {
        // After `EAGAIN`, fuser repeats the interrupt unless the request has been answered.
        if self.dispatcher.signal(id.0) { Ok(()) } else { Err(fuser::Errno::EAGAIN) }
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = utf8(name).map_err(|_| Errno::NOENT);
        self.run(request, "lookup", reply, |call| async move {
            call.files.lookup(parent.0, &name?).await.map(|attr| call.entry(&attr))
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, count: u64) {
        let _inside = self.dispatcher.runtime.enter();
        self.files.forget(ino.0, count);
    }

    fn getattr(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        self.run(request, "getattr", reply, |call| async move {
            let attr = match handle {
                Some(handle) => call.files.getattr_for(handle.0).await,
                None => call.files.getattr(ino.0).await,
            };
            attr.map(|attr| call.attr(&attr))
        });
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: fuser::SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let fuser::SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let change = SetAttr {
            mode: mode.map(bits),
            uid,
            gid,
            size,
            accessed: atime.map(time),
            modified: mtime.map(time),
            handle: handle.map(|handle| handle.0),
        };
        let on_interrupt =
            size.and(change.handle).map_or(OnInterrupt::Retry, OnInterrupt::FailHandle);
        self.run_with(request, "setattr", reply, on_interrupt, |call| async move {
            call.files.setattr(ino.0, change).await.map(|attr| call.attr(&attr))
        });
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        self.run(request, "readlink", reply, |call| async move {
            let target = call.files.readlink(ino.0)?;
            call.send(|reply| reply.data(target.as_bytes()));
            Ok(())
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = utf8(name);
        self.run(request, "mknod", reply, |call| async move {
            if kind != FileType::RegularFile {
                return Err(Errno::PERM);
            }
            call.files
                .mknod(parent.0, &name?, bits(mode), bits(umask))
                .await
                .map(|attr| call.entry(&attr))
        });
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = utf8(name);
        self.run(request, "mkdir", reply, |call| async move {
            call.files
                .mkdir(parent.0, &name?, bits(mode), bits(umask))
                .await
                .map(|attr| call.entry(&attr))
        });
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = utf8(name);
        self.run(request, "unlink", reply, |call| async move {
            call.files.unlink(parent.0, &name?).await.map(|()| call.done())
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = utf8(name);
        self.run(request, "rmdir", reply, |call| async move {
            call.files.rmdir(parent.0, &name?).await.map(|()| call.done())
        });
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = utf8(name);
        let target = utf8(target.as_os_str());
        self.run(request, "symlink", reply, |call| async move {
            call.files.symlink(parent.0, &name?, &target?).await.map(|attr| call.entry(&attr))
        });
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let name = utf8(name);
        let new_name = utf8(new_name);
        self.run(request, "rename", reply, |call| async move {
            call.files.rename(parent.0, &name?, new_parent.0, &new_name?, flags.bits()).await?;
            call.done();
            Ok(())
        });
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let (how, thread) = (open_mode(flags), request.pid());
        self.run(request, "open", reply, |call| async move {
            let opened = call.files.open(ino.0, how).await?;
            call.files.note_opener(opened.handle, thread);
            if !call.send(|reply| reply.opened(FileHandle(opened.handle), handle_flags(opened))) {
                call.files.release(opened.handle).await?;
            }
            Ok(())
        });
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = utf8(name);
        let (how, thread) = (open_mode(flags), request.pid());
        self.run(request, "create", reply, |call| async move {
            let (attr, opened) =
                call.files.create(parent.0, &name?, bits(mode), bits(umask), how).await?;
            call.files.note_opener(opened.handle, thread);
            let is_sent = call.send(|reply| {
                let file = file_attr(&attr);
                let handle = FileHandle(opened.handle);
                let flags = handle_flags(opened);
                reply.created_with_ttls(&attr.ttl, &TTL, &file, GENERATION, handle, flags);
            });
            if is_sent {
                return Ok(());
            }
            let released = call.files.release(opened.handle).await;
            call.files.forget(attr.ino, 1);
            released
        });
    }

    fn read(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let counter = self.dispatcher.metrics.read_bytes.clone();
        self.run(request, "read", reply, |call| async move {
            let data = call.files.read(handle.0, offset, length).await?;
            counter.inc_by(data.len() as u64);
            call.send(|reply| reply.data(&data));
            Ok(())
        });
    }

    fn write(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        origin: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_mapped = origin.contains(WriteFlags::FUSE_WRITE_CACHE);
        // fuser reads the next request into the same buffer.
        let data = data.to_vec();
        let counter = self.dispatcher.metrics.written_bytes.clone();
        let on_interrupt = OnInterrupt::FailHandle(handle.0);
        self.run_with(request, "write", reply, on_interrupt, |call| async move {
            if is_mapped {
                call.files.write_mapped(handle.0, offset, &data).await?;
            } else {
                call.files.write(handle.0, offset, &data, has_flag(flags, OFlags::APPEND)).await?;
            }
            counter.inc_by(data.len() as u64);
            call.send(|reply| reply.written(data.len() as u32));
            Ok(())
        });
    }

    fn fallocate(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = mode.bits().cast_unsigned();
        let on_interrupt = OnInterrupt::FailHandle(handle.0);
        self.run_with(request, "fallocate", reply, on_interrupt, |call| async move {
            call.files.fallocate(handle.0, offset, length, mode).await.map(|()| call.done())
        });
    }

    fn flush(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.run_with(request, "flush", reply, OnInterrupt::Fail, |call| async move {
            let flushed = call.files.flush(handle.0).await;
            flushed.and(call.files.unlock_closed(handle.0, owner.0).await).map(|()| call.done())
        });
    }

    fn syncfs(&self, request: &Request, _: INodeNo, reply: ReplyEmpty) {
        self.run(request, "syncfs", reply, |call| async move {
            call.files.syncfs().await.map(|()| call.done())
        });
    }

    fn getlk(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let wanted = lock(handle, owner, 0, start, end, kind);
        self.run(request, "getlk", reply, |call| async move {
            call.files.test_lock(wanted).await.map(|found| call.conflict(found))
        });
    }

    fn setlk(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let wanted = lock(handle, owner, pid, start, end, kind);
        self.run(request, "setlk", reply, |call| async move {
            if kind == LockType::Unlock {
                call.files.unlock(wanted).await?;
            } else {
                call.files.lock(wanted, waits.then(|| call.signal.notified())).await?;
            }
            call.done();
            Ok(())
        });
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let at = LockRange::FLOCK;
        self.setlk(request, ino, handle, owner, at, at, kind, pid, waits, reply);
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = utf8(name);
        self.run(request, "link", reply, |call| async move {
            call.files.link(ino.0, parent.0, &name?).await.map(|attr| call.entry(&attr))
        });
    }

    fn copy_file_range(
        &self,
        request: &Request,
        _: INodeNo,
        from: FileHandle,
        start: u64,
        _: INodeNo,
        to: FileHandle,
        offset: u64,
        length: u64,
        _: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        self.run_with(
            request,
            "copy_file_range",
            reply,
            OnInterrupt::FailHandle(to.0),
            |call| async move {
                let copied = call.files.copy_range((from.0, start), (to.0, offset), length).await?;
                call.send(|reply| reply.copied(copied));
                Ok(())
            },
        );
    }

    fn fsync(&self, request: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.run(request, "fsync", reply, |call| async move {
            call.files.fsync(handle.0).await.map(|()| call.done())
        });
    }

    fn release(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.run(request, "release", reply, |call| async move {
            call.files.release(handle.0).await.map(|()| call.done())
        });
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.run(request, "opendir", reply, |call| async move {
            let handle = call.files.opendir(ino.0).await?;
            if !call.send(|reply| reply.opened(FileHandle(handle), FopenFlags::empty())) {
                call.files.releasedir(handle);
            }
            Ok(())
        });
    }

    fn readdir(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        self.run(request, "readdir", reply, |call| async move {
            let mut add = |name: &str, attr: &Attr, next: u64| {
                let mut reply = call.reply.lock();
                let kind = file_type(attr.kind);
                reply.as_mut().is_none_or(|reply| reply.add(INodeNo(attr.ino), next, kind, name))
            };
            call.files.readdir(handle.0, offset, false, &mut add).await?;
            call.send(ReplyDirectory::ok);
            Ok(())
        });
    }

    fn readdirplus(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        self.run(request, "readdir", reply, |call| async move {
            let mut looked_up = Vec::new();
            let mut add = |name: &str, attr: &Attr, next: u64| {
                let file = file_attr(attr);
                let is_full = call.reply.lock().as_mut().is_none_or(|reply| {
                    reply.add_with_ttls(next, name, &attr.ttl, &TTL, &file, GENERATION)
                });
                if !is_full && !matches!(name, "." | "..") {
                    looked_up.push(attr.ino);
                }
                is_full
            };
            let listed = call.files.readdir(handle.0, offset, true, &mut add).await;
            if listed.is_err() || !call.send(ReplyDirectoryPlus::ok) {
                for ino in looked_up {
                    call.files.forget(ino, 1);
                }
            }
            listed
        });
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let _inside = self.dispatcher.runtime.enter();
        self.files.releasedir(handle.0);
        reply.ok();
    }

    fn fsyncdir(&self, request: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.run(request, "fsyncdir", reply, |call| async move {
            call.files.fsyncdir(ino.0).await.map(|()| call.done())
        });
    }

    fn statfs(&self, request: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.run(request, "statfs", reply, |call| async move {
            call.files.statfs().await.map(|space| call.space(space))
        });
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let name = utf8(name);
        let value = value.to_vec();
        let flags = flags.bits().cast_unsigned();
        self.run(request, "setxattr", reply, |call| async move {
            call.files.setxattr(ino.0, &name?, &value, flags).await.map(|()| call.done())
        });
    }

    fn getxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        capacity: u32,
        reply: ReplyXattr,
    ) {
        let name = utf8(name);
        self.run(request, "getxattr", reply, |call| async move {
            call.files.getxattr(ino.0, &name?).await.map(|value| call.value(&value, capacity))
        });
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, capacity: u32, reply: ReplyXattr) {
        self.run(request, "listxattr", reply, |call| async move {
            call.files.listxattr(ino.0).await.map(|names| call.value(&names, capacity))
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = utf8(name);
        self.run(request, "removexattr", reply, |call| async move {
            call.files.removexattr(ino.0, &name?).await.map(|()| call.done())
        });
    }

    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        self.run(request, "access", reply, |call| async move {
            call.files.access(ino.0, mask.bits().cast_unsigned()).await.map(|()| call.done())
        });
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(fuser::Errno::ENOTTY);
    }
}
