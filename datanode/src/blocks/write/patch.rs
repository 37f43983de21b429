//! Builds a changed block, group by group, from an old block and the bytes that have changed.
//!
//! The old bytes are either in a replica whose file the new one [shares](super::layer), or in a private copy that is
//! then changed in place. Either way, only the changed groups are read, verified and hashed, and zeros become holes.
//! An encrypted file cannot be changed in place, so all groups of such a copy move to a second file.

use std::sync::Arc;

use doldam_proto::convert::patch::PatchBlock;
use doldam_proto::digest::group::{group_chaining_value, group_value};
use doldam_proto::digest::{BlockTree, ChainingValue, FileDigest};
use doldam_proto::limits::GROUP_BYTES;

use super::assembly::{Assembled, Assembly};
use super::layer::Layer;
use super::open::{OpenFile, groups_match_hash};
use super::partial::PartialReplica;
use crate::blocks::StoreError;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::read::readable::Readable;
use crate::blocks::store::BlockStore;
use crate::engine::replica::ReplicaKey;

static ZEROS: [u8; GROUP_BYTES as usize] = [0; GROUP_BYTES as usize];

/// A changed block that is being built. All methods perform blocking I/O, and it must be dropped after a failure.
pub(crate) struct Patcher {
    store: Arc<BlockStore>,
    key: ReplicaKey,
    file_offset: u64,
    length: u64,
    /// The number of leading bytes that come from the old block, unless they are changed.
    kept: u64,
    /// The hashes of the old groups, and the number of bytes that they cover.
    old: (Vec<ChainingValue>, u64),
    /// The hashes of the finished groups.
    groups: Vec<ChainingValue>,
    first_root: Option<FileDigest>,
    /// The bytes of the next group, once any of them has changed.
    changing: Option<Vec<u8>>,
    /// The end of the last change.
    changed_to: u64,
    target: Target,
}

enum Target {
    /// The new replica, and the file with the old bytes unless that is its own.
    Copy(Box<PartialReplica>, Option<Arc<OpenFile>>),
    Layer(Box<Layer>),
}

impl Patcher {
    /// Starts on the local replica of the old block. Returns `None` if the old bytes must be copied instead.
    pub(crate) fn on_replica(
        store: &Arc<BlockStore>,
        request: &PatchBlock,
    ) -> Result<Option<Self>, StoreError> {
        let Some(base) = &request.base else { return Ok(None) };
        let (source, key) = (&base.source, key_of(request));
        let old_key = ReplicaKey { block: source.id, generation: source.generation };
        let Ok(Readable::Whole(replica)) = store.replicas.open_to_read(old_key, source.length)
        else {
            return Ok(None);
        };
        // The copy reports what is wrong with this replica, and turns to the others.
        let is_old = |groups: &Vec<_>| {
            // The header has a hash of all stored nodes, so only a prefix needs its tree computed.
            let header = replica.sidecar.header();
            header.file_offset == source.offset
                && ((header.length, header.value) == (source.length, source.chaining_value)
                    || groups_match_hash(groups, &source.chaining_value))
        };
        let Some(groups) = replica.groups(source.length).ok().filter(is_old) else {
            return Ok(None);
        };
        let new_bytes = request.changed_bytes.max(request.length - base.length);
        let layer = Layer::begin(store, key, request.length, &replica, new_bytes)?;
        let target = layer.map(|layer| Target::Layer(Box::new(layer)));
        Ok(target.map(|target| Self::new(store, request, (groups, source.length), target)))
    }

    /// Starts on `copy`, which has all the old bytes that the block keeps.
    pub(crate) fn on_copy(request: &PatchBlock, copy: Assembly) -> Result<Self, StoreError> {
        let (mut partial, tree) = copy.into_parts()?;
        let must_move = partial.volume.encryption.is_encrypted() && tree.length() > 0;
        let former = must_move.then(|| partial.start_over()).transpose()?;
        let (store, old) = (Arc::clone(&partial.store), (tree.groups().to_vec(), tree.length()));
        Ok(Self::new(&store, request, old, Target::Copy(Box::new(partial), former)))
    }

    fn new(
        store: &Arc<BlockStore>,
        request: &PatchBlock,
        old: (Vec<ChainingValue>, u64),
        target: Target,
    ) -> Self {
        let kept = request.base.as_ref().map_or(0, |base| base.length);
        assert!(kept <= old.1, "the old block has the bytes that are kept");
        Self {
            store: Arc::clone(store),
            key: key_of(request),
            file_offset: request.file_offset,
            length: request.length,
            kept,
            old,
            groups: Vec::with_capacity(groups_of(request.length)),
            first_root: None,
            changing: None,
            changed_to: 0,
            target,
        }
    }

    /// Returns whether `range` is within the block, and follows all earlier changes.
    pub(crate) fn accepts(&self, range: &std::ops::Range<u64>) -> bool {
        self.changed_to <= range.start && range.end <= self.length
    }

    /// Changes the bytes at `offset`, which it must [accept](Self::accepts).
    pub(crate) fn change(&mut self, mut offset: u64, mut bytes: &[u8]) -> Result<(), StoreError> {
        assert!(self.accepts(&(offset..offset + bytes.len() as u64)), "changes come in order");
        while !bytes.is_empty() {
            self.finish_groups((offset / GROUP_BYTES) as usize)?;
            let (skip, size) = ((offset % GROUP_BYTES) as usize, self.next_group_bytes());
            let (part, rest) = bytes.split_at(bytes.len().min(size - skip));
            let mut group = match self.changing.take() {
                Some(group) => group,
                None if part.len() == size => vec![0; size],
                None => self.read_old_group()?,
            };
            group[skip..][..part.len()].copy_from_slice(part);
            self.changing = Some(group);
            (offset, bytes) = (offset + part.len() as u64, rest);
        }
        self.changed_to = offset;
        Ok(())
    }

    /// Finalizes the block as a replica, which is durable on return.
    pub(crate) fn publish(mut self) -> Result<Assembled, StoreError> {
        self.finish_groups(groups_of(self.length))?;
        let Self { file_offset, length, groups, first_root, key, target, .. } = self;
        let tree = BlockTree::finished(file_offset, length, groups, first_root);
        let digest = tree.digest().ok_or(StoreError::TooShort { key, length: 1 })?;
        match target {
            Target::Copy(partial, _) => drop(partial.publish(&tree, &digest, true)?),
            Target::Layer(layer) => layer.publish(&tree, &digest)?,
        }
        Ok(Assembled { length, digest, durable: true })
    }

    fn next_group_start(&self) -> u64 {
        self.groups.len() as u64 * GROUP_BYTES
    }

    fn next_group_bytes(&self) -> usize {
        (self.length - self.next_group_start()).min(GROUP_BYTES) as usize
    }

    /// Stores and hashes all groups before the group `end`.
    fn finish_groups(&mut self, end: usize) -> Result<(), StoreError> {
        while self.groups.len() < end {
            let (index, start) = (self.groups.len(), self.next_group_start());
            let group_end = start + self.next_group_bytes() as u64;
            // The digest of a file with one group does not follow from that group's hash.
            let is_unchanged = self.changing.is_none()
                && !matches!(self.target, Target::Copy(_, Some(_)))
                && self.length > GROUP_BYTES
                && group_end <= self.kept
                && group_end == self.old.1.min(start + GROUP_BYTES);
            if is_unchanged {
                self.groups.push(self.old.0[index]);
                continue;
            }
            let changed = match self.changing.take() {
                None if start < self.kept => Some(self.read_old_group()?),
                changed => changed,
            };
            let bytes = changed.as_deref().unwrap_or(&ZEROS[..(group_end - start) as usize]);
            let value = group_value(self.file_offset + start, bytes);
            let is_hole = changed.is_none();
            match &mut self.target {
                Target::Layer(layer) => layer.write(index, if is_hole { &[] } else { bytes })?,
                // The last group gives the file its length.
                Target::Copy(..) if is_hole && group_end < self.length => {}
                Target::Copy(partial, _) => partial.write(start, bytes)?,
            }
            self.groups.push(value.chaining_value);
            self.first_root = self.first_root.or(value.root_value);
        }
        Ok(())
    }

    /// Returns the verified bytes that the next group keeps, followed by zeros.
    fn read_old_group(&self) -> Result<Vec<u8>, StoreError> {
        let start = self.next_group_start();
        let mut bytes = Vec::new();
        if start < self.kept {
            let range = start..self.old.1.min(start + GROUP_BYTES);
            let verified = |key, bytes: Vec<u8>| {
                let hash = group_chaining_value(self.file_offset + start, &bytes);
                let what = format!("checksum mismatch at offset {start}");
                let is_intact = hash == self.old.0[self.groups.len()];
                if is_intact { Ok(bytes) } else { Err(StoreError::Damaged { key, what }) }
            };
            bytes = match &self.target {
                Target::Copy(partial, former) => {
                    let file = former.as_ref().unwrap_or(partial.file());
                    verified(self.key, file.data().read_range(&file.path(), range)?)?
                }
                Target::Layer(layer) => {
                    let base = &layer.base;
                    let read = base.data.read_range(&base.data_path, range);
                    read.and_then(|bytes| verified(base.key, bytes))
                        .map_err(|failure| self.store.replicas.note_read_error(base.key, failure))?
                }
            };
            bytes.truncate((self.kept - start) as usize);
        }
        bytes.resize(self.next_group_bytes(), 0);
        Ok(bytes)
    }
}

/// Returns the replica that `request` builds.
pub(crate) fn key_of(request: &PatchBlock) -> ReplicaKey {
    ReplicaKey { block: request.id, generation: request.generation }
}

#[cfg(test)]
mod tests;
