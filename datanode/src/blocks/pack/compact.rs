//! Frees the space of deleted records, by moving the others to the open pack and deleting theirs.
//!
//! A record counts as deleted only after its copy is synced and in the inventory. A quarantined record stays where it
//! is, and so does its pack. Compaction may use the reserve of free space, because it frees more than it takes.

use std::io;
use std::num::NonZeroU32;

use super::append::Record;
use super::format::{Entry, PackFile, PackName};
use crate::blocks::StoreError;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::engine::pack_plan::Reclaim;
use crate::engine::replica::{PackSlot, Replica};

/// The most bytes that are moved with one sync, which the writers of the same batch wait for.
const STEP_BYTES: u32 = 1 << 20;

impl Volume {
    /// Returns the pack with the fewest live bytes among those whose space can be freed, and the step that is due.
    pub(crate) fn pack_to_reclaim(&self) -> Option<(PackName, Reclaim)> {
        let table = self.packs().table.lock();
        let due = table.packs.values().filter_map(|pack| Some((pack, pack.usage.next_step()?)));
        let (pack, step) = due.min_by_key(|(pack, _)| pack.usage.live)?;
        Some((pack.name, step))
    }

    fn delete_pack(&self, name: &PackName) -> io::Result<()> {
        let handles = {
            let _no_marks = self.packs().marking.lock();
            let mut table = self.packs().table.lock();
            table.packs.remove(&name.number);
            std::mem::take(&mut table.handles)
        };
        drop(handles);
        for kind in PackFile::ALL {
            match self.disk().remove_file(&self.pack_path(name, kind)) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(cause),
                // Otherwise a power failure could bring the records back without their marks.
                Ok(()) if kind == PackFile::Records => {
                    self.disk().sync_dir(&self.layout().packs())?;
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}

impl BlockStore {
    /// Performs the step that [`Volume::pack_to_reclaim`] has returned. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error. No replica is affected.
    pub(crate) fn reclaim(
        &self,
        volume: &Volume,
        (name, step): (PackName, Reclaim),
    ) -> Result<(), StoreError> {
        let failed = |during| StoreError::disk(volume.pack_path(&name, PackFile::Records), during);
        match step {
            Reclaim::Seal => volume.seal_open_pack(name.number),
            Reclaim::Delete => {
                let deleted = volume.delete_pack(&name).map_err(failed("deleting a pack"));
                deleted.inspect_err(|failure| volume.note_error(failure))?;
            }
            Reclaim::Compact => {
                let entries = entries_of(volume, &name).map_err(failed("reading a pack"))?;
                let step_of = |entry: &Entry| entry.offset / STEP_BYTES;
                for entries in entries.chunk_by(|one, next| step_of(one) == step_of(next)) {
                    self.move_records(volume, name.number, entries)?;
                }
                volume.packs().update(name.number, |usage| usage.stuck_at = Some(usage.live));
            }
        }
        Ok(())
    }

    fn move_records(
        &self,
        volume: &Volume,
        pack: NonZeroU32,
        entries: &[Entry],
    ) -> Result<(), StoreError> {
        let is_served = |entry: &Entry, replica: Option<Replica>| {
            let here = (volume.index(), Some(PackSlot { pack, offset: entry.offset }));
            replica.is_some_and(|it| it.is_good() && (it.volume, it.packed) == here)
        };
        let (mut moved, mut records): (Vec<&Entry>, Vec<Record>) = (Vec::new(), Vec::new());
        for entry in entries {
            let replica = self.state().inventory.get(entry.key);
            if !is_served(entry, replica) {
                continue;
            }
            if let Some(record) = volume.intact_record(pack, *entry)? {
                moved.push(entry);
                records.push(record);
            } else {
                self.quarantine(entry.key, "its record fails verification");
            }
        }
        let mut old = Vec::new();
        for (entry, slot) in moved.into_iter().zip(volume.pack(records)?) {
            let mut state = self.state();
            // The replica may have been deleted, quarantined or replaced meanwhile.
            if is_served(entry, state.inventory.get(entry.key)) {
                state.inventory.set_slot(entry.key, slot);
                old.push((entry.offset, entry.length));
            } else {
                drop(state);
                volume.delete_packed(slot, entry.length.into());
            }
        }
        volume.delete_records(pack, &old);
        Ok(())
    }
}

fn entries_of(volume: &Volume, name: &PackName) -> io::Result<Vec<Entry>> {
    match name.decode_index(&volume.read_beside(name, PackFile::Index)?) {
        Some(entries) => Ok(entries),
        None => Ok(name.scan(&volume.read_pack(name)?.0).entries),
    }
}
