//! Replica selection shared by all readers of a client. It uses observed datanode performance to order replicas, to
//! decide when one is late, and to limit hedged reads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::node::{Locality, NodeAddress};
use doldam_runtime::clock::{Clock, Uptime};
use parking_lot::Mutex;

use crate::config::ClientConfig;
use crate::engine::hedge::{HedgeLimits, Hedging, Piece};
use crate::engine::latency::Latencies;

/// The latency tracker and the hedging policy behind one lock, which is held only briefly.
pub(crate) struct ReplicaChoice {
    clock: Arc<dyn Clock>,
    seen: Mutex<(Latencies, Hedging)>,
}

impl ReplicaChoice {
    pub(crate) fn new(config: &ClientConfig, clock: Arc<dyn Clock>) -> Self {
        let limits = HedgeLimits { min: config.hedge_delay_min, max: config.hedge_delay_max };
        let hedging = Hedging::new(config.hedged_reads.then_some(limits));
        Self { clock, seen: Mutex::new((Latencies::default(), hedging)) }
    }

    /// Returns the monotonic time.
    pub(crate) fn now(&self) -> Uptime {
        self.clock.now()
    }

    /// Sorts replicas, best first.
    pub(crate) fn order(
        &self,
        replicas: &mut [NodeAddress],
        nearness: impl Fn(&NodeAddress) -> Locality,
    ) {
        self.seen.lock().0.order(replicas, nearness, self.now());
    }

    /// Returns how long to wait for the first or a later frame of data before a hedged read, or `None` if hedged reads
    /// are disabled.
    pub(crate) fn late_after(&self, piece: Piece) -> Option<Duration> {
        self.seen.lock().1.delay(piece)
    }

    /// Spends the budget for one hedged read. Returns false if none is left.
    pub(crate) fn take_hedge(&self) -> bool {
        self.seen.lock().1.take()
    }

    /// Records that `node` delivered `bytes` within `took`. `answered_after` is the time to the first byte, if this was
    /// a new request.
    pub(crate) fn delivered(
        &self,
        node: NodeId,
        answered_after: Option<Duration>,
        bytes: u64,
        took: Duration,
    ) {
        let now = self.now();
        let (latencies, _) = &mut *self.seen.lock();
        match answered_after {
            Some(answered_after) => {
                latencies.answered(node, answered_after, now);
                latencies.delivered(node, bytes, None, now);
            }
            None => latencies.delivered(node, bytes, Some(took), now),
        }
    }

    /// Records how long a reader waited until any replica delivered a piece (frame of data).
    pub(crate) fn waited(&self, piece: Piece, waited: Duration) {
        self.seen.lock().1.delivered(piece, waited);
    }

    /// Records that a datanode failed or was late.
    pub(crate) fn failed(&self, node: NodeId) {
        self.seen.lock().0.failed(node, self.now());
    }

    /// Records that a datanode did not respond to a writer's probe.
    pub(crate) fn stuck(&self, node: NodeId) {
        self.seen.lock().0.stuck(node, self.now());
    }

    /// Returns the datanodes that are temporarily excluded from new blocks.
    pub(crate) fn excluded_from_writes(&self) -> Vec<NodeId> {
        self.seen.lock().0.excluded_from_writes(self.now())
    }

    /// Returns whether a datanode recently failed or was late.
    pub(crate) fn is_penalized(&self, node: NodeId) -> bool {
        self.seen.lock().0.is_penalized(node, self.now())
    }
}

impl fmt::Debug for ReplicaChoice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ReplicaChoice").finish_non_exhaustive()
    }
}
