//! Alarms about a group of namenodes: its quorum, its size, and members that are not healthy.

use doldam_client::{Group, Member, MemberHealth, MemberRole};

use super::{Alarm, Severity, counted, is_namenode_disk_low, listed};

/// A follower that is more than this many committed log entries behind counts as lagging. The Prometheus alert
/// `DoldamMemberLagging` uses the same threshold.
const LAG_MAX: u64 = 10_000;
/// The smallest number of voters that tolerates a failure.
const VOTERS_MIN: usize = 3;
const JOIN: &str = "start another namenode with `doldam namenode --join HOST:PORT`";

impl Alarm {
    /// Returns the alarms for a group of namenodes, the most severe first. A single namenode outside a group has none.
    ///
    /// If the group has no leader, only that alarm is returned, because the rest of the group's status may be out of
    /// date.
    pub fn for_group(group: &Group) -> Vec<Self> {
        if group.group_id.is_none() {
            return Vec::new();
        }
        if let Some(alarm) = no_leader(group) {
            return vec![alarm];
        }
        let found = [unreachable, size, lagging, unknown, low_space, catching_up, versions];
        let mut found: Vec<Self> = found.iter().filter_map(|check| check(group)).collect();
        found.extend(group.members.iter().filter_map(|member| faulty(group, member)));
        found.sort_by_key(|alarm| alarm.severity);
        found
    }
}

fn tolerance(group: &Group) -> String {
    match group.failures_tolerated {
        0 => "the group tolerates no further failure".to_owned(),
        spare => format!("the group tolerates {}", counted(spare.into(), "more failure")),
    }
}

/// Returns the alarm for a member that runs, but could not store the next entry or vote.
fn faulty(group: &Group, member: &Member) -> Option<Alarm> {
    let next_step = match member.health {
        MemberHealth::DiskStalled => {
            "check its disk, and restart no other namenode until it is healthy"
        }
        MemberHealth::DiskFull => "free some space on its disk",
        MemberHealth::LinkBroken => {
            "check the firewall and the route to it, and that its address still belongs to its machine"
        }
        MemberHealth::WrongAddress => "correct DNS, or stop the other namenode at that address",
        MemberHealth::Duplicate => "stop the process that runs on a copy of its directory",
        _ => return None,
    };
    let what = format!("namenode {}: {}; {}", member.address, member.problem, tolerance(group));
    Some(alarm(Severity::Warning, what, next_step))
}

fn unknown(group: &Group) -> Option<Alarm> {
    let names = addresses(group, |member| member.health == MemberHealth::Unknown)?;
    let what = format!("the health of these namenodes is not known yet: {names}");
    Some(alarm(Severity::Warning, what, "check again in a few seconds"))
}

/// Returns the alarm for nearly full disks. The leader's disk has its own alarm.
fn low_space(group: &Group) -> Option<Alarm> {
    let names = addresses(group, |member| {
        member.role != MemberRole::Leader
            && member.health == MemberHealth::Healthy
            && is_namenode_disk_low(member.disk_available, member.disk_capacity)
    })?;
    let what = format!("the disks of these namenodes are nearly full: {names}");
    Some(alarm(
        Severity::Warning,
        what,
        "delete other files on them; a namenode stops when its disk is full",
    ))
}

/// Returns the alarm for a group without a leader. Returns `None` if there is a leader, or the namenode is not in a
/// group.
pub(crate) fn no_leader(group: &Group) -> Option<Alarm> {
    if group.group_id.is_none() || group.leader().is_some() {
        return None;
    }
    let reachable = group.reachable_voters();
    let voters = group.voters();
    let quorum = quorum(group);
    let offline = addresses(group, |member| !member.reachable);
    let offline = offline.map_or_else(String::new, |names| format!("; unreachable: {names}"));
    let (what, next_step) = if reachable < quorum {
        (
            format!(
                "the namenodes have no quorum: {reachable} of {voters} voters reachable, {quorum} needed{offline}"
            ),
            "start the unreachable namenodes or restore their network; only if they are permanently lost, see \
             `doldam namenode recover --help`",
        )
    } else {
        (
            format!(
                "the namenodes have no leader: {reachable} of {voters} voters reachable{offline}"
            ),
            "wait a few seconds for the election; if this persists, check the namenodes' logs and their network",
        )
    };
    Some(alarm(Severity::Danger, what, next_step))
}

fn unreachable(group: &Group) -> Option<Alarm> {
    let names = addresses(group, |member| member.health == MemberHealth::Unreachable)?;
    let what = format!("unreachable namenodes: {names}; {}", tolerance(group));
    let next_step = "restart them or restore their network; if one is permanently lost, run \
                     `doldam admin remove-member HOST:PORT` and join a new namenode";
    Some(alarm(Severity::Warning, what, next_step))
}

fn size(group: &Group) -> Option<Alarm> {
    let voters = group.voters();
    let size = counted(voters as u64, "voter");
    if waits_for_third(group) {
        let learner = addresses(group, is_joining)?;
        let what = format!(
            "the group tolerates no failure: the learner {learner} is not promoted until a third namenode joins"
        );
        return Some(alarm(Severity::Warning, what, JOIN));
    }
    // Do not warn about the number of voters while a joining member is about to change it.
    if group.members.iter().any(is_joining) {
        None
    } else if voters < VOTERS_MIN {
        let what =
            format!("the group has only {size} and tolerates no failure; it needs {VOTERS_MIN}");
        Some(alarm(Severity::Warning, what, JOIN))
    } else if voters.is_multiple_of(2) {
        let what =
            format!("the group has {size}, which tolerate no more failures than {}", voters - 1);
        let next_step =
            "join another namenode, or remove one with `doldam admin remove-member HOST:PORT`";
        Some(alarm(Severity::Notice, what, next_step))
    } else {
        None
    }
}

fn lagging(group: &Group) -> Option<Alarm> {
    let is_lagging = |member: &Member| {
        let is_far_behind = member.health == MemberHealth::Healthy && member.lag > LAG_MAX;
        member.role != MemberRole::Learner
            && (is_far_behind || member.health == MemberHealth::Lagging)
    };
    let what = format!("lagging namenodes: {}; {}", with_lag(group, is_lagging)?, tolerance(group));
    let next_step = "if the lag does not shrink, check their disks, their network and their logs";
    Some(alarm(Severity::Warning, what, next_step))
}

fn catching_up(group: &Group) -> Option<Alarm> {
    let names = with_lag(group, is_joining).filter(|_| !waits_for_third(group))?;
    let what = format!("learners that do not vote yet: {names}");
    let next_step =
        "promotion is automatic once they have caught up; if this persists, check their logs";
    Some(alarm(Severity::Notice, what, next_step))
}

fn versions(group: &Group) -> Option<Alarm> {
    let version = &group.leader()?.version;
    let others = group.members.iter().filter(|member| {
        member.reachable && !member.version.is_empty() && member.version != *version
    });
    let names = listed(others.map(|member| format!("{} runs {}", member.address, member.version)))?;
    let what = format!("the namenodes have mixed versions: the leader runs {version}, {names}");
    Some(alarm(Severity::Notice, what, "finish the upgrade, one namenode at a time"))
}

fn quorum(group: &Group) -> usize {
    group.voters() / 2 + 1
}

fn is_joining(member: &Member) -> bool {
    member.role == MemberRole::Learner && member.reachable
}

/// Returns whether the group has one voter and one learner, which is promoted only when a third member joins. A group
/// grows from one voter directly to three, never to two.
fn waits_for_third(group: &Group) -> bool {
    group.voters() == 1 && group.members.iter().filter(|member| is_joining(member)).count() == 1
}

fn addresses(group: &Group, is_selected: impl Fn(&Member) -> bool) -> Option<String> {
    let selected = group.members.iter().filter(|member| is_selected(member));
    listed(selected.map(|member| member.address.clone()))
}

fn with_lag(group: &Group, is_selected: impl Fn(&Member) -> bool) -> Option<String> {
    let selected = group.members.iter().filter(|member| is_selected(member));
    listed(selected.map(|member| format!("{} (lag {})", member.address, member.lag)))
}

fn alarm(severity: Severity, what: String, next_step: &str) -> Alarm {
    Alarm { severity, what, next_step: next_step.to_owned() }
}

#[cfg(test)]
pub(crate) mod tests {
    use doldam_proto::wire;

    use super::*;

    /// Builds a group with one member per letter of `roles`: `L` leader, `F` follower, `N` learner. Lowercase members
    /// are unreachable.
    pub(crate) fn group(roles: &str) -> Group {
        let member = |(id, letter): (u64, char)| wire::Member {
            id,
            address: format!("nn{id}:8020"),
            role: match letter.to_ascii_uppercase() {
                'L' => wire::MemberRole::Leader,
                'F' => wire::MemberRole::Follower,
                _ => wire::MemberRole::Learner,
            }
            .into(),
            reachable: letter.is_uppercase(),
            health: if letter.is_uppercase() {
                wire::MemberHealth::Healthy
            } else {
                wire::MemberHealth::Unreachable
            }
            .into(),
            version: "1".to_owned(),
            ..Default::default()
        };
        let members = (1..).zip(roles.chars()).map(member).collect();
        let mut group = Group::from(wire::GroupView {
            group_id: vec![1; 16].into(),
            members,
            ..Default::default()
        });
        group.failures_tolerated =
            group.reachable_voters().saturating_sub(group.voters() / 2 + 1) as u32;
        group
    }

    #[track_caller]
    fn assert_alarms(group: &Group, expected: &[(Severity, &str)]) {
        let found = Alarm::for_group(group);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (alarm, (severity, text)) in found.iter().zip(expected) {
            assert!(alarm.severity == *severity && alarm.what.contains(text), "{alarm:?}");
        }
    }

    #[test]
    fn a_lone_namenode_and_a_healthy_group_have_no_alarms() {
        let mut lone = group("L");
        lone.group_id = None;
        for healthy in [Group::default(), lone, group("LFF"), group("FFLFF")] {
            assert_alarms(&healthy, &[]);
        }
    }

    #[test]
    fn a_lost_quorum_is_distinguished_from_an_election() {
        let lost = "no quorum: 1 of 3 voters reachable, 2 needed; unreachable: nn2:8020, nn3:8020";
        assert_alarms(&group("FffN"), &[(Severity::Danger, lost)]);
        assert_alarms(&group("FFff"), &[(Severity::Danger, "no quorum: 2 of 4")]);
        assert_alarms(&group("FFf"), &[(Severity::Danger, "no leader: 2 of 3")]);
    }

    #[test]
    fn only_reachable_voters_count_towards_the_tolerance() {
        for (roles, text) in [
            ("LFf", "nn3:8020; the group tolerates no further failure"),
            ("LFFFf", "nn5:8020; the group tolerates 1 more failure"),
            ("LFFn", "nn4:8020; the group tolerates 1 more failure"),
        ] {
            assert_alarms(&group(roles), &[(Severity::Warning, text)]);
        }
    }

    #[test]
    fn the_number_of_voters_is_judged_unless_a_promotion_is_pending() {
        for (roles, severity, text) in [
            ("L", Severity::Warning, "only 1 voter"),
            ("LF", Severity::Warning, "only 2 voters"),
            ("LN", Severity::Warning, "nn2:8020 is not promoted until a third"),
            ("LNN", Severity::Notice, "do not vote yet: nn2:8020 (lag 0), nn3:8020"),
            ("LFN", Severity::Notice, "do not vote yet: nn3:8020"),
            ("LFFF", Severity::Notice, "4 voters, which tolerate no more failures than 3"),
        ] {
            assert_alarms(&group(roles), &[(severity, text)]);
        }
    }

    #[test]
    fn lag_and_versions_are_reported_for_reachable_members() {
        let mut group = group("LFFFf");
        for (member, lag) in group.members.iter_mut().zip([0, LAG_MAX, LAG_MAX + 1, 0, u64::MAX]) {
            member.lag = lag;
        }
        group.members[3].version = "2".to_owned();
        group.members[4].version = "3".to_owned();
        let found = Alarm::for_group(&group);
        let found: Vec<&str> = found.iter().skip(1).map(|alarm| alarm.what.as_str()).collect();
        let mixed = "the namenodes have mixed versions: the leader runs 1, nn4:8020 runs 2";
        let lagging = "lagging namenodes: nn3:8020 (lag 10001); the group tolerates 1 more failure";
        assert_eq!(found, [lagging, mixed]);
    }

    #[test]
    fn every_member_that_is_not_healthy_is_named_in_a_warning() {
        use MemberHealth::*;
        for health in [
            Unknown,
            Unreachable,
            LinkBroken,
            WrongAddress,
            Duplicate,
            DiskStalled,
            DiskFull,
            Lagging,
        ] {
            let mut group = group("LFF");
            group.members[2].health = health;
            assert_alarms(&group, &[(Severity::Warning, "nn3:8020")]);
        }
        let mut group = group("LFF");
        (group.members[1].disk_capacity, group.members[1].disk_available) = (1000, 99);
        assert_alarms(&group, &[(Severity::Warning, "nearly full: nn2:8020")]);
    }
}
