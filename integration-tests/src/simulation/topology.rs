//! The hosts and racks of the simulated datanodes.

use std::collections::{BTreeMap, BTreeSet};

use doldam_runtime::random::{Random, SeededRandom};

use super::Options;
use super::outage::Outages;
use super::settings::pick;
use super::world::derive;

/// The common part of the datanodes' names.
pub(super) const SET: &str = "pod";

/// A set of datanodes, by their numbers.
pub type Datanodes = BTreeSet<usize>;

/// A part of the cluster that can fail as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Domain {
    /// One datanode.
    Datanode,
    /// The datanodes that share a host name.
    Host,
    /// The datanodes of a rack.
    Rack,
}

/// Deals the datanodes out to the hosts, and the hosts to the racks.
#[derive(Debug, Clone, Copy)]
pub struct Topology {
    /// The number of datanodes.
    pub datanodes: usize,
    /// The number of hosts.
    pub hosts: usize,
    /// The number of racks.
    pub racks: usize,
    /// Whether the datanodes have names and configured hosts. Their addresses then do not show which share a host.
    pub has_names: bool,
}

impl Topology {
    pub(super) fn new(options: &Options, datanodes: usize) -> Self {
        let chance = SeededRandom::new(derive(options.seed, "topology", 0));
        if !options.shares_hosts.unwrap_or(chance.below(3) == 0) {
            // With three racks, repair after the loss of one must still spread the replicas.
            let is_plain = options.mixed || options.outages == Outages::None;
            let racks = if is_plain { 2 } else { pick(&chance, &[2, 3]) };
            return Self { datanodes, hosts: datanodes, racks, has_names: false };
        }
        // A stripe needs four hosts.
        let hosts = if options.mixed { 4 } else { 2 + chance.below(datanodes as u64 - 2) as usize };
        // With two racks, the rule for racks hides most mistakes in the rule for hosts.
        Self { datanodes, hosts, racks: pick(&chance, &[1, 2]), has_names: options.mixed }
    }

    /// Returns the address of datanode `number`. A host has the name of its first datanode.
    pub fn address(&self, number: usize) -> String {
        if self.has_names {
            return format!("dn{number}:8030");
        }
        format!("dn{}:{}", number % self.hosts, 8030 + number / self.hosts)
    }

    /// Returns the name of datanode `number`, or else its address. The names are in reverse order, so that scaling down
    /// removes datanode 0 first.
    pub(super) fn name(&self, number: usize) -> String {
        if !self.has_names {
            return self.address(number);
        }
        format!("{SET}-{}", self.datanodes - 1 - number)
    }

    /// Returns the name and host with which datanode `number` starts, if the datanodes have names.
    pub(super) fn name_and_host(&self, number: usize) -> Option<(String, String)> {
        let host = format!("machine{}", self.place(Domain::Host, number));
        self.has_names.then(|| (self.name(number), host))
    }

    /// Returns the number of the datanode at `address`.
    pub fn datanode_at(&self, address: &str) -> Option<usize> {
        (0..self.datanodes).find(|number| self.address(*number) == address)
    }

    /// Returns the number of the `domain` that contains datanode `number`.
    pub fn place(&self, domain: Domain, number: usize) -> usize {
        match domain {
            Domain::Datanode => number,
            Domain::Host => number % self.hosts,
            Domain::Rack => number % self.hosts % self.racks,
        }
    }

    /// Returns all datanodes.
    pub fn all(&self) -> Datanodes {
        (0..self.datanodes).collect()
    }

    /// Groups `datanodes` by `domain`.
    pub fn split(&self, domain: Domain, datanodes: &Datanodes) -> Vec<Datanodes> {
        let mut groups: BTreeMap<usize, Datanodes> = BTreeMap::new();
        for number in datanodes {
            groups.entry(self.place(domain, *number)).or_default().insert(*number);
        }
        groups.into_values().collect()
    }
}
