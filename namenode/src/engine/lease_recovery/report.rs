//! What a datanode reports about its replica during lease recovery.

use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::fault::Fault;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, Generation};
use doldam_runtime::planted::{Safeguard, is_off};

use crate::engine::deferred_flush::Measurement;
use crate::engine::namespace::view::Recovering;

/// A part of a datanode's message that concerns lease recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryReport {
    /// The response to a block recovery command.
    Replica(RecoveredReplica),
    /// The id and the error of a command that failed.
    Failure(u64, Fault),
    /// An unfinished replica that has no writer.
    Unfinished(ReplicaId),
}

/// A datanode's report of its replica of a block under lease recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredReplica {
    /// The id of the datanode command that requested this report.
    pub order: u64,
    /// The block being recovered.
    pub block: BlockId,
    /// The generation stamp under which the replica was written.
    pub generation: Generation,
    /// The replica's length in bytes; 0 if the node has no data for the block.
    pub length: u64,
    /// The length of the prefix that matches the hashes that the datanode recorded when the writer sent it.
    pub received: u64,
    /// The hash of each 64 KiB checksum chunk (group) of the replica.
    pub groups: Vec<ChainingValue>,
    /// The BLAKE3 root hash of the first 64 KiB checksum chunk. Set only for a file's first block.
    pub first_root: Option<FileDigest>,
    /// Whether the replica starts with the expected bytes; `None` if the datanode did not report that.
    pub starts: Option<Starts>,
    /// The prefix that the writer with the stamp `generation` is known to have sent, if the datanode measured it.
    pub measurement: Option<Measurement>,
}

impl RecoveredReplica {
    /// Returns the length of the prefix that the file's last writer is known to have sent. A replica with an older
    /// generation stamp proves nothing, because it may hold the bytes of an earlier append that was abandoned.
    pub(super) fn proven_length(&self, what: &Recovering) -> u64 {
        if is_off(Safeguard::WriterHashes) {
            return self.length;
        }
        if self.generation >= what.flushed_under { self.received } else { 0 }
    }
}

/// Whether a datanode's replica starts with the flushed bytes and with the synced bytes, which the recovery command
/// describes. A datanode reports a mismatch only if it could check all its data directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Starts {
    /// The replica starts with the flushed bytes, which readers can see.
    pub shown: bool,
    /// The replica starts with the bytes known to be on stable storage.
    pub floor: bool,
    /// The replica is finalized.
    pub is_replica: bool,
}
