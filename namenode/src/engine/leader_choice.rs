//! Decides whether another member is better placed to lead, because datanodes or clients cannot reach the leader.
//!
//! A caller that cannot reach a member tells the others, which keep its report in [`Reports`]. Each follower passes on
//! who cannot reach the leader: those are the callers that a handover to it would gain. The leader's own reports show
//! whom it would lose. After a handover, gains and losses swap places, so the leadership does not move back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::wire::CutOffCallers;
use doldam_runtime::planted::{Safeguard, is_off};

use super::cluster::Uptime;

/// The maximum number of datanodes, and of hosts, whose reports are kept.
pub(crate) const CALLERS_MAX: usize = 1024;
/// How long a report is current. A datanode repeats it every second, and a waiting client more often.
const DATANODE_REPORT_VALID: Duration = Duration::from_millis(2500);
pub(crate) const HOST_REPORT_VALID: Duration = Duration::from_secs(1);
/// A client reports only about the leader. So its last report about a former leader must count for much longer.
pub(crate) const HOST_REPORT_KEPT: Duration = Duration::from_mins(10);
/// A handover must gain one in this many datanodes, so that one bad link cannot move a large cluster's leadership.
const DATANODE_SHARE: usize = 10;
/// How long a new leader waits for the first calls of clients, at first and after repeated handovers.
const CLIENT_WAIT_MIN: Duration = Duration::from_secs(1);
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(16);
/// A handover no longer lengthens that wait after this time.
const CLIENT_BACKOFF_KEPT: Duration = Duration::from_mins(3);
/// The number of datanodes that add one second to the [`stall_allowance`].
const DATANODES_PER_SECOND: usize = 200;
/// The highest value of the setting `stall_allowance`.
pub(crate) const STALL_ALLOWANCE_MAX: Duration = Duration::from_mins(1);

/// The members that callers have reported as unreachable.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    datanodes: BTreeMap<u32, (Vec<u64>, Uptime)>,
    /// When each host last failed to reach each member.
    hosts: BTreeMap<(u64, u32), Uptime>,
}

impl Reports {
    /// Replaces the report of a datanode.
    pub(crate) fn note_datanode(&mut self, datanode: u32, unreached: &[u64], now: Uptime) {
        self.datanodes.remove(&datanode);
        if !unreached.is_empty() && self.datanodes.len() < CALLERS_MAX {
            let unreached = unreached.iter().copied().take(MEMBERS_MAX).collect();
            self.datanodes.insert(datanode, (unreached, now));
        }
    }

    /// Records that a client cannot reach the leader. `host` must be below [`CALLERS_MAX`].
    pub(crate) fn note_host(&mut self, host: u32, leader: u64, now: Uptime) {
        self.hosts.insert((leader, host), now);
    }

    /// Discards old reports, and the clients' reports about members that are down and not cut off.
    pub(crate) fn expire(&mut self, now: Uptime, is_running: impl Fn(u64) -> bool) {
        self.datanodes.retain(|_, (_, at)| now <= *at + DATANODE_REPORT_VALID);
        self.hosts.retain(|(member, _), at| now <= *at + HOST_REPORT_KEPT && is_running(*member));
    }

    /// Returns the datanodes that cannot reach `member`, and the hosts that reported the same since `since`.
    pub(crate) fn cut_off_from(&self, member: u64, since: Uptime) -> CutOffCallers {
        let datanodes = self.datanodes.iter().filter(|(_, (members, _))| members.contains(&member));
        let hosts = self.hosts.range((member, 0)..=(member, u32::MAX));
        CutOffCallers {
            member,
            datanodes: datanodes.map(|(datanode, _)| *datanode).collect(),
            hosts: hosts.filter(|(_, at)| **at >= since).map(|((_, host), _)| *host).collect(),
        }
    }
}

/// Why a follower is better placed than the leader, from the weakest reason to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Advantage {
    /// More datanodes reach it.
    SomeDatanodes,
    /// More clients are waiting for it than use the leader.
    Clients,
    /// At least half of all datanodes reach it and not the leader.
    MostDatanodes,
}

/// Compares a follower with the leader. `gained` reach only the follower, and `lost` were last known to reach only the
/// leader. The leader is serving the hosts `served`, in a cluster with this many `datanodes`.
pub(crate) fn advantage(
    gained: &CutOffCallers,
    lost: &CutOffCallers,
    served: &BTreeSet<u32>,
    datanodes: usize,
) -> Option<Advantage> {
    let without = |old: &[u32], new: &[u32]| {
        let left = &old.iter().copied().collect::<BTreeSet<u32>>() - &new.iter().copied().collect();
        if is_off(Safeguard::CountLostCallers) { BTreeSet::new() } else { left }
    };
    let lost_hosts = without(&lost.hosts, &gained.hosts);
    let (more, fewer) = (gained.datanodes.len(), without(&lost.datanodes, &gained.datanodes).len());
    let (gain, loss) = (more.saturating_sub(fewer), fewer.saturating_sub(more));
    let all = datanodes.clamp(1, CALLERS_MAX);
    if 2 * gain >= all {
        Some(Advantage::MostDatanodes)
    } else if 2 * loss < all && gained.hosts.len() > lost_hosts.union(served).count() {
        Some(Advantage::Clients)
    } else if gain * DATANODE_SHARE >= all && lost_hosts.is_empty() {
        Some(Advantage::SomeDatanodes)
    } else {
        None
    }
}

/// Returns the default of `stall_allowance`. A large cluster's leader can be silent for a second under load, and a
/// failover there interrupts the repair for minutes.
pub(crate) fn stall_allowance(datanodes: usize) -> Duration {
    Duration::from_secs((datanodes.min(CALLERS_MAX) / DATANODES_PER_SECOND) as u64)
}

/// Slows down repeated handovers for clients. On overloaded machines a client gives up on every leader in turn, and
/// would otherwise keep the leadership moving without ever being served.
#[derive(Debug, Default)]
pub(crate) struct ClientBackoff {
    /// The time of this member's last such handover, and the wait that follows from it.
    last: Option<(Uptime, Duration)>,
}

impl ClientBackoff {
    /// Returns how long this member must have led before it hands over for clients.
    pub(crate) fn wait(&self, now: Uptime) -> Duration {
        let recent = self.last.filter(|(at, _)| now <= *at + CLIENT_BACKOFF_KEPT);
        recent.map_or(CLIENT_WAIT_MIN, |(_, wait)| wait)
    }

    /// Records a handover for clients.
    pub(crate) fn note_handover(&mut self, now: Uptime) {
        self.last = Some((now, (2 * self.wait(now)).min(CLIENT_WAIT_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn callers(datanodes: &[u32], hosts: &[u32]) -> CutOffCallers {
        CutOffCallers { member: 1, datanodes: datanodes.to_vec(), hosts: hosts.to_vec() }
    }

    #[test]
    fn a_handover_needs_a_net_gain() {
        let judge = |gained, lost, served: &[u32], datanodes| {
            advantage(&gained, &lost, &served.iter().copied().collect(), datanodes)
        };
        let none = || callers(&[], &[]);
        assert_eq!(judge(none(), none(), &[], 0), None);
        assert_eq!(judge(callers(&[1, 2], &[]), none(), &[7], 3), Some(Advantage::MostDatanodes));
        assert_eq!(judge(callers(&[1], &[]), none(), &[7], 10), Some(Advantage::SomeDatanodes));
        assert_eq!(judge(callers(&[1], &[]), none(), &[7], 11), None);
        assert_eq!(judge(callers(&[1], &[]), callers(&[2], &[]), &[], 3), None);
        assert_eq!(judge(callers(&[], &[7]), none(), &[], 3), Some(Advantage::Clients));
        assert_eq!(judge(callers(&[], &[7]), none(), &[7], 3), None, "the leader is only slow");
        assert_eq!(judge(callers(&[], &[7]), callers(&[], &[8]), &[], 3), None);
        let outdated = callers(&[], &[7]);
        assert_eq!(judge(callers(&[], &[7]), outdated, &[], 3), Some(Advantage::Clients));
    }

    #[test]
    fn two_members_are_never_both_better_placed_than_the_other() {
        let subsets = |from: u32| (0..4).map(move |count| (from..from + count).collect::<Vec<_>>());
        let sides =
            |from| subsets(from).flat_map(move |a| subsets(from).map(move |b| callers(&a, &b)));
        for (one, other) in sides(0).flat_map(|one| sides(10).map(move |it| (one.clone(), it))) {
            for datanodes in one.datanodes.len() + other.datanodes.len()..12 {
                let is_better = |a, b| advantage(a, b, &BTreeSet::new(), datanodes).is_some();
                assert!(!(is_better(&one, &other) && is_better(&other, &one)), "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_leader_waits_longer_after_each_handover_that_did_not_help() {
        let mut backoff = ClientBackoff::default();
        let secs = Duration::from_secs;
        let mut waits = Vec::new();
        for now in (0..6).map(|round| secs(round * 40)) {
            waits.push(backoff.wait(now).as_secs());
            backoff.note_handover(now);
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 16]);
        assert_eq!(backoff.wait(secs(381)), secs(1));
    }

    #[test]
    fn only_a_large_cluster_tolerates_a_stall_and_not_for_long() {
        let allowed = [3, 199, 200, 1000, 50_000].map(|it| stall_allowance(it).as_secs());
        assert_eq!(allowed, [0, 0, 1, 5, 5]);
    }

    #[test]
    fn reports_are_withdrawn_and_expire() {
        let (mut reports, secs) = (Reports::default(), Duration::from_secs);
        reports.note_datanode(5, &[1, 2], secs(0));
        reports.note_datanode(6, &[1], secs(2));
        reports.note_datanode(9, &[1], secs(2));
        reports.note_datanode(9, &[], secs(2));
        reports.note_host(7, 1, secs(1));
        assert_eq!(reports.cut_off_from(1, secs(1)), callers(&[5, 6], &[7]));
        reports.expire(secs(3), |_| true);
        assert_eq!(reports.cut_off_from(1, secs(2)), callers(&[6], &[]));
        assert_eq!(reports.cut_off_from(1, secs(0)), callers(&[6], &[7]));
        reports.expire(secs(9), |member| member != 1);
        assert_eq!(reports.cut_off_from(1, secs(0)), callers(&[], &[]));
    }
}
