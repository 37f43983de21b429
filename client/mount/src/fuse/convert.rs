//! Converts between the kernel's types and the file system's.

use std::ffi::OsStr;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    FileAttr, FileHandle, FileType, FopenFlags, INodeNo, LockOwner, LockType, Mode, OpenAccMode,
    OpenFlags, TimeOrNow,
};
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::{Attr, Kind, Lock, LockRange, OpenMode, Opened, Time};

/// The buffer size that programs choose. A larger one would make their small random reads expensive.
const PREFERRED_IO_BYTES: u32 = 128 * 1024;

/// The cluster stores only UTF-8.
pub(super) fn utf8(name: &OsStr) -> Result<String, Errno> {
    name.to_str().map(str::to_owned).ok_or(Errno::INVAL)
}

pub(super) fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::Directory => FileType::Directory,
        Kind::File => FileType::RegularFile,
        Kind::Symlink => FileType::Symlink,
    }
}

pub(super) fn file_attr(attr: &Attr) -> FileAttr {
    let at = |milliseconds| UNIX_EPOCH + Duration::from_millis(milliseconds);
    FileAttr {
        ino: INodeNo(attr.ino),
        size: attr.size,
        blocks: attr.size.div_ceil(512),
        atime: at(attr.accessed_ms),
        mtime: at(attr.modified_ms),
        ctime: at(attr.changed_ms),
        crtime: at(attr.created_ms),
        kind: file_type(attr.kind),
        perm: attr.mode as u16,
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        rdev: 0,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

/// Clamps a time to the range that can be stored, as local file systems do.
pub(super) fn time(time: TimeOrNow) -> Time {
    match time {
        TimeOrNow::Now => Time::Now,
        TimeOrNow::SpecificTime(at) => {
            let milliseconds = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            Time::At(i64::try_from(milliseconds).unwrap_or(i64::MAX).cast_unsigned())
        }
    }
}

pub(super) fn has_flag(flags: OpenFlags, flag: OFlags) -> bool {
    OFlags::from_bits_retain(flags.0.cast_unsigned()).contains(flag)
}

pub(super) fn open_mode(flags: OpenFlags) -> OpenMode {
    OpenMode {
        read: flags.acc_mode() != OpenAccMode::O_WRONLY,
        write: flags.acc_mode() != OpenAccMode::O_RDONLY,
        truncate: has_flag(flags, OFlags::TRUNC),
        exclusive: has_flag(flags, OFlags::EXCL),
    }
}

pub(super) fn lock(
    handle: FileHandle,
    owner: LockOwner,
    pid: u32,
    first: u64,
    last: u64,
    kind: LockType,
) -> Lock {
    let range = LockRange { first, last, exclusive: kind == LockType::Write };
    Lock { owner: owner.0, handle: handle.0, pid, range }
}

/// Even a read-only handle lacks `FOPEN_NOFLUSH`, because closing it releases its process's locks.
pub(super) fn handle_flags(opened: Opened) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, opened.keep_cache);
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_down_and_clamped() {
        let convert = |at| time(TimeOrNow::SpecificTime(at));
        assert!(matches!(convert(UNIX_EPOCH + Duration::from_micros(2999)), Time::At(2)));
        assert!(matches!(convert(UNIX_EPOCH - Duration::from_secs(1)), Time::At(0)));
        let distant = convert(UNIX_EPOCH + Duration::from_secs(1 << 62));
        assert!(matches!(distant, Time::At(0x7fff_ffff_ffff_ffff)));
    }

    #[test]
    fn open_flags_select_the_mode() {
        for (flags, expected) in [
            (OFlags::RDONLY, [true, false, false, false]),
            (OFlags::WRONLY | OFlags::TRUNC, [false, true, true, false]),
            (OFlags::RDWR | OFlags::EXCL, [true, true, false, true]),
        ] {
            let mode = open_mode(OpenFlags(flags.bits().cast_signed()));
            assert_eq!([mode.read, mode.write, mode.truncate, mode.exclusive], expected);
        }
    }
}
