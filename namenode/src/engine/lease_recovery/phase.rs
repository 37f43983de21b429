//! The phases of one lease recovery attempt.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::fault::Fault;
use doldam_proto::id::NodeId;
use doldam_proto::wire::CatchUpCommand;

use super::common_prefix::RecoveredPrefix;
use super::{Loss, RecoveredReplica};
use crate::engine::cluster::Uptime;
use crate::engine::deferred_flush::{Absent, Measurement, choose};
use crate::engine::namespace::view::{DeferredBlock, Recovering};

/// A running attempt.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) phase: Phase,
    /// The errors of the datanodes whose command failed.
    pub(super) errors: BTreeMap<NodeId, Fault>,
}

/// The current phase of an attempt.
#[derive(Debug)]
pub(super) enum Phase {
    /// A new generation stamp has been requested, or deferred flushes are being recorded.
    Beginning,
    /// The datanodes have been asked to report their replicas.
    Asking(Asking),
    /// The datanodes are finalizing their replicas.
    Finishing(Finishing),
    /// The file is about to be closed, with the flushed bytes that could not be recovered, if any.
    Closing(Option<Loss>),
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

    /// Returns the datanodes that `command` would leave unheard, and that may still return.
    pub(super) fn worth_waiting_for(&self, command: &CatchUpCommand) -> Vec<NodeId> {
        let is_forgotten = |node| self.deferred.as_ref().is_some_and(|it| it.0.is_forgotten(node));
        command.unheard.iter().map(|node| NodeId(*node)).filter(|it| !is_forgotten(*it)).collect()
    }

    /// Returns what is known about the flushed bytes, which datanodes that were unheard may have more of.
    pub(super) fn flushed(&self) -> Flushed {
        let mut flushed = Flushed { length: self.what.length, unheard: Vec::new() };
        for node in &self.what.unheard {
            match self.found.get(node) {
                Some(replica) => {
                    flushed.length = flushed.length.max(replica.proven_length(&self.what));
                }
                None => flushed.unheard.push(node.0),
            }
        }
        flushed
    }

    /// Returns the datanodes that may have the flushed bytes and have not conclusively reported whether they do.
    pub(super) fn missing(&self) -> Vec<NodeId> {
        let told = |node: &NodeId| self.found.get(node).is_some_and(|told| told.starts.is_some());
        self.what.must_answer.iter().filter(|node| !told(node)).copied().collect()
    }
}

/// The flushed bytes of a block, as far as an attempt has found them.
#[derive(Debug, Clone)]
pub(super) struct Flushed {
    pub(super) length: u64,
    /// The datanodes that may have more.
    pub(super) unheard: Vec<u32>,
}

#[derive(Debug)]
pub(super) struct Finishing {
    pub(super) what: Recovering,
    pub(super) flushed: Flushed,
    pub(super) agreed: RecoveredPrefix,
    /// The id of the outstanding command for each datanode that has neither finished nor failed.
    pub(super) ordered: BTreeMap<NodeId, u64>,
    pub(super) stored: BTreeSet<NodeId>,
    pub(super) until: Uptime,
}

impl Phase {
    pub(super) fn finishing(&mut self) -> Option<&mut Finishing> {
        match self {
            Self::Finishing(finishing) => Some(finishing),
            Self::Beginning | Self::Asking(_) | Self::Closing(_) => None,
        }
    }

    /// Returns the id of the outstanding command to this node, if any.
    pub(super) fn order_of(&self, node: NodeId) -> Option<u64> {
        match self {
            Self::Asking(asking) => asking.asked.get(&node).copied(),
            Self::Finishing(finishing) => finishing.ordered.get(&node).copied(),
            Self::Beginning | Self::Closing(_) => None,
        }
    }

    /// Returns the phase's deadline, if it has one.
    pub(super) fn until(&self) -> Option<Uptime> {
        match self {
            Self::Asking(asking) => Some(asking.until),
            Self::Finishing(finishing) => Some(finishing.until),
            Self::Beginning | Self::Closing(_) => None,
        }
    }
}
