//! Why a block waits, for the administrator who asks.

use std::borrow::Cow;
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};

use super::assess::Assessment;
use super::copy::budget::Resource;
use super::replica_set::over_replicated;
use super::under_replicated::Place;
use super::{PlannerContext, RepairPlanner};
use crate::engine::cluster::topology::SharedDomain;
use crate::engine::cluster::{Node, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::placement::PlacementRequest;
use crate::engine::placement::explain::{RefusalReason, judge};
use crate::engine::tables::StoreError;

/// What a block waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// It is next in turn.
    InTurn,
    /// Repair holds still.
    Paused,
    /// No live node has a good replica: these have one, and one of them must come back.
    NoLiveReplica,
    /// The limit of all copies together is used up.
    RateLimiter,
    /// All holders send, or all possible targets receive, as much as they may.
    Busy,
    /// No node can take a replica.
    NoTarget,
    /// The last attempts failed.
    Failed {
        /// How many of them.
        failures: u32,
    },
    /// Copies are under way.
    UnderWay,
    /// It has too few replicas, and the nodes that have the others may be back in a moment.
    HoldersAway,
    /// A replica is to leave, and it is not yet confirmed what the other holders have.
    Unconfirmed,
}

/// A block that is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// Which.
    pub block: Block,
    /// Good replicas on live nodes.
    pub live: usize,
    /// Replicas its file asks for.
    pub wanted: usize,
    /// What it waits for.
    pub why: WaitReason,
    /// What stands against each node that could help, at most [`NODES_MAX`] of them.
    pub nodes: Vec<(NodeId, String)>,
    /// Nodes beyond these that something stands against.
    pub more_nodes: usize,
    /// It is looked at again after this time at the latest.
    pub retry_in: Option<Duration>,
}

/// Most nodes that one explanation names.
const NODES_MAX: usize = 100;

impl WaitReason {
    /// As a sentence.
    pub fn sentence(&self) -> String {
        match self {
            Self::InTurn => "next in the queue".to_owned(),
            Self::Paused => "repair is paused: too many datanodes went offline together".to_owned(),
            Self::NoLiveReplica => {
                "no live datanode has a good replica: restart a datanode that has one".to_owned()
            }
            Self::RateLimiter => "throttled by repair_bytes_per_sec".to_owned(),
            Self::Busy => "all suitable datanodes are at their copy limit".to_owned(),
            Self::NoTarget => "no datanode can accept another replica".to_owned(),
            Self::Failed { failures } => format!("{failures} attempts failed"),
            Self::UnderWay => "a copy is in progress".to_owned(),
            Self::HoldersAway => {
                "datanodes with replicas are offline; they are marked dead if they do not return"
                    .to_owned()
            }
            Self::Unconfirmed => {
                "the replicas are not yet confirmed; none is deleted until they are".to_owned()
            }
        }
    }
}

impl RepairPlanner {
    /// Up to `count` blocks that wait, the nearest to loss first.
    ///
    /// # Errors
    /// If the store fails.
    pub fn explain_waiting(
        &self,
        now: Uptime,
        count: usize,
        around: &PlannerContext<'_>,
    ) -> Result<Vec<Explanation>, StoreError> {
        let mut explanations = Vec::new();
        for block in self.queue.nearest_to_loss(count) {
            explanations.extend(self.explain(now, block, around)?);
        }
        Ok(explanations)
    }

    /// Why the block is not as it should be; `None` if it is, or if it is gone.
    ///
    /// # Errors
    /// If the store fails.
    pub fn explain(
        &self,
        now: Uptime,
        id: BlockId,
        around: &PlannerContext<'_>,
    ) -> Result<Option<Explanation>, StoreError> {
        let Some(block) = view::block(around.tables, id)?.filter(|block| !block.unlinked) else {
            return Ok(None);
        };
        let assessment = Assessment::of(&block, around.cluster);
        if assessment.is_settled() && assessment.unconfirmed(around.cluster) == 0 {
            return Ok(None);
        }
        let place = self.queue.place(id);
        let why = self.why(&block, &assessment, place, around);
        let (nodes, more_nodes) = self.what_stands_against(&block, &assessment, &why, around);
        let retry_in = match place {
            Some((Place::Parked(until), _)) => Some(until.saturating_sub(now)),
            Some((Place::Ready | Place::Blocked(_) | Place::Watched, _)) | None => None,
        };
        let (live, wanted) = (assessment.live.len(), assessment.wanted);
        Ok(Some(Explanation { block, live, wanted, why, nodes, more_nodes, retry_in }))
    }

    fn why(
        &self,
        block: &Block,
        assessment: &Assessment,
        place: Option<(Place, u32)>,
        around: &PlannerContext<'_>,
    ) -> WaitReason {
        if assessment.live.is_empty() {
            return WaitReason::NoLiveReplica;
        }
        let under_way = self.tasks.of_block(block.id).count();
        if assessment.copies_needed() <= under_way {
            let removal = over_replicated::removal(assessment, around.cluster, None);
            return if under_way > 0 {
                WaitReason::UnderWay
            } else if !assessment.awaited.is_empty() || !assessment.suspect.is_empty() {
                WaitReason::HoldersAway
            } else if removal.is_none() || self.pending_removals.leaves(block.id).is_some() {
                WaitReason::Unconfirmed
            } else {
                WaitReason::InTurn
            };
        }
        if self.paused {
            return WaitReason::Paused;
        }
        match place {
            Some((Place::Blocked(Resource::RateLimiter), _)) => WaitReason::RateLimiter,
            Some((Place::Blocked(Resource::Sends(_) | Resource::Receives(_)), _)) => {
                WaitReason::Busy
            }
            Some((Place::Parked(_), failures)) if self.failed.contains_key(&block.id) => {
                WaitReason::Failed { failures }
            }
            Some((Place::Parked(_), _)) => WaitReason::NoTarget,
            Some((Place::Blocked(Resource::Deletions(_)) | Place::Ready | Place::Watched, _))
            | None => WaitReason::InTurn,
        }
    }

    /// What stands against each node that could help, as [`first`] tells it.
    fn what_stands_against(
        &self,
        block: &Block,
        assessment: &Assessment,
        why: &WaitReason,
        around: &PlannerContext<'_>,
    ) -> (Vec<(NodeId, String)>, usize) {
        let cluster = around.cluster;
        let holders_away = || {
            let away = [&assessment.suspect, &assessment.awaited, &assessment.dead];
            let away = away.into_iter().flatten().chain(&assessment.excused);
            away.map(|node| (*node, format!("has a good replica and is {}", state(*node, around))))
        };
        let unconfirmed = || {
            let is_not = |id: &&NodeId| cluster.node(**id).is_some_and(|node| !node.confirmed);
            let nodes = assessment.live.iter().filter(is_not);
            nodes.map(|node| (*node, "its block report is not yet confirmed".to_owned()))
        };
        match why {
            WaitReason::NoLiveReplica | WaitReason::HoldersAway => first(holders_away()),
            WaitReason::Unconfirmed => first(holders_away().chain(unconfirmed())),
            WaitReason::Busy | WaitReason::NoTarget | WaitReason::Failed { .. } => {
                self.against_copies(block, assessment, around)
            }
            WaitReason::InTurn
            | WaitReason::Paused
            | WaitReason::RateLimiter
            | WaitReason::UnderWay => (Vec::new(), 0),
        }
    }

    /// What stands against each node as the source or the target of a copy, likewise.
    fn against_copies(
        &self,
        block: &Block,
        assessment: &Assessment,
        around: &PlannerContext<'_>,
    ) -> (Vec<(NodeId, String)>, usize) {
        let (failed_source, failed_target) = self.failed.get(&block.id).copied().unzip();
        let request =
            PlacementRequest { bytes: block.length, holders: &block.good, ..Default::default() };
        let avoided =
            assessment.crowded_domain(around.cluster).filter(|_| assessment.only_spreads());
        let reason = |node: &Node| -> Option<Cow<'static, str>> {
            let id = node.identity.id;
            if assessment.live.contains(&id) {
                return if Some(id) == failed_source {
                    Some("the last copy from it failed".into())
                } else if !self.budget.may_send(id, block.length) {
                    Some("is at its limit for outgoing repair copies".into())
                } else {
                    // It can send, and that is all that it can do.
                    Some(RefusalReason::Holder.to_string().into())
                };
            }
            match judge(node, around.reserved, &request) {
                Err(reason) => Some(reason.to_string().into()),
                Ok(_) if avoided.is_some_and(|it| it.contains(node.identity.location())) => {
                    Some(match avoided {
                        Some(SharedDomain::Host(_)) => {
                            "is on the host that has all replicas".into()
                        }
                        _ => "is in the rack that has all replicas".into(),
                    })
                }
                Ok(_) if self.drops.is_ordered(id, block.id) => {
                    Some("is about to delete an older replica of it".into())
                }
                Ok(_) if !self.budget.may_receive(id, block.length) => {
                    Some("is at its limit for incoming repair copies".into())
                }
                Ok(_) if Some(id) == failed_target => Some("the last copy to it failed".into()),
                Ok(_) => None,
            }
        };
        let nodes = around.cluster.nodes();
        first(nodes.filter_map(|node| Some((node.identity.id, reason(node)?))))
    }
}

/// The first [`NODES_MAX`] of `nodes`, and how many more there are.
fn first<R: Into<String>>(
    mut nodes: impl Iterator<Item = (NodeId, R)>,
) -> (Vec<(NodeId, String)>, usize) {
    let named = nodes.by_ref().take(NODES_MAX).map(|(node, reason)| (node, reason.into()));
    (named.collect(), nodes.count())
}

fn state(node: NodeId, around: &PlannerContext<'_>) -> &'static str {
    use crate::engine::cluster::Liveness;
    match around.cluster.standing(node) {
        Liveness::Awaited => "no contact since the namenode started",
        Liveness::Joining => "joining",
        Liveness::Live => "live",
        Liveness::Suspect => "suspect",
        Liveness::Dead => "dead",
    }
}
