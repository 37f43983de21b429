//! Appends records to a data directory's open pack. Concurrent writers share one write and one sync.
//!
//! A batch starts on a new page, so that a torn write cannot damage earlier records. It is written only after the
//! previous batch was synced. A failure seals the pack, because a sync that succeeds after a failed one proves nothing.
//!
//! An open file accepts writes even after it was removed, shortened or replaced. So the pack is checked before and
//! after each batch, and a batch whose pack fails the check goes to a new one.

use std::io;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use doldam_runtime::disk::direct::ALIGNMENT;
use doldam_runtime::disk::{DiskFile, OpenMode};
use doldam_runtime::planted::{Bug, is_planted};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::{debug, error};

use super::format::{Entry, HEADER_BYTES, Header, PackFile, PackName, record_bytes};
use super::{Pack, Packs};
use crate::blocks::write::partial::create_replacing;
use crate::blocks::{StoreError, migrate};
use crate::config::PACK_BYTES_MAX;
use crate::engine::pack_plan::PackUsage;
use crate::engine::replica::PackSlot;

/// Zeros are written ahead of the records in steps of this size, so that most syncs change no metadata.
const ZEROED_STEP_BYTES: u32 = 1 << 20;

/// A verified block, ready to be packed.
pub(crate) struct Record {
    pub(crate) header: Header,
    pub(crate) data: Vec<u8>,
}

/// The slots of a batch's records, or the error that the disk returned.
type Outcome = Result<Vec<PackSlot>, io::Error>;

/// The queue of records that wait for the open pack.
#[derive(Default)]
pub(super) struct Appender {
    queue: Mutex<Queue>,
    /// Locked by the one thread that writes.
    pub(super) open: Mutex<Option<OpenPack>>,
}

#[derive(Default)]
struct Queue {
    records: Vec<Record>,
    /// The batch that `records` will form.
    next: Arc<Batch>,
    is_writing: bool,
}

#[derive(Default)]
struct Batch {
    outcome: OnceLock<Outcome>,
    /// Signalled for all writers when the outcome is set, and for one when the batch may be written.
    changed: Condvar,
}

pub(super) struct OpenPack {
    name: PackName,
    file: Box<dyn DiskFile>,
    /// The records that are synced.
    entries: Vec<Entry>,
    zeroed_to: u32,
}

#[cfg(test)]
impl Appender {
    /// Returns the number of records that wait for the current write, if there is one.
    pub(super) fn waiting(&self) -> Option<usize> {
        let queue = self.queue.lock();
        queue.is_writing.then_some(queue.records.len())
    }
}

impl OpenPack {
    fn end(&self) -> u32 {
        self.entries.last().map_or(0, Entry::end)
    }

    /// Returns whether the file still has its last record.
    fn has_last_record(&self) -> bool {
        let Some(last) = self.entries.last() else { return true };
        let mut header = [0; HEADER_BYTES];
        self.file.len().is_ok_and(|length| length >= last.end().into())
            && self.file.read_exact_at(&mut header, last.offset.into()).is_ok()
            && self.name.header(last.offset, &header).is_some()
    }
}

/// Passes the turn to write on when dropped, also after a panic.
struct Turn<'a> {
    queue: MutexGuard<'a, Queue>,
    batch: &'a Batch,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.batch.outcome.get_or_init(|| Err(io::Error::other("the write panicked")));
        self.batch.changed.notify_all();
        self.queue.is_writing = false;
        self.queue.next.changed.notify_one();
    }
}

impl Packs {
    /// Appends `records` to the open pack and syncs it. Returns their slots. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error.
    pub(crate) fn append(&self, records: Vec<Record>) -> Result<Vec<PackSlot>, StoreError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let mut queue = self.appender.queue.lock();
        let batch = Arc::clone(&queue.next);
        let first = queue.records.len();
        let own = first..first + records.len();
        queue.records.extend(records);
        while queue.is_writing && batch.outcome.get().is_none() {
            batch.changed.wait(&mut queue);
        }
        if batch.outcome.get().is_none() {
            let Queue { records, .. } = std::mem::take(&mut *queue);
            queue.is_writing = true;
            let mut turn = Turn { queue, batch: &batch };
            let outcome = MutexGuard::unlocked(&mut turn.queue, || self.write_batch(&records));
            batch.outcome.get_or_init(|| outcome);
        } else {
            drop(queue);
        }
        let cause = match batch.outcome.wait() {
            Ok(slots) => return Ok(slots[own].to_vec()),
            Err(cause) => cause.raw_os_error().map_or_else(
                || io::Error::new(cause.kind(), cause.to_string()),
                io::Error::from_raw_os_error,
            ),
        };
        let failure = StoreError::disk(self.volume.layout().packs(), "writing a pack")(cause);
        self.volume.note_error(&failure);
        Err(failure)
    }

    fn write_batch(&self, records: &[Record]) -> Outcome {
        let mut open = self.appender.open.lock();
        if let Some(pack) = open.take() {
            if !pack.has_last_record() {
                self.abandon(&pack);
            } else if let Some(slots) = self.write_to(pack, records, &mut open)? {
                return Ok(slots);
            }
        }
        let slots = self.write_to(self.create_pack()?, records, &mut open)?;
        slots.ok_or_else(|| io::Error::other("another program has changed a new pack"))
    }

    /// Appends a batch to `pack`, and leaves the pack in `open` if it takes more. Returns `None` if a restart would not
    /// find the batch.
    fn write_to(
        &self,
        mut pack: OpenPack,
        records: &[Record],
        open: &mut Option<OpenPack>,
    ) -> io::Result<Option<Vec<PackSlot>>> {
        let size = self.table.lock().size.map_or(PACK_BYTES_MAX, NonZeroU32::get);
        let start = pack.end().next_multiple_of(ALIGNMENT as u32);
        let live: u32 = records.iter().map(|record| record_bytes(record.header.length)).sum();
        let mut bytes = Vec::with_capacity(live as usize);
        let cipher = self.cipher(&pack.name);
        let put = |Record { header, data }: &Record| {
            pack.name.put_record(cipher.as_ref(), start, &mut bytes, header, data)
        };
        let entries: Vec<Entry> = records.iter().map(put).collect();
        let end = start + live;
        assert_eq!(bytes.len(), live as usize, "a batch has the size that is accounted for it");
        let written = pack.file.write_all_at(&bytes, start.into()).and_then(|()| {
            if end > pack.zeroed_to && end < size && !self.pressure().is_full() {
                pack.zeroed_to = end.next_multiple_of(ZEROED_STEP_BYTES).min(size);
                match pack.file.preallocate_zeroed(pack.zeroed_to.into()) {
                    Err(cause) if !crate::blocks::is_full(&cause) => return Err(cause),
                    Ok(()) | Err(_) => {}
                }
            }
            if is_planted(Bug::AckBeforeSync) { Ok(()) } else { pack.file.sync_data() }
        });
        let path = self.path(&pack.name, PackFile::Records);
        let is_stored =
            written.and_then(|()| Ok(pack.file.is_at(&path)? && pack.file.len()? >= end.into()));
        if !is_stored.inspect_err(|_| self.seal(&pack))? {
            self.abandon(&pack);
            return Ok(None);
        }
        let number = pack.name.number;
        self.update(number, |usage| {
            assert!(usage.is_open, "pack {number} takes records only until it is sealed");
            assert_eq!(usage.end, pack.end(), "the usage of pack {number} ends at its last record");
            usage.end = end;
            usage.live += live;
            assert!(
                usage.live + usage.deleted <= end,
                "pack {number} has all records of {usage:?}"
            );
        });
        let slots =
            entries.iter().map(|entry| PackSlot { pack: number, offset: entry.offset }).collect();
        pack.entries.extend(entries);
        if end < size {
            *open = Some(pack);
        } else {
            self.seal(&pack);
        }
        Ok(Some(slots))
    }

    fn create_pack(&self) -> io::Result<OpenPack> {
        migrate::allow_packs(&self.volume)?;
        let name = {
            let mut table = self.table.lock();
            let number = table.last_number.checked_add(1).and_then(NonZeroU32::new);
            let number = number.ok_or(io::ErrorKind::StorageFull)?;
            table.last_number = number.get();
            // The name selects the pack's key.
            let fresh = self.volume.encryption.key().map(|key| u64::from_le_bytes(key.fresh()));
            PackName { number, salt: fresh.unwrap_or(table.salt) }
        };
        let file =
            self.volume.disk().open(&self.path(&name, PackFile::Records), OpenMode::CreateNew)?;
        let named = self.volume.disk().sync_dir(&self.volume.layout().packs());
        // After a failure, the empty pack is registered as sealed, so that it gets deleted.
        let usage = PackUsage { is_open: named.is_ok(), ..PackUsage::default() };
        self.table.lock().packs.insert(name.number, Pack::new(name, usage));
        self.keep_spare();
        named.map(|()| OpenPack { name, file, entries: Vec::new(), zeroed_to: 0 })
    }

    /// Seals the pack `number` if it is the open one.
    pub(super) fn seal_open_pack(&self, number: NonZeroU32) {
        let mut open = self.appender.open.lock();
        if let Some(pack) = open.take_if(|pack| pack.name.number == number) {
            self.seal(&pack);
        }
    }

    /// Seals the open pack if it has no replicas, so that reclaiming deletes it however small it is.
    pub(in crate::blocks) fn seal_if_unused(&self) {
        let mut open = self.appender.open.lock();
        let is_unused = |pack: &mut OpenPack| {
            self.table.lock().packs.get(&pack.name.number).is_some_and(|it| it.usage.live == 0)
        };
        if let Some(pack) = open.take_if(is_unused) {
            self.seal(&pack);
        }
    }

    fn seal(&self, pack: &OpenPack) {
        // This frees the zeros, and the records of a failed batch.
        if let Err(cause) = pack.file.set_len(pack.end().into()) {
            debug!(pack = %pack.name, %cause, "cannot truncate a pack");
        }
        self.write_index(&pack.name, &pack.entries);
        self.update(pack.name.number, |usage| usage.is_open = false);
    }

    /// Stops using a pack that has changed behind the datanode's back. Its index tells a restart what it should have.
    fn abandon(&self, pack: &OpenPack) {
        let path = self.path(&pack.name, PackFile::Records);
        error!(path = %path.display(), "the open pack was removed, shortened, replaced or damaged");
        self.write_index(&pack.name, &pack.entries);
        self.update(pack.name.number, |usage| usage.is_open = false);
        self.suspect(pack.name.number);
    }

    /// Writes the index of a pack, whose `entries` must be synced. The index needs no sync, because a pack without a
    /// valid index is scanned.
    pub(super) fn write_index(&self, name: &PackName, entries: &[Entry]) {
        let created = create_replacing(self.volume.disk(), &self.path(name, PackFile::Index));
        if let Err(cause) =
            created.and_then(|index| index.write_all_at(&name.encode_index(entries), 0))
        {
            debug!(pack = %name, %cause, "cannot write the index of a pack");
        }
    }
}
