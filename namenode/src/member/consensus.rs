//! Runs the Raft library on a member's [`Log`]. It has no clock and no network: the runner supplies ticks and messages.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use doldam_proto::id::JournalIndex;
use doldam_proto::wire::raft_message::Kind;
use doldam_proto::wire::{LogPosition, Membership, RaftMessage};
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Bug, is_planted};
use doldam_runtime::random::Random;
use prost::Message as _;
use raft::eraftpb::{self, Entry, EntryType, Message, MessageType};
use raft::{GetEntriesContext, RaftState, RawNode, StateRole, StorageError};
use tracing::debug;

use super::log::{HardState, Log, damaged, entry_bytes};
use super::messages::{
    conf_changes, conf_state, log_entry, raft_entry, raft_message, wire_message,
};
use super::replay::membership_of;
use crate::directory::StartError;

/// Ticks in one election timeout.
pub(super) const ELECTION_TICKS: u32 = 24;
/// Ticks between two heartbeats.
pub(super) const HEARTBEAT_TICKS: u32 = 4;
/// The size limit of an append message, and the maximum number of unacknowledged appends per follower.
const APPEND_BYTES: Limit = Limit::new("namenode.member.append_bytes", 256 << 10);
const APPENDS_IN_FLIGHT: Limit = Limit::new("namenode.member.appends_in_flight", 64);
/// The limit on bytes of log entries that are not yet durable or not yet committed. At this limit no more entries are
/// accepted, so that appending to the journal never blocks.
const BACKLOG_BYTES_MAX: Limit = Limit::new("namenode.member.unsynced_bytes", 4 << 20);

/// A problem with this member's log that a received message reveals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// This member needs entries that the leader no longer has.
    NeedsSnapshot,
    /// This member acknowledged entries that are missing from its log.
    LostEntries,
}

/// The results of [`Consensus::advance`].
#[derive(Debug, Default)]
pub(super) struct Output {
    /// The messages to send, in order, each with its receiver's id.
    pub(super) messages: Vec<(u64, RaftMessage)>,
    /// The Raft term and round number of the last heartbeat round in which a quorum confirmed this member as the
    /// leader.
    pub(super) round: Option<(u64, u64)>,
}

/// Returns the Raft term and the round number in the `context` of a heartbeat, if it has any.
pub(super) fn round_of(context: &[u8]) -> Option<(u64, u64)> {
    let ([term, round], []) = context.as_chunks() else { return None };
    Some((u64::from_le_bytes(*term), u64::from_le_bytes(*round)))
}

struct Storage {
    log: Log,
    membership: Membership,
    /// Followers that lack entries which the log no longer has.
    behind: RefCell<BTreeSet<u64>>,
    /// An error from reading the log, kept until `advance` returns it. It is not passed to the Raft library, which
    /// would panic.
    failure: RefCell<Option<StartError>>,
}

/// Outgoing Raft messages that must not be sent until the journal record `record` is durable.
struct Pending {
    ready: u64,
    record: JournalIndex,
    bytes: usize,
    messages: Vec<Message>,
}

pub(super) struct Consensus {
    node: RawNode<Storage>,
    pending: VecDeque<Pending>,
    /// The size of the entries that were accepted but are not durable yet.
    unwritten_bytes: usize,
    /// The part of `unwritten_bytes` that has not been passed to the journal yet.
    accepted_bytes: usize,
    /// `vote_record` is the journal record that stores the latest term and vote. `membership_record` is the record that
    /// marks the latest membership change as committed.
    vote_record: JournalIndex,
    membership_record: JournalIndex,
    election_ticks: usize,
}

impl Consensus {
    /// Creates the Raft state of member `id`. `membership` must be the latest membership that is committed in `log`.
    pub(super) fn new(id: u64, log: Log, membership: Membership) -> Result<Self, StartError> {
        let config = raft::Config {
            id,
            election_tick: ELECTION_TICKS as usize,
            heartbeat_tick: HEARTBEAT_TICKS as usize,
            applied: log.state().commit,
            max_size_per_msg: APPEND_BYTES.get() as u64,
            max_inflight_msgs: APPENDS_IN_FLIGHT.get(),
            check_quorum: true,
            pre_vote: true,
            // Send no extra message when the commit index advances. Followers learn it with the next append or
            // heartbeat.
            skip_bcast_commit: true,
            // This limit is never reached, but without one the library does not track the uncommitted size.
            max_uncommitted_size: 1 << 40,
            ..raft::Config::default()
        };
        let storage =
            Storage { log, membership, behind: RefCell::default(), failure: RefCell::default() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let invalid = |cause: raft::Error| damaged(format!("the membership is invalid: {cause}"));
        let mut node = RawNode::new(&config, storage, &logger).map_err(invalid)?;
        if node.raft.promotable() && node.raft.prs().is_singleton() {
            node.campaign().map_err(invalid)?;
        }
        Ok(Self {
            node,
            pending: VecDeque::new(),
            unwritten_bytes: 0,
            accepted_bytes: 0,
            vote_record: JournalIndex(0),
            membership_record: JournalIndex(0),
            election_ticks: config.election_tick,
        })
    }

    pub(super) fn log(&self) -> &Log {
        &self.node.store().log
    }

    pub(super) fn log_mut(&mut self) -> &mut Log {
        &mut self.node.mut_store().log
    }

    /// The last committed membership.
    pub(super) fn membership(&self) -> &Membership {
        &self.node.store().membership
    }

    pub(super) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(super) fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != raft::INVALID_ID)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(super) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(super) fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The last entry that is durable on this member.
    pub(super) fn persisted(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }

    /// Whether a snapshot that ends at `position` is unnecessary, because this member has already committed or stored
    /// that entry.
    pub(super) fn has(&self, position: LogPosition) -> bool {
        position.index <= self.committed()
            || self.node.raft.raft_log.match_term(position.index, position.term)
    }

    /// On the leader, the last entry that member `id` is known to have.
    pub(super) fn matched(&self, id: u64) -> u64 {
        self.node.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }

    /// Whether the leader may append more entries now.
    pub(super) fn has_room(&self) -> bool {
        // The library's count keeps a few bytes of each membership change, which the log stores in another form.
        let is_committed = self.committed() == self.last_index();
        let uncommitted = if is_committed { 0 } else { self.node.raft.uncommitted_size() };
        let backlog = self.unwritten_bytes.max(uncommitted);
        self.is_leader()
            && self.node.raft.lead_transferee.is_none()
            && backlog < BACKLOG_BYTES_MAX.get()
    }

    /// Whether the last membership change is committed and this member has durably recorded that fact.
    pub(super) fn is_membership_settled(&self) -> bool {
        !self.node.raft.has_pending_conf() && self.log().durable_record() >= self.membership_record
    }

    /// Keeps the next tick from starting an election, or from checking the leader's quorum. A handover still times out.
    pub(super) fn postpone_timeout(&mut self) {
        let raft = &mut self.node.raft;
        if raft.lead_transferee.is_none() {
            raft.election_elapsed = raft.election_elapsed.min(ELECTION_TICKS as usize - 2);
        }
    }

    /// Advances Raft's clock by one tick. `is_behind` means that this member lags in applying entries. It then uses a
    /// long election timeout, so that other members start an election first.
    pub(super) fn tick(&mut self, random: &dyn Random, is_behind: bool) {
        // Skip the tick while entries are still being written: the Raft library requires a durable log before it starts
        // an election.
        if !self.is_leader() && self.persisted() < self.last_index() {
            return;
        }
        let ticks = ELECTION_TICKS as usize;
        if self.node.raft.election_elapsed == 0 {
            self.election_ticks = ticks + random.below(ticks as u64) as usize;
        }
        // Override the library's random timeout, which a simulation could not reproduce.
        let timeout =
            if is_behind { self.election_ticks.max(2 * ticks - 4) } else { self.election_ticks };
        self.node.raft.set_randomized_election_timeout(timeout);
        self.node.tick();
    }

    pub(super) fn receive(&mut self, from: u64, message: RaftMessage) -> Option<Finding> {
        let (kind, is_current) = (message.kind(), message.term >= self.term());
        let position = LogPosition { index: message.index, term: message.log_term };
        if kind == Kind::Heartbeat && is_current && message.commit > self.last_index() {
            return Some(Finding::LostEntries);
        }
        if !message.entries.is_empty() && self.unwritten_bytes >= BACKLOG_BYTES_MAX.get() {
            return None; // Drop the message. The leader will resend the entries.
        }
        self.accept(message.entries.iter().map(entry_bytes).sum());
        match raft_message(from, self.node.raft.id, message).map(|message| self.node.step(message))
        {
            Some(Ok(())) => {}
            Some(Err(cause)) => debug!(from, ?kind, %cause, "ignored a Raft message"),
            None => debug!(from, ?kind, "ignored a malformed Raft message"),
        }
        (kind == Kind::LogStart && is_current && !self.has(position))
            .then_some(Finding::NeedsSnapshot)
    }

    const fn accept(&mut self, bytes: usize) {
        self.unwritten_bytes += bytes;
        self.accepted_bytes += bytes;
    }

    /// Appends commands. Requires [`has_room`](Self::has_room).
    pub(super) fn propose(&mut self, commands: Vec<Bytes>) {
        let entries: Vec<Entry> =
            commands.into_iter().map(|data| Entry { data, ..Entry::default() }).collect();
        self.accept(entries.iter().map(|entry| entry_bytes(&log_entry(entry.clone()))).sum());
        let (msg_type, from) = (MessageType::MsgPropose, self.node.raft.id);
        let proposed = self.node.step(Message {
            msg_type,
            from,
            entries: entries.into(),
            ..Message::default()
        });
        assert!(proposed.is_ok(), "the leader dropped commands that it has applied");
    }

    /// Appends a membership change to the log. Requires [`has_room`](Self::has_room) and `is_membership_settled`.
    pub(super) fn propose_membership(&mut self, next: &Membership) {
        assert!(self.is_membership_settled(), "memberships change one at a time");
        let step = conf_changes(self.membership(), next).swap_remove(0);
        let proposed = self.node.propose_conf_change(next.encode_to_vec(), step);
        assert!(proposed.is_ok(), "the leader dropped a membership that it has applied");
    }

    /// Starts a round of heartbeats to confirm that this member is still the leader. The pair of Raft term and `round`
    /// identifies the round, and is never reused.
    pub(super) fn start_round(&mut self, round: u64) {
        self.node.read_index([self.term().to_le_bytes(), round.to_le_bytes()].concat());
    }

    /// Starts transferring the leadership: the follower `to` is told to start an election as soon as it has the whole
    /// log. Calling this again restarts the transfer.
    pub(super) fn transfer(&mut self, to: u64) {
        self.node.raft.abort_leader_transfer();
        self.node.transfer_leader(to);
    }

    pub(super) fn abort_transfer(&mut self) {
        self.node.raft.abort_leader_transfer();
    }

    /// Starts writing new entries and votes, applies committed memberships, and returns the messages that may now be
    /// sent.
    pub(super) fn advance(&mut self) -> Result<Output, StartError> {
        let mut output = Output::default();
        loop {
            let durable = self.log().durable_record();
            while let Some(done) = self.pending.pop_front_if(|next| next.record <= durable) {
                self.unwritten_bytes -= done.bytes;
                self.node.on_persist_ready(done.ready);
                output.messages.extend(done.messages.into_iter().filter_map(wire_message));
            }
            if !self.node.has_ready() {
                break;
            }
            self.take_ready(&mut output)?;
        }
        self.point_to_log_start(&mut output);
        self.node.store().failure.take().map_or(Ok(output), Err)
    }

    fn take_ready(&mut self, output: &mut Output) -> Result<(), StartError> {
        let mut ready = self.node.ready();
        let eraftpb::HardState { term, vote, commit, .. } = self.node.raft.hard_state();
        let vote = if is_planted(Bug::VoteNotSynced) { 0 } else { vote };
        let (state, stored) = (HardState { term, vote, commit }, self.log().state());
        let has_voted = (term, vote) != (stored.term, stored.vote);
        if has_voted || !ready.entries().is_empty() {
            let entries = ready.take_entries().into_iter().map(log_entry).collect();
            self.log_mut().append(state, entries)?;
        }
        if has_voted {
            self.vote_record = self.log().last_record();
        }
        let is_vote_durable = self.log().durable_record() >= self.vote_record;
        let mut held = ready.take_persisted_messages();
        let mut immediate = ready.take_messages();
        if is_vote_durable {
            // Send heartbeat responses without waiting for the disk. They acknowledge no entries, and the leader's
            // reads and quorum check depend on them.
            immediate
                .extend(held.extract_if(.., |it| it.msg_type == MessageType::MsgHeartbeatResponse));
        } else {
            held.append(&mut immediate);
        }
        output.messages.extend(immediate.into_iter().filter_map(wire_message));
        if let Some(read) = ready.read_states().last() {
            output.round = round_of(&read.request_ctx);
        }
        let committed = ready.take_committed_entries();
        self.hold(ready.number(), held);
        self.node.advance_append_async(ready);
        for entry in
            committed.into_iter().filter(|entry| entry.entry_type != EntryType::EntryNormal)
        {
            self.apply_membership(membership_of(&log_entry(entry))?, state)?;
        }
        self.node.advance_apply();
        let applied = self.node.raft.raft_log.applied;
        self.log_mut().evict(applied);
        Ok(())
    }

    /// Queues `messages` until all journal records appended so far are durable. Messages that wait for the same record
    /// share one bounded queue entry, so a stalled disk cannot make the queue grow.
    fn hold(&mut self, ready: u64, mut messages: Vec<Message>) {
        let (record, bytes) = (self.log().last_record(), std::mem::take(&mut self.accepted_bytes));
        match self.pending.back_mut().filter(|last| last.record == record) {
            Some(last) => {
                (last.ready, last.bytes) = (ready, last.bytes + bytes);
                messages
                    .truncate((4 * APPENDS_IN_FLIGHT.get()).saturating_sub(last.messages.len()));
                last.messages.append(&mut messages);
            }
            None => self.pending.push_back(Pending { ready, record, bytes, messages }),
        }
    }

    fn apply_membership(&mut self, next: Membership, state: HardState) -> Result<(), StartError> {
        for step in conf_changes(self.membership(), &next) {
            let applied = self.node.apply_conf_change(&step);
            applied.map_err(|cause| {
                damaged(format!("membership {} is invalid: {cause}", next.version))
            })?;
        }
        self.node.mut_store().membership = next;
        // Persist the commit index. Otherwise a restart would bring back the old membership, and this member could wait
        // for votes from removed members.
        self.log_mut().append(state, Vec::new())?;
        self.membership_record = self.log().last_record();
        Ok(())
    }

    /// Sends the position at which this log starts to each follower that seems to need older, removed entries. If the
    /// follower lacks the entry at that position, it downloads a snapshot.
    fn point_to_log_start(&mut self, output: &mut Output) {
        let base = self.log().index().base();
        let term = self.term();
        let commit = self.committed();
        let is_leader = self.is_leader();
        for id in self.node.store().behind.take().into_iter().filter(|_| is_leader) {
            let Some(progress) = self.node.raft.mut_prs().get_mut(id) else { continue };
            progress.become_probe();
            progress.pause();
            let kind = Kind::LogStart.into();
            let index = base.index;
            let log_term = base.term;
            output.messages.push((
                id,
                RaftMessage { kind, term, index, log_term, commit, ..RaftMessage::default() },
            ));
        }
    }
}

impl raft::Storage for Storage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, commit } = self.log.state();
        let state = eraftpb::HardState { term, vote, commit, ..eraftpb::HardState::default() };
        Ok(RaftState::new(state, conf_state(&self.membership)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.log.index().base().index {
            return Err(StorageError::Compacted.into());
        }
        // A read error can be reported as temporary: only entries for a lagging follower are read from disk, and
        // sending those can be retried.
        match self.log.entries(low..high, max_size.into().map_or(usize::MAX, |max| max as usize)) {
            Ok(entries) => Ok(entries.into_iter().map(raft_entry).collect()),
            Err(cause) => {
                self.failure.replace(Some(cause));
                Err(StorageError::LogTemporarilyUnavailable.into())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let is_old = index < self.log.index().base().index;
        let missing = if is_old { StorageError::Compacted } else { StorageError::Unavailable };
        self.log.index().term(index).ok_or(missing.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.index().base().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.index().last().index)
    }

    /// Only records that follower `to` is behind. Snapshots bypass the Raft library: the follower downloads one itself
    /// and then reopens its log.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        self.behind.borrow_mut().insert(to);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
