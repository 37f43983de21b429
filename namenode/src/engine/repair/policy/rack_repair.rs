//! Mis-replicated blocks: all replicas are in one rack or on one host, although a datanode elsewhere could take one.
//!
//! This happens when racks or hosts are added later, or were offline during the write. Repair adds a replica outside
//! the shared failure domain, and then trims the excess inside it. A cluster with one host has no such blocks.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::NodeId;

use crate::engine::cluster::topology::{Location, SharedDomain};
use crate::engine::cluster::{Cluster, Node};
use crate::engine::placement::stripe::in_service;

/// Returns whether a block's two or more replicas are all on one host or in one rack, although a live datanode in
/// service is outside it.
pub fn needs_spreading(holders: &[NodeId], cluster: &Cluster) -> bool {
    holders.len() > 1
        && cluster.shared_domain(holders).is_some_and(|domain| cluster.has_taker_outside(domain))
}

/// Returns whether a copy to `target` would give a block its `wanted` replicas, and leave it mis-replicated. A
/// block with a single replica is exempt, because any second one is better than waiting.
pub fn ends_crowded(holders: &[NodeId], target: NodeId, wanted: u32, cluster: &Cluster) -> bool {
    let stays = |id: &NodeId| {
        let mode = cluster.mode(*id);
        mode.is_maintenance() || (mode.is_in_service() && !cluster.standing(*id).is_lost())
    };
    let after: Vec<NodeId> = holders.iter().copied().filter(stays).chain([target]).collect();
    let present = holders.iter().filter(|id| !cluster.standing(**id).is_lost()).count();
    present > 1 && after.len() >= wanted as usize && needs_spreading(&after, cluster)
}

/// Describes how the online replicas are spread, and whether that satisfies the placement policy.
pub fn in_words(holders: &[NodeId], cluster: &Cluster) -> String {
    let online: Vec<NodeId> =
        holders.iter().copied().filter(|id| !cluster.standing(*id).is_lost()).collect();
    if online.len() < holders.len() {
        return match (online.first(), cluster.racks(&online).len()) {
            (None, _) => "only on offline datanodes".to_owned(),
            (Some(first), 1) => format!("online only on rack {}", cluster.rack(*first)),
            (Some(_), racks) => format!("online on {racks} racks, of which any one may fail"),
        };
    }
    let is_misplaced = needs_spreading(holders, cluster);
    let rack = match (holders, cluster.shared_domain(holders)) {
        ([], _) => return "nowhere".to_owned(),
        ([only], _) => return format!("on one datanode, on rack {}", cluster.rack(*only)),
        (_, None) => {
            let racks = cluster.racks(holders).len();
            return format!("on {racks} racks, of which any one may fail");
        }
        (_, Some(SharedDomain::Host(Location { rack, host }))) if is_misplaced => {
            return format!(
                "all on host {host} in rack {rack}; one moves as soon as a datanode on another host can accept it"
            );
        }
        (_, Some(SharedDomain::Host(Location { rack, .. }) | SharedDomain::Rack(rack))) => rack,
    };
    if is_misplaced {
        return format!(
            "all on rack {rack}; one moves as soon as a datanode on another rack can accept it"
        );
    }
    let hosts = match cluster.hosts(holders).len() {
        1 => "all on the only host".to_owned(),
        hosts => format!("on {hosts} hosts, of which any one may fail"),
    };
    format!("all on rack {rack}; no other rack has a datanode that accepts blocks; {hosts}")
}

/// Returns whether moving a replica from `from` to `to` keeps the block on as many hosts, and on at least two racks if
/// it had two.
pub fn keeps_spread(holders: &[NodeId], from: NodeId, to: NodeId, cluster: &Cluster) -> bool {
    let after = holders.iter().filter(|node| **node != from).chain([&to]);
    cluster.racks(after.clone()).len() >= cluster.racks(holders).len().min(2)
        && cluster.hosts(after).len() >= cluster.hosts(holders).len()
}

/// Notices the topology changes that can turn well-placed blocks into mis-replicated ones.
#[derive(Debug, Default)]
pub struct TopologyWatch {
    /// Racks that accepted replicas at the last update.
    racks: BTreeSet<String>,
    /// Whether, at the last update, several hosts accepted replicas and some host ran several datanodes.
    had_several_hosts: bool,
    /// The last rack and host of each datanode.
    locations: BTreeMap<NodeId, (String, String)>,
    /// The rack and host of each datanode that could hold a member of a stripe at the last check.
    homes: BTreeMap<NodeId, (String, String)>,
}

impl TopologyWatch {
    /// Returns whether a datanode has come into service or moved since the last call, so that the members of stripes
    /// may have better homes.
    pub fn has_grown(&mut self, cluster: &Cluster) -> bool {
        let place = |it: &Node| {
            let Location { rack, host } = it.identity.location();
            (it.identity.id, (rack.to_owned(), host.to_owned()))
        };
        let before = std::mem::replace(&mut self.homes, in_service(cluster).map(place).collect());
        self.homes.iter().any(|(node, place)| before.get(node) != Some(place))
    }

    /// Records the current topology, and returns whether the placement of all blocks must be checked.
    pub fn update(&mut self, cluster: &Cluster) -> bool {
        let mut nodes_on = BTreeMap::<Location<'_>, usize>::new();
        for node in cluster.nodes() {
            *nodes_on.entry(node.identity.location()).or_default() += 1;
        }
        let (mut changed_rack, mut joined_host) = (false, false);
        for node in cluster.takers() {
            let now = node.identity.location();
            let entry = (now.rack.to_owned(), now.host.to_owned());
            if let Some((rack, host)) = self.locations.insert(node.identity.id, entry) {
                changed_rack |= rack != now.rack;
                joined_host |= host != now.host && nodes_on[&now] > 1;
            }
        }
        let hosts: BTreeSet<Location<'_>> =
            cluster.takers().map(|node| node.identity.location()).collect();
        let racks: BTreeSet<String> = hosts.iter().map(|host| host.rack.to_owned()).collect();
        let by_rack = racks.len() > 1 && (changed_rack || !racks.is_subset(&self.racks));
        // With one datanode per host, no two replicas can share a host.
        let shares_hosts = nodes_on.values().any(|nodes| *nodes > 1);
        let by_host = hosts.len() > 1 && shares_hosts && (joined_host || !self.had_several_hosts);
        (self.racks, self.had_several_hosts) = (racks, hosts.len() > 1 && shares_hosts);
        by_rack || by_host
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::engine::cluster::Mode;
    use crate::engine::repair::assess::testing::{assess, cluster, lose};

    fn nodes(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn replicas_on_one_rack_are_spread_if_another_can_take_one() {
        let mut cluster = cluster(&["/a", "/a", "/a", "/b"]);
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 1);
        assert!(!assess(&cluster, 3, &[1, 2, 3]).is_settled());
        assert_eq!(assess(&cluster, 3, &[1, 2, 4]).copies_needed(), 0);
        assert!(assess(&cluster, 3, &[1, 2, 4]).is_settled());
        assert_eq!(assess(&cluster, 1, &[1]).copies_needed(), 0, "one replica is on one rack");
        cluster.set_mode(NodeId(4), Mode::Draining { accept_fewer: false });
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 0, "it takes nothing");
        cluster.set_mode(NodeId(4), Mode::InService);
        lose(&mut cluster, 4, Duration::ZERO);
        assert_eq!(assess(&cluster, 3, &[1, 2, 3]).copies_needed(), 0, "it is away");
    }

    #[test]
    fn the_placement_description_accepts_a_single_rack_only_if_there_is_no_other() {
        let two_racks = cluster(&["/a", "/a", "/b"]);
        let said = |ids: &[u32]| in_words(&nodes(ids), &two_racks);
        assert_eq!(said(&[]), "nowhere");
        assert_eq!(said(&[3]), "on one datanode, on rack /b");
        assert!(said(&[1, 2]).starts_with("all on rack /a; one moves"));
        assert_eq!(said(&[1, 2, 3]), "on 2 racks, of which any one may fail");
        let one_rack = cluster(&["/a", "/a"]);
        assert!(in_words(&nodes(&[1, 2]), &one_rack).starts_with("all on rack /a; no other"));
    }

    #[test]
    fn the_placement_description_counts_no_offline_replica() {
        let mut cluster = cluster(&["/a", "/a", "/b", "/c"]);
        lose(&mut cluster, 3, Duration::from_mins(1));
        let said = |ids: &[u32]| in_words(&nodes(ids), &cluster);
        assert_eq!(said(&[1, 2, 3]), "online only on rack /a");
        assert_eq!(said(&[1, 3, 4]), "online on 2 racks, of which any one may fail");
        assert_eq!(said(&[3]), "only on offline datanodes");
    }

    #[test]
    fn a_move_may_change_racks_but_not_put_all_replicas_on_one() {
        let cluster = cluster(&["/a", "/a", "/b", "/b", "/c"]);
        let keeps = |holders: &[u32], from, to| {
            keeps_spread(&nodes(holders), NodeId(from), NodeId(to), &cluster)
        };
        assert!(keeps(&[1, 3], 1, 2) && keeps(&[1, 3], 1, 5));
        assert!(!keeps(&[1, 3], 1, 4));
        assert!(keeps(&[1, 3, 5], 1, 4), "two racks are enough");
        assert!(keeps(&[1], 1, 3) && keeps(&[1, 2], 1, 5));
    }
}
