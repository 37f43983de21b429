//! Publishes a member's status, and the group's members and leader as it sees them, to peers, clients and monitoring.

use std::sync::atomic::Ordering;

use doldam_proto::wire::{self, GroupView, MemberRole};
use tracing::{info, warn};

use super::Runner;
use super::admin::CAUGHT_UP_ENTRIES;
use crate::control::findings::Findings;
use crate::engine::member_health::{Evidence, failures_tolerated};

impl Runner {
    /// The oldest entry that some member may still need.
    pub(super) fn needed_index(&self) -> u64 {
        let members =
            self.consensus.membership().members.iter().filter(|member| member.id != self.id);
        match self.consensus.leader() {
            Some(leader) if leader == self.id => {
                members.map(|member| self.consensus.matched(member.id)).min().unwrap_or(u64::MAX)
            }
            leader => {
                leader.and_then(|id| self.peers.get(id)).map_or(0, |peer| peer.status.needed_index)
            }
        }
    }

    /// Sends this member's status to its peers.
    pub(super) fn announce(&mut self) {
        self.role.reach.reports().expire(self.now, |id| id == self.id || self.hears(id));
        let leader = self.consensus.leader().and_then(|id| self.peers.get(id));
        let newest = match self.role.leading() {
            Some(leading) => Some(Findings::of(&leading.cluster_state)),
            None => leader.and_then(|leader| Findings::sent_in(&leader.status)),
        };
        let findings = newest.or_else(|| self.role.findings.lock().clone());
        self.role.findings.lock().clone_from(&findings);
        let (lost, cluster) = findings.map(|it| (it.lost, it.condition)).unzip();
        let applied = self.applied().min(self.consensus.committed());
        let needed = if self.consensus.is_leader() { self.needed_index() } else { 0 };
        let has_certificate = self.role.security.identity.cluster().is_some();
        let condition = Some(self.condition());
        self.update_stall_allowance();
        let stall_allowance_ms = self.stalls.allowance.as_millis() as u64;
        self.peers.announce(|status| {
            status.stall_allowance_ms = stall_allowance_ms;
            (status.has_certificate, status.condition) = (has_certificate, condition);
            (status.applied_index, status.needed_index) = (applied, needed);
            (status.dead_datanodes, status.cluster) = (lost.unwrap_or_default(), cluster);
        });
    }

    /// Publishes the group's current members and leader. Does nothing if the term, leader and membership are unchanged,
    /// unless `is_due` is set.
    pub(super) fn publish(&mut self, is_due: bool) {
        let membership = self.consensus.membership();
        let (term, leader) = (self.consensus.term(), self.consensus.leader());
        let before = std::mem::replace(&mut self.published, (term, leader, membership.version));
        if before == self.published && !is_due {
            return;
        }
        let peer = leader.and_then(|id| self.peers.get(id)).map(|peer| peer.address.clone());
        match leader.map(|leader| (term, leader)) {
            Some(new) if self.last_leader != Some(new) => {
                self.health.leader_since = self.now;
                if self.last_leader.replace(new).is_some() {
                    self.metrics.leader_changes.inc();
                }
                if let Some(leader) = &peer {
                    info!(term, leader, "following a new leader");
                }
            }
            None if before.1.is_some() && before.0 == term => {
                warn!(term, "lost contact with the leader or the quorum");
            }
            Some(_) | None => {}
        }
        let leaders = self.leaders_index();
        self.health.note_commit(self.now, self.consensus.committed().max(leaders));
        let own = self.condition();
        let all = self.evidence(&own);
        let view = GroupView {
            cluster_id: self.parts.cluster.to_bytes(),
            group_id: membership.group_id.clone(),
            term,
            members: all.iter().map(|member| self.describe(member, &all)).collect(),
            responder_id: self.id,
            version: membership.version,
            epoch: 0,
            retired_groups: membership.retired_groups.clone(),
            failures_tolerated: Some(failures_tolerated(&all)),
        };
        self.role.publish(view, peer);
        self.role.has_caught_up.fetch_or(self.is_caught_up(&all), Ordering::Relaxed);
    }

    /// Whether this member is a voter that could take the place of any other in a quorum.
    fn is_caught_up(&self, all: &[Evidence<'_>]) -> bool {
        let committed = self.consensus.committed();
        let has_entries =
            self.consensus.is_leader() || (1..=committed).contains(&self.leaders_index());
        let own = all.iter().find(|it| it.record.id == self.id);
        has_entries
            && self.applied() + CAUGHT_UP_ENTRIES >= committed
            && own.is_some_and(|own| own.record.voter && own.is_linked(all))
    }

    /// On a follower, the last committed entry that the leader's status names. Otherwise 0.
    fn leaders_index(&self) -> u64 {
        let leader = self.consensus.leader().and_then(|id| self.peers.get(id));
        leader.map_or(0, |leader| leader.status.applied_index)
    }

    fn describe(&self, member: &Evidence<'_>, all: &[Evidence<'_>]) -> wire::Member {
        let id = member.record.id;
        let role = match member.record.voter {
            _ if self.consensus.leader() == Some(id) => MemberRole::Leader,
            true => MemberRole::Follower,
            false => MemberRole::Learner,
        };
        let committed = self.consensus.committed().max(self.leaders_index());
        let (health, problem) = member.health(all);
        let known = wire::Member {
            id,
            address: member.record.address.clone(),
            role: role.into(),
            health: health.into(),
            problem,
            disk_capacity: member.condition.map_or(0, |it| it.disk_capacity),
            disk_available: member.condition.map_or(0, |it| it.disk_available),
            ..wire::Member::default()
        };
        let Some(peer) = self.peers.get(id) else {
            return wire::Member {
                external_address: self.config.advertise_external.clone().unwrap_or_default(),
                reachable: true,
                applied_index: self.applied().min(committed),
                lag: committed.saturating_sub(self.stored_index(id)),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                ..known
            };
        };
        // A follower learns its peers' progress only from periodic status messages. So it measures their lag against
        // the leader's last status, which is about as old, instead of the current commit index.
        let reference = if self.consensus.is_leader() { committed } else { self.leaders_index() };
        wire::Member {
            external_address: peer.status.external_address.clone(),
            reachable: self.hears(id) || member.download.is_some(),
            silent_ms: self.now.saturating_sub(peer.heard_at).as_millis() as u64,
            applied_index: peer.status.applied_index,
            lag: reference.saturating_sub(self.stored_index(id)),
            version: peer.status.version.clone(),
            ..known
        }
    }
}
