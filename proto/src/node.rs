//! The address, liveness state and network locality of a datanode.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The liveness state of a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The datanode has sent a heartbeat recently.
    Live,
    /// The datanode is disconnected or unresponsive (stale in HDFS). It gets no new blocks and is read last.
    Suspect,
    /// The datanode has been unresponsive for `dead_after`, so its blocks are re-replicated.
    Dead,
}

/// The identity and address of a datanode.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeAddress {
    /// The datanode's short id.
    pub id: NodeId,
    /// The `HOST:PORT` of the datanode's block stream server.
    pub address: String,
    /// The datanode's rack, such as `/r1`.
    pub rack: String,
    /// The datanode's liveness state when the namenode responded.
    pub state: NodeState,
}

/// How near a datanode is to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Locality {
    /// On the client's own host.
    SameHost,
    /// On the client's own rack.
    SameRack,
    /// On another rack, or the client's location is unknown.
    Elsewhere,
}

impl NodeAddress {
    /// Returns how near this datanode is to a client on `rack` whose host has one of the comma-separated names in
    /// `hosts`. Either argument is empty if it is unknown. Both the namenode and clients sort replicas with this
    /// function.
    pub fn nearness(&self, hosts: &str, rack: &str) -> Locality {
        if is_on_host(&self.address, hosts) {
            Locality::SameHost
        } else if !rack.is_empty() && self.rack == rack {
            Locality::SameRack
        } else {
            Locality::Elsewhere
        }
    }
}

/// Returns whether the host of `address` is in the comma-separated list `hosts`.
pub fn is_on_host(address: &str, hosts: &str) -> bool {
    host_of(address).is_some_and(|host| hosts.split(',').any(|name| name == host))
}

/// Returns the host of `HOST:PORT` or `[HOST]:PORT`, or `None` unless both parts are present and valid.
pub fn host_of(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    port.parse::<u16>().ok().filter(|port| *port != 0)?;
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        None => Some(host).filter(|host| !host.contains(':'))?,
    };
    let is_plain = |letter: char| !letter.is_control() && !letter.is_whitespace() && letter != '/';
    (!host.is_empty() && host.chars().all(is_plain)).then_some(host)
}

/// The rack of a node that has none configured.
pub const DEFAULT_RACK: &str = "/default";
/// The maximum length of a rack name, in bytes.
pub const RACK_BYTES_MAX: usize = 255;

/// Normalizes a rack name, which must start with `/`, by removing trailing slashes. An empty name means the default
/// rack.
///
/// # Errors
/// Returns the naming rule that `text` violates.
pub fn normal_rack(text: &str) -> Result<String, &'static str> {
    let rack = text.trim_end_matches('/');
    if text.is_empty() {
        Ok(DEFAULT_RACK.to_owned())
    } else if !rack.starts_with('/') {
        Err("a rack name must be `/` followed by a name, such as /r1")
    } else if rack.len() > RACK_BYTES_MAX {
        Err("longer than 255 bytes")
    } else if rack.chars().any(|letter| letter.is_control() || letter.is_whitespace()) {
        Err("spaces and control characters are not allowed")
    } else {
        Ok(rack.to_owned())
    }
}

/// The maximum length of a datanode's name or host, in bytes. It is that of a DNS name.
const LABEL_BYTES_MAX: usize = 253;

/// Checks the name of the machine that a datanode runs on.
///
/// # Errors
/// Returns the naming rule that `text` violates.
pub fn check_host(text: &str) -> Result<(), &'static str> {
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        Err("only ASCII letters, digits, `-`, `_` and `.` are allowed")
    } else if !text.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        Err("must start with a letter or a digit")
    } else if text.len() > LABEL_BYTES_MAX {
        Err("longer than 253 bytes")
    } else {
        Ok(())
    }
}

/// Checks a datanode's name. It follows the rules of [`check_host`], and cannot be mistaken for an id.
///
/// # Errors
/// Returns the naming rule that `text` violates.
pub fn check_name(text: &str) -> Result<(), &'static str> {
    check_host(text)?;
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("must not be a number, which would mean a datanode's id");
    }
    Ok(())
}

impl std::fmt::Display for NodeAddress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "datanode {} ({})", self.id, self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_plain_bounded_and_unlike_ids_and_addresses() {
        for good in ["dn-0", "0a", "Node_1.example", &"a".repeat(253)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in ["", "7", "-a", "a:1", "a b", "a,b", "<b>", "a\n", "é", &"a".repeat(254)] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn hosts_are_read_from_addresses_of_both_families() {
        assert_eq!(host_of("10.0.0.1:9000"), Some("10.0.0.1"));
        assert_eq!(host_of("dn-1.example:9000"), Some("dn-1.example"));
        assert_eq!(host_of("[::1]:9000"), Some("::1"));
        for bad in
            ["", ":1", "host", "host:", "host:0", "host:65536", "::1:9000", "[::1:1", "a b:1"]
        {
            assert_eq!(host_of(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn same_host_ranks_before_same_rack_and_unknown_locations_are_remote() {
        let (id, state) = (NodeId(1), NodeState::Live);
        let node = NodeAddress { id, address: "10.0.0.1:80".into(), rack: "/r".into(), state };
        assert_eq!(node.nearness("dn1,10.0.0.1", "/other"), Locality::SameHost);
        assert_eq!(node.nearness("dn1,10.0.0.2", "/r"), Locality::SameRack);
        assert_eq!(node.nearness("10.0.0", "/rack"), Locality::Elsewhere);
        let unnamed = NodeAddress { rack: String::new(), address: ":80".into(), ..node };
        assert_eq!(unnamed.nearness("", ""), Locality::Elsewhere);
        assert!(Locality::SameHost < Locality::SameRack);
        assert!(Locality::SameRack < Locality::Elsewhere);
    }
}
