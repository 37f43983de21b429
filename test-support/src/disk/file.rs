//! An open file on a simulated disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::disk::DiskFile;
use doldam_runtime::disk::direct::is_aligned;
use doldam_runtime::random::Random;
use parking_lot::MutexGuard;

use super::content::PAGE_BYTES;
use super::names::{Entry, Inode};
use super::{Event, SimDisk, State};

/// How long a direct write takes on a healthy disk.
const DIRECT_WRITE_TIME: Duration = Duration::from_millis(4);

pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) inode: Inode,
    pub(super) path: PathBuf,
    pub(super) writable: bool,
}

impl SimFile {
    fn change(&self, what: std::fmt::Arguments<'_>) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.change(what)?;
        state.plan.check_writable()?;
        Ok(state)
    }

    fn sync(&self) -> io::Result<()> {
        let path = &self.path;
        let mut state = self.change(format_args!("sync {}", path.display()))?;
        self.disk.wait_for_sync(state.faults.slow);
        match &mut state.faults.sync_fails_after {
            Some(0) => {
                state.faults.sync_fails_after = None;
                self.inode.lock().fail_sync();
                if state.faults.evicts_after_failed_sync {
                    self.inode.lock().evict();
                }
                self.disk.machine.observer.line(&self.disk.machine.name, format_args!("it fails"));
                self.disk.machine.observer.met(Event::SyncError);
                return Err(io::Error::other("the simulated medium failed"));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        let mut content = self.inode.lock();
        state.plan.count_sync(&mut content)?;
        content.sync();
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.read()?;
        let chance = &self.disk.machine.chance;
        if state.faults.read_errors > 0 && chance.below(1000) < state.faults.read_errors {
            let path = &self.path;
            self.disk
                .machine
                .observer
                .line(&self.disk.machine.name, format_args!("cannot read {}", path.display()));
            self.disk.machine.observer.met(Event::ReadError);
            return Err(io::Error::other("the simulated medium cannot be read"));
        }
        let content = self.inode.lock();
        if content.has_rot(offset, buffer.len()) {
            self.disk.machine.observer.met(Event::MetadataRot);
        }
        Ok(content.read(buffer, offset))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !self.writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let (path, count) = (&self.path, bytes.len());
        let mut state = self.change(format_args!("write {} {offset}+{count}", path.display()))?;
        let mut content = self.inode.lock();
        let before = content.stored_bytes();
        // A full disk takes the whole pages that fit.
        let end = state.faults.room.map_or(u64::MAX, |room| content.allocated_to() + room);
        let is_full = offset + count as u64 > end;
        let fitting = (end - end % PAGE_BYTES as u64).saturating_sub(offset) as usize;
        let bytes = if is_full { &bytes[..fitting] } else { bytes };
        if !(is_full && bytes.is_empty()) {
            content.write(bytes, offset);
        }
        let after = content.stored_bytes();
        let is_preallocated = offset + count as u64 <= content.preallocated_to;
        if let Some(room) = state.faults.room.as_mut().filter(|_| !is_preallocated) {
            *room = room.saturating_sub(after.saturating_sub(before));
        }
        if is_full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        if self.inode.lock().is_uncached {
            return Ok(false);
        }
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    fn write_direct_at(&self, parts: &mut [&mut [u8]], mut offset: u64) -> io::Result<()> {
        self.disk.machine.observer.delay(DIRECT_WRITE_TIME + self.disk.read()?.faults.slow);
        for part in parts {
            assert!(is_aligned(part, offset), "an unaligned direct write");
            self.write_all_at(part, offset)?;
            self.inode.lock().written_directly(offset, part.len());
            offset += part.len() as u64;
        }
        Ok(())
    }

    fn preallocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let path = self.path.display();
        let mut state = self.change(format_args!("preallocate {path} {offset}+{bytes}"))?;
        let mut content = self.inode.lock();
        let grows = (offset + bytes).saturating_sub(content.allocated_to());
        if let Some(room) = &mut state.faults.room {
            *room = room.checked_sub(grows).ok_or(ErrorKind::StorageFull)?;
        }
        content.preallocated_to = content.preallocated_to.max(offset + bytes);
        Ok(())
    }

    fn release_preallocated(&self) -> io::Result<()> {
        self.set_len(self.len()?)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let path = self.path.display();
        let mut state = self.change(format_args!("set length of {path} to {bytes}"))?;
        let mut content = self.inode.lock();
        // A layered replica adds slots under a temporary name, and nothing reads them before its sidecar exists.
        let adds_slot =
            bytes > content.len() && self.path.extension().is_some_and(|it| it == "copy");
        let is_open_block = self.path.iter().any(|part| part == "writing") && !adds_slot;
        // A destructor may get here, and a second panic would abort the process.
        assert!(
            !(is_open_block && content.has_cached_bytes(bytes)) || std::thread::panicking(),
            "the length of {path} may become durable ahead of its bytes"
        );
        if let Some(room) = &mut state.faults.room {
            *room += content.preallocated_to.saturating_sub(content.len().max(bytes));
        }
        let before = content.stored_bytes();
        content.set_len(bytes);
        state.faults.regain(before.saturating_sub(content.stored_bytes()));
        Ok(())
    }

    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let path = self.path.display();
        let mut state = self.change(format_args!("punch a hole in {path} {offset}+{bytes}"))?;
        let mut content = self.inode.lock();
        let before = content.stored_bytes();
        content.punch_hole(offset, bytes);
        state.faults.regain(before.saturating_sub(content.stored_bytes()));
        Ok(())
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let state = self.disk.read()?;
        Ok(matches!(state.names.get(path), Some(Entry::File(it)) if Arc::ptr_eq(it, &self.inode)))
    }

    fn is_shared(&self) -> io::Result<bool> {
        let state = self.disk.read()?;
        let entries = state.names.folders().flat_map(|(_, names)| names.values());
        let is_link = |it: &&Entry| matches!(it, Entry::File(it) if Arc::ptr_eq(it, &self.inode));
        Ok(entries.filter(is_link).count() > 1)
    }

    fn len(&self) -> io::Result<u64> {
        let _state = self.disk.read()?;
        Ok(self.inode.lock().len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}
