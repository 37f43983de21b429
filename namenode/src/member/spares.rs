//! Lets the leader send fewer, larger batches to the *spare* followers: those that respond after a quorum has.
//!
//! A batch costs its receiver a sync and several thread wake-ups, however small it is. Raft tolerates any delay of a
//! message, so this affects only speed.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::wire::raft_message::Kind;
use doldam_proto::wire::{Membership, RaftMessage};
use doldam_runtime::clock::Uptime;

use super::consensus::round_of;
use crate::engine::membership::{has_quorum, voters};

/// The longest delay of a message. A call waits this much longer if the fastest follower has stalled.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// What a follower has acknowledged in this term.
#[derive(Debug, Default, Clone, Copy)]
struct Follower {
    index: u64,
    round: u64,
    is_spare: bool,
}

#[derive(Debug, Default)]
pub(super) struct Spares {
    leader: u64,
    term: u64,
    followers: BTreeMap<u64, Follower>,
    held: Vec<(u64, RaftMessage)>,
    held_until: Option<Uptime>,
}

impl Spares {
    /// Creates the state of the member `id`, for the terms in which it leads.
    pub(super) fn new(id: u64) -> Self {
        Self { leader: id, ..Self::default() }
    }

    /// Notes a message from a follower, which is spare if a quorum had already acknowledged as much.
    pub(super) fn note(&mut self, membership: &Membership, from: u64, message: &RaftMessage) {
        let (index, round) = match (message.kind(), round_of(&message.context)) {
            (Kind::AppendResponse, _) if !message.reject => (message.index, 0),
            (Kind::HeartbeatResponse, Some((_, round))) => (0, round),
            _ => return,
        };
        if std::mem::replace(&mut self.term, message.term) != message.term {
            self.followers.clear();
        }
        let own = self.followers.get(&from).copied().unwrap_or_default();
        if (index > own.index || round > own.round) && voters(membership).any(|it| it.id == from) {
            let is_spare = self.has_quorum(membership, |it| it.index >= index && it.round >= round);
            let (index, round) = (index.max(own.index), round.max(own.round));
            self.followers.insert(from, Follower { index, round, is_spare });
        }
    }

    fn has_quorum(&self, membership: &Membership, counts: impl Fn(Follower) -> bool) -> bool {
        has_quorum(membership, |id| {
            id == self.leader || counts(self.followers.get(&id).copied().unwrap_or_default())
        })
    }

    /// Whether the others make a quorum. One whose disk has stalled still answers heartbeats, so its log must keep up.
    fn can_wait(&self, membership: &Membership, id: u64) -> bool {
        self.followers.get(&id).is_some_and(|own| {
            own.is_spare && self.has_quorum(membership, |it| !it.is_spare && it.index >= own.index)
        })
    }

    /// Sends the next messages to all followers at once, so that the fastest are found again.
    pub(super) fn race(&mut self) {
        for follower in self.followers.values_mut() {
            follower.is_spare = false;
        }
    }

    /// Adds `messages`, and returns those to send now. Each receiver's stay in order.
    pub(super) fn pass(
        &mut self,
        membership: &Membership,
        messages: Vec<(u64, RaftMessage)>,
        now: Uptime,
    ) -> Vec<(u64, RaftMessage)> {
        let may_hold = self.held_until.is_none_or(|until| now < until)
            && messages.iter().all(|(_, it)| matches!(it.kind(), Kind::Append | Kind::Heartbeat));
        let mut held = std::mem::take(&mut self.held);
        held.extend(messages);
        let due = held.extract_if(.., |(to, _)| !may_hold || !self.can_wait(membership, *to));
        let due = due.collect();
        self.held = held;
        self.held_until =
            (!self.held.is_empty()).then(|| self.held_until.unwrap_or(now + HOLD_MAX));
        due
    }

    /// Returns when to call [`pass`](Self::pass) at the latest.
    pub(super) const fn held_until(&self) -> Option<Uptime> {
        self.held_until
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::MemberRecord;

    use super::*;

    /// Member 1 leads `voters` members and one learner.
    struct Group {
        spares: Spares,
        membership: Membership,
        now: Uptime,
    }

    impl Group {
        fn of(voters: u64) -> Self {
            let member = |id| MemberRecord { id, voter: id <= voters, ..MemberRecord::default() };
            let members = (1..=voters + 1).map(member).collect();
            let membership = Membership { members, ..Membership::default() };
            Self { spares: Spares::new(1), membership, now: Uptime::default() }
        }

        fn acknowledge(&mut self, followers: &[u64], index: u64) {
            let kind = Kind::AppendResponse.into();
            self.respond(followers, RaftMessage { kind, term: 1, index, ..RaftMessage::default() });
        }

        fn confirm(&mut self, followers: &[u64], round: u64) {
            let context = [1_u64.to_le_bytes(), round.to_le_bytes()].concat().into();
            let kind = Kind::HeartbeatResponse.into();
            self.respond(
                followers,
                RaftMessage { kind, term: 1, context, ..RaftMessage::default() },
            );
        }

        fn respond(&mut self, followers: &[u64], response: RaftMessage) {
            for from in followers {
                self.spares.note(&self.membership, *from, &response);
            }
        }

        /// Sends a message to all others, and returns the receiver and index of each one that leaves.
        fn send(&mut self, kind: Kind, index: u64) -> Vec<(u64, u64)> {
            let message = RaftMessage { kind: kind.into(), index, ..RaftMessage::default() };
            let all = self.membership.members[1..].iter().map(|to| (to.id, message.clone()));
            let due = self.spares.pass(&self.membership, all.collect(), self.now);
            due.into_iter().map(|(to, message)| (to, message.index)).collect()
        }
    }

    #[test]
    fn a_voter_that_responds_after_a_quorum_gets_its_messages_together_and_in_order() {
        let mut group = Group::of(3);
        group.acknowledge(&[3, 2, 4], 1);
        assert_eq!(group.send(Kind::Append, 2), [(3, 2), (4, 2)]);
        let until = group.now + HOLD_MAX;
        group.now += HOLD_MAX / 2;
        assert_eq!(group.send(Kind::Heartbeat, 3), [(3, 3), (4, 3)]);
        assert_eq!(group.spares.held_until(), Some(until));
        group.now = until;
        assert_eq!(group.send(Kind::Append, 4), [(2, 2), (2, 3), (2, 4), (3, 4), (4, 4)]);
        assert_eq!(group.spares.held_until(), None);
    }

    #[test]
    fn a_spare_follower_takes_the_place_of_a_silent_one() {
        let mut group = Group::of(5);
        group.acknowledge(&[5, 2, 3, 4], 1);
        assert_eq!(group.send(Kind::Append, 2), [(2, 2), (5, 2), (6, 2)]);
        group.acknowledge(&[2, 4, 3], 2);
        assert_eq!(group.send(Kind::Append, 3), [(4, 2), (2, 3), (4, 3), (5, 3), (6, 3)]);
    }

    #[test]
    fn a_follower_that_only_answers_heartbeats_makes_no_other_wait() {
        let mut group = Group::of(3);
        group.acknowledge(&[3], 1);
        group.confirm(&[2, 3], 1);
        assert_eq!(group.send(Kind::Append, 2), [(2, 2), (3, 2), (4, 2)]);
    }

    #[test]
    fn nothing_is_held_in_a_race_before_a_handover_or_without_a_quorum() {
        let causes: [(fn(&mut Group), _); 3] = [
            (|group| group.spares.race(), Kind::Append),
            (|_| (), Kind::TimeoutNow),
            (
                |group| {
                    group.confirm(&[2, 3], 7);
                    group.acknowledge(&[2], 2);
                },
                Kind::Append,
            ),
        ];
        for (cause, kind) in causes {
            let mut group = Group::of(3);
            group.acknowledge(&[3, 2], 1);
            group.acknowledge(&[3], 2);
            assert_eq!(group.send(Kind::Append, 3), [(3, 3), (4, 3)]);
            cause(&mut group);
            assert_eq!(group.send(kind, 4), [(2, 3), (2, 4), (3, 4), (4, 4)]);
        }
    }
}
