//! Measures how much the members of a stripe share racks, hosts and datanodes.

use doldam_proto::erasure::Scheme;
use doldam_proto::id::NodeId;

use super::{Rule, Spread, has_several_racks};
use crate::engine::cluster::Cluster;
use crate::engine::cluster::topology::Location;

/// The most replicas of one member that are tried as its home. It bounds the search.
const CANDIDATES_MAX: usize = 3;

/// How far members are from the placement rules. The order puts racks first, because one failure of a crowded rack
/// loses data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Crowding {
    /// The number of members beyond what their racks may hold.
    pub rack: usize,
    /// The number of pairs of members on one host.
    pub host: usize,
    /// The number of pairs of members on one datanode.
    pub node: usize,
}

impl Crowding {
    /// Whether it is no worse than `other` in any respect.
    pub fn is_within(self, other: Self) -> bool {
        self.rack <= other.rack && self.host <= other.host && self.node <= other.node
    }

    /// Whether it is better than `other` in some respect, and no worse in any.
    pub fn is_below(self, other: Self) -> bool {
        self.is_within(other) && self != other
    }

    /// Whether a rule with this `spread` allows it.
    pub fn obeys(self, spread: Spread) -> bool {
        self.node == 0
            && (spread < Spread::Hosts || self.host == 0)
            && (spread < Spread::Racks || self.rack == 0)
    }
}

/// A datanode and its location.
pub type Spot<'a> = (NodeId, Location<'a>);

/// Measures the crowding of the stripes of one scheme.
#[derive(Clone, Copy)]
pub struct Gauge<'a> {
    cluster: &'a Cluster,
    /// The most members that a rack may hold.
    rack_max: usize,
}

/// The least crowded choice of one replica for each member.
pub struct Arrangement<'a> {
    /// The chosen replica of each member that has one.
    pub homes: Vec<Option<Spot<'a>>>,
    /// The crowding of those replicas.
    pub crowding: Crowding,
}

impl<'a> Arrangement<'a> {
    /// Returns the homes of all members except the one at `position`.
    pub fn others(&self, position: usize) -> Vec<Spot<'a>> {
        let others = self.homes.iter().enumerate().filter(|(at, _)| *at != position);
        others.filter_map(|(_, home)| *home).collect()
    }
}

impl<'a> Gauge<'a> {
    /// Creates a gauge that counts racks if the cluster has several.
    pub fn strict(cluster: &'a Cluster, scheme: Scheme) -> Self {
        let rack_max = if has_several_racks(cluster) { scheme.parity_blocks() } else { usize::MAX };
        Self { cluster, rack_max }
    }

    /// Creates the gauge by which members are placed. It counts racks only if they can hold the `width` members: when
    /// all datanodes are back, and now at least by sharing hosts.
    pub fn for_repair(cluster: &'a Cluster, scheme: Scheme, width: usize) -> Self {
        let summary = cluster.summary();
        let counts_racks = has_several_racks(cluster)
            && summary.staying.racks() * scheme.parity_blocks() >= width
            && Rule::new(cluster, scheme, Spread::Racks).capacity(&summary.known) >= width;
        Self { cluster, rack_max: if counts_racks { scheme.parity_blocks() } else { usize::MAX } }
    }

    /// Returns `node` with its location.
    pub fn spot(&self, node: NodeId) -> Spot<'a> {
        (node, self.cluster.location(node))
    }

    /// Returns the crowding that a member at `spot` adds to the `others`.
    pub fn added(&self, spot: Spot<'_>, others: &[Spot<'_>]) -> Crowding {
        let in_rack = || others.iter().filter(|other| other.1.rack == spot.1.rack);
        Crowding {
            rack: usize::from(in_rack().count() >= self.rack_max),
            host: in_rack().filter(|other| other.1.host == spot.1.host).count(),
            node: others.iter().filter(|other| other.0 == spot.0).count(),
        }
    }

    /// Chooses among the `replicas` of each member.
    pub fn arrange(&self, replicas: &[Vec<NodeId>]) -> Arrangement<'a> {
        let spots = |nodes: &Vec<NodeId>| {
            nodes.iter().take(CANDIDATES_MAX).map(|it| self.spot(*it)).collect()
        };
        let mut members: Vec<(usize, Vec<Spot<'a>>)> =
            replicas.iter().map(spots).enumerate().collect();
        members.retain(|(_, spots)| !spots.is_empty());
        // Crowding that cannot be avoided then comes first, and bounds the search.
        members.sort_by_key(|(_, spots)| spots.len());
        let mut best = None;
        self.search(&members, &mut Vec::new(), Crowding::default(), &mut best);
        let (crowding, chosen) = best.unwrap_or_default();
        let mut homes = vec![None; replicas.len()];
        for ((position, _), spot) in members.iter().zip(chosen) {
            homes[*position] = Some(spot);
        }
        Arrangement { homes, crowding }
    }

    fn search(
        &self,
        members: &[(usize, Vec<Spot<'a>>)],
        chosen: &mut Vec<Spot<'a>>,
        sum: Crowding,
        best: &mut Option<(Crowding, Vec<Spot<'a>>)>,
    ) {
        if best.as_ref().is_some_and(|(least, _)| *least <= sum) {
            return;
        }
        let Some((_, spots)) = members.get(chosen.len()) else {
            *best = Some((sum, chosen.clone()));
            return;
        };
        for spot in spots {
            let Crowding { rack, host, node } = self.added(*spot, chosen);
            let sum =
                Crowding { rack: sum.rack + rack, host: sum.host + host, node: sum.node + node };
            chosen.push(*spot);
            self.search(members, chosen, sum, best);
            chosen.pop();
        }
    }
}
