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

/// A data member or a split block that can be rebuilt, with its group hashes.
pub(crate) struct Rebuildable {
    pub(crate) stripe: Arc<Stripe>,
    pub(crate) position: usize,
    pub(crate) hashes: Vec<ChainingValue>,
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

#[cfg(test)]
mod tests {
    use doldam_runtime::shares::Holder;

    use super::*;

    #[test]
    fn rebuilds_get_a_sixteenth_of_the_connections_but_from_2_to_64() {
        for (connections, reads) in [(0, 2), (47, 2), (48, 3), (1024, 64), (1040, 64)] {
            assert_eq!(
                DegradedReads::new(connections).reads.available_permits(),
                reads,
                "{connections}"
            );
        }
    }

    #[test]
    fn one_user_cannot_take_all_rebuilds() {
        let reads = DegradedReads::new(256);
        let take = |user: &str| reads.user_reads.try_take(&Holder::User(user.into()), 1);
        let held: Vec<_> = (0..16).filter_map(|_| take("ann")).collect();
        assert!((1..=12).contains(&held.len()), "at most three quarters: {}", held.len());
        assert!(take("bob").is_some());
    }

    #[test]
    fn forgetting_a_block_removes_all_of_its_responses_and_no_others() {
        let reads = DegradedReads::new(256);
        let failed = ReplicaKey::new(1, 1);
        let others = [ReplicaKey::new(1, 2), ReplicaKey::new(2, 1)];
        for key in [failed, others[0], failed, others[1]] {
            reads.known.lock().push_back((key, Uptime::ZERO, None));
        }
        reads.forget(failed);
        let kept: Vec<ReplicaKey> = reads.known.lock().iter().map(|known| known.0).collect();
        assert_eq!(kept, others);
    }
}
