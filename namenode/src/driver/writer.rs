//! The driver thread, which applies all commands and passes them to the journal.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::id::{BlockId, Generation, JournalIndex, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Command, Outcome};
use doldam_runtime::pacing::Pacer;
use doldam_runtime::planted::{Bug, is_planted};

use super::checkpoint::Checkpoints;
use super::durable_index::PendingReplies;
use super::queue::{Proposal, Taken};
use super::{BlockChanges, Shared};
use crate::directory::StartError;
use crate::engine::namespace::Watermarks;
use crate::engine::records::meta;
use crate::engine::tables::{Changes, StoreError, Table};
use crate::journal::{JournalError, Record};

/// Maximum number of commands in one batch for the journal.
pub(super) const BATCH_COMMANDS_MAX: usize = 256;
/// The longest time that the thread sleeps when it is idle.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a call waits for others that can share its sync, or its messages to the followers.
pub(super) const LINGER_MAX: Duration = Duration::from_millis(2);

/// Why the driver thread failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriterError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("the metadata store could not write a checkpoint")]
    Checkpoint,
}

/// Applies proposals until the queue is closed, then writes a final checkpoint and closes the journal.
pub(super) async fn run(shared: &Arc<Shared>, checkpoints: Checkpoints) -> Result<(), WriterError> {
    let guard = FailOnExit { shared, is_clean: false };
    let result = work(shared, checkpoints).await;
    if let Err(cause) = &result {
        shared.fail(cause);
    }
    shared.journal.close();
    guard.done();
    result
}

async fn work(shared: &Arc<Shared>, mut checkpoints: Checkpoints) -> Result<(), WriterError> {
    let (mut refusals, mut pacer) = (Watermarks::default(), Pacer::default());
    loop {
        if pacer.target() > 1 {
            shared.queue.linger(pacer.target(), LINGER_MAX).await;
        }
        match shared.queue.take(TIMEOUT).await {
            Taken::Proposals(mut proposals) => {
                let is_syncing = shared.progress.durable() < shared.store.read().applied_index();
                pacer.note_batch(proposals.len(), is_syncing);
                while !proposals.is_empty() {
                    let count = proposals.len().min(BATCH_COMMANDS_MAX);
                    shared.journal.room().await;
                    let mut records = Vec::new();
                    decide(
                        shared,
                        &mut refusals,
                        proposals.drain(..count),
                        |index, payload, _| {
                            records.push(Record { index, epoch: shared.epoch, payload });
                        },
                    )?;
                    append(shared, records)?;
                    checkpoints.checkpoint_if_due(shared).await?;
                }
                checkpoints.checkpoint_if_due(shared).await?;
            }
            Taken::Closed => return checkpoints.finish(shared).await,
        }
    }
}

/// Applies a batch of proposals, and holds their responses until the batch is durable. `record` gets each command that
/// changed something, and must make that command durable.
pub(super) fn decide(
    shared: &Arc<Shared>,
    refusals: &mut Watermarks,
    proposals: impl Iterator<Item = Proposal>,
    mut record: impl FnMut(JournalIndex, Bytes, &Changes),
) -> Result<(), StoreError> {
    let mut held = PendingReplies::default();
    let mut turns = shared.turns.lock();
    for Proposal { command, payload, answer, checks } in proposals {
        let applied = {
            let store = shared.store.read();
            turns.apply(&*store, &command, checks.as_ref())?
        };
        let applied = refusals.judge(&command, applied);
        let mut outcome = applied.outcome;
        if !applied.changes.is_empty() {
            if let Ok(outcome) = &mut outcome {
                collect_block_changes(&mut held.block_changes, &command, outcome, &applied.changes);
            }
            let mut store = shared.store.write();
            let index = store.applied_index().next();
            record(index, payload, &applied.changes);
            if !is_bookkeeping(&applied.changes) {
                shared.last_change.store(index.0, Ordering::Relaxed);
            }
            let now = shared.seams.clock.now();
            shared.reservations.lock().follow(now, &command, &applied.changes, &*store)?;
            store.commit(applied.changes, index);
        }
        held.answers.push((answer, outcome));
    }
    let bug =
        if shared.quorum.is_some() { Bug::AnswerBeforeCommit } else { Bug::AnswerBeforeJournal };
    let rests_on =
        if is_planted(bug) { JournalIndex(0) } else { shared.store.read().applied_index() };
    if let Some(mut block_changes) = shared.progress.hold(rests_on, held) {
        shared.add_block_changes(&mut block_changes);
    }
    Ok(())
}

/// Returns whether `changes` only advance clocks and expire retry cache entries, which needs no new backup.
fn is_bookkeeping(changes: &Changes) -> bool {
    changes.iter().all(|(table, key, _)| {
        table == Table::Requests || (table == Table::Meta && meta::is_bookkeeping(key))
    })
}

fn append(shared: &Arc<Shared>, records: Vec<Record>) -> Result<(), JournalError> {
    let Some(last) = records.last().map(|record| record.index) else { return Ok(()) };
    let progress = Arc::clone(shared);
    shared.journal.append(
        records,
        Box::new(move |written| match written {
            Ok(()) => progress
                .progress
                .advance(last, |block_changes| progress.add_block_changes(block_changes)),
            Err(cause) => progress.fail(&cause),
        }),
    )
}

/// Moves the block changes for the repair planner out of `outcome`. The client does not need them.
fn collect_block_changes(
    block_changes: &mut BlockChanges,
    command: &Command,
    outcome: &mut Outcome,
    changes: &Changes,
) {
    let is_in_debt_or_was =
        |block: &u64| changes.get(Table::Misreplicated, &block.to_be_bytes()).is_some();
    let touched = std::mem::take(&mut outcome.touched_blocks);
    block_changes.touched.extend(touched.into_iter().filter(is_in_debt_or_was).map(BlockId));
    block_changes
        .touched
        .extend(std::mem::take(&mut outcome.late_commits).into_iter().map(BlockId));
    let dropped = std::mem::take(&mut outcome.dropped).into_iter();
    let dropped = dropped.map(|replica| {
        (NodeId(replica.node_id), BlockId(replica.block_id), Generation(replica.generation))
    });
    match &command.change {
        // Delete only a stale replica on the datanode that has the new one. A replaced replica on another datanode
        // stays there until it is confirmed to be unneeded.
        Some(Change::AddReplica(add)) => {
            block_changes.unowned.extend(dropped.filter(|(node, _, _)| node.0 == add.node_id));
        }
        // The proposer of the removal decides whether the datanode deletes the replica.
        Some(Change::RemoveReplica(_)) => {}
        Some(_) | None => block_changes.unowned.extend(dropped),
    }
}

/// Fails the driver if its thread panics, so that no request waits forever.
struct FailOnExit<'a> {
    shared: &'a Shared,
    is_clean: bool,
}

impl FailOnExit<'_> {
    fn done(mut self) {
        self.is_clean = true;
    }
}

impl Drop for FailOnExit<'_> {
    fn drop(&mut self) {
        if !self.is_clean {
            self.shared.fail(&StartError::Panicked);
        }
    }
}
