//! Gathers the evidence from which [`member_health`](crate::engine::member_health) judges the members.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire::{MemberCondition, MemberRecord};
use doldam_runtime::clock::Uptime;
use doldam_runtime::planted::{Safeguard, is_off};

use super::Runner;
use crate::engine::leader_choice::HOST_REPORT_VALID;
use crate::engine::member_health::{Contact, Evidence};
use crate::member::disk_check::{DISK_STALL, DiskCheck};

/// How long a member counts as running twice after a message that showed it.
const DUPLICATE_KEPT: Duration = Duration::from_secs(2);

pub(super) struct Health {
    pub(super) disk: Arc<DiskCheck>,
    /// When this member learned of the current leader.
    pub(super) leader_since: Uptime,
    started: Uptime,
    /// The recent commit indexes. Every member should have stored the first one by now.
    commits: VecDeque<(Uptime, u64)>,
}

impl Health {
    pub(super) fn new(now: Uptime, committed: u64) -> Self {
        let commits = VecDeque::from([(now, committed)]);
        Self { disk: Arc::default(), leader_since: now, started: now, commits }
    }

    pub(super) fn note_commit(&mut self, now: Uptime, committed: u64) {
        if self.commits.back().is_some_and(|(_, last)| *last < committed) {
            self.commits.push_back((now, committed));
        }
        while self.commits.get(1).is_some_and(|(at, _)| now >= *at + DISK_STALL) {
            self.commits.pop_front();
        }
    }
}

impl Runner {
    /// Whether a message from member `id` has arrived recently.
    pub(super) fn hears(&self, id: u64) -> bool {
        self.peers.is_heard(id, self.now, self.peers.silence_max)
    }

    /// What this member reports about itself.
    pub(super) fn condition(&self) -> MemberCondition {
        let members = self.consensus.membership().members.iter().map(|member| member.id);
        let space = self.health.disk.space();
        let since = self.now.saturating_sub(HOST_REPORT_VALID);
        let leader = self.consensus.leader().filter(|leader| *leader != self.id);
        MemberCondition {
            stored_index: self.consensus.persisted().min(self.consensus.committed()),
            hears: members.filter(|id| self.hears(*id)).collect(),
            is_disk_stalled: self.health.disk.is_stalled(self.now),
            is_disk_full: space.is_some_and(|it| it.available < self.options.journal.segment_bytes),
            disk_capacity: space.map_or(0, |space| space.total),
            disk_available: space.map_or(0, |space| space.available),
            cut_off: leader.map(|leader| self.role.reach.reports().cut_off_from(leader, since)),
        }
    }

    /// The last entry that member `id` is known to have stored durably.
    pub(super) fn stored_index(&self, id: u64) -> u64 {
        let Some(peer) = self.peers.get(id) else { return self.consensus.persisted() };
        let reported = peer.status.condition.as_ref().map(|condition| condition.stored_index);
        if self.consensus.is_leader() {
            self.consensus.matched(id).max(reported.unwrap_or(0))
        } else {
            reported.unwrap_or(peer.status.applied_index)
        }
    }

    /// Returns the evidence about each member, in the order of the membership. `own` is this member's condition.
    pub(super) fn evidence<'a>(&'a self, own: &'a MemberCondition) -> Vec<Evidence<'a>> {
        let (due, is_checked) = (self.health.commits[0].1, !is_off(Safeguard::MemberChecks));
        let evidence = |record: &'a MemberRecord| {
            let peer = self.peers.get(record.id);
            let condition = peer.map_or(Some(own), |peer| peer.status.condition.as_ref());
            Evidence {
                record,
                contact: self.contact(record.id),
                condition: condition.filter(|_| is_checked),
                download: self.download_of(record.id),
                is_behind: is_checked && self.stored_index(record.id) < due,
            }
        };
        self.consensus.membership().members.iter().map(evidence).collect()
    }

    fn contact(&self, id: u64) -> Contact {
        let running_since = match self.peers.get(id) {
            None => self.health.started,
            Some(peer) if peer.doubled_at.is_some_and(|at| self.now < at + DUPLICATE_KEPT) => {
                return Contact::Duplicate;
            }
            Some(peer) if peer.link.finds_other_namenode() => return Contact::OtherNamenode,
            Some(_) if !self.hears(id) => return Contact::Silent,
            Some(peer) if peer.heard_at < self.health.leader_since => return Contact::Unconfirmed,
            Some(peer) => peer.heard_since,
        };
        let is_recent = self.now < running_since + self.peers.silence_max;
        if is_recent { Contact::Recent } else { Contact::Steady }
    }
}
