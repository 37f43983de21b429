//! Asks the datanodes of a block to measure their replicas. A block has one such *round* at a time, and calls that
//! arrive during a round share the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::{BlockStart, CatchUpCommand, MeasureOrder, MeasuredReplica, Order, order};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::DeferredFlushes;
use crate::engine::deferred_flush::{Absent, Measurement, choose};
use crate::engine::namespace::view::DeferredBlock;

/// How long a round lasts if the responses so far do not determine the length.
const ROUND_MAX: Duration = Duration::from_secs(2);
/// How long a round lasts if they do, but a live datanode has not responded.
const STRAGGLERS_MAX: Duration = Duration::from_millis(250);
/// How often a round checks for datanodes that have connected or disconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

type Verdict = Result<CatchUpCommand, Vec<NodeId>>;
/// The number and the result of a block's last round. The lock is held during a round.
type LastRound = Arc<tokio::sync::Mutex<Option<(u64, Verdict)>>>;

/// The rounds that calls are waiting for.
#[derive(Default)]
pub(in crate::rpc) struct Rounds {
    next_number: AtomicU64,
    /// Each entry also counts its calls.
    blocks: Mutex<BTreeMap<(BlockId, Generation), (usize, LastRound)>>,
    running: Mutex<BTreeMap<u64, mpsc::Sender<(NodeId, MeasuredReplica)>>>,
}

impl Rounds {
    /// Passes a datanode's responses to their rounds. Late ones are ignored.
    pub(in crate::rpc) fn deliver(&self, node: NodeId, responses: Vec<MeasuredReplica>) {
        for response in responses {
            if let Some(round) = self.running.lock().get(&response.order_id) {
                _ = round.try_send((node, response)); // It has room for one response from each datanode.
            }
        }
    }
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl DeferredFlushes {
    /// Returns the result of a round that started after this call.
    pub(super) async fn measure(&self, block: &DeferredBlock) -> Verdict {
        let rounds = &self.rounds;
        let key = (block.id, block.generation);
        let first_valid = rounds.next_number.load(Ordering::SeqCst);
        let last = {
            let mut blocks = rounds.blocks.lock();
            let (calls, last) = blocks.entry(key).or_default();
            *calls += 1;
            Arc::clone(last)
        };
        let _leave = OnDrop(|| {
            let mut blocks = rounds.blocks.lock();
            match blocks.get_mut(&key) {
                Some((calls @ 2.., _)) => *calls -= 1,
                _ => drop(blocks.remove(&key)),
            }
        });
        let mut last = last.lock().await;
        if let Some((_, verdict)) = last.as_ref().filter(|(number, _)| *number >= first_valid) {
            return verdict.clone();
        }
        let number = rounds.next_number.fetch_add(1, Ordering::SeqCst);
        let verdict = self.run_round(number, block).await;
        *last = Some((number, verdict.clone()));
        verdict
    }

    async fn run_round(&self, number: u64, block: &DeferredBlock) -> Verdict {
        let (sender, mut arriving) = mpsc::channel(block.nodes.len().max(1));
        self.rounds.running.lock().insert(number, sender);
        let _end = OnDrop(|| drop(self.rounds.running.lock().remove(&number)));
        let kind = order::Kind::Measure(MeasureOrder {
            block_id: block.id.0,
            generation: block.generation.0,
            shown: Some(BlockStart {
                length: block.length,
                chaining_value: block.chaining_value.to_bytes(),
            }),
        });
        let order =
            Order { order_id: number, deadline_ms: ROUND_MAX.as_millis() as u32, kind: Some(kind) };
        let mut awaited: BTreeSet<NodeId> = block.nodes.iter().copied().collect();
        let mut unasked = awaited.clone();
        let mut responses = BTreeMap::new();
        let started = Instant::now();
        loop {
            unasked.retain(|node| {
                !self.cluster_state.links.send(*node, vec![order.clone()]).is_empty()
            });
            {
                let cluster = self.cluster_state.cluster();
                let verdict = choose(block, &responses, &Absent::among(&block.nodes, &cluster));
                let is_worth_waiting = |node: &NodeId| {
                    !cluster.standing(*node).is_lost()
                        || (verdict.is_err() && !unasked.contains(node))
                };
                let limit = if verdict.is_ok() { STRAGGLERS_MAX } else { ROUND_MAX };
                if !awaited.iter().any(is_worth_waiting) || started.elapsed() >= limit {
                    return verdict;
                }
            }
            if let Ok(Some((node, response))) = timeout(POLL_INTERVAL, arriving.recv()).await
                && awaited.remove(&node)
                && let Some(measurement) = response.measurement
            {
                responses.insert(node, Measurement::of(&measurement));
            }
        }
    }
}
