//! Confirms that this member still leads before it responds to a call or commands a datanode.
//!
//! A call takes a [`Ticket`] when it arrives. The ticket is confirmed once a quorum has acknowledged something that was
//! sent later: a new entry, or a round of heartbeats (Raft's read index) that all waiting calls share. No other leader
//! can then have committed anything before the call arrived. Clocks play no part.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use doldam_proto::FsError;
use doldam_proto::id::JournalIndex;
use doldam_runtime::planted::{Bug, is_planted};

use super::durable_index::DurableIndex;
use super::{Driver, Wakeup, not_leader};

/// The state for confirming leadership. The driver of a Raft term shares it with the thread that runs Raft.
pub(super) struct Quorum {
    /// The index of the last log entry that may have been sent to the followers.
    pub(super) proposed: AtomicU64,
    /// The last heartbeat round that may have been sent.
    pub(super) started: AtomicU64,
    /// The latest heartbeat round that a call needs in order to confirm this member's leadership.
    pub(super) wanted: AtomicU64,
    /// About how many calls wait for the next round to start.
    pub(super) callers: AtomicUsize,
    /// The last heartbeat round that a quorum acknowledged. Here the `DurableIndex` counts rounds, not commands.
    pub(super) rounds: DurableIndex,
    /// The highest feature level that the group is known to have reached.
    pub(super) feature_level: AtomicU32,
    pub(super) wakeup: Arc<Wakeup>,
    pub(super) store_damaged: Arc<AtomicBool>,
}

/// A leadership check for one call, created when the call arrives. It is confirmed once a quorum acknowledges a later
/// message from this leader. A lone namenode's ticket is always confirmed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ticket {
    entry: JournalIndex,
    round: JournalIndex,
}

/// The condition for sending datanode commands: the state that they were planned on is durable, and this member was
/// still the leader at that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fence {
    index: JournalIndex,
    ticket: Ticket,
}

impl Driver {
    pub(crate) fn ticket(&self) -> Ticket {
        self.shared.quorum.as_ref().map_or_else(Ticket::default, |quorum| Ticket {
            entry: JournalIndex(quorum.proposed.load(Ordering::SeqCst)).next(),
            round: JournalIndex(quorum.started.load(Ordering::SeqCst)).next(),
        })
    }

    pub(crate) fn is_confirmed(&self, ticket: Ticket) -> bool {
        let Some(quorum) = &self.shared.quorum else { return true };
        self.is_durable(ticket.entry) || quorum.rounds.durable() >= ticket.round
    }

    /// Waits until a quorum confirms that this member was the leader when `ticket` was taken. Fails with `NotLeader` if
    /// the term ends first. Cancel-safe.
    pub(crate) async fn confirm(&self, ticket: Ticket) -> Result<(), FsError> {
        let quorum = self.shared.quorum.as_ref().filter(|_| !self.is_confirmed(ticket));
        let Some(quorum) = quorum else { return Ok(()) };
        if quorum.started.load(Ordering::SeqCst) < ticket.round.0 {
            quorum.callers.fetch_add(1, Ordering::SeqCst);
            let wanted = quorum.wanted.fetch_max(ticket.round.0, Ordering::SeqCst);
            quorum.wakeup.note_call(wanted < ticket.round.0);
        }
        if quorum.rounds.wait(ticket.round).await { Ok(()) } else { Err(not_leader()) }
    }

    /// Returns the condition for sending datanode commands that were just planned from the state at journal index
    /// `index`.
    pub(crate) fn fence(&self, index: JournalIndex) -> Fence {
        let is_skipped = is_planted(Bug::RegisterWithoutQuorum);
        Fence { index, ticket: if is_skipped { Ticket::default() } else { self.ticket() } }
    }

    pub(crate) fn has_passed(&self, fence: Fence) -> bool {
        self.is_durable(fence.index) && self.is_confirmed(fence.ticket)
    }

    /// Waits until the datanode commands behind `fence` may be sent ([`has_passed`](Self::has_passed)). Fails if they
    /// never may. Cancel-safe.
    pub(crate) async fn pass(&self, fence: Fence) -> Result<(), FsError> {
        self.durable(fence.index).await?;
        self.confirm(fence.ticket).await
    }
}
