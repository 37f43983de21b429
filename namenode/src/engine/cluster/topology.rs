//! Racks and hosts: the failure domains of a cluster, and locality.
//!
//! A host is the host part of a datanode's advertised address. It lies within a rack: datanodes in different racks are
//! on different hosts, whatever their addresses say. So spreading over hosts never works against spreading over racks.

use std::collections::BTreeSet;

use doldam_proto::id::NodeId;
use doldam_proto::node::is_on_host;
pub use doldam_proto::node::{DEFAULT_RACK, RACK_BYTES_MAX, host_of, normal_rack};

use super::{Cluster, Node, NodeIdentity};

/// The rack and host of a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location<'a> {
    /// The rack name, such as `/r1`.
    pub rack: &'a str,
    /// The advertised address without its port.
    pub host: &'a str,
}

/// The smallest failure domain that contains all datanodes of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedDomain<'a> {
    /// All the datanodes are on this host.
    Host(Location<'a>),
    /// The datanodes are on several hosts of this rack.
    Rack(&'a str),
}

impl SharedDomain<'_> {
    /// Whether a datanode at `location` fails together with this domain.
    pub fn contains(self, location: Location<'_>) -> bool {
        match self {
            Self::Host(host) => host == location,
            Self::Rack(rack) => rack == location.rack,
        }
    }
}

impl NodeIdentity {
    /// Returns the node's rack and host.
    pub fn location(&self) -> Location<'_> {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        Location { rack: &self.rack, host }
    }
}

impl Cluster {
    /// Returns a node's rack and host. An unknown node gets the default rack and an empty host name.
    pub fn location(&self, id: NodeId) -> Location<'_> {
        let unknown = Location { rack: DEFAULT_RACK, host: "" };
        self.node(id).map_or(unknown, |node| node.identity.location())
    }

    /// Returns the distinct hosts of these nodes.
    pub fn hosts<'a>(
        &'a self,
        nodes: impl IntoIterator<Item = &'a NodeId>,
    ) -> BTreeSet<Location<'a>> {
        nodes.into_iter().map(|id| self.location(*id)).collect()
    }

    /// Returns the host or rack whose failure takes all of `nodes` offline, or `None` if `nodes` is empty or spans
    /// racks.
    pub fn shared_domain(&self, nodes: &[NodeId]) -> Option<SharedDomain<'_>> {
        let mut locations = nodes.iter().map(|id| self.location(*id));
        let first = locations.next()?;
        if locations.clone().all(|other| other == first) {
            return Some(SharedDomain::Host(first));
        }
        locations.all(|other| other.rack == first.rack).then_some(SharedDomain::Rack(first.rack))
    }

    /// Returns a node's rack, or the default rack if the node is unknown.
    pub fn rack(&self, id: NodeId) -> &str {
        self.node(id).map_or(DEFAULT_RACK, |node| &node.identity.rack)
    }

    /// Returns the distinct racks of these nodes.
    pub fn racks<'a>(&'a self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<&'a str> {
        nodes.into_iter().map(|id| self.rack(*id)).collect()
    }

    /// Returns whether the node runs on the given host. `hosts` lists that host's names, separated by commas.
    pub fn is_on_host(&self, id: NodeId, hosts: &str) -> bool {
        self.node(id).is_some_and(|node| is_on_host(&node.identity.address, hosts))
    }

    /// Returns the rack of any datanode on the given host, or an empty string if none runs there.
    pub fn rack_of_host(&self, hosts: &str) -> &str {
        let there = |node: &&Node| is_on_host(&node.identity.address, hosts);
        let found = self.nodes().find(there).filter(|_| !hosts.is_empty());
        found.map_or("", |node| &node.identity.rack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn racks_have_one_normal_form() {
        assert_eq!(normal_rack("").unwrap(), DEFAULT_RACK);
        assert_eq!(normal_rack("/r1").unwrap(), "/r1");
        assert_eq!(normal_rack("/dc/r1//").unwrap(), "/dc/r1");
        for bad in ["r1", "/", "//", "/a b", "/a\n"] {
            assert!(normal_rack(bad).is_err(), "{bad:?}");
        }
        let longest = format!("/{}", "r".repeat(RACK_BYTES_MAX - 1));
        assert!(normal_rack(&longest).is_ok());
        assert!(normal_rack(&format!("{longest}r")).is_err());
    }
}
