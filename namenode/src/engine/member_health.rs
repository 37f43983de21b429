//! Decides whether each member of a group is healthy, and how many more failures the group tolerates.
//!
//! A member is healthy if it could store the next log entry and vote now. The evidence comes from one observing member:
//! its own contact with the others, and the [`MemberCondition`] that each of them reports.

use doldam_proto::wire::{MemberCondition, MemberHealth, MemberRecord};

/// The observer's contact with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    /// Two processes send messages as this member.
    Duplicate,
    /// Another namenode responds at the member's address.
    OtherNamenode,
    /// No message has arrived recently.
    Silent,
    /// A message has arrived recently, but none since the leader changed.
    Unconfirmed,
    /// Messages began to arrive only recently, so the member's other links may still be connecting.
    Recent,
    Steady,
}

/// A member's download of the metadata from the observer, including the building of its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Download {
    First,
    /// The observer has removed log entries that the member needed after a download.
    Overtaken,
}

impl Download {
    const fn problem(self) -> &'static str {
        match self {
            Self::First => "it is downloading the metadata and building its store",
            Self::Overtaken => {
                "it must download the metadata again, because the leader's disk has too little free space for the \
                 log that is written meanwhile"
            }
        }
    }
}

/// What the observer knows about one member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence<'a> {
    pub(crate) record: &'a MemberRecord,
    pub(crate) contact: Contact,
    /// `None` if the member's release does not report its condition.
    pub(crate) condition: Option<&'a MemberCondition>,
    pub(crate) download: Option<Download>,
    /// Whether the member still lacks an entry that was committed some time ago.
    pub(crate) is_behind: bool,
}

impl Evidence<'_> {
    fn hears(&self, other: &Self) -> bool {
        self.record.id == other.record.id
            || self.condition.is_none_or(|condition| condition.hears.contains(&other.record.id))
    }

    /// Returns whether this member has links in both directions to each running voter of the group `all`. A voter is
    /// running if this member hears it, or hears a member that does.
    pub(crate) fn is_linked(&self, all: &[Self]) -> bool {
        let is_running = |voter: &Self| all.iter().any(|it| self.hears(it) && it.hears(voter));
        let mut running = all.iter().filter(|it| it.record.voter && is_running(it));
        running.all(|it| self.hears(it) && it.hears(self))
    }

    /// Returns the member's fault, apart from broken links and lag.
    fn fault(&self) -> Option<(MemberHealth, &'static str)> {
        let reports = |is_set: fn(&MemberCondition) -> bool| self.condition.is_some_and(is_set);
        Some(match self.contact {
            Contact::Duplicate => (MemberHealth::Duplicate, "two processes run as this member"),
            Contact::OtherNamenode => {
                (MemberHealth::WrongAddress, "another namenode responds at its address")
            }
            // A new member sends no Raft messages until it has built its store.
            Contact::Silent | Contact::Unconfirmed if self.download.is_some() => {
                (MemberHealth::Lagging, self.download?.problem())
            }
            Contact::Silent => (MemberHealth::Unreachable, "it does not respond"),
            Contact::Unconfirmed => {
                (MemberHealth::Unknown, "it has not responded since the leader changed")
            }
            Contact::Recent | Contact::Steady if reports(|it| it.is_disk_stalled) => {
                (MemberHealth::DiskStalled, "writes to its disk stall or fail")
            }
            Contact::Recent | Contact::Steady if reports(|it| it.is_disk_full) => {
                (MemberHealth::DiskFull, "its disk has no space for another log segment")
            }
            Contact::Recent | Contact::Steady => (MemberHealth::Lagging, self.download?.problem()),
        })
    }

    /// Returns the health of this member of the group `all`, and a description of its problem.
    pub(crate) fn health(&self, all: &[Self]) -> (MemberHealth, String) {
        if let Some((health, problem)) = self.fault() {
            return (health, problem.to_owned());
        }
        let unheard =
            |contact| all.iter().filter(move |it| it.contact == contact && !self.hears(it));
        let broken: Vec<&str> = unheard(Contact::Steady).map(|it| &*it.record.address).collect();
        if self.contact == Contact::Steady && !broken.is_empty() {
            (MemberHealth::LinkBroken, format!("it receives nothing from {}", broken.join(", ")))
        } else if !broken.is_empty() || unheard(Contact::Recent).next().is_some() {
            (MemberHealth::Unknown, "its links are still connecting".to_owned())
        } else if self.is_behind {
            (MemberHealth::Lagging, "it has not stored the recent log entries".to_owned())
        } else {
            (MemberHealth::Healthy, String::new())
        }
    }
}

/// Returns how many more voters may fail, whichever they are, so that one of the rest can still lead. That voter needs
/// links in both directions to a quorum of voters that can store entries.
pub(crate) fn failures_tolerated(all: &[Evidence<'_>]) -> u32 {
    let voters = all.iter().filter(|member| member.record.voter);
    let quorum = voters.clone().count() as u32 / 2 + 1;
    let able: Vec<_> = voters.filter(|it| it.fault().is_none() && !it.is_behind).collect();
    // Sets of the able voters are bit masks.
    let linked_to = |one: &&Evidence<'_>| {
        let linked = able.iter().enumerate().filter(|(_, it)| one.hears(it) && it.hears(one));
        linked.fold(0_u32, |set, (index, _)| set | 1 << index)
    };
    let links: Vec<u32> = able.iter().map(linked_to).collect();
    let is_fatal = |failed: &u32| {
        let mut left = links.iter().enumerate().filter(|(index, _)| failed & 1 << index == 0);
        left.all(|(_, linked)| (linked & !failed).count_ones() < quorum)
    };
    let fewest = (0..1_u32 << able.len()).filter(is_fatal).map(u32::count_ones).min();
    fewest.unwrap_or(0).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use MemberHealth::*;

    use super::*;

    struct Member(MemberRecord, Contact, MemberCondition, bool);

    /// Assesses a healthy group of `voters` with ids from 0, after `change`.
    fn assess(voters: u64, change: impl FnOnce(&mut [Member])) -> (Vec<MemberHealth>, u32) {
        judge(voters, change, |all| {
            (all.iter().map(|member| member.health(all).0).collect(), failures_tolerated(all))
        })
    }

    fn judge<T>(
        voters: u64,
        change: impl FnOnce(&mut [Member]),
        verdict: fn(&[Evidence<'_>]) -> T,
    ) -> T {
        let member = |id| {
            let condition = MemberCondition { hears: (0..voters).collect(), ..Default::default() };
            let record = MemberRecord { id, address: format!("nn{id}:1"), voter: true };
            Member(record, Contact::Steady, condition, false)
        };
        let mut members: Vec<Member> = (0..voters).map(member).collect();
        change(&mut members);
        let all = members.iter().map(|Member(record, contact, condition, is_behind)| Evidence {
            record,
            contact: *contact,
            condition: Some(condition),
            download: None,
            is_behind: *is_behind,
        });
        let all: Vec<_> = all.collect();
        verdict(&all)
    }

    #[test]
    fn a_restarted_member_needs_links_to_all_running_voters() {
        let is_linked = |cuts: &[(u64, usize)]| {
            let cut = |all: &mut [Member]| {
                for (from, to) in cuts {
                    all[*to].2.hears.retain(|id| id != from);
                }
            };
            judge(3, cut, |all| all[0].is_linked(all))
        };
        assert!(is_linked(&[]));
        assert!(!is_linked(&[(2, 0)]), "member 2 still resolves the old address");
        assert!(!is_linked(&[(0, 2)]));
        assert!(is_linked(&[(2, 0), (2, 1)]), "member 2 is down");
    }

    #[test]
    fn a_healthy_group_tolerates_the_loss_of_a_minority() {
        let tolerated = [1, 2, 3, 4, 5, 9].map(|voters| assess(voters, |_| {}).1);
        assert_eq!(tolerated, [0, 0, 1, 1, 2, 4]);
        assert_eq!(assess(3, |members| members[2].0.voter = false), (vec![Healthy; 3], 0));
    }

    #[test]
    fn each_kind_of_member_fault_reduces_the_failure_tolerance_by_one() {
        type Fault = fn(&mut Member);
        let faults: [(MemberHealth, Fault); 7] = [
            (Duplicate, |it| it.1 = Contact::Duplicate),
            (WrongAddress, |it| it.1 = Contact::OtherNamenode),
            (Unreachable, |it| it.1 = Contact::Silent),
            (Unknown, |it| it.1 = Contact::Unconfirmed),
            (DiskStalled, |it| it.2.is_disk_stalled = true),
            (DiskFull, |it| it.2.is_disk_full = true),
            (Lagging, |it| it.3 = true),
        ];
        for (health, fault) in faults {
            assert_eq!(assess(3, |all| fault(&mut all[1])), (vec![Healthy, health, Healthy], 0));
            assert_eq!(assess(5, |all| fault(&mut all[1])).1, 1, "{health:?}");
        }
    }

    #[test]
    fn each_direction_of_each_link_counts() {
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
            let mut expected = vec![Healthy; 3];
            expected[to] = LinkBroken;
            let cut = |all: &mut [Member]| all[to].2.hears.retain(|id| *id != from);
            assert_eq!(assess(3, cut), (expected, 0), "{from} to {to}");
            assert_eq!(assess(5, cut).1, 2, "a third voter can lead both");
        }
    }

    #[test]
    fn a_link_to_a_member_that_is_down_or_starting_is_not_called_broken() {
        for (contact, expected) in [
            (Contact::Silent, [Healthy, Healthy, Unreachable]),
            (Contact::Recent, [Healthy, Unknown, Healthy]),
        ] {
            let change = |all: &mut [Member]| (all[2].1, all[1].2.hears) = (contact, vec![0]);
            assert_eq!(assess(3, change), (expected.to_vec(), 0));
        }
    }
}
