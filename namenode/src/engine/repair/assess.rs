//! Assesses a block's replication from the current state of the datanodes that hold it.
//!
//! When a node returns, its recorded replicas count for repair immediately: it nearly always still has them, and copies
//! would be wasted. For health reports they count only once its block report has confirmed them, because an
//! administrator may rely on a health report to stop the next node.

use doldam_proto::id::NodeId;

use super::copy::task::CopyReason;
use super::erasure::assess::{StripeAssessment, margin};
use super::policy::rack_repair;
use super::retirement::{decommission, maintenance};
use crate::engine::cluster::topology::SharedDomain;
use crate::engine::cluster::{Cluster, Liveness, Mode};
use crate::engine::namespace::view::Block;

/// A block's replica locations, classified by the state of their datanodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assessment {
    /// The block's length in bytes.
    pub bytes: u64,
    /// The file's replication factor.
    pub wanted: usize,
    /// The number of replicas required on nodes that are not draining; see [`decommission::goal`].
    pub goal: usize,
    /// Good replicas on live nodes.
    pub live: Vec<NodeId>,
    /// Good replicas on nodes that are joining, or have not registered since the namenode restarted.
    pub awaited: Vec<NodeId>,
    /// Good replicas on suspect nodes. While the block survives another failure, also those on nodes in a reboot wait.
    pub suspect: Vec<NodeId>,
    /// Replicas on dead nodes, which were good when the nodes died.
    pub dead: Vec<NodeId>,
    /// Good replicas on nodes that are in maintenance and offline (suspect or dead).
    pub excused: Vec<NodeId>,
    /// The subset of `live`, `awaited` and `suspect` that is being decommissioned.
    pub draining: Vec<NodeId>,
    /// The subset of `live` and `awaited` that is in maintenance, and may go offline at any time.
    pub leaving: Vec<NodeId>,
    /// The nodes whose replicas are known to be corrupt.
    pub bad: Vec<NodeId>,
    /// Whether the remaining replicas are all in one rack or on one host, although a datanode elsewhere could take one.
    pub needs_spreading: bool,
    /// The number of live replicas required elsewhere while one of the block's nodes is in maintenance.
    pub maintenance_live_min: usize,
    /// The state of the block's stripe, if it has one.
    pub stripe: Option<StripeAssessment>,
    /// Whether only history keeps the block.
    pub is_past: bool,
}

/// A summary of a block's replication, for the repair queue and for reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Health {
    /// The number of good replicas on live nodes. For a member of a stripe: as many replicas as would be as safe.
    pub live: usize,
    /// The value of `live` for a healthy block: its file's replication factor.
    pub wanted: usize,
    /// The number of replicas known to be corrupt.
    pub bad: usize,
    /// The total bytes of the copies that the block needs.
    pub todo_bytes: u64,
    /// Whether the block stands for a degraded stripe.
    pub counts_stripe: bool,
    /// Whether the block needs a copy to improve its placement.
    pub is_misplaced: bool,
    /// Whether the block stands for a stripe whose members are too close together.
    pub counts_misplaced: bool,
    /// Whether only history keeps the block.
    pub is_past: bool,
}

impl Health {
    /// Returns whether the block has fewer live good replicas than its replication factor.
    pub fn is_under_replicated(self) -> bool {
        self.live < self.wanted
    }

    /// Returns whether the block has no live good replica.
    pub fn is_missing(self) -> bool {
        self.live == 0
    }

    /// Returns whether the block has a corrupt replica that has not been removed yet.
    pub fn is_corrupt(self) -> bool {
        self.bad > 0
    }

    /// Returns whether the block is neither under-replicated nor corrupt.
    pub fn is_healthy(self) -> bool {
        !self.is_under_replicated() && !self.is_corrupt()
    }
}

impl Assessment {
    /// Classifies the block's replica locations by the state of their datanodes.
    pub fn of(block: &Block, cluster: &Cluster) -> Self {
        let bytes = block.length;
        let stripe = block.stripe.as_ref().map(|it| StripeAssessment::of(block.id, it, cluster));
        let mut assessment = Self {
            bytes,
            stripe,
            is_past: block.is_past,
            ..Self::of_holders(block.wanted, &block.good, &block.bad, cluster)
        };
        let stays = |id| cluster.standing(id).is_live() && !cluster.mode(id).is_maintenance();
        if assessment.is_rebuildable()
            && assessment.dead.iter().any(|id| cluster.reboot_wait_end(*id).is_some())
            && block.stripe.as_ref().is_some_and(|it| margin(cluster, it, stays) > Some(0))
        {
            assessment.await_reboots(cluster);
        }
        assessment
    }

    fn await_reboots(&mut self, cluster: &Cluster) {
        self.suspect.extend(self.dead.extract_if(.., |id| cluster.reboot_wait_end(*id).is_some()));
    }

    /// Returns the state of the block's stripe, if its parity protects the block.
    pub fn under_parity(&self) -> Option<&StripeAssessment> {
        self.stripe.as_ref().filter(|stripe| stripe.is_protected)
    }

    /// Returns whether the block has no live replica, but can be rebuilt from its stripe.
    pub fn is_rebuildable(&self) -> bool {
        self.live.is_empty()
            && self.under_parity().is_some_and(|it| it.margin.is_some() && !it.is_spare)
    }

    fn of_holders(wanted: u32, good: &[NodeId], bad: &[NodeId], cluster: &Cluster) -> Self {
        let wanted = wanted as usize;
        let (bad, maintenance_live_min) = (bad.to_vec(), cluster.maintenance_live_min());
        let mut assessment = Self { wanted, bad, maintenance_live_min, ..Self::default() };
        for node in good.iter().copied() {
            assessment.classify(node, cluster);
        }
        if assessment.live.iter().filter(|id| !assessment.leaving.contains(id)).count() >= 2 {
            assessment.await_reboots(cluster);
        }
        assessment.goal = decommission::goal(wanted, &assessment.draining, cluster);
        assessment.needs_spreading =
            assessment.goal > 1 && rack_repair::needs_spreading(&assessment.staying(), cluster);
        assessment
    }

    /// Returns the datanodes whose good replica still counts: those that are not draining, and not dead outside
    /// maintenance. Those in maintenance are left out if the others reach the goal, because the block then passes for
    /// healthy without them.
    fn staying(&self) -> Vec<NodeId> {
        let present = [&self.live, &self.awaited, &self.suspect, &self.excused];
        let mut staying: Vec<NodeId> = present
            .into_iter()
            .flatten()
            .copied()
            .filter(|id| !self.draining.contains(id))
            .collect();
        let is_in_service = |id: &NodeId| !self.leaving.contains(id) && !self.excused.contains(id);
        if staying.iter().filter(|id| is_in_service(id)).count() >= self.goal {
            staying.retain(is_in_service);
        }
        staying
    }

    /// Returns the host or rack that has all the replicas, if the block is mis-replicated for that reason.
    pub fn crowded_domain<'a>(&self, cluster: &'a Cluster) -> Option<SharedDomain<'a>> {
        self.needs_spreading.then(|| cluster.shared_domain(&self.staying())).flatten()
    }

    fn classify(&mut self, node: NodeId, cluster: &Cluster) {
        let mode = cluster.mode(node);
        let standing = cluster.standing(node);
        match standing {
            Liveness::Suspect | Liveness::Dead if mode.is_maintenance() => self.excused.push(node),
            Liveness::Live => self.live.push(node),
            Liveness::Awaited | Liveness::Joining => self.awaited.push(node),
            Liveness::Suspect => self.suspect.push(node),
            Liveness::Dead => self.dead.push(node),
        }
        match mode {
            Mode::Draining { .. } if standing.is_present() => self.draining.push(node),
            Mode::Maintenance { .. } if !standing.is_lost() => self.leaving.push(node),
            Mode::InService | Mode::Draining { .. } | Mode::Maintenance { .. } => {}
        }
    }

    /// Summarizes the assessment as counts.
    pub fn health(&self) -> Health {
        let todo_bytes = self.bytes.saturating_mul(self.copies_needed() as u64);
        let (live, wanted) = match (&self.stripe, self.live.len()) {
            (Some(stripe), own) if stripe.is_protected => {
                // Parity that cannot be rebuilt is no missing data.
                let least = own.max(stripe.is_hidden.into());
                let live = stripe.margin.map_or(least, |margin| own.max(margin + 1));
                let is_short = own < self.wanted;
                (live, if is_short { stripe.parity_blocks.max(live) + 1 } else { live })
            }
            (Some(stripe), _) if stripe.is_hidden => (1, 1), // Nothing relies on unchecked parity.
            (_, own) => (own, self.wanted),
        };
        let counts_stripe = self.under_parity().is_some_and(|stripe| stripe.is_first_lost);
        let counts_misplaced = self.stripe.as_ref().is_some_and(|stripe| stripe.counts_misplaced);
        let (bad, is_misplaced) = (self.bad.len(), self.is_misplaced() || counts_misplaced);
        let is_past = self.is_past;
        Health {
            live,
            wanted,
            bad,
            todo_bytes,
            counts_stripe,
            is_misplaced,
            counts_misplaced,
            is_past,
        }
    }

    fn is_misplaced(&self) -> bool {
        self.needs_spreading || self.stripe.as_ref().is_some_and(|stripe| stripe.needs_home)
    }

    /// Returns whether the block needs no attention: it has exactly the required replicas, all live and well placed.
    pub fn is_settled(&self) -> bool {
        let others = [&self.awaited, &self.suspect, &self.dead, &self.excused, &self.draining];
        self.live.len() == self.wanted
            && others.into_iter().all(Vec::is_empty)
            && self.bad.is_empty()
            && self.copies_needed() == 0
            && !self.stripe.as_ref().is_some_and(|stripe| stripe.counts_misplaced)
    }

    /// Returns whether the block stands for a stripe whose remaining blocks must be replicated.
    pub fn needs_rescue(&self) -> bool {
        self.stripe.as_ref().is_some_and(|stripe| stripe.needs_rescue)
    }

    /// Returns how many live replicas are on nodes without a confirmed block report, which may have lost them.
    pub fn unconfirmed(&self, cluster: &Cluster) -> usize {
        let may_lack = |id: &&NodeId| cluster.node(**id).is_none_or(|node| !node.confirmed);
        self.live.iter().filter(may_lack).count()
    }

    /// Returns how many copies to make now. Without a live replica as the source, only a rebuild is possible. It waits
    /// for the datanodes that may return, unless the stripe survives no further failure.
    pub fn copies_needed(&self) -> usize {
        if self.live.is_empty() {
            let is_lost =
                [&self.awaited, &self.suspect, &self.excused].into_iter().all(Vec::is_empty);
            let is_urgent = self.under_parity().is_some_and(|stripe| stripe.is_urgent);
            return usize::from(self.is_rebuildable() && (is_lost || is_urgent));
        }
        let shortage = self.shortage().max(maintenance::copies_needed(self));
        shortage.max(usize::from(self.is_misplaced()))
    }

    /// Returns how many copies are needed to reach the replication factor, ignoring placement and maintenance.
    ///
    /// Replicas on suspect nodes count as present, because those nodes usually return quickly. But if only one replica
    /// is live and the others are on suspect nodes, one copy is made immediately.
    pub fn shortage(&self) -> usize {
        if self.live.is_empty() {
            return 0;
        }
        let present =
            self.live.len() + self.awaited.len() + self.suspect.len() + self.excused.len();
        let is_alone = self.live.len() == 1 && self.awaited.is_empty() && !self.suspect.is_empty();
        let urgent = usize::from(is_alone && self.wanted > 1);
        self.goal.saturating_sub(present - self.draining.len()).max(urgent)
    }

    /// Returns whether the block needs a copy only to improve its placement.
    pub fn only_spreads(&self) -> bool {
        self.needs_spreading && self.shortage() == 0 && maintenance::copies_needed(self) == 0
    }

    /// Returns the reason for the block's next copy.
    pub fn reason(&self) -> CopyReason {
        let here = self.live.len() + self.awaited.len() + self.suspect.len() + self.excused.len();
        if self.live.is_empty()
            || (self.shortage() > 0 && (here < self.goal || self.draining.is_empty()))
        {
            CopyReason::Repair
        } else if self.shortage() > 0 {
            CopyReason::Drain
        } else if maintenance::copies_needed(self) > 0 {
            CopyReason::Maintenance
        } else {
            CopyReason::Spread
        }
    }

    /// If the block already lists enough locations, returns the one that a new replica replaces: a dead node, or else a
    /// suspect one.
    ///
    /// If the replaced node returns, its block report adds the replica again, and any excess replica is then removed.
    pub fn holder_to_replace(&self) -> Option<NodeId> {
        let holders = self.live.len() + self.awaited.len() + self.suspect.len() + self.dead.len();
        let holders = holders + self.excused.len() - self.draining.len();
        let is_full = holders >= self.wanted;
        let gone = self.dead.first().or_else(|| self.suspect.first()).copied();
        gone.filter(|_| is_full)
    }
}

/// Fixtures for the tests of the repair policies.
#[cfg(test)]
pub(super) mod testing {
    use std::time::Duration;

    use doldam_proto::id::NodeUuid;

    use super::*;
    use crate::engine::cluster::{LivenessLimits, Load, NodeIdentity, Uptime};

    /// Returns a cluster of live, confirmed nodes 1, 2, ... on these racks.
    pub(crate) fn cluster(racks: &[&str]) -> Cluster {
        let limits = LivenessLimits {
            suspect_after: Duration::from_secs(3),
            dead_after: Duration::from_secs(30),
        };
        let mut cluster = Cluster::new(limits, [], Duration::ZERO);
        for (id, rack) in (1..).map(NodeId).zip(racks) {
            let (uuid, address) = (NodeUuid([id.0 as u8; 16]), format!("h{id}:1"));
            let identity = NodeIdentity::new(id, uuid, address, (*rack).to_owned());
            cluster.register(Duration::ZERO, identity, String::new());
            let session = cluster.open_stream(id).unwrap();
            cluster.heartbeat(Duration::ZERO, id, session, Load::default()).unwrap();
            cluster.confirm(id);
        }
        cluster
    }

    /// Closes a node's stream, and advances the clock to `after` while the other nodes send heartbeats.
    pub(crate) fn lose(cluster: &mut Cluster, node: u32, after: Uptime) {
        let session = |cluster: &Cluster, id| cluster.node(id).unwrap().session();
        let lost = NodeId(node);
        cluster.stream_closed(Duration::ZERO, lost, session(cluster, lost));
        let ids: Vec<NodeId> = cluster.nodes().map(|node| node.identity.id).collect();
        for id in ids.into_iter().filter(|id| *id != lost) {
            let session = session(cluster, id);
            cluster.heartbeat(after, id, session, Load::default()).unwrap();
        }
        cluster.tick(after);
    }

    /// Assesses a block with good replicas on the nodes in `good`.
    pub(crate) fn assess(cluster: &Cluster, wanted: u32, good: &[u32]) -> Assessment {
        let good: Vec<NodeId> = good.iter().copied().map(NodeId).collect();
        Assessment::of_holders(wanted, &good, &[], cluster)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::NodeUuid;

    use super::*;
    use crate::engine::cluster::{LivenessLimits, Load, NodeIdentity};

    const LIMITS: LivenessLimits = LivenessLimits {
        suspect_after: Duration::from_secs(3),
        dead_after: Duration::from_secs(30),
    };

    /// Returns a cluster in which nodes 1 to 4 are live, 5 and 6 suspect, 7 and 8 dead, and 9 awaited.
    fn cluster() -> Cluster {
        let identity = |id: u32| {
            NodeIdentity::new(NodeId(id), NodeUuid([id as u8; 16]), format!("h{id}:1"), "/r".into())
        };
        let start = Duration::from_mins(1);
        let mut cluster = Cluster::new(LIMITS, [identity(9)], start);
        for id in 1..=8 {
            let at = if id > 6 { Duration::ZERO } else { start };
            cluster.register(at, identity(id), String::new());
            let session = cluster.open_stream(NodeId(id)).unwrap();
            cluster.heartbeat(at, NodeId(id), session, Load::default()).unwrap();
            if id > 4 {
                cluster.stream_closed(at, NodeId(id), session);
            }
        }
        cluster.tick(start);
        cluster
    }

    fn assess(wanted: u32, replicas: &[u32]) -> Assessment {
        let good: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        Assessment::of_holders(wanted, &good, &[], &cluster())
    }

    #[test]
    fn copies_are_needed_for_replicas_on_dead_nodes_and_for_under_replication() {
        for (wanted, replicas, copies) in [
            (3, &[1, 2, 3][..], 0),
            (3, &[1, 2], 1),
            (3, &[1, 2, 7], 1),
            (3, &[1, 7, 8], 2),
            (3, &[1], 2),
            (3, &[7, 8], 0),
            (2, &[1, 2, 3, 4], 0),
        ] {
            assert_eq!(assess(wanted, replicas).copies_needed(), copies, "{wanted} {replicas:?}");
        }
    }

    #[test]
    fn suspect_holders_count_until_only_one_live_replica_is_left() {
        for (wanted, replicas, copies) in [
            (3, &[1, 2, 5][..], 0),
            (3, &[1, 5, 6], 1),
            (2, &[1, 5], 1),
            (3, &[1, 5, 7], 1),
            (3, &[5, 6], 0),
            (1, &[1, 5], 0),
            (3, &[1, 5, 9], 0), // Node 9 has not registered since the restart, but is expected soon.
            (4, &[1, 5, 9], 1),
        ] {
            assert_eq!(assess(wanted, replicas).copies_needed(), copies, "{wanted} {replicas:?}");
        }
    }

    #[test]
    fn a_new_replica_replaces_one_on_a_dead_node_before_one_on_a_suspect_node() {
        assert_eq!(assess(3, &[1, 5, 7]).holder_to_replace(), Some(NodeId(7)));
        assert_eq!(assess(3, &[1, 2, 5]).holder_to_replace(), Some(NodeId(5)));
        assert_eq!(assess(3, &[1, 2, 3]).holder_to_replace(), None);
        assert_eq!(assess(3, &[1, 7]).holder_to_replace(), None, "the set is not full");
    }
}
