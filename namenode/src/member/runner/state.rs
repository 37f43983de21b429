//! Applies Raft log entries to the metadata store. The leader applies entries before they are committed, and other
//! members apply them afterwards.

use doldam_proto::id::JournalIndex;
use doldam_proto::wire::Membership;
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Bug, is_planted};
use tracing::{info, warn};

use super::Runner;
use crate::directory::StartError;
use crate::driver::Term;
use crate::engine::records::meta;
use crate::engine::tables::WriteSet;
use crate::member::consensus::ELECTION_TICKS;
use crate::member::probe::{self, Event};
use crate::member::replay::{changes_of, command_data};
use crate::migrate;

/// The total size of the entries applied between two checks for incoming messages.
const APPLY_BYTES: Limit = Limit::new("namenode.member.apply_bytes", 64 << 10);

impl Runner {
    pub(super) fn applied(&self) -> u64 {
        self.parts.store.read().applied_index().0
    }

    /// Starts serving as the leader, once the first entry of this member's term is committed and applied, and the
    /// group has the baseline feature level.
    pub(super) fn begin_term(&mut self) {
        let last = self.consensus.last_index();
        if self.term.is_some()
            || !self.consensus.is_leader()
            || self.applied() != last
            || self.consensus.committed() != last
        {
            return;
        }
        if let Some(next) = migrate::baseline_membership(self.consensus.membership()) {
            // Without a term, the entry reaches the store only once it is committed, as on a follower.
            if self.consensus.has_room() && self.consensus.is_membership_settled() {
                info!(level = next.feature_level, "raising the group's feature level");
                self.consensus.propose_membership(&next);
            }
            return;
        }
        let term = Term::begin(self.parts.clone());
        let number = self.consensus.term();
        info!(term = number, index = last, "this namenode is now the leader");
        probe::emit(|| Event::Serves { member: self.id, term: number });
        self.leading.send_replace(Some(term.driver().clone()));
        self.term = Some((term, number));
    }

    /// Stops serving as the leader if the leadership is lost or `is_forced` is set, and discards uncommitted changes.
    ///
    /// Call this after passing any input to Raft and before using the commit index. Once the leadership is lost, the
    /// commit index may cover another leader's entries instead of this member's changes.
    pub(super) fn end_term_if(&mut self, is_forced: bool) {
        let is_over = |(_, number): &mut (Term, u64)| {
            is_forced || !self.consensus.is_leader() || self.consensus.term() != *number
        };
        let Some((term, number)) = self.term.take_if(is_over) else { return };
        let driver = term.driver().clone();
        drop(term);
        self.leading.send_replace(None);
        self.requests.end_term();
        info!(term = number, "this namenode is no longer the leader");
        if driver.is_durable(JournalIndex(self.applied())) || is_planted(Bug::KeepSpeculativeState)
        {
            return;
        }
        let cancelled = self.checkpoints.cancel_unless(|index| driver.is_durable(index));
        let discarded = self.parts.store.write().roll_back(cancelled);
        drop(discarded);
        warn!(checkpoint = self.applied(), "discarded uncommitted changes; replaying the log");
        probe::emit(|| Event::RolledBack { member: self.id });
    }

    /// Applies some committed entries. Returns whether more are waiting.
    pub(super) fn apply_committed(&mut self) -> Result<bool, StartError> {
        let (applied, committed) = (self.applied(), self.consensus.committed());
        if applied >= committed || self.is_store_full() {
            return Ok(false);
        }
        for entry in self.consensus.log().entries(applied + 1..committed + 1, APPLY_BYTES.get())? {
            let mut store = self.parts.store.write();
            let changes = changes_of(&store, &entry)?;
            store.commit(changes, JournalIndex(entry.index));
            probe::applied(self.id, entry.term, &store);
            if self.parts.seams.clock.now() >= self.tick_at {
                break; // With cache misses, a whole batch could outlast the election timeout.
            }
        }
        Ok(self.applied() < committed)
    }

    /// Applies a batch of queued changes, appends it to the log, and starts a heartbeat round to confirm the
    /// leadership. Returns whether it has started either.
    pub(super) fn propose(&mut self) -> Result<bool, StartError> {
        let is_open =
            self.consensus.has_room() && !self.requests.is_handing_over() && !self.is_store_full();
        let Some((term, number)) = &mut self.term else { return Ok(false) };
        if !term.has_gathered(self.parts.seams.clock.now(), is_open) {
            return Ok(false);
        }
        if is_open && term.has_batch() {
            let mut commands = Vec::new();
            let tick = self.config.election_timeout() / ELECTION_TICKS;
            term.decide(tick, |command, changes| commands.push(command_data(&command, changes)))?;
            if !commands.is_empty() {
                let store = self.parts.store.read();
                term.proposing(store.applied_index());
                self.consensus.propose(commands);
                assert_eq!(
                    store.applied_index().0,
                    self.consensus.last_index(),
                    "the store follows the log"
                );
                probe::applied(self.id, *number, &store);
            }
        }
        if let Some(round) = term.next_round() {
            self.consensus.start_round(round);
        }
        Ok(true)
    }

    /// Applies a membership change to the store and appends it to the log. Raft uses the new membership only once it is
    /// committed.
    pub(super) fn propose_membership(&mut self, next: &Membership) {
        let Some((term, number)) = &mut self.term else {
            unreachable!("only a leader changes the membership")
        };
        let mut store = self.parts.store.write();
        let mut set = WriteSet::new(&*store);
        meta::put_membership(&mut set, next);
        let (changes, index) = (set.into_changes(), store.applied_index().next());
        store.commit(changes, index);
        term.proposing(index);
        self.consensus.propose_membership(next);
        assert_eq!(index.0, self.consensus.last_index(), "the store follows the log");
        probe::applied(self.id, *number, &store);
    }
}
