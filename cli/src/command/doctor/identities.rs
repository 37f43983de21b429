//! Checks that all namenode addresses lead to one cluster, and each to the member that it should.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::{Client, Group, NamenodeIdentity, Probe};
use doldam_web::{Alarm, Severity};

use crate::session::Session;

/// Identifies the namenode at each address that was reached, and returns the findings.
pub(super) async fn check(
    session: &Session,
    probes: &[Probe],
    group: Option<&Group>,
    within: Duration,
) -> Vec<Alarm> {
    let reached = probes.iter().filter(|probe| probe.is_reached()).map(|it| it.address.clone());
    let reached: Vec<String> = reached.collect();
    if reached.len() < 2 {
        return Vec::new();
    }
    let mut config = session.client_config();
    config.connect_timeout = within;
    // The settings and addresses are valid, because the probes have used them.
    let found = Client::builder().namenodes(reached).config(config).identify().await;
    let found = found.unwrap_or_default();
    let misplaced = found.iter().filter_map(|namenode| misplaced(namenode, group?));
    split(&found).into_iter().chain(misplaced).collect()
}

/// Returns a finding if the namenodes belong to different clusters, or to different groups of one cluster.
fn split(namenodes: &[NamenodeIdentity]) -> Option<Alarm> {
    let mut parts = BTreeMap::<String, Vec<&str>>::new();
    for NamenodeIdentity { address, cluster_id, group_id, .. } in namenodes {
        let part = match group_id {
            Some(group) => format!("cluster {cluster_id}, group {group}"),
            None => format!("cluster {cluster_id}, alone"),
        };
        parts.entry(part).or_default().push(address);
    }
    let is_one_cluster = namenodes.iter().all(|it| it.cluster_id == namenodes[0].cluster_id);
    let (kind, next_step) = if is_one_cluster {
        (
            "copies of one cluster",
            "stop the namenodes that run on old directories, and replace them",
        )
    } else {
        (
            "clusters",
            "correct --namenode and DNS, and check that the disk of each namenode is mounted",
        )
    };
    let parts: Vec<_> =
        parts.iter().map(|(part, at)| format!("{} ({part})", at.join(", "))).collect();
    (parts.len() > 1).then(|| Alarm {
        severity: Severity::Danger,
        what: format!("the namenode addresses belong to different {kind}: {}", parts.join("; ")),
        next_step: next_step.to_owned(),
    })
}

/// Returns a finding if the address of one member of `group` leads to another.
fn misplaced(namenode: &NamenodeIdentity, group: &Group) -> Option<Alarm> {
    let NamenodeIdentity { address, member_address, group_id, .. } = namenode;
    let is_wrong = *group_id == group.group_id
        && address != member_address
        && group.members.iter().any(|member| member.address == *address);
    is_wrong.then(|| Alarm {
        severity: Severity::Warning,
        what: format!(
            "from this machine, the address {address} leads to the namenode {member_address}"
        ),
        next_step: "correct DNS or /etc/hosts".to_owned(),
    })
}
