//! Adds the packed replicas of a data directory to the result of its start-up scan.
//!
//! A pack without a valid index is scanned and sealed. Its last batch may be torn, or may exist only in the page cache
//! because its sync failed. So the intact records of that batch are copied to a new pack.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::io;

use doldam_runtime::disk::OpenMode;
use tracing::warn;

use super::Pack;
use super::append::Record;
use super::format::{Entry, HEADER_BYTES, Mark, PackFile, PackName, Scanned, record_bytes};
use crate::blocks::StoreError;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::Sidecar;
use crate::blocks::startup::{Scan, remove_duplicate};
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::remove_unfinished;
use crate::engine::pack_plan::{FilesState, PackUsage, RecordState, choose_copy};
use crate::engine::replica::{PackSlot, Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// The packed replicas of a data directory, while start-up collects them.
pub(crate) struct Loader<'a> {
    volume: &'a Volume,
    /// Every record that is not deleted.
    found: Vec<(ReplicaKey, Replica)>,
    /// The records that may exist only in the page cache.
    doubtful: BTreeSet<PackSlot>,
    /// The records that this start has found to be torn or corrupt.
    damaged: BTreeSet<PackSlot>,
}

impl<'a> Loader<'a> {
    /// Loads all packs of a data directory. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the packs cannot be listed or opened.
    pub(crate) fn load(volume: &'a Volume, scan: &mut Scan) -> io::Result<Self> {
        let (doubtful, damaged) = Default::default();
        let mut loader = Self { volume, found: Vec::new(), doubtful, damaged };
        for name in register_packs(volume, scan)? {
            loader.load_pack(&name)?;
        }
        Ok(loader)
    }

    /// Packs `records`, and adds them to the replicas. Returns false if the disk does not accept them.
    pub(crate) fn pack(&mut self, records: Vec<Record>) -> bool {
        let blocks: Vec<_> = records.iter().map(|it| (it.header.key, it.header.length)).collect();
        match self.volume.pack(records) {
            Ok(slots) => {
                for ((key, length), slot) in blocks.into_iter().zip(slots) {
                    self.add(key, length, slot, ReplicaState::Final);
                }
                true
            }
            Err(failure) => {
                warn!(%failure, "cannot rewrite the latest small replicas; the next start will retry");
                false
            }
        }
    }

    fn add(&mut self, key: ReplicaKey, length: u32, slot: PackSlot, state: ReplicaState) {
        let (length, volume, packed) = (length.into(), self.volume.index(), Some(slot));
        self.found.push((key, Replica { length, volume, state, packed }));
    }

    fn load_pack(&mut self, name: &PackName) -> io::Result<()> {
        let (volume, pack) = (self.volume, name.number);
        let mut marks = name.decode_marks(&volume.read_beside(name, PackFile::Marks)?);
        let entries = match name.decode_index(&volume.read_beside(name, PackFile::Index)?) {
            Some(entries) => entries,
            None => self.recover(name, &mut marks)?,
        };
        let mut live = 0;
        for Entry { key, offset, length } in &entries {
            let state = match marks.get(offset) {
                Some(Mark::Deleted) => continue,
                Some(Mark::Quarantined) => ReplicaState::Quarantined,
                Some(Mark::Live) | None => ReplicaState::Final,
            };
            live += record_bytes(*length);
            self.add(*key, *length, PackSlot { pack, offset: *offset }, state);
        }
        let end = entries.last().map_or(0, Entry::end);
        volume.packs().update(pack, |usage| (usage.end, usage.live) = (end, live));
        Ok(())
    }

    /// Scans and seals a pack, and returns its records.
    fn recover(
        &mut self,
        name: &PackName,
        marks: &mut BTreeMap<u32, Mark>,
    ) -> io::Result<Vec<Entry>> {
        let (volume, pack) = (self.volume, name.number);
        let path = volume.pack_path(name, PackFile::Records);
        let (bytes, is_whole) = volume.read_pack(name)?;
        let Scanned { mut entries, last_batch, is_damaged } = name.scan(&bytes);
        if is_damaged || !is_whole {
            warn!(path = %path.display(), records = entries.len(), "a part of a pack is torn or damaged");
        }
        let (mut intact, mut records) = (Vec::new(), Vec::new());
        for Entry { offset, length, .. } in entries.iter().filter(|it| it.offset >= last_batch) {
            if marks.get(offset).is_some_and(|mark| *mark != Mark::Live) {
                continue;
            }
            let record = &bytes[*offset as usize..];
            let data = record[HEADER_BYTES..].get(..*length as usize).unwrap_or_default();
            match name.header(*offset, record).filter(|(header, _)| header.matches(data)) {
                Some((header, _)) => {
                    intact.push(*offset);
                    records.push(Record { header, data: data.to_vec() });
                }
                None => _ = self.damaged.insert(PackSlot { pack, offset: *offset }),
            }
        }
        marks.extend(
            self.damaged
                .iter()
                .filter(|it| it.pack == pack)
                .map(|it| (it.offset, Mark::Quarantined)),
        );
        let is_copied = self.pack(records);
        if is_copied {
            entries.retain(|entry| intact.binary_search(&entry.offset).is_err());
            // The marks matter only if the index is lost.
            _ = volume.write_marks(pack, &intact, Mark::Deleted);
        } else {
            self.doubtful.extend(intact.into_iter().map(|offset| PackSlot { pack, offset }));
            // This is enough unless a sync has failed.
            _ = volume.disk().open(&path, OpenMode::Read).and_then(|file| file.sync_data());
        }
        if is_copied && is_whole {
            self.seal(name, &entries, is_damaged);
        }
        volume.packs().update(pack, |usage| usage.is_kept = !is_whole);
        Ok(entries)
    }

    fn seal(&self, name: &PackName, entries: &[Entry], is_damaged: bool) {
        let volume = self.volume;
        let torn = self.damaged.iter().filter(|slot| slot.pack == name.number);
        let torn: Vec<u32> = torn.map(|slot| slot.offset).collect();
        if volume.write_marks(name.number, &torn, Mark::Quarantined).is_err() {
            return;
        }
        volume.write_index(name, entries);
        if !is_damaged {
            let end = entries.last().map_or(0, Entry::end);
            let path = volume.pack_path(name, PackFile::Records);
            // A failure wastes only the zeros after the records.
            _ = volume.disk().open(&path, OpenMode::Write).and_then(|it| it.set_len(end.into()));
        }
    }

    /// Adds the replicas to `scan`, which has those that are stored as files. Of several copies, only one remains.
    ///
    /// # Errors
    ///
    /// Fails if a copy cannot be verified for a transient cause.
    pub(crate) fn finish(mut self, scan: &mut Scan) -> io::Result<()> {
        let mut found = std::mem::take(&mut self.found);
        found.sort_unstable_by_key(|(key, replica)| (*key, replica.packed));
        let mut served = Vec::with_capacity(found.len());
        for copies in found.chunk_by(|(one, _), (other, _)| one == other) {
            let (key, files) = (copies[0].0, scan.replicas.get(&copies[0].0).copied());
            let chosen = match (copies, files) {
                ([(_, only)], None) => Some(*only),
                _ => self.choose(copies, files).map_err(|failure| match failure {
                    StoreError::Disk { source, .. } => source,
                    failure => io::Error::other(failure),
                })?,
            };
            let Some(replica) = chosen else { continue };
            if files.is_some() {
                scan.damage.retain(|(damaged, _)| *damaged != key);
            }
            if replica.packed.is_some_and(|slot| self.damaged.contains(&slot)) {
                warn!(%key, "quarantined a torn or corrupt record");
                scan.damage.push((key, "its record is torn or corrupt".to_owned()));
            }
            served.push((key, replica));
        }
        scan.replicas.append(&mut served.into_iter().collect());
        Ok(())
    }

    /// Returns the record to serve, or `None` to serve the files, and deletes the other copies.
    fn choose(
        &mut self,
        copies: &[(ReplicaKey, Replica)],
        files: Option<Replica>,
    ) -> Result<Option<Replica>, StoreError> {
        let (volume, key) = (self.volume, copies[0].0);
        let slots: Vec<_> = copies.iter().filter_map(|(_, it)| Some((it.packed?, *it))).collect();
        let (mut states, mut hashes) = (Vec::new(), Vec::new());
        for (slot, replica) in &slots {
            let entry = Entry { key, offset: slot.offset, length: replica.length as u32 };
            let record = volume.intact_record(slot.pack, entry)?.filter(|_| replica.is_good());
            states.push(match record {
                None => RecordState::Bad,
                Some(_) if self.doubtful.contains(slot) => RecordState::Doubtful,
                Some(_) => RecordState::Good,
            });
            hashes.push(record.map(|record| record.header.hash));
        }
        let files_state = files.map(|files| match files.state {
            ReplicaState::Quarantined => FilesState::Bad,
            ReplicaState::Unsynced => FilesState::Unsynced,
            ReplicaState::Final => FilesState::Synced,
        });
        let chosen = choose_copy(&states, files_state);
        for (index, (slot, replica)) in slots.iter().enumerate() {
            // A record that cannot be read now may still be the only good copy, so it goes only for a better one.
            let is_replaced = chosen.map_or(files_state == Some(FilesState::Synced), |chosen| {
                states[chosen] == RecordState::Good || !replica.is_good()
            });
            if Some(index) != chosen && is_replaced {
                volume.delete_packed(*slot, replica.length);
            }
        }
        let Some(index) = chosen else { return Ok(None) };
        let replica = slots[index].1;
        if let Some(files) = files.filter(|_| states[index] == RecordState::Good) {
            let name = ReplicaName::whole(key, files.length);
            let path = volume.layout().file(Place::Blocks, &name, FileKind::side_of(files.state));
            let sidecar = Sidecar::open(volume.disk(), &path, key, files.length);
            // Only the namenode can tell which of two different contents is right.
            if !sidecar.is_ok_and(|sidecar| Some(sidecar.header().value) != hashes[index]) {
                remove_duplicate(volume, key, &files);
            }
        }
        Ok(Some(replica))
    }
}

/// Enters the packs in the table, from the oldest to the newest, and deletes the files of packs that no longer exist.
fn register_packs(volume: &Volume, scan: &mut Scan) -> io::Result<Vec<PackName>> {
    let directory = volume.layout().packs();
    let listed = match volume.disk().list(&directory) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut files = Vec::new();
    for entry in listed {
        match PackName::parse(&entry.name).filter(|_| !entry.is_dir) {
            Some(file) => files.push(file),
            None => scan.unknown.push(directory.join(entry.name)),
        }
    }
    let packs = files.iter().filter(|(_, kind)| *kind == PackFile::Records);
    let names: BTreeSet<PackName> = packs.map(|(name, _)| *name).collect();
    for (name, kind) in files.iter().filter(|(name, _)| !names.contains(name)) {
        remove_unfinished(volume, &volume.pack_path(name, *kind));
    }
    let mut table = volume.packs().table.lock();
    table.last_number = files.iter().map(|(name, _)| name.number.get()).max().unwrap_or(0);
    let mut registered = Vec::new();
    for name in names {
        if let btree_map::Entry::Vacant(free) = table.packs.entry(name.number) {
            free.insert(Pack { name, usage: PackUsage::default() });
            registered.push(name);
        } else {
            // Only a copy from another data directory can have the same number.
            scan.unknown.push(volume.pack_path(&name, PackFile::Records));
        }
    }
    Ok(registered)
}
