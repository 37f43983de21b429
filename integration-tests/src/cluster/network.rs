//! A virtual network in which each server has its own host and each link can be cut individually. Use this only inside
//! a [`sandbox`](super::sandbox), which removes the network when the test ends.
//!
//! Each server runs in a network namespace with one address, and all namespaces share one bridge. The test process, and
//! therefore every client, uses the bridge's own address. A link is cut at the receiving end: the receiver drops
//! packets from the sender's address, so the sender gets no error, as in a real network partition.

use std::path::Path;
use std::process::Command;

use super::sandbox::command;

const PREFIX: &str = "10.77.0";
const PORT: u16 = 8020;
const HTTP_PORT: u16 = 8021;

/// A host in the virtual network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// The host of the test process and its clients.
    Client,
    /// The first namenode.
    Namenode,
    /// The namenode with this index, which is at least 1. See [`Host::namenode`].
    AddedNamenode(usize),
    /// The datanode with this index.
    Datanode(usize),
}

impl Host {
    /// Returns the host of the namenode with `index`.
    pub fn namenode(index: usize) -> Self {
        if index == 0 { Self::Namenode } else { Self::AddedNamenode(index) }
    }

    fn ip(self) -> String {
        let last = match self {
            Self::Client => 1,
            Self::Namenode => 2,
            Self::AddedNamenode(index) => 2 + index,
            Self::Datanode(index) => 10 + index,
        };
        format!("{PREFIX}.{last}")
    }

    fn name(self) -> String {
        match self {
            Self::Client => "client".to_owned(),
            Self::Namenode => "nn".to_owned(),
            Self::AddedNamenode(index) => format!("nn{index}"),
            Self::Datanode(index) => format!("dn{index}"),
        }
    }
}

/// A virtual network with one host for each namenode and datanode, and one for all clients.
#[derive(Debug)]
pub struct Network {
    hosts: Vec<Host>,
}

impl Network {
    /// Creates hosts for one namenode and `datanodes` datanodes.
    pub fn build(datanodes: usize) -> Self {
        Self::with_namenodes(1, datanodes)
    }

    /// Creates hosts for `namenodes` namenodes (at most 8) and `datanodes` datanodes.
    pub fn with_namenodes(namenodes: usize, datanodes: usize) -> Self {
        assert!(namenodes <= 8, "further addresses belong to datanodes");
        std::fs::create_dir_all("/run/netns").unwrap();
        command("mount", &["-t", "tmpfs", "tmpfs", "/run/netns"]);
        command("ip", &["link", "set", "lo", "up"]);
        command("ip", &["link", "add", "bridge0", "type", "bridge"]);
        let address = format!("{}/24", Host::Client.ip());
        command("ip", &["addr", "add", &address, "dev", "bridge0"]);
        command("ip", &["link", "set", "bridge0", "up"]);
        let servers = (0..datanodes).map(Host::Datanode).chain((0..namenodes).map(Host::namenode));
        let network = Self { hosts: servers.chain([Host::Client]).collect() };
        for host in &network.hosts {
            if *host != Host::Client {
                Self::add(*host);
            }
            let table =
                "add table inet cut; add chain inet cut in { type filter hook input priority 0; }";
            Self::run(*host, "nft", &[table]);
        }
        network
    }

    fn add(host: Host) {
        let (name, wire) = (host.name(), format!("to-{}", host.name()));
        command("ip", &["netns", "add", &name]);
        command(
            "ip",
            &["link", "add", &wire, "type", "veth", "peer", "name", "eth0", "netns", &name],
        );
        command("ip", &["link", "set", &wire, "master", "bridge0", "up"]);
        let address = format!("{}/24", host.ip());
        command("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"]);
        command("ip", &["-n", &name, "link", "set", "eth0", "up"]);
        command("ip", &["-n", &name, "link", "set", "lo", "up"]);
    }

    /// Returns the address on which the server on `host` listens.
    pub fn address(&self, host: Host) -> String {
        format!("{}:{PORT}", host.ip())
    }

    /// Returns the address on which the server on `host` serves HTTP.
    pub fn http_address(&self, host: Host) -> String {
        format!("{}:{HTTP_PORT}", host.ip())
    }

    /// Builds a command that runs `program` on `host`. The spawned process becomes `program` itself, so it can be
    /// killed directly.
    pub fn command(&self, host: Host, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &host.name()]).arg(program);
        command
    }

    /// Returns the bytes that the test and its clients have received and sent, as counted by the kernel. Traffic
    /// between servers is not included.
    pub fn client_bytes(&self) -> u64 {
        let table = std::fs::read_to_string("/proc/net/dev").unwrap();
        let row = table.lines().find_map(|line| line.trim().strip_prefix("bridge0:")).unwrap();
        let count = |column| row.split_whitespace().nth(column).unwrap().parse::<u64>().unwrap();
        // The row has eight columns of receive counters, then eight of transmit counters. Each set starts with bytes.
        count(0) + count(8)
    }

    /// Drops all packets between `one` and `other`, in both directions.
    pub fn cut(&self, one: Host, other: Host) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Cuts `host` off from all other hosts, including the clients.
    pub fn isolate(&self, host: Host) {
        for other in self.hosts.iter().filter(|other| **other != host) {
            self.cut(host, *other);
        }
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut_one_way(&self, from: Host, to: Host) {
        Self::run(
            to,
            "nft",
            &["add", "rule", "inet", "cut", "in", "ip", "saddr", &from.ip(), "drop"],
        );
    }

    /// Drops a random `percent` of the packets from `from` to `to`.
    pub fn lose(&self, from: Host, to: Host, percent: u8) {
        let rule = format!(
            "add rule inet cut in ip saddr {} numgen random mod 100 < {percent} drop",
            from.ip()
        );
        Self::run(to, "nft", &[&rule]);
    }

    /// Restores all links.
    pub fn heal(&self) {
        for host in &self.hosts {
            Self::run(*host, "nft", &["flush", "chain", "inet", "cut", "in"]);
        }
    }

    fn run(host: Host, program: &str, arguments: &[&str]) {
        let name = host.name();
        let mut words = vec!["netns", "exec", &name, program];
        words.extend(arguments);
        match host {
            Host::Client => command(program, arguments),
            Host::Namenode | Host::AddedNamenode(_) | Host::Datanode(_) => command("ip", &words),
        }
    }
}
