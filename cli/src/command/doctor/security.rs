//! The findings of `doctor` about security. Performs no I/O.

use std::net::IpAddr;

use doldam_client::security::{SecurityStatus, User};
use doldam_client::{ClusterStatus, NodeState, Probe};
use doldam_proto::node::host_of;
use doldam_proto::security::expiry::{
    WARNING_MS, is_certificate_expiring, is_key_expiring, is_key_unreplaced,
};
use doldam_web::{Alarm, Severity};

use crate::output::time::utc;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
/// The maximum number of servers or keys that one finding lists.
const NAMES_MAX: usize = 5;

pub(super) fn warning(what: String, next_step: &str) -> Alarm {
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
    found.extend(of_certificates(status));
    found.extend(listing(
        "datanodes have not replaced their machine keys",
        status.unrotated.iter().cloned(),
        "read their logs; if a key file is read-only, put a new key in its first line",
    ));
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

/// Returns a warning that lists the first `names`, if there are any.
pub(super) fn listing(
    what: &str,
    names: impl Iterator<Item = String>,
    next_step: &str,
) -> Option<Alarm> {
    let mut names: Vec<String> = names.take(NAMES_MAX + 1).collect();
    if let Some(more) = names.get_mut(NAMES_MAX) {
        "...".clone_into(more);
    }
    (!names.is_empty()).then(|| warning(format!("{what}: {}", names.join(", ")), next_step))
}

fn of_certificates(status: &SecurityStatus) -> Vec<Alarm> {
    let active = || status.servers.iter().filter(|server| !server.revoked);
    let built_in = active().filter_map(|it| {
        let at = it.expires_ms?;
        is_certificate_expiring(status.certificate_lifetime_ms, at, status.time_ms)
            .then(|| format!("{} {} ({})", it.role, it.address, utc(at)))
    });
    let built_in = listing(
        "certificates expire soon or have expired",
        built_in,
        "start these servers, which then renew them, or remove them with `doldam admin security revoke`",
    );
    let supplied = active().filter_map(|it| {
        let at = it.https_expires_ms.filter(|at| *at < status.time_ms + WARNING_MS)?;
        Some(format!("{} {} ({})", it.role, it.address, utc(at)))
    });
    let supplied = listing(
        "HTTPS certificates expire soon or have expired",
        supplied,
        "replace the files of `https_certificate` and `https_key`, which the servers then reload",
    );
    built_in.into_iter().chain(supplied).collect()
}

/// The access keys that expire first: as many as a finding lists, and one more.
#[derive(Debug, Default)]
pub(super) struct ExpiringKeys(Vec<(u64, String)>);

impl ExpiringKeys {
    pub(super) fn add(&mut self, users: &[User], now_ms: u64) {
        for user in users.iter().filter(|user| !user.disabled) {
            self.0.extend(user.keys.iter().filter_map(|key| {
                let all = user.keys.iter().map(|it| it.expires_ms.unwrap_or(0));
                let at = key.expires_ms.filter(|at| {
                    is_key_expiring(key.created_ms, *at, now_ms)
                        || is_key_unreplaced(*at, all, now_ms)
                })?;
                Some((at, format!("{} of {} ({})", key.id, user.name, utc(at))))
            }));
        }
        self.0.sort_unstable();
        self.0.truncate(NAMES_MAX + 1);
    }

    pub(super) fn finding(self) -> Option<Alarm> {
        listing(
            "access keys expire soon or have expired",
            self.0.into_iter().map(|(_, name)| name),
            "replace them with `doldam admin key create`, also in S3 clients and token files, and revoke them",
        )
    }
}

/// Tells a user who may not list keys that the key in use expires soon.
pub(super) fn of_own_key(expires_ms: Option<u64>, now_ms: u64) -> Option<Alarm> {
    let at = expires_ms.filter(|at| *at < now_ms + WARNING_MS)?;
    let what = format!("your access key expires at {}", utc(at));
    Some(Alarm {
        severity: Severity::Notice,
        ..warning(what, "request a new key from an administrator")
    })
}

/// Warns of a Hadoop token file that expires soon or has expired.
pub(super) fn of_token(issued_ms: u64, expires_ms: u64, now_ms: u64) -> Option<Alarm> {
    (expires_ms <= now_ms || is_key_expiring(issued_ms, expires_ms, now_ms)).then(|| {
        warning(
            format!(
                "the token in HADOOP_TOKEN_FILE_LOCATION is valid only until {}",
                utc(expires_ms)
            ),
            "replace it with `doldam admin hadoop-conf --with-token`",
        )
    })
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire;

    use super::*;

    #[test]
    fn the_most_urgent_keys_of_enabled_users_are_named() {
        let mut expiring = ExpiringKeys::default();
        for number in (0..9).rev() {
            let key = wire::KeyRecord {
                hash: vec![1; 32].into(),
                created_ms: 0,
                expires_ms: 100 + number,
                sessions: Vec::new(),
            };
            let user = wire::UserRecord {
                name: format!("job{number}"),
                disabled: number == 1,
                keys: vec![key],
                ..wire::UserRecord::default()
            };
            expiring.add(&[user.into()], 100);
        }
        let what = expiring.finding().unwrap().what;
        let named: Vec<u64> = (0..9).filter(|it| what.contains(&format!("job{it}"))).collect();
        assert_eq!(named, [0, 2, 3, 4, 5]);
        assert!(what.ends_with(", ..."), "{what}");
        assert!(ExpiringKeys::default().finding().is_none());
    }

    #[test]
    fn a_user_is_warned_only_of_a_near_expiry() {
        let found = [None, Some(5), Some(2 * WARNING_MS)].map(|at| of_own_key(at, 1).is_some());
        assert_eq!(found, [false, true, false]);
        assert_eq!(of_own_key(Some(5), 1).unwrap().severity, Severity::Notice);
        assert_eq!(
            [1, 80, 99].map(|now_ms| of_token(0, 90, now_ms).is_some()),
            [false, true, true]
        );
    }
}
