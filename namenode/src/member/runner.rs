//! The thread that owns a member's Raft state and writes its metadata store.
//!
//! It never waits for the disk or for a checkpoint. If either falls behind, new changes are paused, but heartbeats
//! continue.

mod admin;
mod checkpoints;
mod downloads;
mod health;
mod stalls;
mod start;
mod state;
mod view;
mod yielding;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doldam_proto::wire::peer_ack::Verdict;
use doldam_proto::wire::raft_message::Kind;
use doldam_proto::wire::{PeerBatch, PeerStatus, RaftMessage};
use doldam_runtime::clock::Uptime;
use doldam_runtime::tasks::{inline, with_causes};
use tokio::sync::{mpsc, watch};
use tracing::info;

use self::admin::Requests;
use self::checkpoints::Checkpoints;
use self::health::Health;
use self::stalls::Stalls;
pub(super) use self::start::{Running, start};
use self::yielding::Yielding;
use super::consensus::{Consensus, ELECTION_TICKS, Finding, HEARTBEAT_TICKS};
use super::link::Linker;
use super::peers::Peers;
use super::probe::{self, Event};
use super::spares::Spares;
use super::{INPUTS_MAX, Input, Member};
use crate::config::NamenodeConfig;
use crate::directory::StartError;
use crate::driver::{Driver, DriverOptions, Term, TermParts};
use crate::engine::membership::{self, successor};
use crate::metrics::group::GroupMetrics;
use crate::role::Role;

/// Why the runner ended, other than by a failure.
#[derive(Debug)]
pub(super) enum Ending {
    Stopped,
    /// A snapshot is ready to replace the store.
    Install,
    /// The metadata is damaged, and the group has other voters from which to rebuild it. The string describes the
    /// damage.
    Damaged(String),
    /// This member runs on an old copy of its directory, in which it was the only voter.
    Outdated,
    /// The group has admitted another member in place of this one.
    Replaced,
    Removed,
    Retired,
}

struct Runner {
    id: u64,
    member: Arc<Member>,
    config: NamenodeConfig,
    options: DriverOptions,
    parts: TermParts,
    role: Arc<Role>,
    metrics: GroupMetrics,
    inputs: mpsc::Receiver<Input>,
    consensus: Consensus,
    linker: Linker,
    peers: Peers,
    spares: Spares,
    checkpoints: Checkpoints,
    requests: Requests,
    health: Health,
    yielding: Yielding,
    stalls: Stalls,
    /// While this member serves as the leader: the state of that leadership, and its Raft term number.
    term: Option<(Term, u64)>,
    leading: watch::Sender<Option<Driver>>,
    is_fetching: Arc<AtomicBool>,
    now: Uptime,
    tick_at: Uptime,
    ticks: u32,
    /// The Raft term, leader id and membership version that were last published to clients and monitoring.
    published: (u64, Option<u64>, u64),
    /// The Raft term and member id of the last leader that was seen.
    last_leader: Option<(u64, u64)>,
    reported_commit: u64,
}

impl Runner {
    /// Runs the member until it stops or its directory's files must be replaced.
    async fn run(mut self) -> Result<Ending, StartError> {
        let ended = self.work().await;
        self.end_term_if(true);
        let is_failed = self.parts.tasks.first_failure().is_some();
        let has_others = membership::voters(self.consensus.membership()).any(|it| it.id != self.id);
        self.parts.tasks.stop();
        match ended {
            Ok(Ending::Stopped)
                if has_others && self.parts.store_damaged.load(Ordering::Acquire) =>
            {
                let failure = self.parts.tasks.first_failure();
                Ok(Ending::Damaged(failure.map_or_default(|failure| failure.cause)))
            }
            Ok(Ending::Stopped) if !is_failed => {
                self.last_checkpoint().await.map(|()| Ending::Stopped)
            }
            Err(cause) if has_others && cause.is_damage() => {
                Ok(Ending::Damaged(with_causes(&cause)))
            }
            // Treat this as a normal stop, because the journal's thread has already reported the failure.
            Err(StartError::Journal(_)) if is_failed => Ok(Ending::Stopped),
            ended => ended,
        }
    }

    async fn work(&mut self) -> Result<Ending, StartError> {
        while !self.member.stopping.is_cancelled() {
            self.now = self.parts.seams.clock.now();
            let mut has_more = true;
            for _ in 0..INPUTS_MAX.get() {
                let Ok(input) = self.inputs.try_recv() else {
                    has_more = false;
                    break;
                };
                if let Some(ending) = self.take(input)? {
                    return Ok(ending);
                }
            }
            let has_ticked = self.tick();
            self.end_term_if(false);
            self.advance()?;
            has_more |= self.apply_committed()?;
            self.publish(has_ticked && self.ticks.is_multiple_of(HEARTBEAT_TICKS));
            self.begin_term();
            self.serve_requests(has_ticked);
            has_more |= self.propose()?;
            self.advance()?;
            self.checkpoint(has_ticked);
            if let Some(ending) = self.departure(has_ticked) {
                return Ok(ending);
            }
            inline::pause().await;
            if !has_more {
                let gathered_at = self.term.as_ref().and_then(|(term, _)| term.lingers_until());
                let timers = gathered_at.into_iter().chain(self.spares.held_until());
                let until = timers.fold(self.tick_at, Uptime::min);
                self.parts.wakeup.wait(until.saturating_sub(self.parts.seams.clock.now())).await;
            }
        }
        Ok(Ending::Stopped)
    }

    fn election_timeout(&self) -> Duration {
        self.config.election_timeout()
    }

    /// Advances Raft's clock by at most one tick, however much time has passed. A process that was paused therefore
    /// reads its pending messages before its election timeout expires.
    fn tick(&mut self) -> bool {
        if self.now < self.tick_at {
            return false;
        }
        self.tick_at = self.now + self.election_timeout() / ELECTION_TICKS;
        self.ticks = self.ticks.wrapping_add(1);
        let is_behind = self.applied() + admin::CAUGHT_UP_ENTRIES < self.consensus.committed();
        if self.is_within_stall_allowance() {
            self.consensus.postpone_timeout();
        }
        self.consensus.tick(self.parts.seams.random.as_ref(), is_behind);
        if self.ticks.is_multiple_of(2 * HEARTBEAT_TICKS) {
            self.spares.race();
            self.announce();
        }
        true
    }

    fn take(&mut self, input: Input) -> Result<Option<Ending>, StartError> {
        match input {
            Input::Batch { from, incarnation, batch } => {
                return Ok(self.receive(from, incarnation, *batch));
            }
            Input::Rejected(Verdict::Retired) => return Ok(Some(Ending::Retired)),
            Input::Rejected(Verdict::Replaced) => return Ok(Some(Ending::Replaced)),
            Input::Rejected(_) => return Ok(Some(Ending::Removed)),
            Input::Change(change, reply) => self.request_change(change, reply),
            Input::Handover(to, reply) => self.request_handover(to, Some(reply)),
            Input::ReadLog { id, after, reply } => _ = reply.send(Ok(self.read_log(id, after)?)),
            Input::Downloaded(position, discard) if self.consensus.has(position) => {
                _ = discard.send(());
            }
            Input::Downloaded(..) => return Ok(Some(Ending::Install)),
        }
        Ok(None)
    }

    fn receive(&mut self, from: u64, incarnation: u64, batch: PeerBatch) -> Option<Ending> {
        // The only voter commits every membership change itself. A crash can make it forget that of the last one.
        let own = self.consensus.membership();
        let is_newer = |status: &PeerStatus| status.membership_version > own.version + 1;
        if batch.status.as_ref().is_some_and(is_newer) && membership::is_sole_voter(own, self.id) {
            return Some(Ending::Outdated);
        }
        for message in self.peers.receive(from, incarnation, batch, self.now) {
            self.spares.note(self.consensus.membership(), from, &message);
            match self.consensus.receive(from, message) {
                Some(Finding::NeedsSnapshot) => self.fetch_snapshot(from),
                Some(Finding::LostEntries) => {
                    let what =
                        "its log lacks entries that it had acknowledged, so it is an old copy";
                    return Some(Ending::Damaged(what.to_owned()));
                }
                None => {}
            }
        }
        None
    }

    /// Persists new entries and votes, sends the messages that are ready, and releases the responses of committed
    /// changes.
    fn advance(&mut self) -> Result<(), StartError> {
        let version = self.consensus.membership().version;
        let output = self.consensus.advance()?;
        if self.consensus.membership().version != version {
            self.follow_membership();
        }
        self.note_votes(&output.messages);
        self.peers.send(self.spares.pass(self.consensus.membership(), output.messages, self.now));
        let committed = self.consensus.committed();
        if committed > std::mem::replace(&mut self.reported_commit, committed) {
            let term = || self.consensus.log().index().term(committed).unwrap_or(0);
            probe::emit(|| Event::Committed { member: self.id, index: committed, term: term() });
        }
        if let Some((term, number)) = &mut self.term {
            assert!(
                self.consensus.is_leader() && self.consensus.term() == *number,
                "the term has ended"
            );
            term.committed(doldam_proto::id::JournalIndex(committed));
            if let Some((_, round)) = output.round.filter(|(of_term, _)| *of_term == *number) {
                term.confirmed(round);
            }
        }
        Ok(())
    }

    fn follow_membership(&mut self) {
        let membership = self.consensus.membership();
        let addresses = |voter| {
            membership.members.iter().filter(move |it| it.voter == voter).map(|it| &it.address)
        };
        let (voters, learners): (Vec<_>, Vec<_>) =
            (addresses(true).collect(), addresses(false).collect());
        info!(?voters, ?learners, "the group's members");
        self.member.membership.lock().clone_from(membership);
        self.peers.follow(membership, self.now);
        self.announce();
    }

    fn note_votes(&self, messages: &[(u64, RaftMessage)]) {
        for (to, message) in messages {
            let candidate = match message.kind() {
                Kind::Vote => self.id,
                Kind::VoteResponse if !message.reject => *to,
                _ => continue,
            };
            probe::emit(|| Event::Voted { member: self.id, term: message.term, candidate });
        }
    }

    /// Returns the reason why this member must stop running, if there is one.
    fn departure(&mut self, has_ticked: bool) -> Option<Ending> {
        let current = self.consensus.membership();
        if membership::member(current, self.id).is_none() {
            let is_replaced = membership::member(current, successor(self.id)).is_some();
            return Some(if is_replaced { Ending::Replaced } else { Ending::Removed });
        }
        if !has_ticked || !self.options.scrub_metrics.has_errors() {
            return None;
        }
        // The background scrubber has found damage, but the member still works. Rebuild it only if the other members
        // can form a quorum without it.
        let is_other =
            |id| id != self.id && self.peers.is_heard(id, self.now, self.election_timeout());
        if !membership::has_quorum(current, is_other) {
            return None;
        }
        if self.consensus.is_leader() {
            self.request_handover(None, None);
            return None;
        }
        Some(Ending::Damaged("the scrub cannot verify the metadata store".to_owned()))
    }
}

impl Drop for Runner {
    /// Closes the journal, even after a panic: its thread must end before the directory is opened again.
    fn drop(&mut self) {
        self.parts.journal.close();
    }
}
