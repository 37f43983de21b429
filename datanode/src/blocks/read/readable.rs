//! The source of a read: either a finalized replica, or the verified prefix of an open (unfinished) block.
//!
//! A block can change state during a read: it may be finalized, or get a new generation stamp. Open blocks and replicas
//! are looked up under the same lock, so a reader always finds one of them. Once opened, a file can be read to its end
//! even if it is renamed or deleted.

use std::sync::Arc;

use bytes::BytesMut;
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::block::stored_nodes;
use doldam_proto::digest::proof::proof_places;
use doldam_proto::id::Generation;

use super::open_replica::OpenReplica;
use crate::blocks::StoreError;
use crate::blocks::data::ReplicaData;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::write::open::OpenFile;
use crate::engine::replica::ReplicaKey;

/// A finalized replica or an open block that can serve a read.
#[derive(Clone)]
pub(crate) enum Readable {
    /// A finalized replica.
    Whole(Arc<OpenReplica>),
    /// The verified prefix of an open (unfinished) block.
    Open(ReplicaKey, Arc<OpenFile>),
}

impl Readable {
    /// Returns the generation stamp.
    pub(crate) fn generation(&self) -> Generation {
        match self {
            Self::Whole(replica) => replica.key.generation,
            Self::Open(key, _) => key.generation,
        }
    }

    /// Returns the number of readable bytes.
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Whole(replica) => replica.length,
            Self::Open(_, file) => file.length(),
        }
    }

    /// Returns the block's offset in its file.
    pub(crate) fn file_offset(&self) -> u64 {
        match self {
            Self::Whole(replica) => replica.sidecar.header().file_offset,
            Self::Open(_, file) => file.file_offset,
        }
    }

    /// Returns the bytes of the block.
    pub(crate) fn data(&self) -> &ReplicaData {
        match self {
            Self::Whole(replica) => &replica.data,
            Self::Open(_, file) => file.data(),
        }
    }

    /// Returns the hash of each 64 KiB group in the first `length` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read, or the block is shorter than `length`.
    pub(crate) fn groups(&self, length: u64) -> Result<Vec<ChainingValue>, StoreError> {
        match self {
            Self::Whole(replica) => replica.groups(length),
            Self::Open(_, file) => file.groups(length),
        }
    }

    /// Returns the length of the prefix that a writer with at least the generation stamp `since` is known to have sent.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read.
    pub(crate) fn received_since(&self, since: Generation) -> Result<u64, StoreError> {
        match self {
            Self::Whole(replica) if replica.key.generation >= since => Ok(replica.length),
            Self::Open(_, file) if file.written_under() >= since => file.received(),
            Self::Whole(_) | Self::Open(..) => Ok(0),
        }
    }

    /// Returns whether the hashes of the block's 64 KiB groups are available without reading the data. If not, building
    /// a Merkle proof reads the whole block.
    pub(crate) fn is_known(&self) -> bool {
        match self {
            Self::Whole(_) => true,
            Self::Open(_, file) => file.is_known(),
        }
    }

    /// Wraps an I/O error from the operation `during` in an error that names the data file.
    pub(crate) fn failed(&self, during: &'static str, cause: std::io::Error) -> StoreError {
        match self {
            Self::Whole(replica) => StoreError::disk(&replica.data_path, during)(cause),
            Self::Open(_, file) => StoreError::disk(file.path(), during)(cause),
        }
    }

    /// Builds the Merkle proof for a range of 64 KiB `groups`, in the hash tree over the block's first `length` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read, or the block is shorter than `length`.
    pub(crate) fn proof(
        &self,
        length: u64,
        groups: std::ops::Range<usize>,
    ) -> Result<BytesMut, StoreError> {
        let mut proof = BytesMut::new();
        let places = proof_places(groups_of(length), groups).map_err(|bad| {
            self.failed("building a proof", std::io::Error::other(bad.to_string()))
        })?;
        if let Self::Whole(replica) = self
            && replica.length == length
        {
            replica.sidecar.read_nodes(&places, &mut proof)?;
            return Ok(proof);
        }
        let nodes = stored_nodes(&self.groups(length)?);
        for place in places {
            proof.extend_from_slice(&nodes[place].0);
        }
        Ok(proof)
    }
}

#[cfg(test)]
mod tests;
