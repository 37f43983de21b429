//! Checks whether this machine can reach each namenode of a group.

use std::time::Duration;

use doldam_client::{Client, Group, Member, Probe};
use doldam_web::{Alarm, Severity};
use futures::future::{join, join_all};

use crate::session::Session;

/// Queries the configured namenodes and the members of `known`, and returns the newest membership of the namenode group
/// that any of them reports. Works without a leader.
pub(crate) async fn view(session: &Session, known: &Group, within: Duration) -> Option<Group> {
    let mut config = session.client_config();
    config.connect_timeout = within;
    let known = known.members.iter().flat_map(addresses).cloned();
    let namenodes: Vec<String> = session.settings.namenodes.iter().cloned().chain(known).collect();
    let view = Client::builder().namenodes(namenodes).config(config).members().await;
    view.ok().filter(|group| group.group_id.is_some())
}

/// Probes a namenode with the session's credentials, if it has any.
pub(super) async fn probe_namenode(session: &Session, address: &str, within: Duration) -> Probe {
    match &session.credentials {
        Some(credentials) => {
            Probe::secured_namenode(address, credentials, within, &session.seams).await
        }
        None => Probe::namenode(address, within, &session.seams).await,
    }
}

/// Probes the members that are not already in `probed`. Also returns findings for members that the group can reach but
/// this machine cannot.
pub(super) async fn probe(
    session: &Session,
    group: &Group,
    probed: &[Probe],
    within: Duration,
) -> (Vec<Probe>, Vec<Alarm>) {
    let others = group.members.iter().map(|member| async move {
        if addresses(member).any(|address| covers(probed, address)) {
            return None;
        }
        let probe = probe_member(session, member, within).await;
        // Skip a member that was already probed under another name, such as an address in the configuration.
        let is_alias = probe.resolved.iter().any(|socket| covers(probed, socket));
        (!is_alias).then(|| (finding(member, &probe), probe))
    });
    let (findings, probes): (Vec<_>, Vec<_>) = join_all(others).await.into_iter().flatten().unzip();
    (probes, findings.into_iter().flatten().collect())
}

fn addresses(member: &Member) -> impl Iterator<Item = &String> {
    std::iter::once(&member.address).chain(&member.external_address)
}

fn covers(probed: &[Probe], address: &String) -> bool {
    probed.iter().any(|probe| probe.address == *address || probe.resolved.contains(address))
}

/// Probes a member at its advertised address, and falls back to its external address as a client would.
async fn probe_member(session: &Session, member: &Member, within: Duration) -> Probe {
    let advertised = probe_namenode(session, &member.address, within);
    let Some(external) = &member.external_address else { return advertised.await };
    let (advertised, external) = join(advertised, probe_namenode(session, external, within)).await;
    if advertised.is_reached() { advertised } else { external }
}

/// Returns a finding if only this machine cannot reach the member. If the group cannot reach it either, the group's
/// alarms already report that.
fn finding(member: &Member, probe: &Probe) -> Option<Alarm> {
    let failure = probe.failure.as_ref().filter(|_| member.reachable)?;
    Some(Alarm {
        severity: Severity::Warning,
        what: format!(
            "namenode {} is connected to its group but unreachable from this machine, so clients here fail \
             when it leads: {}",
            probe.address, failure.cause
        ),
        next_step:
            "open the firewall for clients, or give it an address that is reachable from here \
                    (--advertise-external)"
                .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use doldam_client::{ProbeFailure, ProbeStep};

    use super::*;
    use crate::command::admin::report::tests::group;

    #[test]
    fn a_member_is_reported_if_only_this_machine_cannot_reach_it() {
        let members = group().members;
        let failure = ProbeFailure {
            step: ProbeStep::Connect,
            cause: "refused".to_owned(),
            is_unauthenticated: false,
        };
        let failed = Probe { failure: Some(failure), ..Probe::default() };
        assert!(finding(&members[1], &failed).unwrap().what.ends_with("when it leads: refused"));
        assert_eq!(finding(&members[1], &Probe::default()), None);
        assert_eq!(finding(&members[2], &failed), None, "the group misses it too");
    }
}
