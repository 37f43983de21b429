//! Makes the leader hand over by itself if its disk fails, or if a follower is better placed.

use std::time::Duration;

use doldam_proto::node::NodeState;
use doldam_proto::wire::MemberHealth;
use doldam_runtime::clock::Uptime;
use doldam_runtime::planted::{Safeguard, is_off};
use tracing::warn;

use super::Runner;
use crate::engine::leader_choice::{Advantage, ClientBackoff, HOST_REPORT_KEPT, advantage};
use crate::engine::member_health::Evidence;

/// The minimum time between two automatic handovers by one member.
const HANDOVER_GAP: Duration = Duration::from_secs(5);
/// A host counts as served for this long after a call.
const SERVED_FOR: Duration = Duration::from_secs(1);
/// Datanodes need up to this long to report that they cannot reach a follower. A small gain can wait for that.
const LOSSES_KNOWN_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Yielding {
    /// Since when some follower has been better placed without interruption.
    outplaced_since: Option<Uptime>,
    /// Since when this member's disk has stalled.
    stalled_since: Option<Uptime>,
    handed_over_at: Option<Uptime>,
    clients: ClientBackoff,
}

impl Runner {
    /// Starts a handover if this member should no longer lead, and a healthy follower can take over.
    pub(super) fn consider_yielding(&mut self) {
        let own = self.condition();
        let all = self.evidence(&own);
        let is_successor = |it: &&Evidence<'_>| {
            it.record.voter
                && it.record.id != self.id
                && it.health(&all).0 == MemberHealth::Healthy
                && self.is_ready(it.record.id)
        };
        let successors = all.iter().filter(is_successor);
        let placed = successors.map(|it| {
            let id = it.record.id;
            (self.advantage_of(it), self.consensus.matched(id), id)
        });
        let best = placed.max();
        let is_behind = all.iter().any(|it| it.record.id == self.id && it.is_behind);
        let outplaced = best.and_then(|(advantage, ..)| advantage);
        let since = outplaced.map(|_| self.yielding.outplaced_since.unwrap_or(self.now));
        self.yielding.outplaced_since = since;
        let lasted = since.map_or(Duration::ZERO, |since| self.now.saturating_sub(since));
        let has_waited =
            self.now >= self.health.leader_since + self.yielding.clients.wait(self.now);
        let allowance = self.stalls.allowance.min(HANDOVER_GAP);
        let stalled_since = (own.is_disk_stalled || is_behind)
            .then(|| self.yielding.stalled_since.unwrap_or(self.now).max(self.health.leader_since));
        self.yielding.stalled_since = stalled_since;
        let has_stalled = stalled_since.is_some_and(|since| self.now >= since + allowance);
        let why = match outplaced {
            _ if has_stalled => "the disk of the leader has stalled",
            _ if own.is_disk_full => "the disk of the leader is full",
            Some(_) if lasted < allowance => return,
            Some(Advantage::MostDatanodes) if lasted >= self.election_timeout() / 2 => {
                "most datanodes reach a follower, but not the leader"
            }
            Some(Advantage::SomeDatanodes) if lasted >= LOSSES_KNOWN_AFTER => {
                "more datanodes reach a follower than the leader"
            }
            Some(Advantage::Clients) if has_waited => {
                "clients reach a follower, but not the leader"
            }
            Some(_) | None => return,
        };
        let is_allowed =
            self.yielding.handed_over_at.is_none_or(|at| self.now >= at + HANDOVER_GAP);
        if let Some((.., to)) = best.filter(|_| is_allowed) {
            warn!("{why}");
            self.yielding.outplaced_since = None;
            self.yielding.stalled_since = None;
            self.yielding.handed_over_at = Some(self.now);
            if outplaced == Some(Advantage::Clients) {
                self.yielding.clients.note_handover(self.now);
            }
            self.request_handover(Some(to), None);
        }
    }

    /// Returns the number of datanodes that are not dead, if this member leads.
    pub(super) fn datanodes(&self) -> Option<usize> {
        let leading = self.role.leading()?;
        let cluster = leading.cluster_state.cluster();
        Some(cluster.count(NodeState::Live) + cluster.count(NodeState::Suspect))
    }

    fn advantage_of(&self, follower: &Evidence<'_>) -> Option<Advantage> {
        let gained = follower.condition?.cut_off.as_ref().filter(|it| it.member == self.id)?;
        if gained.datanodes.len() + gained.hosts.len() == 0 || is_off(Safeguard::HandOverWhenCutOff)
        {
            return None;
        }
        let datanodes = self.datanodes()?;
        let (reach, ago) = (&self.role.reach, |time| self.now.saturating_sub(time));
        let lost = reach.reports().cut_off_from(follower.record.id, ago(HOST_REPORT_KEPT));
        advantage(gained, &lost, &reach.served_since(ago(SERVED_FOR)), datanodes)
    }
}
