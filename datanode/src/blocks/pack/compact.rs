//! Maintains packs. Above all, it frees the space of deleted records by moving the others to the open pack.
//!
//! A record counts as deleted only after its copy is synced and in the inventory. A quarantined record stays where it
//! is, and so does its pack. Compaction may use the reserve of free space, because it frees more than it takes. It
//! starts at the end of the pack, so that each step can give its [space](super::space) back.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU32;

use doldam_runtime::limit::Limit;

use super::append::Record;
use super::format::{Entry, PackFile, PackName};
use super::space::SPARE_BYTES;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::remove_unfinished;
use crate::blocks::{StoreError, is_full};
use crate::engine::pack_plan::Reclaim;
use crate::engine::replica::{PackSlot, Replica};

/// The most bytes that are moved with one sync, which the writers of the same batch wait for.
const STEP_BYTES: u32 = 1 << 20;
/// The number of inventory entries that are searched each time the lock is taken.
const SLICE: Limit = Limit::new("datanode.pack_check_slice", 1000);

impl Volume {
    /// Returns the most urgent step that is due, for the pack with the fewest live bytes.
    pub(crate) fn pack_to_reclaim(&self) -> Option<(PackName, Reclaim)> {
        let table = self.packs().table.lock();
        let packs = table.packs.values();
        let due = packs.filter_map(|pack| Some((pack, pack.usage.next_step(table.pressure)?)));
        let (pack, step) = due.min_by_key(|(pack, step)| (*step, pack.usage.live))?;
        Some((pack.name, step))
    }

    fn delete_pack(&self, name: &PackName) -> io::Result<()> {
        let usage = self.packs().table.lock().packs.get(&name.number).map(|pack| pack.usage);
        let is_unused = usage.is_none_or(|it| it.live == 0 && !it.is_open && !it.is_kept);
        assert!(is_unused, "pack {name} is deleted only if it is sealed and empty: {usage:?}");
        // The order of `PackFile::ALL` must also hold after a power failure.
        for kind in [PackFile::Index, PackFile::Records] {
            match self.remove_durably(name, kind) {
                Err(cause) if !is_full(&cause) => return Err(cause),
                Ok(()) | Err(_) => {}
            }
        }
        let handles = {
            let _no_marks = self.packs().marking.lock();
            let mut table = self.packs().table.lock();
            table.packs.remove(&name.number);
            std::mem::take(&mut table.handles)
        };
        drop(handles);
        remove_unfinished(self, &self.pack_path(name, PackFile::Marks));
        Ok(())
    }
}

impl BlockStore {
    /// Performs the step that [`Volume::pack_to_reclaim`] has returned. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error. No replica is affected, and the pack waits for the next round.
    pub(crate) fn reclaim(
        &self,
        volume: &Volume,
        name: &PackName,
        step: Reclaim,
    ) -> Result<(), StoreError> {
        let packs = volume.packs();
        let needs_space = matches!(step, Reclaim::Seal | Reclaim::Punch | Reclaim::Compact);
        if needs_space && volume.seen_usage().space.available < SPARE_BYTES {
            volume.release_spare();
        }
        let done = match step {
            Reclaim::Check => self.check_suspects(volume),
            Reclaim::Delete => {
                let path = volume.pack_path(name, PackFile::Records);
                let deleted = volume.delete_pack(name);
                let deleted = deleted.map_err(StoreError::disk(path, "deleting a pack"));
                deleted.inspect_err(|failure| volume.note_error(failure))
            }
            Reclaim::Seal => {
                volume.seal_open_pack(name.number);
                Ok(())
            }
            Reclaim::Punch => volume.punch(name),
            Reclaim::Compact => self.compact(volume, name),
            Reclaim::Mark => volume.mark_deleted(&packs.marking.lock(), name.number),
        };
        done.inspect_err(|failure| {
            packs.update(name.number, |usage| usage.is_postponed = true);
            if failure.is_full() && needs_space {
                packs.table.lock().pressure.note_full();
                volume.release_spare();
            }
        })
    }

    /// Performs a whole round of steps, without pausing. Performs blocking I/O.
    pub(crate) fn reclaim_all(&self, volume: &Volume) {
        volume.plan_reclaiming();
        while let Some((name, step)) = volume.pack_to_reclaim() {
            if self.reclaim(volume, &name, step).is_err_and(|failure| failure.is_full()) {
                break;
            }
        }
    }

    /// Verifies the replicas in all suspect packs. It finds them in the inventory, because an index may be lost too.
    fn check_suspects(&self, volume: &Volume) -> Result<(), StoreError> {
        let suspects: BTreeSet<NonZeroU32> = {
            let table = volume.packs().table.lock();
            table.packs.iter().filter(|(_, it)| it.usage.is_suspect).map(|(it, _)| *it).collect()
        };
        // No further write may be acknowledged in such a pack.
        for pack in &suspects {
            volume.seal_open_pack(*pack);
        }
        let mut after = None;
        loop {
            let slice = self.state().inventory.slice_after(after, SLICE.get());
            let Some((last, _)) = slice.last() else { break };
            after = Some(*last);
            for (key, replica) in slice {
                let is_suspect = replica.packed.is_some_and(|slot| suspects.contains(&slot.pack));
                if is_suspect && replica.volume == volume.index() && replica.is_good() {
                    self.checked_record(key, replica)?;
                }
            }
        }
        for pack in suspects {
            volume.packs().update(pack, |usage| usage.is_suspect = false);
        }
        Ok(())
    }

    fn compact(&self, volume: &Volume, name: &PackName) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(volume.pack_path(name, PackFile::Records), during);
        let mut live = volume.live_records(name).map_err(failed("reading a pack"))?;
        let entries = live.entries.clone();
        let step_of = |entry: &Entry| entry.offset / STEP_BYTES;
        for step in entries.chunk_by(|one, next| step_of(one) == step_of(next)).rev() {
            let moved = self.move_records(volume, name.number, step)?;
            let pressure = volume.packs().pressure();
            if pressure.is_full() {
                // The marks could take more space than the step frees. Start-up prefers the copies without them.
                let _marking = volume.packs().marking.lock();
                volume.packs().forget_records(name.number, &moved);
            } else {
                volume.delete_records(name.number, &moved);
            }
            if pressure.is_tight() {
                live.entries.retain(|it| moved.binary_search(&(it.offset, it.length)).is_err());
                volume.truncate_pack(name, &live).map_err(failed("truncating a pack"))?;
            }
        }
        volume.packs().update(name.number, |usage| usage.stuck_at = Some(usage.live));
        Ok(())
    }

    /// Copies the records that are in service to the open pack. Returns the offsets and block lengths of the old
    /// records that the inventory no longer has, in order.
    fn move_records(
        &self,
        volume: &Volume,
        pack: NonZeroU32,
        entries: &[Entry],
    ) -> Result<Vec<(u32, u32)>, StoreError> {
        let is_served = |entry: &Entry, replica: &Replica| {
            let here = (volume.index(), Some(PackSlot { pack, offset: entry.offset }));
            replica.is_good() && replica.location() == here
        };
        let mut moved: Vec<&Entry> = Vec::new();
        let mut records: Vec<Record> = Vec::new();
        for entry in entries {
            let replica = self.state().inventory.get(entry.key);
            if let Some(replica) = replica.filter(|it| is_served(entry, it))
                && let Some(record) = self.checked_record(entry.key, replica)?
            {
                moved.push(entry);
                records.push(record);
            }
        }
        let mut old = Vec::new();
        for (entry, slot) in moved.into_iter().zip(volume.pack(records)?) {
            let mut state = self.state();
            // The replica may have been deleted, quarantined or replaced meanwhile.
            if state.inventory.get(entry.key).is_some_and(|it| is_served(entry, &it)) {
                state.inventory.set_slot(entry.key, slot);
                old.push((entry.offset, entry.length));
            } else {
                drop(state);
                volume.delete_packed(slot, entry.length.into());
            }
        }
        Ok(old)
    }
}
