//! Builds block locations for a Hadoop client, with the nearest replica first and at addresses that this client can
//! reach.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use doldam_hadoop::wire::datanode::AdminState;
use doldam_hadoop::{convert, wire};
use doldam_proto::id::NodeId;
use doldam_proto::node::{NodeAddress, host_of};
use doldam_proto::wire::BlockToken;
use doldam_proto::wire::StripeState;
use doldam_runtime::clock::Uptime;

use super::tokens::Purpose;
use super::{Invocation, Reply, invalid};
use crate::engine::cluster::{Cluster, Mode};
use crate::engine::namespace::view::Block;
use crate::rpc::client::locate::best_first;
use crate::rpc::client::rebuilders::add_rebuilders;
use crate::rpc::rng;

/// The IP addresses from which datanodes registered. A Hadoop client does not send its host name, so its IP address is
/// compared with these to find nearby datanodes.
#[derive(Debug, Default)]
pub(in crate::rpc) struct DatanodeHosts {
    by_ip: BTreeMap<IpAddr, NodeId>,
}

impl DatanodeHosts {
    pub(in crate::rpc) fn note(&mut self, node: NodeId, ip: IpAddr) {
        self.by_ip.retain(|_, known| *known != node);
        self.by_ip.insert(ip.to_canonical(), node);
    }

    /// Returns whether `ip` is in the same /24 or /64 network as a datanode. The network's first host address (such as
    /// `x.y.z.1`) counts as outside, because Docker and routers forward external connections from that address.
    fn is_inside(&self, ip: IpAddr) -> bool {
        let (first, gateway, last): (IpAddr, IpAddr, IpAddr) = match ip {
            IpAddr::V4(ip) => {
                let at = |host| Ipv4Addr::from_bits(ip.to_bits() & !0xff | host).into();
                (at(0), at(1), at(0xff))
            }
            IpAddr::V6(ip) => {
                let hosts = u128::from(u64::MAX);
                let at = |host| Ipv6Addr::from_bits(ip.to_bits() & !hosts | host).into();
                (at(0), at(1), at(hosts))
            }
        };
        self.by_ip.contains_key(&ip)
            || (ip != gateway && self.by_ip.range(first..=last).next().is_some())
    }
}

/// A client's network location, which determines the order and the addresses of the replicas that it is given.
pub(super) struct Position {
    /// The IP address and name of the client's host, separated by commas.
    pub(super) hosts: String,
    /// Whether the client is outside the datanodes' network, and therefore gets their external addresses.
    is_outside: bool,
    pool_id: String,
    /// The current time by the wall clock, and as the namenode's uptime.
    now: (u64, Uptime),
}

impl Position {
    pub(super) fn datanode(&self, cluster: &Cluster, node: &NodeAddress) -> wire::Datanode {
        let external = Some(cluster.external_address(node.id))
            .filter(|address| self.is_outside && !address.is_empty());
        let described = convert::datanode(node.id, external.unwrap_or(&node.address), &node.rack);
        let Some(known) = cluster.node(node.id) else { return described };
        let (load, (now_ms, now)) = (&known.load, self.now);
        let heard_ms =
            Some(now_ms.saturating_sub(now.saturating_sub(known.heard_at()).as_millis() as u64));
        let heard_uptime_ms = Some(known.heard_at().as_millis() as u64);
        let state = match known.mode {
            Mode::InService => AdminState::Normal,
            Mode::Draining { .. } => AdminState::Decommissioning,
            Mode::Maintenance { .. } => AdminState::EnteringMaintenance,
        };
        wire::Datanode {
            capacity: Some(load.capacity),
            used: Some(load.used),
            remaining: Some(load.available),
            pool_used: Some(load.used),
            non_dfs_used: Some(
                load.capacity.saturating_sub(load.used.saturating_add(load.available)),
            ),
            active_streams: Some(load.active_streams),
            admin_state: Some(state.into()),
            cache_capacity: Some(0),
            cache_used: Some(0),
            last_heartbeat_ms: heard_ms,
            last_heartbeat_uptime_ms: heard_uptime_ms,
            // Heartbeats carry the block reports.
            last_block_report_ms: heard_ms,
            last_block_report_uptime_ms: heard_uptime_ms,
            blocks: Some(load.replicas as u32),
            ..described
        }
    }

    /// Builds Hadoop's `LocatedBlock` from a block token, its Hadoop form `wrapped`, and the replica locations.
    pub(super) fn located(
        &self,
        cluster: &Cluster,
        token: &BlockToken,
        wrapped: wire::Token,
        nodes: &[NodeAddress],
    ) -> wire::LocatedBlock {
        let block = wire::Block {
            pool_id: self.pool_id.clone(),
            id: token.block_id,
            generation: token.generation,
            length: Some(token.length),
        };
        wire::LocatedBlock {
            block,
            offset: token.file_offset,
            locations: nodes.iter().map(|node| self.datanode(cluster, node)).collect(),
            corrupt: false,
            token: wrapped,
            cached: vec![false; nodes.len()],
            storage_types: vec![wire::StorageType::Disk.into(); nodes.len()],
            storage_ids: nodes.iter().map(|node| format!("DS-{}", node.id.0)).collect(),
        }
    }
}

impl Invocation<'_> {
    pub(super) fn pool_id(&self) -> String {
        format!("BP-{}", self.context.driver.cluster_id())
    }

    pub(super) fn position(&self) -> Position {
        let pool_id = self.pool_id();
        let now = (self.context.seams.clock.wall_ms(), self.context.cluster_state.now());
        let Some(ip) = self.peer else {
            return Position { hosts: String::new(), is_outside: false, pool_id, now };
        };
        let (neighbour, is_outside) = {
            let known = self.context.hosts.read();
            (known.by_ip.get(&ip).copied(), !known.is_inside(ip))
        };
        let neighbour =
            neighbour.and_then(|node| self.context.cluster_state.cluster().address(node));
        let hosts = match neighbour.as_ref().and_then(|node| host_of(&node.address)) {
            Some(host) => format!("{ip},{host}"),
            None => ip.to_string(),
        };
        Position { hosts, is_outside, pool_id, now }
    }

    /// Converts `blocks` to located blocks with the nearest replica first. They have read tokens if `may_read`.
    pub(super) fn readable(
        &self,
        position: &Position,
        blocks: &[Block],
        replication: u32,
        may_read: bool,
    ) -> Vec<wire::LocatedBlock> {
        let mut rng = rng(&self.context.seams);
        let cluster = self.context.cluster_state.cluster();
        let located = |block: &Block| {
            let token = BlockToken {
                block_id: block.id.0,
                generation: block.generation.0,
                file_offset: block.offset,
                block_bytes: block.block_bytes,
                length: block.length,
                chaining_value: block.chaining_value.to_bytes(),
                ..BlockToken::default()
            };
            let mut nodes = best_first(
                &cluster,
                block,
                position.hosts.as_str(),
                cluster.rack_of_host(&position.hosts),
                &mut rng,
            );
            let can_rebuild = add_rebuilders(&cluster, block, &mut nodes);
            if let Some(stripe) = block.stripe.as_ref().filter(|_| can_rebuild) {
                // `hdfs dfs -setrep -w` waits until the number of locations is the replication factor.
                let stays = stripe.state == StripeState::Sealed && !stripe.must_dissolve;
                nodes.truncate(if stays { replication as usize } else { block.good.len() }.max(2));
            }
            let corrupt = block.good.is_empty() && !can_rebuild;
            let wrapped = if may_read {
                self.block_token(Purpose::Read, &token, nodes.iter().map(|node| node.id))
            } else {
                wire::Token::default()
            };
            wire::LocatedBlock { corrupt, ..position.located(&cluster, &token, wrapped, &nodes) }
        };
        blocks.iter().map(located).collect()
    }
}

/// Returns the node ids of the datanodes in a Hadoop client's request.
pub(super) fn node_ids(nodes: &[wire::Datanode]) -> Reply<Vec<u32>> {
    let ids = nodes.iter().map(|node| convert::node_id(node).map(|id| id.0));
    ids.collect::<Result<_, _>>().map_err(|cause| invalid("datanodes", cause.to_string()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_in_a_datanodes_network_are_inside_unless_they_come_through_its_gateway() {
        let mut hosts = DatanodeHosts::default();
        for (node, ip) in
            [(1, "10.9.9.9"), (1, "172.18.0.5"), (2, "::ffff:127.0.0.1"), (3, "fd00::7")]
        {
            hosts.note(NodeId(node), ip.parse().unwrap());
        }
        for ip in ["172.18.0.5", "172.18.0.200", "127.0.0.1", "fd00::ab:2"] {
            assert!(hosts.is_inside(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["172.18.0.1", "172.18.1.5", "10.9.9.9", "fd00::1", "fd01::7"] {
            assert!(!hosts.is_inside(ip.parse().unwrap()), "{ip}");
        }
    }
}
