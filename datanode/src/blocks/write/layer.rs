//! Stores a changed block in the data file of the old one, so that only the changed groups are written.
//!
//! The new replica is a hard link to that file. Its changed groups get new *slots* of 64 KiB at the file's end, and its
//! sidecar lists the slot of each group, and its nonce if the file is encrypted. No byte that another replica uses ever
//! changes.
//!
//! An [append](super::takeover) also writes after the end of a replica, and cuts the file there first. So each of the
//! two looks for the other under the lock [`extending`](crate::blocks::files::ReplicaFiles::extending), and copies the
//! block if it finds it. A layer makes the file longer before it releases that lock, and an append is an open block.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::OpenMode;
use doldam_runtime::planted::{Safeguard, is_off};
use tokio_util::sync::CancellationToken;

use super::partial::{link_replacing, remove_unfinished};
use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::format::sidecar::{Placement, encode_sidecar, groups_of};
use crate::blocks::map::claim::Claim;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::storage::Storage;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Reservation;
use crate::blocks::{StoreError, migrate};
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// A replica that is being built on the file of `base`.
pub(super) struct Layer {
    pub(super) base: Arc<OpenReplica>,
    store: Arc<BlockStore>,
    storage: Arc<Storage>,
    name: ReplicaName,
    /// The temporary name of the shared file. Start-up deletes it.
    link: PathBuf,
    file: ReplicaData,
    placements: Vec<Placement>,
    /// The slot with which this layer made the file longer, until a group takes it.
    first_slot: Option<u32>,
    reservation: Reservation,
    _claim: Claim,
}

impl Layer {
    /// Starts the replica `key` of `length` bytes, which will write about `new_bytes`. Returns `None` if the file of
    /// `base` cannot be shared, or would be more than half as long again as the block.
    pub(super) fn begin(
        store: &Arc<BlockStore>,
        key: ReplicaKey,
        length: u64,
        base: &Arc<OpenReplica>,
        new_bytes: u64,
    ) -> Result<Option<Self>, StoreError> {
        let storage = Arc::clone(store.disks.storage(base.volume));
        let volume = &storage.volume;
        let has_own_files =
            |held: Replica| held.state == ReplicaState::Final && held.packed.is_none();
        if length <= GROUP_BYTES
            || !store.map.find(base.key).is_ok_and(has_own_files)
            || !volume.takes_blocks()
        {
            return Ok(None);
        }
        let Some(reservation) = volume.reserve(new_bytes.max(GROUP_BYTES)) else { return Ok(None) };
        let claim = store.map.claim_for_new_write(key, &CancellationToken::new())?;
        let name = ReplicaName::whole(key, length);
        let link = volume.layout().file(Place::Writing, &name, FileKind::Copy);
        let listed = base.sidecar.placements()?;
        let shared = || {
            let _extending = storage.files.extending();
            link_replacing(volume, &base.data_path, &link)?;
            let file = ReplicaData::open(volume, &link, OpenMode::Write)?;
            let stored = file.len()?;
            // Such a replica is being flattened, and is plain only as long as its file keeps that length.
            let is_flattened = listed.is_some() && stored == base.length;
            if is_flattened
                || matches!(&file, ReplicaData::Encrypted(file) if file.lacks_header())
                || stored + new_bytes > length + length / 2
                || !base.data.is_at(&link)?
                || is_appended_to(store, base, &link)?
            {
                return Ok(None);
            }
            let slot = add_slot(&file)?;
            Ok::<_, io::Error>(Some((file, slot)))
        };
        // The file system may lack hard links, or the base may just have been deleted.
        let Ok(Some((file, first_slot))) = shared() else {
            remove_unfinished(volume, &link);
            return Ok(None);
        };
        let mut placements = listed.unwrap_or_else(|| Placement::in_order(base.length));
        placements.resize(groups_of(length), Placement { slot: 0, nonce: 0 });
        Ok(Some(Self {
            base: Arc::clone(base),
            store: Arc::clone(store),
            storage,
            name,
            link,
            file,
            placements,
            first_slot: Some(first_slot),
            reservation,
            _claim: claim,
        }))
    }

    /// Gives the group `index` a new slot that starts with `bytes`. The rest of a slot is zeros.
    pub(super) fn write(&mut self, index: usize, bytes: &[u8]) -> Result<(), StoreError> {
        let needed = (bytes.len() as u64).saturating_sub(self.reservation.outstanding());
        if needed > 0 && !self.reservation.extend(needed) {
            let available = self.storage.volume.space().available;
            return Err(StoreError::NoSpace { needed, available });
        }
        let slot = self.first_slot.take().map_or_else(|| self.add_slot(), Ok)?;
        self.placements[index] = self.note(self.file.write_slot(slot, bytes))?;
        self.reservation.used(bytes.len() as u64);
        Ok(())
    }

    /// Finalizes the replica, which is durable on return.
    pub(super) fn publish(self, tree: &BlockTree, digest: &BlockDigest) -> Result<(), StoreError> {
        let (key, volume) = (self.name.key, &self.storage.volume);
        let mut sidecar = encode_sidecar(key, tree, digest);
        if self.placements != Placement::in_order(tree.length()) {
            // Readers take a file of exactly the block's length for one without layers. It can have that length if
            // only the nonces need the list.
            if self.note(self.file.len())? <= tree.length() {
                self.add_slot()?;
            }
            Placement::encode(&self.placements, &mut sidecar);
            self.note(migrate::allow_layers(volume))?;
        }
        if !is_off(Safeguard::SyncLayers) {
            self.note(self.file.sync_data())?;
        }
        let files = &self.storage.files;
        self.note(files.publish_copy(&self.name, &sidecar))
            .inspect_err(|_| files.discard(&self.name))?;
        let state = ReplicaState::Final;
        let replica =
            Replica { length: tree.length(), volume: volume.index(), state, packed: None };
        let inventory = &mut self.store.map.lock().inventory;
        inventory.insert(key, replica);
        inventory.share(volume.index(), self.base.key, key);
        inventory.note_extended(key);
        Ok(())
    }

    fn add_slot(&self) -> Result<u32, StoreError> {
        let _extending = self.storage.files.extending();
        self.note(add_slot(&self.file))
    }

    fn note<T>(&self, result: io::Result<T>) -> Result<T, StoreError> {
        let failure = StoreError::disk(&self.link, "writing a changed block");
        result.map_err(failure).inspect_err(|failure| self.storage.volume.note_error(failure))
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        remove_unfinished(&self.storage.volume, &self.link);
        self.store.map.lock().inventory.note_extended(self.base.key);
    }
}

/// Extends `file` by one slot, and returns its number. The caller holds the lock `extending`.
fn add_slot(file: &ReplicaData) -> io::Result<u32> {
    let slot = file.len()?.div_ceil(GROUP_BYTES);
    file.set_len((slot + 1) * GROUP_BYTES)?;
    u32::try_from(slot).map_err(io::Error::other)
}

/// Returns whether an open block, perhaps that of a server-side copy, has the file at `link`.
fn is_appended_to(
    store: &BlockStore,
    base: &OpenReplica,
    link: &std::path::Path,
) -> io::Result<bool> {
    let place = (base.volume, base.sidecar.header().file_offset);
    let open: Vec<_> = {
        let state = store.map.lock();
        let appends = state.open.iter().filter(|(key, file)| {
            key.generation.0 > 1 && (file.volume.index(), file.file_offset) == place
        });
        appends.map(|(_, file)| Arc::clone(file)).collect()
    };
    for file in open {
        if file.data().is_at(link)? {
            return Ok(true);
        }
    }
    Ok(false)
}
