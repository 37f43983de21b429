//! Determines the address at which the other members reach this namenode.

use std::net::{IpAddr, SocketAddr};

use doldam_runtime::net::Net;

use crate::config::NamenodeConfig;
use crate::engine::cluster::topology::host_of;

/// The longest DNS name, with a port.
const ADDRESS_BYTES_MAX: usize = 260;

fn ip_of(address: &str) -> Option<IpAddr> {
    host_of(address)?.trim_matches(['[', ']']).parse().ok()
}

pub(crate) fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// Whether `address` is a `HOST:PORT` that names one machine.
pub(crate) fn is_connectable(address: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(is_plain)
        && host_of(address).is_some()
        && port_of(address).is_some_and(|port| port != 0)
        && !ip_of(address).is_some_and(|ip| ip.is_unspecified())
}

pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the address at which other members reach this namenode, according to its settings. Returns `None` if it
/// listens on all interfaces and `advertise` is not set.
pub(crate) fn configured(config: &NamenodeConfig, local: &str) -> Option<String> {
    if config.advertise.is_some() || !is_connectable(local) {
        return config.advertise.clone();
    }
    // If `listen` has a host name, use that instead of the bound IP address, because the name may later resolve to
    // another address.
    let named = host_of(&config.listen).filter(|_| ip_of(&config.listen).is_none());
    let named = named.zip(port_of(local)).map(|(host, port)| format!("{host}:{port}"));
    Some(named.unwrap_or_else(|| local.to_owned()))
}

/// Returns the IP address that this machine uses to reach `peer`, combined with the port of the listen address `local`.
pub(crate) async fn towards(net: &dyn Net, peer: &str, local: &str) -> Option<String> {
    let ip = net.local_names(peer).await.iter().find_map(|name| name.parse::<IpAddr>().ok())?;
    Some(SocketAddr::new(ip, port_of(local)?).to_string())
}

/// Whether the settings in `config` still match `recorded`, the member address that is stored in the namenode's
/// directory.
pub(crate) fn fits(config: &NamenodeConfig, local: &str, recorded: &str) -> bool {
    match configured(config, local) {
        Some(address) => address == recorded || (config.advertise.is_none() && local == recorded),
        None => port_of(local) == port_of(recorded),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_address() {
        let fits = |listen: &str, advertise: Option<&str>, local: &str, recorded: &str| {
            let (listen, advertise) = (listen.to_owned(), advertise.map(str::to_owned));
            fits(&NamenodeConfig { listen, advertise, ..Default::default() }, local, recorded)
        };
        assert!(fits("nn:1", None, "10.0.0.1:1", "nn:1"));
        assert!(fits("nn:1", None, "10.0.0.1:1", "10.0.0.1:1"));
        assert!(fits("0.0.0.0:1", None, "0.0.0.0:1", "nn:1"));
        assert!(fits("0.0.0.0:2", Some("nn:1"), "0.0.0.0:2", "nn:1"));
        assert!(!fits("0.0.0.0:2", None, "0.0.0.0:2", "nn:1"));
        assert!(!fits("10.0.0.2:1", None, "10.0.0.2:1", "10.0.0.1:1"));
        assert!(!fits("10.0.0.1:1", Some("nn:1"), "10.0.0.1:1", "10.0.0.1:1"));
    }

    #[test]
    fn only_the_address_of_one_machine_is_connectable() {
        assert!(["nn-1.example:8020", "[::1]:1", "10.0.0.1:1"].into_iter().all(is_connectable));
        assert!(
            !["0.0.0.0:1", "[::]:1", "nn", "nn:0", "a\nb:1", ""].into_iter().any(is_connectable)
        );
    }
}
