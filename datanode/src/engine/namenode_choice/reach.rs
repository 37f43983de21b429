//! Finds the members that the datanode cannot reach, and the `Watch` streams that a wrong DNS entry has misdirected.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_runtime::clock::Uptime;

use super::NamenodeChoice;

/// A member that sends no view for this long is unreachable. Each limit is a little over twice its interval.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(1);
const FOLLOWER_SILENCE_MAX: Duration = Duration::from_secs(2);

impl NamenodeChoice {
    /// Records when the view arrived that was just [observed](Self::observe) from `address`.
    pub(crate) fn note_heard(&mut self, address: &str, now: Uptime) {
        let members: BTreeSet<u64> = self.members().map(|member| member.id).collect();
        self.heard_at.retain(|id, _| members.contains(id));
        for id in members {
            if self.reaches(address, id) || !self.heard_at.contains_key(&id) {
                self.heard_at.insert(id, now);
            }
        }
    }

    /// Returns the members of the group from which no view has arrived recently.
    pub(crate) fn unreached(&self, now: Uptime) -> Vec<u64> {
        let leader = self.group.as_ref().and_then(|group| Some(group.leader.as_ref()?.id));
        let silent = self.heard_at.iter().filter(|(id, at)| {
            let limit =
                if leader == Some(**id) { LEADER_SILENCE_MAX } else { FOLLOWER_SILENCE_MAX };
            now > **at + limit
        });
        silent.map(|(id, _)| *id).collect()
    }

    /// Returns whether the stream to `address` is of no use: it leads to no member, or to the same as another stream.
    /// While a member is unreached, `address` may be that member's, and have been resolved wrongly.
    pub(crate) fn is_redundant(&self, address: &str) -> bool {
        self.live.get(address).is_some_and(|responder| {
            let streams = self.live.keys().filter(|other| self.reaches(other, responder.id));
            !self.reaches(address, responder.id) || streams.count() > 1
        })
    }

    /// Records that a new connection to `address` found no leader. If the `Watch` stream to that address shows one,
    /// the name now resolves differently, and all streams must be reopened.
    pub(crate) fn found_no_leader(&mut self, address: &str) {
        if self.live.get(address).is_some_and(|it| it.leads && it.group.is_some()) {
            self.resolutions += 1;
        }
    }

    /// Returns a number that changes whenever all `Watch` streams must be reopened.
    pub(crate) const fn resolutions(&self) -> u64 {
        self.resolutions
    }
}
