//! Datanode start-up: builds the replica inventory from the files of a data directory, and finishes operations that a
//! crash interrupted.
//!
//! Start-up reads no replica file, because file names and the indexes of packs have all that the inventory needs.
//! [`startup_plan`](crate::engine::startup_plan) decides how to handle each replica's files, and this module carries
//! out the decision. Unknown files are left in place, with a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use doldam_proto::id::Generation;
use doldam_proto::limits::{BLOCK_BYTES_MAX, GROUP_BYTES};
use tracing::warn;

use super::format::layout::{FileKind, ReplicaName};
use super::format::sidecar::{is_layered_sidecar, sidecar_bytes};
use super::migrate::old_log;
use super::pack::load::Loader;
use super::storage::Storage;
use super::volume::Volume;
use super::write::hashes_file::HashesFile;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::{Found, Place, StartupState, plan};

/// The result of scanning one data directory.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The finalized replicas, including quarantined ones.
    pub(crate) replicas: BTreeMap<ReplicaKey, Replica>,
    /// Pairs of those replicas whose data files are hard links to each other.
    pub(crate) shared: Vec<(ReplicaKey, ReplicaKey)>,
    /// Descriptions of the corruption of those replicas that this scan quarantined.
    pub(crate) damage: Vec<(ReplicaKey, String)>,
    /// Open blocks that their writers did not finish.
    pub(crate) open: Vec<FoundOpen>,
    /// The replicas whose data files have bytes of an append or of a layer after their end.
    pub(crate) oversized: Vec<ReplicaKey>,
    /// The number of incomplete or already deleted blocks whose leftover files were removed.
    pub(crate) removed: u64,
    /// Unrecognized files, which are left in place.
    pub(crate) unknown: Vec<PathBuf>,
    /// The hashes files that are not yet assigned to an open block.
    hashes: BTreeSet<ReplicaKey>,
    /// The first replica of each linked data file, by the file's id.
    linked: BTreeMap<u64, ReplicaKey>,
}

impl Scan {
    fn add(&mut self, key: ReplicaKey, replica: Replica, data: Option<&Entry>) {
        self.replicas.insert(key, replica);
        if let Some(link_id) = data.and_then(|data| data.link_id) {
            let first = *self.linked.entry(link_id).or_insert(key);
            self.shared.extend((first != key).then_some((first, key)));
        }
    }
}

/// An open (unfinished) block found at start-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FoundOpen {
    /// The block id and generation stamp.
    pub(crate) key: ReplicaKey,
    /// The block's offset in its file.
    pub(crate) file_offset: u64,
    /// The length of the data file. After a power failure, any of its bytes may be wrong.
    pub(crate) length: u64,
    /// The generation stamp of the block's [`HashesFile`], if it has one.
    pub(crate) hashes: Option<Generation>,
}

/// The files found for one replica, keyed by subdirectory.
#[derive(Debug, Default)]
struct Files {
    found: Found,
    data: BTreeMap<Place, Entry>,
    side: BTreeMap<Place, Entry>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    name: ReplicaName,
    kind: FileKind,
    bytes: u64,
    link_id: Option<u64>,
}

/// Loads a data directory's packs, lists its files, finishes operations that a crash interrupted, and
/// returns the replicas found. Performs blocking I/O.
///
/// # Errors
///
/// Fails if the directory cannot be listed, its packs cannot be opened, or the datanode may not read a
/// replica.
pub(crate) fn scan(storage: &Storage) -> io::Result<Scan> {
    let volume = &storage.volume;
    let mut scan = Scan::default();
    let mut packed = Loader::load(storage, &mut scan)?;
    // Replay first, because the steps below empty `trash/`.
    old_log::replay(volume, &mut packed)?;
    // These directories are small and are listed up front. The shards may be large, so they are processed one at a
    // time.
    let mut aside = BTreeMap::new();
    for place in [Place::Quarantine, Place::Writing, Place::Trash] {
        list(volume, place, &volume.layout().place(place), &mut aside, &mut scan)?;
    }
    for directory in volume.layout().shards() {
        let mut files = BTreeMap::new();
        list(volume, Place::Blocks, &directory, &mut files, &mut scan)?;
        for (key, mut files) in files {
            if let Some(also) = aside.remove(&key) {
                files.unite(also);
            }
            settle(storage, key, &files, &mut scan);
        }
    }
    for (key, files) in aside {
        settle(storage, key, &files, &mut scan);
    }
    packed.finish(&mut scan)?;
    assign_hashes(volume, &mut scan);
    for path in &scan.unknown {
        warn!(path = %path.display(), "ignoring an unknown file in a data directory");
    }
    Ok(scan)
}

/// Gives each open block the newest hashes file that is not newer than the block itself, and deletes the other files.
fn assign_hashes(volume: &Volume, scan: &mut Scan) {
    scan.open.sort_by_key(|open| open.key);
    for open in scan.open.iter_mut().rev() {
        let oldest = ReplicaKey { generation: Generation(0), ..open.key };
        if let Some(key) = scan.hashes.range(oldest..=open.key).next_back().copied() {
            scan.hashes.remove(&key);
            open.hashes = Some(key.generation);
        }
    }
    for key in std::mem::take(&mut scan.hashes) {
        HashesFile::new(volume, key).remove(volume);
    }
}

fn list(
    volume: &Volume,
    place: Place,
    directory: &Path,
    files: &mut BTreeMap<ReplicaKey, Files>,
    scan: &mut Scan,
) -> io::Result<()> {
    let is_needed = |name: &str| place != Place::Trash && ReplicaName::parse(name).is_some();
    for entry in volume.list_readable(directory, is_needed)? {
        let path = directory.join(&entry.name);
        let parsed = ReplicaName::parse(&entry.name).filter(|(name, kind)| {
            // Treat a file in the wrong shard as unknown, because it could not be found again by its name.
            !entry.is_dir && volume.layout().file(place, name, *kind) == path
        });
        let Some((name, kind)) = parsed.filter(|(name, kind)| belongs(place, name, *kind)) else {
            scan.unknown.push(path);
            continue;
        };
        let bytes = entry.bytes.saturating_sub(volume.encryption.header_bytes(kind));
        let entry = Entry { name, kind, bytes, link_id: entry.link_id };
        let (found, entries) = match kind {
            FileKind::Copy => {
                // Discard an unfinished re-replication, which can simply be repeated.
                remove(volume, place, &entry);
                scan.removed += 1;
                continue;
            }
            FileKind::Hashes => {
                scan.hashes.insert(name.key);
                continue;
            }
            FileKind::Data => {
                let of_key = files.entry(name.key).or_default();
                (&mut of_key.found.data, &mut of_key.data)
            }
            FileKind::Side | FileKind::UnsyncedSide => {
                let of_key = files.entry(name.key).or_default();
                (&mut of_key.found.side, &mut of_key.side)
            }
        };
        found.insert(place);
        match entries.insert(place, entry) {
            None => {}
            // Two sidecars in `trash/`: the replica was deleted twice, and a power failure brought both back.
            Some(other) if place == Place::Trash => remove(volume, place, &other),
            Some(_) => scan.unknown.push(path), // Only outside interference creates two files of the same kind.
        }
    }
    Ok(())
}

/// Returns whether a file with this name and kind is valid in `place`. Only files that are still being received have no
/// length in their name.
fn belongs(place: Place, name: &ReplicaName, kind: FileKind) -> bool {
    let is_whole = name.file_offset.is_none()
        && name.length.is_some_and(|length| (1..=BLOCK_BYTES_MAX).contains(&length));
    let is_open = name.length.is_none()
        && name.file_offset.is_some_and(|offset| {
            offset.is_multiple_of(GROUP_BYTES) && offset.checked_add(BLOCK_BYTES_MAX).is_some()
        });
    match (place, kind) {
        (_, FileKind::Hashes) => place == Place::Writing && *name == ReplicaName::copy(name.key),
        (Place::Blocks | Place::Quarantine, FileKind::Copy)
        | (Place::Writing, FileKind::UnsyncedSide) => false,
        (Place::Blocks | Place::Quarantine, _) | (Place::Writing, FileKind::Side) => is_whole,
        (Place::Writing, FileKind::Data) => is_open,
        (Place::Writing, FileKind::Copy) => name.file_offset.is_none(),
        (Place::Trash, _) => true,
    }
}

/// Carries out the start-up plan for the files of one replica, and records the result in `scan`.
fn settle(storage: &Storage, key: ReplicaKey, files: &Files, scan: &mut Scan) {
    let plan = plan(files.found);
    let removed = plan.remove_data.iter().filter_map(|place| Some((place, files.data.get(place)?)));
    let removed = removed
        .chain(plan.remove_side.iter().filter_map(|place| Some((place, files.side.get(place)?))));
    for (place, entry) in removed {
        remove(&storage.volume, *place, entry);
    }
    if plan.is_open {
        keep_open(&storage.volume, key, files, scan);
    } else if plan.standing == StartupState::Gone {
        scan.removed += 1;
    }
    match plan.standing {
        StartupState::Gone => {}
        StartupState::Published => settle_published(storage, key, files, scan),
        StartupState::HalfPublished => finish_publishing(storage, key, files, scan),
        StartupState::Quarantined { damage } => {
            let name_from = [Place::Quarantine, Place::Blocks];
            settle_bad(storage, key, files, name_from, damage.map(str::to_owned), scan);
        }
    }
}

/// Records an open block in `scan`, or deletes its file if it is empty.
fn keep_open(volume: &Volume, key: ReplicaKey, files: &Files, scan: &mut Scan) {
    let Some(entry) = files.data.get(&Place::Writing) else { return };
    if entry.bytes == 0 {
        remove(volume, Place::Writing, entry);
        scan.removed += 1;
        return;
    }
    let file_offset = entry.name.file_offset.unwrap_or_default();
    let length = entry.bytes;
    scan.open.push(FoundOpen { key, file_offset, length, hashes: None });
}

/// Finishes an interrupted finalization by moving the sidecar next to its data file. The replica is marked as unsynced,
/// so that it is verified, because it is unknown whether either file was synced.
fn finish_publishing(storage: &Storage, key: ReplicaKey, files: &Files, scan: &mut Scan) {
    let (Some(data), Some(side)) =
        (files.data.get(&Place::Blocks), files.side.get(&Place::Writing))
    else {
        return; // Unreachable: a half-published replica has both files.
    };
    let volume = &storage.volume;
    let moved = if side.name == data.name {
        let from = volume.layout().file(Place::Writing, &side.name, FileKind::Side);
        let to = volume.layout().file(Place::Blocks, &side.name, FileKind::UnsyncedSide);
        volume.disk().rename(&from, &to).map_err(|cause| cause.to_string())
    } else {
        Err("they have different lengths".to_owned())
    };
    if let Err(why) = moved {
        let damage = Some(format!("its sidecar cannot be moved to its data file: {why}"));
        return settle_bad(storage, key, files, [Place::Blocks, Place::Quarantine], damage, scan);
    }
    let kind = FileKind::UnsyncedSide;
    let mut whole = Files { found: files.found, ..Files::default() };
    whole.data.insert(Place::Blocks, *data);
    whole.side.insert(Place::Blocks, Entry { kind, ..*side });
    settle_published(storage, key, &whole, scan);
}

fn settle_published(storage: &Storage, key: ReplicaKey, files: &Files, scan: &mut Scan) {
    let (Some(data), Some(side)) = (files.data.get(&Place::Blocks), files.side.get(&Place::Blocks))
    else {
        return; // Unreachable: a published replica has both files.
    };
    let length = data.name.length.unwrap_or_default();
    let expected = sidecar_bytes(length);
    let is_layered = is_layered_sidecar(side.bytes, length);
    // The data file may be longer than the replica, because an append continues in the same file.
    let damage = if data.bytes < length {
        Some(format!("its data file has {} bytes instead of {length}", data.bytes))
    } else if side.name.length != data.name.length || (side.bytes != expected && !is_layered) {
        Some(format!("its sidecar has {} bytes instead of {expected}", side.bytes))
    } else {
        None
    };
    if damage.is_some() {
        return settle_bad(storage, key, files, [Place::Blocks, Place::Quarantine], damage, scan);
    }
    if data.bytes > length || is_layered {
        scan.oversized.push(key);
    }
    let state = match side.kind {
        FileKind::UnsyncedSide => ReplicaState::Unsynced,
        FileKind::Data | FileKind::Copy | FileKind::Side | FileKind::Hashes => ReplicaState::Final,
    };
    let volume = storage.volume.index();
    scan.add(key, Replica { length, volume, state, packed: None }, Some(data));
}

fn settle_bad(
    storage: &Storage,
    key: ReplicaKey,
    files: &Files,
    name_from: [Place; 2],
    damage: Option<String>,
    scan: &mut Scan,
) {
    let entries = name_from.iter().flat_map(|place| [files.data.get(place), files.side.get(place)]);
    let Some(name) = entries.flatten().map(|entry| entry.name).next() else { return };
    for entry in [files.data.get(&Place::Blocks), files.side.get(&Place::Blocks)].iter().flatten() {
        if let Err(failure) =
            storage.files.move_files(&entry.name, Place::Blocks, Place::Quarantine)
        {
            warn!(%failure, "cannot move a bad replica to quarantine");
        }
    }
    let length = name.length.unwrap_or_default();
    let state = ReplicaState::Quarantined;
    let volume = storage.volume.index();
    let data = name_from.iter().find_map(|place| files.data.get(place));
    scan.add(key, Replica { length, volume, state, packed: None }, data);
    if let Some(what) = damage {
        warn!(%key, what, "quarantined a corrupt replica");
        scan.damage.push((key, what));
    }
}

fn remove(volume: &Volume, place: Place, entry: &Entry) {
    // A file that cannot be deleted is harmless, and the next start-up tries again.
    let path = volume.layout().file(place, &entry.name, entry.kind);
    if let Err(cause) = volume.disk().remove_file(&path) {
        warn!(path = %path.display(), %cause, "cannot remove files left by a crash");
    }
}

impl Files {
    fn unite(&mut self, other: Self) {
        let places =
            [(&mut self.found.data, other.found.data), (&mut self.found.side, other.found.side)];
        for (of, also) in places {
            also.iter().for_each(|place| of.insert(place));
        }
        self.data.extend(other.data);
        self.side.extend(other.side);
    }
}

/// The action to take for a replica that was found in two data directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duplicate {
    /// Keep the first, remove the second.
    RemoveSecond,
    /// Keep the second, remove the first.
    RemoveFirst,
    /// Use the first copy, and leave the files of the second on disk.
    LeaveSecond,
}

/// Decides which copy to keep of a replica that was found in two data directories. A corrupt copy is deleted if the
/// other is healthy. A healthy copy is deleted only if the other passes verification.
///
/// Duplicates arise when a data directory fails, its replicas are re-replicated, and the directory then works again.
pub(crate) fn resolve_duplicate(
    first: &Replica,
    second: &Replica,
    first_is_verified: impl FnOnce() -> bool,
) -> Duplicate {
    match (first.is_good(), second.is_good()) {
        (true, false) => Duplicate::RemoveSecond,
        (false, true) => Duplicate::RemoveFirst,
        (true, true) if first.length == second.length && first_is_verified() => {
            Duplicate::RemoveSecond
        }
        (true, true) | (false, false) => Duplicate::LeaveSecond,
    }
}

#[cfg(test)]
mod tests;
