//! Scales [sets of datanodes](crate::engine::cluster::scaling): decommissions the surplus ones, and later forgets them.
//!
//! All checks precede the first change. Each change is a command of its own, so repeating a request completes it.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{self, NodeMode, SetNodeModeCommand};

use super::node_mode::NodeAdmin;
use super::node_mode::{BLOCKS_CHECKED_MAX, Remaining};
use super::retirement::KeyRemoval;
use crate::engine::cluster::scaling::{Counts, Fate};
use crate::engine::cluster::{Mode, Node};
use crate::engine::namespace::view::{self, Decision};
use crate::rpc::{addresses, check_text};

/// The maximum number of blocks that are checked on all leaving datanodes together, so that the call ends in time.
const ALL_BLOCKS_CHECKED_MAX: usize = 3 * BLOCKS_CHECKED_MAX;
/// What a refusal calls the datanodes that leave.
const SURPLUS: &str = "the surplus datanodes";

impl NodeAdmin {
    /// Brings the admin states in line with the counts, or forgets the datanodes that have left.
    pub(super) async fn scale_nodes(
        &self,
        request: wire::ScaleNodesRequest,
    ) -> Result<wire::ScaleNodesResponse, FsError> {
        check_text("prefix", &request.prefix)?;
        let counts = Counts::new(&request)?;
        self.check_names(&counts)?;
        let mut response = wire::ScaleNodesResponse::default();
        if request.forget {
            response.forgotten = self.forget_surplus(&counts).await?;
        } else {
            response.recommissioned = self.drain_surplus(&counts, request.force).await?;
        }
        let fate = |node: &Node| counts.fate(&node.identity.name);
        response.leaving = self.reports.reports_of(|node| fate(node) == Fate::Leaves).await?;
        let staying =
            self.select_nodes(|node| fate(node) == Fate::Stays && node.replaced_by().is_none());
        response.staying = staying.len() as u32;
        Ok(response)
    }

    /// Fails if `counts` may miss the datanodes that it is meant for.
    fn check_names(&self, counts: &Counts<'_>) -> Result<(), FsError> {
        let cluster = self.cluster_state.cluster();
        // A name is not stored if its datanode last registered below feature level 12.
        if cluster
            .returning(self.cluster_state.now())
            .any(|(node, _)| node.identity.name.is_empty())
        {
            return Err(still_registering());
        }
        // The upgrade that fixes an installation whose datanodes never started must pass.
        if cluster.nodes().next().is_none() {
            return Ok(());
        }
        let names: Vec<&str> =
            cluster.with_forgotten().map(|node| node.identity.name.as_str()).collect();
        counts.check_known(&names)
    }

    fn select_nodes(&self, is_wanted: impl Fn(&Node) -> bool) -> BTreeSet<NodeId> {
        let cluster = self.cluster_state.cluster();
        cluster.nodes().filter(|node| is_wanted(node)).map(|node| node.identity.id).collect()
    }

    /// Returns the datanodes that may be running, although they have not reached this leader yet.
    fn returning_nodes(&self) -> BTreeSet<NodeId> {
        let cluster = self.cluster_state.cluster();
        cluster.returning(self.cluster_state.now()).map(|(node, _)| node.identity.id).collect()
    }

    /// Decommissions the datanodes that leave. Recommissions and returns those that were scaled down but now stay.
    async fn drain_surplus(
        &self,
        counts: &Counts<'_>,
        force: bool,
    ) -> Result<Vec<wire::NodeAddress>, FsError> {
        let _deciding = self.deciding.lock().await;
        let mut stored = self.driver.read(|tables| Ok(view::nodes(tables)?)).await?;
        let staying = self.select_nodes(|node| counts.fate(&node.identity.name) == Fate::Stays);
        // Scaling up must not undo an administrator's decommissioning, even after `force` has changed it.
        let by_hand: BTreeSet<NodeId> = stored
            .iter()
            .filter(|node| matches!(node.decision, Decision::Drain { .. }) && !node.scaled_down)
            .map(|node| node.id)
            .collect();
        stored.retain(|node| {
            // A cancelled call may have stored the new state without applying it.
            let is_half_done = node.decision == Decision::InService
                && self.cluster_state.cluster().mode(node.id).is_draining();
            staying.contains(&node.id) && (node.scaled_down || is_half_done)
        });
        let kept: Vec<u32> = stored.iter().map(|node| node.id.0).collect();
        let to_drain = self.select_nodes(|node| {
            counts.fate(&node.identity.name) == Fate::Leaves
                && !matches!(node.mode, Mode::Draining { accept_fewer } if accept_fewer || !force)
        });
        if !to_drain.is_empty() {
            self.check_restore_is_confirmed(SURPLUS)?;
        }
        if !force && !to_drain.is_empty() {
            self.check_rest_suffices(counts, &kept).await?;
        }
        for id in &kept {
            self.change_mode(SetNodeModeCommand { node_id: *id, ..Default::default() }).await?;
        }
        for id in to_drain {
            let command = SetNodeModeCommand {
                node_id: id.0,
                mode: NodeMode::Draining as i32,
                accept_fewer: force,
                scaled_down: !by_hand.contains(&id),
                ..Default::default()
            };
            self.change_mode(command).await?;
        }
        Ok(addresses(&self.cluster_state, &kept))
    }

    /// Fails unless the live datanodes that remain can hold the data. Those in `kept` are about to return to service.
    async fn check_rest_suffices(&self, counts: &Counts<'_>, kept: &[u32]) -> Result<(), FsError> {
        if !self.returning_nodes().is_empty() {
            return Err(still_registering());
        }
        let leaving = self.select_nodes(|node| counts.fate(&node.identity.name) == Fate::Leaves);
        let homes = self.select_nodes(|node| {
            node.standing().is_live()
                && !leaving.contains(&node.identity.id)
                && (node.mode.is_in_service() || kept.contains(&node.identity.id.0))
        });
        let refuse = |why| FsError::NotAllowed {
            path: "the remaining datanodes".to_owned(),
            why,
            cause: None,
        };
        let count = homes.len();
        let wanted = self.config.default_replication as usize;
        if count < wanted {
            return Err(refuse(format!(
                "only {count} would be live and in service, but the default replication factor is {wanted}"
            )));
        }
        // Any file may have more replicas than the default, and repair may have moved them off an offline host.
        if self.loses_second_host(&homes, &leaving) {
            return Err(refuse(
                "they are all on one host, which would have every replica".to_owned(),
            ));
        }
        let used =
            self.sum_of_nodes(&leaving, |node| node.load.used.saturating_add(node.load.shared));
        let available = self.sum_of_nodes(&homes, |node| node.load.available);
        if used > available {
            return Err(refuse(format!(
                "they have {available} bytes of free space, but must take over {used} bytes"
            )));
        }
        let remaining = Remaining { count, homes };
        for node in &leaving {
            let blocks_max = ALL_BLOCKS_CHECKED_MAX.div_ceil(leaving.len());
            self.check_enough_nodes_remain(*node, &remaining, blocks_max).await?;
        }
        Ok(())
    }

    /// Returns whether `homes` share a host, and a datanode on another one would newly leave. A dead datanode counts,
    /// because its host may only be restarting.
    fn loses_second_host(&self, homes: &BTreeSet<NodeId>, leaving: &BTreeSet<NodeId>) -> bool {
        let cluster = self.cluster_state.cluster();
        let newly_leaving = leaving.iter().filter(|id| {
            cluster
                .node(**id)
                .is_some_and(|node| !node.mode.is_draining() && node.replaced_by().is_none())
        });
        cluster.hosts(homes).len() == 1
            && cluster.hosts(homes.iter().chain(newly_leaving)).len() > 1
    }

    /// Adds up a figure of those `nodes` that are not dead.
    fn sum_of_nodes(&self, nodes: &BTreeSet<NodeId>, figure: fn(&Node) -> u64) -> u64 {
        let cluster = self.cluster_state.cluster();
        let nodes = nodes.iter().filter_map(|id| cluster.node(*id));
        nodes.filter(|node| node.standing().is_present()).map(figure).fold(0, u64::saturating_add)
    }

    /// Forgets and returns the datanodes of the sets that have left or were replaced, if they are offline and empty.
    async fn forget_surplus(&self, counts: &Counts<'_>) -> Result<Vec<wire::NodeAddress>, FsError> {
        if !self.select_nodes(|node| counts.fate(&node.identity.name) == Fate::Leaves).is_empty() {
            self.check_restore_is_confirmed(SURPLUS)?;
        }
        let surplus = self.select_nodes(|node| match counts.fate(&node.identity.name) {
            Fate::Leaves => true,
            Fate::Stays => node.replaced_by().is_some(),
            Fate::Unaffected => false,
        });
        // A forgotten datanode that still runs would register in service, and get new blocks just before it stops.
        let returning = self.returning_nodes();
        let mut forgotten = Vec::new();
        for id in surplus.difference(&returning) {
            let request = wire::ForgetNodeRequest { node: id.0.to_string(), force: false };
            match self.forget_node(request, KeyRemoval::Delete).await {
                Ok(response) => forgotten.extend(response.node),
                // It is connected or has replicas, or an upgrade or a restore is unfinished.
                Err(FsError::NotAllowed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(forgotten)
    }
}

fn still_registering() -> FsError {
    let why = "the namenode is waiting for its datanodes to register".to_owned();
    FsError::Unavailable { why }
}
