//! The part of the [maintenance of packs](crate::blocks::pack::compact) that needs the inventory.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use doldam_runtime::limit::Limit;

use super::Replicas;
use crate::blocks::StoreError;
use crate::blocks::pack::append::Record;
use crate::blocks::pack::format::{Entry, PackName};
use crate::blocks::storage::Storage;
use crate::blocks::volume::Volume;
use crate::engine::pack_plan::Reclaim;
use crate::engine::replica::{PackSlot, Replica, ReplicaKey};

/// The number of inventory entries that are searched each time the lock is taken.
const SLICE: Limit = Limit::new("datanode.pack_check_slice", 1000);

impl Replicas {
    /// Performs a step that is due for the pack `name` of `storage`. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error. No replica is affected, and the pack waits for the next round.
    pub(crate) fn reclaim(
        &self,
        storage: &Storage,
        name: &PackName,
        step: Reclaim,
    ) -> Result<(), StoreError> {
        let verify = |suspects: &_| self.verify_packs(&storage.volume, suspects);
        let move_records = |entries: &_| self.move_records(storage, name.number, entries);
        storage.packs.reclaim(name, step, verify, move_records)
    }

    /// Performs a whole round of steps, without pausing. Performs blocking I/O.
    pub(crate) fn reclaim_all(&self, storage: &Storage) {
        storage.packs.plan_reclaiming();
        while let Some((name, step)) = storage.packs.to_reclaim() {
            if self.reclaim(storage, &name, step).is_err_and(|failure| failure.is_full()) {
                break;
            }
        }
    }

    /// Verifies the replicas in the packs `suspects`. It finds them in the inventory, because an index may be lost too.
    fn verify_packs(
        &self,
        volume: &Volume,
        suspects: &BTreeSet<NonZeroU32>,
    ) -> Result<(), StoreError> {
        let mut after = None;
        loop {
            let slice = self.map.lock().inventory.slice_after(after, SLICE.get());
            let Some((last, _)) = slice.last() else { break };
            after = Some(*last);
            for (key, replica) in slice {
                let is_suspect = replica.packed.is_some_and(|slot| suspects.contains(&slot.pack));
                if is_suspect && replica.volume == volume.index() && replica.is_good() {
                    self.checked_record(key, replica)?;
                }
            }
        }
        Ok(())
    }

    /// Copies the records that are in service to the open pack. Returns the offsets and block lengths of the old
    /// records that the inventory no longer has, in order.
    fn move_records(
        &self,
        storage: &Storage,
        pack: NonZeroU32,
        entries: &[Entry],
    ) -> Result<Vec<(u32, u32)>, StoreError> {
        let is_served = |entry: &Entry, replica: &Replica| {
            let here = (storage.volume.index(), Some(PackSlot { pack, offset: entry.offset }));
            replica.is_good() && replica.location() == here
        };
        let mut moved: Vec<&Entry> = Vec::new();
        let mut records: Vec<Record> = Vec::new();
        for entry in entries {
            let replica = self.map.lock().inventory.get(entry.key);
            if let Some(replica) = replica.filter(|held| is_served(entry, held))
                && let Some(record) = self.checked_record(entry.key, replica)?
            {
                moved.push(entry);
                records.push(record);
            }
        }
        let mut old = Vec::new();
        for (entry, slot) in moved.into_iter().zip(storage.packs.append(records)?) {
            let mut state = self.map.lock();
            // The replica may have been deleted, quarantined or replaced meanwhile.
            if state.inventory.get(entry.key).is_some_and(|held| is_served(entry, &held)) {
                state.inventory.set_slot(entry.key, slot);
                old.push((entry.offset, entry.length));
            } else {
                drop(state);
                storage.packs.delete(slot, entry.length.into());
            }
        }
        Ok(old)
    }

    /// Reads and verifies the record of a packed replica. Returns `None` if the replica has moved or was deleted, or if
    /// this call takes it out of service. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails for a transient cause, such as a lack of file descriptors.
    pub(super) fn checked_record(
        &self,
        key: ReplicaKey,
        replica: Replica,
    ) -> Result<Option<Record>, StoreError> {
        let Some(slot) = replica.packed else { return Ok(None) };
        let entry = Entry { key, offset: slot.offset, length: replica.length as u32 };
        match self.disks.storage(replica.volume).packs.intact_record(slot.pack, entry) {
            _ if !self.map.find(key).is_ok_and(|held| held.location() == replica.location()) => {
                Ok(None)
            }
            Ok(Some(record)) => Ok(Some(record)),
            Ok(None) => {
                self.quarantine(key, "its record is missing or fails verification");
                Ok(None)
            }
            Err(failure) => match self.note_read_error(key, failure) {
                StoreError::Inaccessible { .. } => Ok(None),
                failure => Err(failure),
            },
        }
    }
}
