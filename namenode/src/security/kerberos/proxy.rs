//! Validates and matches the rules for proxy users.

use std::net::{IpAddr, SocketAddr};

use doldam_proto::FsError;
use doldam_proto::account::check_account;
use doldam_proto::wire::{ProxyRule, UserRecord};
use ipnet::IpNet;
use prost::Message;

const ANY: &str = "*";
/// A rule is read for each call of its user.
const RULE_BYTES_MAX: usize = 8 << 10;

/// Returns the IP address in `peer`, which may have a port.
pub(crate) fn host_of(peer: &str) -> Option<IpAddr> {
    let host = peer.parse::<SocketAddr>().map(|it| it.ip()).or_else(|_| peer.parse());
    Some(host.ok()?.to_canonical())
}

/// Parses a CIDR range or a single IP address. An IPv4 address in IPv6's notation would match no peer.
fn parse_range(text: &str) -> Option<IpNet> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()?;
    (range.addr() == range.addr().to_canonical()).then_some(range)
}

pub(crate) fn check(rule: &ProxyRule) -> Result<(), FsError> {
    let invalid = |why| FsError::InvalidArgument { field: "proxy rule".to_owned(), why };
    if rule.encoded_len() > RULE_BYTES_MAX {
        return Err(invalid(format!(
            "it exceeds {RULE_BYTES_MAX} bytes; use groups and CIDR ranges"
        )));
    }
    if rule.user == ANY
        || rule.hosts.is_empty()
        || (rule.groups.is_empty() && rule.users.is_empty())
    {
        return Err(invalid("it needs one proxy user, hosts, and groups or users".to_owned()));
    }
    if let Some(host) = rule.hosts.iter().find(|it| *it != ANY && parse_range(it).is_none()) {
        return Err(invalid(format!(
            "the host {host:?} is not an IP address, a CIDR range or `*`; host names are not resolved"
        )));
    }
    let mut names = rule.groups.iter().chain(&rule.users);
    names
        .try_for_each(|name| check_account(name).map_err(|bad| invalid(format!("{name:?}: {bad}"))))
}

pub(super) fn allows_host(rule: &ProxyRule, peer: &str) -> bool {
    let host = host_of(peer);
    rule.hosts.iter().any(|it| {
        it == ANY || parse_range(it).zip(host).is_some_and(|(range, host)| range.contains(&host))
    })
}

/// Returns whether `rule` covers `user`, without the groups of the operating system.
pub(super) fn allows_user(rule: &ProxyRule, user: &UserRecord) -> bool {
    rule.users.iter().any(|it| it == ANY || *it == user.name)
        || rule.groups.iter().any(|it| it == ANY || user.groups.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(host: &str) -> ProxyRule {
        ProxyRule {
            user: "hive".into(),
            hosts: vec![host.into()],
            users: vec![ANY.into()],
            groups: Vec::new(),
        }
    }

    #[test]
    fn a_range_covers_exactly_its_addresses() {
        for (range, inside, outside) in [
            ("10.0.0.1", "10.0.0.1:80", "10.0.0.0"),
            ("10.0.2.0/23", "10.0.3.255", "10.0.1.255"),
            ("10.0.0.0/8", "[::ffff:10.1.2.3]:80", "unknown"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("fd00::/64", "[fd00::ffff:0:0:1]:80", "fd00:0:0:1::"),
        ] {
            check(&rule(range)).unwrap();
            assert!(
                allows_host(&rule(range), inside) && !allows_host(&rule(range), outside),
                "{range}"
            );
        }
    }

    #[test]
    fn a_rule_that_could_never_match_is_refused() {
        for host in ["", "edge.example", "10.0.0.0/33", "10.0.0.0/", "::/129", "::ffff:10.0.0.1"] {
            assert!(check(&rule(host)).is_err(), "{host}");
        }
        for users in [vec![], vec!["a,b".to_owned()], vec!["ann".to_owned(); 2000]] {
            assert!(check(&ProxyRule { users, ..rule(ANY) }).is_err());
        }
    }
}
