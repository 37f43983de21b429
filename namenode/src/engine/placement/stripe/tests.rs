//! Tests of the choice of homes, and of the reasons why a cluster cannot hold stripes.

use std::time::Duration;

use doldam_proto::id::NodeUuid;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;
use crate::engine::cluster::{LivenessLimits, Load, NodeIdentity};

/// Returns live datanodes 0, 1, ... at these racks and hosts.
fn cluster(locations: &[(u8, u8)]) -> Cluster {
    let limits = LivenessLimits { suspect_after: Duration::MAX, dead_after: Duration::MAX };
    let mut cluster = Cluster::new(limits, [], Duration::ZERO);
    for (number, (rack, host)) in (0..).zip(locations) {
        let (id, uuid) = (NodeId(number), NodeUuid([number as u8; 16]));
        let (address, rack) = (format!("h{rack}-{host}:{number}"), format!("/r{rack}"));
        cluster.register(Duration::ZERO, NodeIdentity::new(id, uuid, address, rack), String::new());
        let session = cluster.open_stream(id).unwrap();
        cluster.heartbeat(Duration::ZERO, id, session, Load::default()).unwrap();
    }
    cluster
}

fn obeys(spread: Spread, locations: &[(u8, u8)], homes: &[NodeId]) -> bool {
    let at = |node: &NodeId| locations[node.0 as usize];
    homes.iter().all(|home| {
        let sharing =
            |is_shared: &dyn Fn(&NodeId) -> bool| homes.iter().filter(|it| is_shared(it)).count();
        sharing(&|other| other == home) == 1
            && (spread < Spread::Hosts || sharing(&|other| at(other) == at(home)) == 1)
            && (spread < Spread::Racks || sharing(&|other| at(other).0 == at(home).0) <= 2)
    })
}

/// Returns the most homes that any choice gives.
fn most(is_valid: &dyn Fn(&[NodeId]) -> bool, chosen: &[NodeId], rest: &[Vec<NodeId>]) -> usize {
    let Some((replicas, rest)) = rest.split_first() else { return chosen.len() };
    let choices = replicas.iter().map(|node| [chosen, &[*node]].concat()).chain([chosen.to_vec()]);
    choices.filter(|it| is_valid(it)).map(|it| most(is_valid, &it, rest)).max().unwrap()
}

proptest! {
    #[test]
    fn stripe_placement_obeys_the_spread_rule_and_places_as_many_members_as_possible(
        locations in vec((0..3_u8, 0..4_u8), 9),
        replicas in vec(btree_set((0..9_u32).prop_map(NodeId), 0..4), 4..7),
    ) {
        let replicas: Vec<Vec<NodeId>> = replicas.into_iter().map(Vec::from_iter).collect();
        let cluster = cluster(&locations);
        for spread in [Spread::Nodes, Spread::Hosts, Spread::Racks] {
            let homes = Rule::new(&cluster, Scheme::Rs42, spread).arrange(&replicas);
            let chosen: Vec<NodeId> = homes.nodes.iter().flatten().copied().collect();
            let is_valid = |homes: &[NodeId]| obeys(spread, &locations, homes);
            prop_assert!(is_valid(&chosen));
            let is_replica = |(home, of): (&Option<NodeId>, &Vec<NodeId>)| home.is_none_or(|it| of.contains(&it));
            prop_assert!(homes.nodes.iter().zip(&replicas).all(is_replica));
            prop_assert_eq!(chosen.len(), most(&is_valid, &[], &replicas), "{:?}", spread);
            for node in (0..9).map(NodeId) {
                prop_assert_eq!(homes.admit(node), is_valid(&[&chosen[..], &[node]].concat()));
            }
        }
    }
}

#[test]
fn an_impossible_placement_reports_the_missing_datanodes_hosts_or_racks() {
    let why = |locations: &[(u8, u8)], ignore_topology| {
        obstacle(&cluster(locations), Scheme::Rs22, ignore_topology).unwrap_or_default()
    };
    let one_rack = [(0, 0), (0, 1), (0, 2), (0, 3)];
    let two_racks = [(0, 0), (0, 1), (1, 0), (1, 1)];
    assert_eq!((why(&one_rack, false), why(&two_racks, false)), Default::default());
    assert!(why(&one_rack[..3], true).contains("needs 4 live datanodes"));
    for (locations, lack) in [
        ([(0, 0), (0, 1), (0, 2), (0, 2)], "on 4 hosts, but they are on 3"),
        ([(0, 0), (0, 1), (0, 2), (1, 0)], "the 2 racks can then hold only 3"),
    ] {
        assert!(why(&locations, false).contains(lack), "{lack}");
        assert_eq!(why(&locations, true), "");
    }
}
