//! Completes server addresses that users write without a port, or as a URI.

use std::net::Ipv6Addr;

/// The default namenode port, which is the same as in HDFS.
pub const NAMENODE_PORT_DEFAULT: u16 = 8020;

/// The URI schemes that name a cluster.
const CLUSTER_SCHEMES: [&str; 2] = ["hdfs", "doldam"];

/// Returns the text after `hdfs:` or `doldam:`, in any letter case, or `None` if `text` starts with neither.
pub fn strip_cluster_scheme(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_once(':')?;
    CLUSTER_SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme)).then_some(rest)
}

/// Trims `address`, and appends `port` if it has no port. Does not validate the address.
pub fn with_default_port(address: &str, port: u16) -> String {
    let address = address.trim();
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    match address.rsplit_once(':') {
        None if address.is_empty() => String::new(),
        // Add brackets and the default port only to a bare IPv6 address. `::1:8020` is a valid IPv6 address too, but is
        // read as host `::1` and port 8020.
        Some((host, _)) if is_ipv6(address) && !is_ipv6(host) => format!("[{address}]:{port}"),
        Some(_) if !address.ends_with(']') => address.to_owned(),
        _ => format!("{address}:{port}"),
    }
}

/// Converts `HOST`, `HOST:PORT` or a URI such as `hdfs://HOST:PORT/` to `HOST:PORT`. Does not validate the address.
pub fn namenode_address(text: &str) -> String {
    let text = text.trim();
    let authority = strip_cluster_scheme(text).and_then(|rest| rest.strip_prefix("//"));
    let address = authority.map_or(text, |authority| authority.trim_end_matches('/'));
    with_default_port(address, NAMENODE_PORT_DEFAULT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namenode_address_gets_a_port_exactly_once() {
        for (text, expected) in [
            ("nn", "nn:8020"),
            (" nn:9000 ", "nn:9000"),
            ("HDFS://nn/", "nn:8020"),
            ("doldam://nn:1", "nn:1"),
            ("hdfs:9000", "hdfs:9000"),
            ("::1", "[::1]:8020"),
            ("[::1]", "[::1]:8020"),
            ("[::1]:7", "[::1]:7"),
            ("::1:7", "::1:7"),
            ("", ""),
        ] {
            assert_eq!(namenode_address(text), expected, "{text:?}");
            assert_eq!(namenode_address(expected), expected);
        }
    }
}
