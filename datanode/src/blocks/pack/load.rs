//! Adds the packed replicas of a data directory to the result of its start-up scan.
//!
//! A pack without a valid index is scanned, verified and sealed. Its last batch may be torn, or may exist only in the
//! page cache because its sync failed. So the intact records of that batch are copied to a new pack. A scan cannot
//! identify a record with a damaged header. It may be a last replica, so its bytes are saved in `damaged/`.
//!
//! A pack with an index is compared with it: by its length, and by its last record.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::io;

use doldam_runtime::disk::{OpenMode, create_dir_durably, write_file_durably};
use tracing::warn;

use super::append::Record;
use super::format::{Entry, HEADER_BYTES, Mark, PackFile, PackName, decrypt_record, record_bytes};
use super::{Pack, Packs};
use crate::blocks::StoreError;
use crate::blocks::files::ReplicaFiles;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::Sidecar;
use crate::blocks::startup::Scan;
use crate::blocks::storage::Storage;
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::remove_unfinished;
use crate::engine::pack_plan::{FilesState, PackUsage, RecordState, choose_copy};
use crate::engine::replica::{PackSlot, Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// The packed replicas of a data directory, while start-up collects them.
pub(crate) struct Loader<'a> {
    volume: &'a Volume,
    files: &'a ReplicaFiles,
    packs: &'a Packs,
    /// Every record that is not deleted.
    found: Vec<(ReplicaKey, Replica)>,
    /// The records that may exist only in the page cache.
    doubtful: BTreeSet<PackSlot>,
    /// The records that this start has found to be torn or corrupt.
    damaged: BTreeSet<PackSlot>,
    /// The records whose pack is missing or too short.
    gone: BTreeSet<PackSlot>,
}

impl<'a> Loader<'a> {
    /// Loads all packs of a data directory. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the packs cannot be listed or opened.
    pub(crate) fn load(storage: &'a Storage, scan: &mut Scan) -> io::Result<Self> {
        let Storage { volume, files, packs, .. } = storage;
        let mut loader = Self {
            volume,
            files,
            packs,
            found: Vec::new(),
            doubtful: BTreeSet::new(),
            damaged: BTreeSet::new(),
            gone: BTreeSet::new(),
        };
        for (name, bytes) in register_packs(packs, scan)? {
            loader.load_pack(&name, bytes)?;
        }
        Ok(loader)
    }

    /// Packs `records`, and adds them to the replicas. Returns false if the disk does not accept them.
    pub(crate) fn pack(&mut self, records: Vec<Record>) -> bool {
        let blocks: Vec<_> =
            records.iter().map(|record| (record.header.key, record.header.length)).collect();
        match self.packs.append(records) {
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
        let length = length.into();
        let volume = self.volume.index();
        let packed = Some(slot);
        self.found.push((key, Replica { length, volume, state, packed }));
    }

    /// Loads a pack whose `.pack` file has the length `bytes`, or is missing.
    fn load_pack(&mut self, name: &PackName, bytes: Option<u64>) -> io::Result<()> {
        let packs = self.packs;
        let pack = name.number;
        let mut marks = name.decode_marks(&packs.read_beside(name, PackFile::Marks)?);
        let entries = match name.decode_index(&packs.read_beside(name, PackFile::Index)?) {
            Some(entries) => {
                self.compare(name, bytes.unwrap_or(0), &entries, &mut marks)?;
                entries
            }
            None if bytes.is_none() => Vec::new(),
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
        let deleted = entries.iter().map(|entry| record_bytes(entry.length)).sum::<u32>() - live;
        packs.update(pack, |usage| *usage = PackUsage { end, live, deleted, ..*usage });
        Ok(())
    }

    /// Quarantines the records of an index that its pack of `bytes` lacks. This is not marked on disk, so they are back
    /// in service if the next start finds the right file.
    fn compare(
        &mut self,
        name: &PackName,
        bytes: u64,
        entries: &[Entry],
        marks: &mut BTreeMap<u32, Mark>,
    ) -> io::Result<()> {
        let mut is_in_doubt = false;
        for entry in entries.iter().rev() {
            let mark = marks.get(&entry.offset).copied().unwrap_or(Mark::Live);
            let slot = PackSlot { pack: name.number, offset: entry.offset };
            let end = u64::from(entry.offset) + HEADER_BYTES as u64 + u64::from(entry.length);
            if mark != Mark::Deleted && end > bytes {
                self.gone.insert(slot);
            } else if mark != Mark::Live {
                continue;
            } else if self.packs.intact_record(name.number, *entry).map_err(cause_of)?.is_none() {
                is_in_doubt = true;
            } else if !is_in_doubt {
                break;
            } else {
                continue;
            }
            if marks.insert(entry.offset, Mark::Quarantined) != Some(Mark::Quarantined) {
                self.damaged.insert(slot);
            }
        }
        Ok(())
    }

    /// Scans and seals a pack, and returns its records.
    fn recover(
        &mut self,
        name: &PackName,
        marks: &mut BTreeMap<u32, Mark>,
    ) -> io::Result<Vec<Entry>> {
        let Self { volume, packs, .. } = *self;
        let pack = name.number;
        let path = packs.path(name, PackFile::Records);
        let (mut bytes, is_whole) = packs.read_pack(name)?;
        let cipher = packs.cipher(name);
        let scanned = name.scan(&bytes);
        let unclaimed = scanned.unclaimed(&bytes);
        let last_batch = scanned.last_batch;
        let mut entries = scanned.entries;
        if !is_whole {
            warn!(path = %path.display(), records = entries.len(), "a part of a pack cannot be read");
        }
        let is_accounted =
            is_whole && unclaimed.into_iter().all(|part| self.save(name, part.start, &bytes[part]));
        let mut intact = Vec::new();
        let mut records = Vec::new();
        for Entry { offset, length, .. } in &entries {
            if marks.get(offset).is_some_and(|mark| *mark != Mark::Live) {
                continue;
            }
            let record = &mut bytes[*offset as usize..];
            let mut header = name.header(*offset, record).map(|(header, _)| header);
            let data = record[HEADER_BYTES..].get_mut(..*length as usize).unwrap_or_default();
            if let Some((cipher, header)) = cipher.as_ref().zip(header.as_mut()) {
                decrypt_record(cipher, *offset, header, data);
            }
            match header.filter(|header| header.matches(data)) {
                Some(_) if *offset < last_batch => {}
                Some(header) => {
                    intact.push(*offset);
                    records.push(Record { header, data: data.to_vec() });
                }
                None => _ = self.damaged.insert(PackSlot { pack, offset: *offset }),
            }
        }
        marks.extend(
            self.damaged
                .iter()
                .filter(|slot| slot.pack == pack)
                .map(|slot| (slot.offset, Mark::Quarantined)),
        );
        let is_copied = self.pack(records);
        if is_copied {
            entries.retain(|entry| intact.binary_search(&entry.offset).is_err());
            // The marks matter only if the index is lost.
            _ = packs.write_marks(&packs.marking.lock(), pack, &intact, Mark::Deleted);
        } else {
            self.doubtful.extend(intact.into_iter().map(|offset| PackSlot { pack, offset }));
            // This is enough unless a sync has failed.
            _ = volume.disk().open(&path, OpenMode::Read).and_then(|file| file.sync_data());
        }
        if is_copied && is_accounted {
            self.seal(name, &entries);
        }
        packs.update(pack, |usage| usage.is_kept = !is_accounted);
        Ok(entries)
    }

    /// Durably saves the `bytes` at `offset` of a pack, which belong to no record. Returns whether it did.
    fn save(&self, name: &PackName, offset: usize, bytes: &[u8]) -> bool {
        let directory = self.volume.layout().damaged();
        // Another scan of the same pack may find other bytes, which must not replace these.
        let path =
            directory.join(format!("{name}_{offset}_{}", &blake3::hash(bytes).to_hex()[..16]));
        let saved = create_dir_durably(self.volume.disk(), &directory)
            .and_then(|()| write_file_durably(self.volume.disk(), &path, bytes));
        match &saved {
            Ok(()) => warn!(path = %path.display(), "saved a torn or damaged part of a pack"),
            Err(cause) => warn!(pack = %name, %cause, "cannot save a damaged part of a pack"),
        }
        saved.is_ok()
    }

    fn seal(&self, name: &PackName, entries: &[Entry]) {
        let Self { volume, packs, .. } = *self;
        let torn = self.damaged.iter().filter(|slot| slot.pack == name.number);
        let torn: Vec<u32> = torn.map(|slot| slot.offset).collect();
        let marking = packs.marking.lock();
        if packs.write_marks(&marking, name.number, &torn, Mark::Quarantined).is_err() {
            return;
        }
        packs.write_index(name, entries);
        let end = entries.last().map_or(0, Entry::end);
        let path = packs.path(name, PackFile::Records);
        // A failure wastes only the space after the records.
        _ = volume.disk().open(&path, OpenMode::Write).and_then(|file| file.set_len(end.into()));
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
            let key = copies[0].0;
            let files = scan.replicas.get(&copies[0].0).copied();
            let chosen = match (copies, files) {
                ([(_, only)], None) => Some(*only),
                _ => self.choose(copies, files).map_err(cause_of)?,
            };
            let Some(replica) = chosen else { continue };
            if files.is_some() {
                scan.damage.retain(|(damaged, _)| *damaged != key);
            }
            if let Some(slot) = replica.packed.filter(|slot| self.damaged.contains(slot)) {
                let what = if self.gone.contains(&slot) {
                    "its pack is missing or too short"
                } else {
                    "its record is torn or corrupt"
                };
                warn!(%key, pack = slot.pack.get(), what, "quarantined a corrupt replica");
                scan.damage.push((key, what.to_owned()));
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
        let Self { volume, packs, .. } = *self;
        let key = copies[0].0;
        let slots: Vec<_> =
            copies.iter().filter_map(|(_, copy)| Some((copy.packed?, *copy))).collect();
        let mut states = Vec::new();
        let mut hashes = Vec::new();
        for (slot, replica) in &slots {
            let entry = Entry { key, offset: slot.offset, length: replica.length as u32 };
            let record = packs.intact_record(slot.pack, entry)?.filter(|_| replica.is_good());
            states.push(match record {
                None if self.gone.contains(slot) => RecordState::Gone,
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
                states[chosen] == RecordState::Good
                    || (!replica.is_good() && states[index] != RecordState::Gone)
            });
            if Some(index) != chosen && is_replaced {
                packs.delete(*slot, replica.length);
            }
        }
        let Some(index) = chosen else { return Ok(None) };
        let replica = slots[index].1;
        if let Some(files) = files.filter(|_| states[index] == RecordState::Good) {
            let name = ReplicaName::whole(key, files.length);
            let path = volume.layout().file(Place::Blocks, &name, FileKind::side_of(files.state));
            let sidecar = Sidecar::open(volume.sealing_disk(), &path, key, files.length);
            // Only the namenode can tell which of two different contents is right.
            if !sidecar.is_ok_and(|sidecar| Some(sidecar.header().value) != hashes[index]) {
                self.files.delete_replaced(&name, &[Place::Blocks, Place::Quarantine]);
            }
        }
        Ok(Some(replica))
    }
}

fn cause_of(failure: StoreError) -> io::Error {
    match failure {
        StoreError::Disk { source, .. } => source,
        failure => io::Error::other(failure),
    }
}

/// Enters the packs in the table, and deletes the marks that a deleted pack has left. Returns the packs from the oldest
/// to the newest, each with the length of its `.pack` file unless that is missing.
fn register_packs(packs: &Packs, scan: &mut Scan) -> io::Result<Vec<(PackName, Option<u64>)>> {
    let volume = &packs.volume;
    let directory = volume.layout().packs();
    let listed = match volume.list_readable(&directory, |name| PackName::parse(name).is_some()) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut found: BTreeMap<PackName, Option<u64>> = BTreeMap::new();
    let mut marked = Vec::new();
    for entry in listed {
        match PackName::parse(&entry.name).filter(|_| !entry.is_dir) {
            Some((name, PackFile::Records)) => _ = found.insert(name, Some(entry.bytes)),
            Some((name, PackFile::Index)) => _ = found.entry(name).or_default(),
            Some((name, PackFile::Marks)) => marked.push(name),
            None => scan.unknown.push(directory.join(entry.name)),
        }
    }
    for name in marked.iter().filter(|name| !found.contains_key(name)) {
        remove_unfinished(volume, &packs.path(name, PackFile::Marks));
    }
    let mut table = packs.table.lock();
    table.last_number =
        found.keys().chain(&marked).map(|name| name.number.get()).max().unwrap_or(0);
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|(name, bytes)| (name.number, bytes.is_none()));
    found.retain(|(name, _)| {
        let btree_map::Entry::Vacant(free) = table.packs.entry(name.number) else {
            // Only a copy from another data directory can have the same number.
            scan.unknown.push(packs.path(name, PackFile::Records));
            return false;
        };
        free.insert(Pack::new(*name, PackUsage::default()));
        true
    });
    Ok(found)
}
