//! Maintains packs. Above all, it frees the space of deleted records by moving the others to the open pack.
//!
//! A record counts as deleted only after its copy is synced and in the inventory. A quarantined record stays where it
//! is, and so does its pack. Compaction may use the reserve of free space, because it frees more than it takes. It
//! starts at the end of the pack, so that each step can give its [space](super::space) back.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU32;

use super::Packs;
use super::format::{Entry, PackFile, PackName};
use super::space::SPARE_BYTES;
use crate::blocks::write::partial::remove_unfinished;
use crate::blocks::{StoreError, is_full};
use crate::engine::pack_plan::Reclaim;

/// The most bytes that are moved with one sync, which the writers of the same batch wait for.
const STEP_BYTES: u32 = 1 << 20;

impl Packs {
    /// Returns the most urgent step that is due, for the pack with the fewest live bytes.
    pub(crate) fn to_reclaim(&self) -> Option<(PackName, Reclaim)> {
        let table = self.table.lock();
        let packs = table.packs.values();
        let due = packs.filter_map(|pack| Some((pack, pack.usage.next_step(table.pressure)?)));
        let (pack, step) = due.min_by_key(|(pack, step)| (*step, pack.usage.live))?;
        Some((pack.name, step))
    }

    fn delete_pack(&self, name: &PackName) -> io::Result<()> {
        let usage = self.table.lock().packs.get(&name.number).map(|pack| pack.usage);
        let is_unused =
            usage.is_none_or(|usage| usage.live == 0 && !usage.is_open && !usage.is_kept);
        assert!(is_unused, "pack {name} is deleted only if it is sealed and empty: {usage:?}");
        // The order of `PackFile::ALL` must also hold after a power failure.
        for kind in [PackFile::Index, PackFile::Records] {
            match self.remove_durably(name, kind) {
                Err(cause) if !is_full(&cause) => return Err(cause),
                Ok(()) | Err(_) => {}
            }
        }
        let handles = {
            let _no_marks = self.marking.lock();
            let mut table = self.table.lock();
            table.packs.remove(&name.number);
            std::mem::take(&mut table.handles)
        };
        drop(handles);
        remove_unfinished(&self.volume, &self.path(name, PackFile::Marks));
        Ok(())
    }

    /// Performs the step that [`to_reclaim`](Self::to_reclaim) has returned. Performs blocking I/O.
    ///
    /// Two steps need the inventory. `verify` verifies the replicas in the given packs. `move_records` copies those of
    /// the given records that are in service, and returns the offsets and block lengths of the old ones, in order.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error. No replica is affected, and the pack waits for the next round.
    pub(in crate::blocks) fn reclaim(
        &self,
        name: &PackName,
        step: Reclaim,
        verify: impl FnOnce(&BTreeSet<NonZeroU32>) -> Result<(), StoreError>,
        move_records: impl Fn(&[Entry]) -> Result<Vec<(u32, u32)>, StoreError>,
    ) -> Result<(), StoreError> {
        let needs_space = matches!(step, Reclaim::Seal | Reclaim::Punch | Reclaim::Compact);
        if needs_space && self.volume.seen_usage().space.available < SPARE_BYTES {
            self.release_spare();
        }
        let done = match step {
            Reclaim::Check => self.check_suspects(verify),
            Reclaim::Delete => {
                let path = self.path(name, PackFile::Records);
                let deleted = self.delete_pack(name);
                let deleted = deleted.map_err(StoreError::disk(path, "deleting a pack"));
                deleted.inspect_err(|failure| self.volume.note_error(failure))
            }
            Reclaim::Seal => {
                self.seal_open_pack(name.number);
                Ok(())
            }
            Reclaim::Punch => self.punch(name),
            Reclaim::Compact => self.compact(name, move_records),
            Reclaim::Mark => self.mark_deleted(&self.marking.lock(), name.number),
        };
        done.inspect_err(|failure| {
            self.update(name.number, |usage| usage.is_postponed = true);
            if failure.is_full() && needs_space {
                self.table.lock().pressure.note_full();
                self.release_spare();
            }
        })
    }

    /// Seals all suspect packs, and has their replicas verified.
    fn check_suspects(
        &self,
        verify: impl FnOnce(&BTreeSet<NonZeroU32>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let suspects: BTreeSet<NonZeroU32> = {
            let table = self.table.lock();
            table
                .packs
                .iter()
                .filter(|(_, pack)| pack.usage.is_suspect)
                .map(|(number, _)| *number)
                .collect()
        };
        // No further write may be acknowledged in such a pack.
        for pack in &suspects {
            self.seal_open_pack(*pack);
        }
        verify(&suspects)?;
        for pack in suspects {
            self.update(pack, |usage| usage.is_suspect = false);
        }
        Ok(())
    }

    fn compact(
        &self,
        name: &PackName,
        move_records: impl Fn(&[Entry]) -> Result<Vec<(u32, u32)>, StoreError>,
    ) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(self.path(name, PackFile::Records), during);
        let mut live = self.live_records(name).map_err(failed("reading a pack"))?;
        let entries = live.entries.clone();
        let step_of = |entry: &Entry| entry.offset / STEP_BYTES;
        for step in entries.chunk_by(|one, next| step_of(one) == step_of(next)).rev() {
            let moved = move_records(step)?;
            let pressure = self.pressure();
            if pressure.is_full() {
                // The marks could take more space than the step frees. Start-up prefers the copies without them.
                let _marking = self.marking.lock();
                self.forget_records(name.number, &moved);
            } else {
                self.delete_records(name.number, &moved);
            }
            if pressure.is_tight() {
                live.entries
                    .retain(|entry| moved.binary_search(&(entry.offset, entry.length)).is_err());
                self.truncate_pack(name, &live).map_err(failed("truncating a pack"))?;
            }
        }
        self.update(name.number, |usage| usage.stuck_at = Some(usage.live));
        Ok(())
    }
}
