//! The findings of `doctor` about security. Performs no I/O.

use std::net::IpAddr;

use doldam_client::security::SecurityStatus;
use doldam_client::{ClusterStatus, NodeState, Probe};
use doldam_proto::node::host_of;
use doldam_web::{Alarm, Severity};

use crate::output::time::utc;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
/// The maximum number of servers or keys that one finding lists.
const NAMES_MAX: usize = 5;

fn warning(what: String, next_step: &str) -> Alarm {
    Alarm { severity: Severity::Warning, what, next_step: next_step.to_owned() }
}

pub(super) fn not_a_superuser() -> Alarm {
    let what = "only the namenodes were checked, because the user is not a superuser".to_owned();
    Alarm {
        severity: Severity::Notice,
        ..warning(what, "run this with a superuser's credentials to check the datanodes")
    }
}

/// Returns a warning if the cluster accepts unauthenticated clients on an address that other machines can reach.
pub(super) fn exposure(
    namenodes: &[Probe],
    status: Option<&ClusterStatus>,
    has_credentials: bool,
) -> Option<Alarm> {
    let is_remote = |address: &&String| {
        host_of(address).is_some_and(|host| {
            host != "localhost" && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        })
    };
    let datanodes =
        status.filter(|_| !has_credentials).into_iter().flat_map(|it| &it.report.datanodes);
    let datanodes = datanodes
        .filter(|it| it.node.state == NodeState::Live)
        .map(|it| &it.node.address)
        .filter(is_remote);
    let server = namenodes
        .iter()
        .filter(|probe| probe.exposed)
        .map(|probe| &probe.address)
        .chain(datanodes)
        .next()?;
    Some(warning(
        format!(
            "the cluster is open, and the server at {server} listens beyond loopback: anyone who reaches it can \
             read or destroy data"
        ),
        "secure the cluster (see docs/security.md), or restrict its ports to trusted machines",
    ))
}

pub(super) fn of_status(status: &SecurityStatus) -> Vec<Alarm> {
    let mut found = Vec::new();
    if !status.required {
        found.push(warning(
            "the cluster is in permissive mode, which protects nothing".to_owned(),
            "enroll the servers that `doldam admin security status` lists, and run `doldam admin security require`",
        ));
    }
    // A running server renews its certificate after a third of its lifetime has passed. So report any certificate that
    // has less than a third left.
    let soon_ms = status.time_ms + status.certificate_lifetime_ms / 3;
    let active = status.servers.iter().filter(|server| !server.revoked);
    let expiring =
        active.filter_map(|server| Some((server, server.expires_ms.filter(|at| *at < soon_ms)?)));
    let expiring: Vec<String> =
        expiring.map(|(it, at)| format!("{} {} ({})", it.role, it.address, utc(at))).collect();
    if !expiring.is_empty() {
        let more = if expiring.len() > NAMES_MAX { ", ..." } else { "" };
        let names = expiring[..expiring.len().min(NAMES_MAX)].join(", ");
        found.push(warning(
            format!("certificates expire soon or have expired: {names}{more}"),
            "start these servers, which then renew them, or remove them with `doldam admin security revoke`",
        ));
    }
    if !status.exposed_keys.is_empty() {
        let keys = status.exposed_keys.iter().take(NAMES_MAX);
        let names: Vec<String> = keys.map(|key| format!("{} of {}", key.id, key.user)).collect();
        let more = if status.exposed_keys.len() > NAMES_MAX { ", ..." } else { "" };
        found.push(warning(
            format!("old token files send permanent access keys in URLs: {}{more}", names.join(", ")),
            "give these users new keys and new files from `doldam admin hadoop-token`, and revoke the old keys",
        ));
    }
    if status.ca_expires_ms < status.time_ms + YEAR_MS {
        found.push(warning(
            format!("the CA expires at {}", utc(status.ca_expires_ms)),
            "run `doldam admin security rotate ca`, and then replace the credentials files",
        ));
    }
    if status.trusted_cas > 1 {
        let what = format!("{} CAs are trusted", status.trusted_cas);
        found.push(Alarm {
            severity: Severity::Notice,
            ..warning(what, "finish the rotation with `doldam admin security retire-ca`")
        });
    }
    found
}
