//! The phases of one file's lease recovery.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::NodeId;
use doldam_proto::wire::CatchUpCommand;

use super::RecoveredReplica;
use super::common_prefix::RecoveredPrefix;
use crate::engine::cluster::Uptime;
use crate::engine::deferred_flush::{Absent, Measurement, choose};
use crate::engine::namespace::view::{DeferredBlock, Recovering};

/// The current phase of one file's lease recovery.
#[derive(Debug)]
pub(super) enum Phase {
    /// The next attempt starts at `until`, or earlier if a datanode that the last attempt needed returns.
    Waiting { until: Uptime, stuck: Option<Stuck> },
    /// A new generation stamp has been requested, or deferred flushes are being recorded.
    Beginning,
    /// The datanodes have been asked to report their replicas.
    Asking(Asking),
    /// The datanodes are finalizing their replicas.
    Finishing(Finishing),
    /// The file is about to be closed. `lost` is the number of flushed bytes that could not be recovered.
    Closing { lost: u64 },
}

/// The datanodes that a failed recovery attempt is waiting for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stuck {
    /// All datanodes that may have part of the block. The return of any of them triggers a retry.
    pub(super) nodes: Vec<NodeId>,
    /// The datanodes that may have the flushed bytes and did not respond. If empty, all responded and even the synced
    /// bytes are lost.
    pub(super) missing: Vec<NodeId>,
}

#[derive(Debug)]
pub(super) struct Asking {
    pub(super) what: Recovering,
    pub(super) deferred: Option<Box<(Absent, DeferredBlock)>>,
    /// The id of the outstanding command for each datanode that has not responded.
    pub(super) asked: BTreeMap<NodeId, u64>,
    pub(super) found: BTreeMap<NodeId, RecoveredReplica>,
    pub(super) until: Uptime,
}

impl Asking {
    /// If the block has deferred flushes, returns the command that records them, or else the datanodes to wait for. A
    /// datanode fences the writer before it responds, so there can be no later flush.
    pub(super) fn catch_up(&self) -> Option<Result<CatchUpCommand, Vec<NodeId>>> {
        let (absent, block) = self.deferred.as_deref()?;
        let responses = self.found.iter().map(|(node, replica)| {
            let is_recorded = |it: &Measurement| it.digest.chaining_value == block.chaining_value;
            let measurement = if replica.generation == block.generation {
                replica.measurement
            } else {
                replica
                    .measurement
                    .filter(is_recorded)
                    .map(|it| Measurement { is_complete: false, ..it })
            };
            (*node, measurement)
        });
        Some(
            choose(block, &responses.collect(), absent)
                .map(|it| CatchUpCommand { ends_deferral: true, ..it }),
        )
    }

    /// Returns the datanodes that may have the flushed bytes and have not conclusively reported whether they do.
    pub(super) fn missing(&self) -> Vec<NodeId> {
        let told = |node: &NodeId| self.found.get(node).is_some_and(|told| told.starts.is_some());
        self.what.must_answer.iter().filter(|node| !told(node)).copied().collect()
    }
}

#[derive(Debug)]
pub(super) struct Finishing {
    pub(super) what: Recovering,
    pub(super) agreed: RecoveredPrefix,
    /// The id of the outstanding command for each datanode that has neither finished nor failed.
    pub(super) ordered: BTreeMap<NodeId, u64>,
    pub(super) stored: BTreeSet<NodeId>,
    pub(super) until: Uptime,
}

impl Finishing {
    /// Returns the number of flushed bytes that could not be recovered.
    pub(super) fn lost(&self) -> u64 {
        self.what.length.saturating_sub(self.agreed.length)
    }
}

impl Phase {
    pub(super) fn finishing(&mut self) -> Option<&mut Finishing> {
        match self {
            Self::Finishing(finishing) => Some(finishing),
            Self::Waiting { .. } | Self::Beginning | Self::Asking(_) | Self::Closing { .. } => None,
        }
    }

    pub(super) fn stuck(&self) -> Option<&Stuck> {
        match self {
            Self::Waiting { stuck, .. } => stuck.as_ref(),
            Self::Beginning | Self::Asking(_) | Self::Finishing(_) | Self::Closing { .. } => None,
        }
    }

    /// Returns the id of the outstanding command to this node, if any.
    pub(super) fn order_of(&self, node: NodeId) -> Option<u64> {
        match self {
            Self::Asking(asking) => asking.asked.get(&node).copied(),
            Self::Finishing(finishing) => finishing.ordered.get(&node).copied(),
            Self::Waiting { .. } | Self::Beginning | Self::Closing { .. } => None,
        }
    }

    /// Returns the phase's deadline, if it has one.
    pub(super) fn until(&self) -> Option<Uptime> {
        match self {
            Self::Waiting { until, .. } => Some(*until),
            Self::Asking(asking) => Some(asking.until),
            Self::Finishing(finishing) => Some(finishing.until),
            Self::Beginning | Self::Closing { .. } => None,
        }
    }
}
