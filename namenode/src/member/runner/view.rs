//! Publishes a member's status, and the group's members and leader as it sees them, to peers, clients and monitoring.

use doldam_proto::wire::{self, GroupView, MemberRecord, MemberRole};
use tracing::{info, warn};

use super::Runner;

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
        let leader = self.consensus.leader().and_then(|id| self.peers.get(id));
        if let Some(leader) = leader {
            self.gate.note_lost_datanodes(&leader.status.dead_datanodes);
        }
        let applied = self.applied().min(self.consensus.committed());
        let needed = if self.consensus.is_leader() { self.needed_index() } else { 0 };
        let lost = self.gate.lost_datanodes();
        let has_certificate = self.gate.security.identity.cluster().is_some();
        self.peers.announce(|status| {
            status.has_certificate = has_certificate;
            (status.applied_index, status.needed_index, status.dead_datanodes) =
                (applied, needed, lost);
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
        let view = GroupView {
            cluster_id: self.parts.cluster.to_bytes(),
            group_id: membership.group_id.clone(),
            term,
            members: membership.members.iter().map(|member| self.describe(member)).collect(),
            responder_id: self.id,
            version: membership.version,
            epoch: 0,
            retired_groups: membership.retired_groups.clone(),
        };
        self.gate.publish(view, peer);
    }

    fn describe(&self, member: &MemberRecord) -> wire::Member {
        let (id, leader) = (member.id, self.consensus.leader());
        let role = match member.voter {
            _ if leader == Some(id) => MemberRole::Leader,
            true => MemberRole::Follower,
            false => MemberRole::Learner,
        };
        let leaders =
            leader.and_then(|id| self.peers.get(id)).map_or(0, |peer| peer.status.applied_index);
        let committed = self.consensus.committed().max(leaders);
        let known = wire::Member {
            id,
            address: member.address.clone(),
            role: role.into(),
            ..wire::Member::default()
        };
        let Some(peer) = self.peers.get(id) else {
            return wire::Member {
                external_address: self.config.advertise_external.clone().unwrap_or_default(),
                reachable: true,
                applied_index: self.applied().min(committed),
                lag: committed.saturating_sub(self.consensus.last_index()),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                ..known
            };
        };
        // A follower learns its peers' progress only from periodic status messages. So it measures their lag against
        // the leader's last status, which is about as old, instead of the current commit index.
        let (reference, stored) = if self.consensus.is_leader() {
            (committed, self.consensus.matched(id))
        } else {
            (leaders, 0)
        };
        wire::Member {
            external_address: peer.status.external_address.clone(),
            reachable: self.peers.is_heard(id, self.now, 2 * self.election_timeout()),
            silent_ms: self.now.saturating_sub(peer.heard_at).as_millis() as u64,
            applied_index: peer.status.applied_index,
            lag: reference.saturating_sub(stored.max(peer.status.applied_index)),
            version: peer.status.version.clone(),
            ..known
        }
    }
}
