//! The limits and the cache that all degraded reads of a datanode share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::digest::ChainingValue;
use doldam_runtime::clock::Uptime;
use doldam_runtime::shares::Shares;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::engine::replica::ReplicaKey;
use crate::stripe::Stripe;

/// The most steps in progress. Each holds a part of every member that it reads. A reader that pauses holds none.
const STEPS_MAX: usize = 16;
/// The most rebuilds for readers. Each has a connection to every member that it reads.
const READS_MAX: usize = 64;

/// A block that can be rebuilt.
pub(crate) struct Rebuildable {
    pub(crate) stripe: Arc<Stripe>,
    pub(crate) position: usize,
    pub(crate) hashes: Vec<ChainingValue>,
    /// Whether no other datanode has a live replica.
    pub(crate) is_lost: bool,
}

/// The namenode's response about a block; `None` if no parity protects it.
pub(crate) type Known = (ReplicaKey, Uptime, Option<Arc<Rebuildable>>);

/// A datanode's shared state for degraded reads.
pub(crate) struct DegradedReads {
    /// Whether the cluster uses erasure coding. Otherwise a missing replica costs no call to the namenode.
    pub(crate) is_enabled: AtomicBool,
    pub(crate) known: Mutex<VecDeque<Known>>,
    pub(crate) reads: Arc<Semaphore>,
    pub(crate) user_reads: Shares,
    pub(crate) steps: Semaphore,
}

impl DegradedReads {
    /// Creates the state for a datanode that accepts this many `connections`.
    pub(crate) fn new(connections: usize) -> Self {
        let reads = (connections / 16).clamp(2, READS_MAX);
        Self {
            is_enabled: AtomicBool::new(false),
            known: Mutex::default(),
            reads: Arc::new(Semaphore::new(reads)),
            user_reads: Shares::new(reads),
            steps: Semaphore::new(STEPS_MAX),
        }
    }

    /// Records that the cluster uses erasure coding.
    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn forget(&self, key: ReplicaKey) {
        self.known.lock().retain(|(other, ..)| *other != key);
    }
}
