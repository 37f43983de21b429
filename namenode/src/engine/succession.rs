//! Decides whether a group that a lone namenode learns of has superseded it.

use doldam_proto::wire::GroupHistory;

/// Who has told a lone namenode of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Witness {
    /// A running member, which expects another member here.
    Member,
    /// A datanode that watches this namenode.
    Watching,
    /// A datanode that asks to register.
    Registering,
    /// The sender of a notice to a secured namenode. It claims to be a member, but could be anybody. So it can stop
    /// only a namenode that is unused, and never changes the history of one.
    Unverified,
}

/// What a lone namenode must do about a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judgement {
    Continue,
    /// Record that this restored metadata replaces the group.
    Retire,
    /// Stop until the members of the group, which this restored metadata is to replace, have been stopped.
    AwaitMembers,
    /// Stop permanently, because this metadata is older than the group.
    Outdated,
    /// Stop permanently, because this namenode occupies the address of a member of another cluster.
    Foreign,
}

/// The state of a lone namenode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lone<'a> {
    pub(crate) history: &'a GroupHistory,
    /// Whether an administrator chose this metadata, with a restore or a recovery, just before this start.
    pub(crate) is_restored: bool,
    pub(crate) has_datanodes: bool,
    /// Whether it has only what a first start creates: no files, directories, snapshots, other servers, users or keys.
    pub(crate) is_unused: bool,
}

impl Lone<'_> {
    /// Judges the history `seen`. `is_listed` means that one of its addresses is this namenode's own.
    pub(crate) fn judge(self, seen: &GroupHistory, witness: Witness, is_listed: bool) -> Judgement {
        if seen.cluster_id != self.history.cluster_id {
            // A wrong DNS entry, or a datanode with outdated addresses, must not stop a cluster that is in use.
            let is_in_the_way = match witness {
                Witness::Member => is_listed || !self.has_datanodes,
                Witness::Watching | Witness::Registering => {
                    let is_new = !self.has_datanodes && !self.is_restored;
                    is_listed && is_new && !seen.group_id.is_empty()
                }
                Witness::Unverified => self.is_unused && !self.is_restored,
            };
            return if is_in_the_way { Judgement::Foreign } else { Judgement::Continue };
        }
        match (self.is_restored, witness) {
            _ if self.history.descends_from(seen) => Judgement::Continue,
            (_, Witness::Unverified) | (true, Witness::Watching) => Judgement::Continue,
            (false, _) => Judgement::Outdated,
            (true, Witness::Member) => Judgement::AwaitMembers,
            (true, Witness::Registering) => Judgement::Retire,
        }
    }
}

#[cfg(test)]
mod tests {
    use Judgement::*;

    use super::*;

    fn history(cluster: u8, group: &[u8], retired: &[u8]) -> GroupHistory {
        GroupHistory {
            cluster_id: vec![cluster; 16].into(),
            group_id: group.repeat(16).into(),
            retired_groups: retired.iter().map(|id| vec![*id; 16].into()).collect(),
            ..GroupHistory::default()
        }
    }

    fn used(history: &GroupHistory) -> Lone<'_> {
        Lone { history, is_restored: false, has_datanodes: true, is_unused: false }
    }

    fn judge(lone: Lone<'_>, seen: &GroupHistory, is_listed: bool) -> [Judgement; 3] {
        let witnesses = [Witness::Member, Witness::Watching, Witness::Registering];
        witnesses.map(|witness| lone.judge(seen, witness, is_listed))
    }

    #[test]
    fn only_restored_metadata_may_replace_a_group_that_it_does_not_know() {
        let ours = history(1, &[], &[7]);
        let lone = used(&ours);
        for known in [history(1, &[], &[]), history(1, &[7], &[]), history(1, &[], &[7])] {
            assert_eq!(judge(lone, &known, true), [Continue; 3]);
        }
        for newer in [history(1, &[8], &[7]), history(1, &[], &[8, 7])] {
            assert_eq!(judge(lone, &newer, false), [Outdated; 3]);
            let restored = Lone { is_restored: true, ..lone };
            assert_eq!(judge(restored, &newer, false), [AwaitMembers, Continue, Retire]);
        }
    }

    #[test]
    fn another_cluster_stops_one_in_use_only_through_a_member_that_names_its_address() {
        let (ours, theirs) = (history(1, &[], &[]), history(2, &[7], &[]));
        let used = used(&ours);
        let new = Lone { has_datanodes: false, ..used };
        assert_eq!(judge(new, &theirs, true), [Foreign; 3]);
        assert_eq!(judge(new, &theirs, false), [Foreign, Continue, Continue]);
        assert_eq!(judge(used, &theirs, true), [Foreign, Continue, Continue]);
        assert_eq!(judge(used, &theirs, false), [Continue; 3]);
        assert_eq!(new.judge(&history(2, &[], &[]), Witness::Registering, true), Continue);
    }

    #[test]
    fn an_unverified_witness_stops_only_an_unused_namenode_of_another_cluster() {
        let ours = history(1, &[], &[]);
        let judge = |lone: Lone<'_>, cluster| {
            lone.judge(&history(cluster, &[7], &[]), Witness::Unverified, true)
        };
        let with_data = Lone { has_datanodes: false, ..used(&ours) };
        let unused = Lone { is_unused: true, ..with_data };
        assert_eq!([judge(unused, 1), judge(unused, 2)], [Continue, Foreign]);
        for lone in [used(&ours), with_data, Lone { is_restored: true, ..unused }] {
            assert_eq!([judge(lone, 1), judge(lone, 2)], [Continue; 2]);
        }
    }
}
