//! Totals over all datanodes, which the work on each block needs.
//!
//! The [`Summary`] is computed on first use, and discarded when a datanode's state, mode or location changes.
//! So datanodes that return together cost one pass, and ordinary heartbeats cost none.

use doldam_proto::id::NodeId;

use super::topology::{Location, SharedDomain};
use super::{Cluster, Node};

/// How many datanodes, hosts and racks a set of datanodes has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domains {
    /// The number of datanodes.
    pub nodes: usize,
    /// The number of hosts.
    pub hosts: usize,
    /// At position `n`, the number of racks with more than `n` hosts.
    racks_above: Vec<usize>,
}

impl Domains {
    /// Counts the failure domains of `nodes`.
    pub fn of<'a>(nodes: impl Iterator<Item = &'a Node>) -> Self {
        let mut hosts: Vec<Location<'_>> = nodes.map(|node| node.identity.location()).collect();
        let nodes = hosts.len();
        hosts.sort_unstable();
        hosts.dedup();
        let mut racks_above = Vec::new();
        for rack in hosts.chunk_by(|one, other| one.rack == other.rack) {
            racks_above.resize(racks_above.len().max(rack.len()), 0);
            for racks in &mut racks_above[..rack.len()] {
                *racks += 1;
            }
        }
        Self { nodes, hosts: hosts.len(), racks_above }
    }

    /// Returns the number of racks.
    pub fn racks(&self) -> usize {
        self.hosts_up_to(1)
    }

    /// Returns the number of hosts, counting at most `per_rack` in each rack.
    pub fn hosts_up_to(&self, per_rack: usize) -> usize {
        self.racks_above.iter().take(per_rack).sum()
    }
}

/// Totals over all datanodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The datanodes that make up the topology: all that are not draining. An offline one counts until an administrator
    /// forgets it.
    pub known: Domains,
    /// The datanodes whose replicas [stay](Node::stays).
    pub staying: Domains,
    /// The datanodes that [can receive replicas](Cluster::takers).
    pub takers: Domains,
    /// How many of those slow their background work for clients. Heartbeats update it in place.
    pub yielding: usize,
    /// The number of datanodes that are in service and not dead.
    pub in_service: usize,
    /// The number of live datanodes.
    pub live: usize,
    /// The number of datanodes that are [expected](Node::is_expected) and not [absent](Cluster::absent).
    pub as_expected: usize,
    /// The datanodes in maintenance.
    pub in_maintenance: Vec<NodeId>,
    absent: Vec<NodeId>,
}

impl Summary {
    fn of(cluster: &Cluster) -> Self {
        let with = |holds: fn(&Node) -> bool| cluster.nodes().filter(move |node| holds(node));
        let id = |node: &Node| node.identity.id;
        Self {
            known: Domains::of(with(|it| !it.mode.is_draining())),
            staying: Domains::of(with(Node::stays)),
            takers: Domains::of(cluster.takers()),
            yielding: cluster.takers().filter(|it| it.load.yields_to_clients).count(),
            in_service: with(|it| it.mode.is_in_service() && it.standing.is_present()).count(),
            live: with(|node| node.standing.is_live()).count(),
            as_expected: with(|it| it.lost_at.is_none() && it.is_expected()).count(),
            in_maintenance: with(|it| it.mode.is_maintenance()).map(id).collect(),
            absent: cluster.with_forgotten().filter(|it| it.lost_at.is_some()).map(id).collect(),
        }
    }
}

impl Cluster {
    /// Returns the totals over all datanodes.
    pub fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| Summary::of(self))
    }

    /// Returns the datanodes that have sent no heartbeat since they became suspect or dead, including forgotten ones.
    pub fn absent(&self) -> impl Iterator<Item = &Node> {
        self.summary().absent.iter().filter_map(|id| self.node(*id))
    }

    /// Returns the number of [absent](Self::absent) datanodes that stopped responding at about the same time as `node`.
    /// Those that had no replicas when this namenode took over do not count, because they may have retired long ago.
    pub(crate) fn lost_together(&self, node: NodeId) -> usize {
        let Some(node) = self.node(node) else { return 0 };
        let lost = self.absent().filter(|it| it.listed_replicas != Some(0));
        lost.filter(|it| it.heard_at.abs_diff(node.heard_at) < self.dead_after()).count()
    }

    /// Returns whether a datanode outside `domain` can receive replicas.
    pub fn has_taker_outside(&self, domain: SharedDomain<'_>) -> bool {
        let takers = &self.summary().takers;
        let domains = match domain {
            SharedDomain::Host(_) => takers.hosts,
            SharedDomain::Rack(_) => takers.racks(),
        };
        domains > 1
            || self.takers().next().is_some_and(|it| !domain.contains(it.identity.location()))
    }

    pub(super) fn is_summary_current(&self) -> bool {
        self.summary.get().is_none_or(|summary| *summary == Summary::of(self))
    }
}
