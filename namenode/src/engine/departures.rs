//! Tells the leader whether the namenodes that are stopping leave a quorum behind.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::wire::{Member, MemberRole};
use doldam_runtime::clock::Uptime;

/// How long a namenode may keep running after its last backup.
pub(crate) const EXIT_TIME: Duration = Duration::from_secs(2);

/// The time by which each member that announced a stop has exited.
#[derive(Debug, Default)]
pub(crate) struct Departures(BTreeMap<u64, Uptime>);

impl Departures {
    /// Records that `member_id`, if it is one of `members`, waits for a backup `until` that time, and then exits.
    pub(crate) fn announce(&mut self, members: &[Member], member_id: u64, until: Uptime) {
        self.0.insert(member_id, until + EXIT_TIME);
        self.0.retain(|id, _| members.iter().any(|member| member.id == *id));
    }

    /// Returns whether a majority of the voters keeps running. One that was heard after its exit has restarted.
    pub(crate) fn leave_quorum(&self, members: &[Member], now: Uptime) -> bool {
        let stays = |member: &&Member| {
            let silence = Duration::from_millis(member.silent_ms);
            member.reachable && self.0.get(&member.id).is_none_or(|exit| *exit + silence < now)
        };
        let voters = members.iter().filter(|member| member.role() != MemberRole::Learner);
        2 * voters.clone().filter(stays).count() > voters.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Uptime {
        Uptime::ZERO + Duration::from_secs(secs)
    }

    #[test]
    fn the_second_of_three_stops_ends_the_quorum_unless_the_first_member_has_returned() {
        let group = |silent_ms| {
            [(1, silent_ms), (2, 0), (3, 0)].map(|(id, silent_ms)| Member {
                id,
                silent_ms,
                reachable: true,
                ..Member::default()
            })
        };
        let mut departures = Departures::default();
        departures.announce(&group(0), 1, at(10));
        assert!(departures.leave_quorum(&group(0), at(10)));
        departures.announce(&group(0), 2, at(15));
        assert!(!departures.leave_quorum(&group(5000), at(15)));
        assert!(departures.leave_quorum(&group(100), at(15)));
    }
}
