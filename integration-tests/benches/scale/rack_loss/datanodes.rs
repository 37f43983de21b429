//! Simulated datanodes that obey the namenode's commands. They keep sets of block ids instead of data.

use std::collections::BTreeSet;
use std::sync::Arc;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::REPORT_BUCKETS;
use doldam_proto::wire::order::Kind;
use doldam_proto::wire::replica_event::Kind as EventKind;
use doldam_proto::wire::{
    BucketHash, BucketListing, DatanodeMessage, Order, OrderResult, RegisterNodeCommand,
    ReplicaEntry, ReplicaEvent,
};
use doldam_runtime::Seams;
use doldam_runtime::tasks::spawn_detached;
use futures::SinkExt;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Outcome;
use crate::datanode::{Link, status};
use crate::fill::registration;
use crate::tree::{BLOCK_LENGTH, GENERATION};

const RACKS: u32 = 4;
const RACK_DATANODES: u32 = 10;
pub(crate) const DATANODES: u32 = RACKS * RACK_DATANODES;

/// Returns the rack of a datanode. The first datanodes are in the rack that is lost.
pub(crate) fn rack_of(node: u32) -> String {
    format!("/rack-{}", (node - 1) / RACK_DATANODES)
}

/// Returns the datanodes that hold `block` at first: one in one rack, and two in another.
pub(crate) fn nodes_of(block: u64) -> Vec<u32> {
    let hash = blake3::hash(&block.to_be_bytes());
    let pick = |at: usize, count: u32| {
        u32::from(u16::from_be_bytes([hash.as_bytes()[2 * at], hash.as_bytes()[2 * at + 1]]))
            % count
    };
    let first_rack = pick(0, RACKS);
    let second_rack = (first_rack + 1 + pick(1, RACKS - 1)) % RACKS;
    let second = pick(2, RACK_DATANODES);
    let third = (second + 1 + pick(3, RACK_DATANODES - 1)) % RACK_DATANODES;
    [(first_rack, pick(4, RACK_DATANODES)), (second_rack, second), (second_rack, third)]
        .map(|(rack, member)| rack * RACK_DATANODES + member + 1)
        .to_vec()
}

/// All datanodes of the cluster.
pub(super) struct Datanodes {
    state: Mutex<State>,
    /// Wakes a datanode that has something to report, or was lost.
    wakers: Vec<Notify>,
}

struct State {
    disks: Vec<Disk>,
    /// The number of replicas of each block, on the datanodes that are not lost.
    replicas: Vec<u8>,
    /// The number of blocks with no replica, with one, and with two.
    short: [u64; 3],
    copies: u64,
    failure: Option<String>,
}

struct Disk {
    buckets: Vec<BTreeSet<u64>>,
    sums: Vec<Fingerprint>,
    sum: Fingerprint,
    count: u64,
    /// What the next message reports.
    pending: DatanodeMessage,
    is_lost: bool,
}

impl State {
    fn disk(&mut self, node: u32) -> &mut Disk {
        &mut self.disks[node as usize - 1]
    }

    fn has(&mut self, node: u32, block: u64) -> bool {
        self.disk(node).buckets[bucket_of(BlockId(block)) as usize].contains(&block)
    }

    /// Stores or deletes a replica.
    fn set(&mut self, node: u32, block: u64, is_stored: bool) {
        if self.has(node, block) == is_stored {
            return;
        }
        let generation = Generation(GENERATION);
        let replica = ReplicaId { block: BlockId(block), generation, length: BLOCK_LENGTH };
        let bucket = bucket_of(replica.block) as usize;
        let disk = self.disk(node);
        if is_stored {
            disk.buckets[bucket].insert(block);
            disk.sums[bucket].add(&replica);
            disk.sum.add(&replica);
            disk.count += 1;
        } else {
            disk.buckets[bucket].remove(&block);
            disk.sums[bucket].remove(&replica);
            disk.sum.remove(&replica);
            disk.count -= 1;
        }
        let replicas = &mut self.replicas[block as usize - 1];
        if let Some(blocks) = self.short.get_mut(usize::from(*replicas)) {
            *blocks -= 1;
        }
        *replicas = if is_stored { *replicas + 1 } else { *replicas - 1 };
        if let Some(blocks) = self.short.get_mut(usize::from(*replicas)) {
            *blocks += 1;
        }
    }
}

impl Datanodes {
    /// Starts the datanodes, with the initial replicas of the blocks 1 to `blocks`.
    pub(super) async fn start(namenode: &str, blocks: u64) -> Outcome<Arc<Self>> {
        let disk = |_| Disk {
            buckets: vec![BTreeSet::new(); REPORT_BUCKETS as usize],
            sums: vec![Fingerprint::default(); REPORT_BUCKETS as usize],
            sum: Fingerprint::default(),
            count: 0,
            pending: DatanodeMessage::default(),
            is_lost: false,
        };
        let mut state = State {
            disks: (0..DATANODES).map(disk).collect(),
            replicas: vec![0; blocks as usize],
            short: [blocks, 0, 0],
            copies: 0,
            failure: None,
        };
        for block in 1..=blocks {
            for node in nodes_of(block) {
                state.set(node, block, true);
            }
        }
        let wakers = (0..DATANODES).map(|_| Notify::new()).collect();
        let all = Arc::new(Self { state: Mutex::new(state), wakers });
        for node in 1..=DATANODES {
            let known = RegisterNodeCommand { rack: rack_of(node), ..registration(node) };
            let link = Link::open(Seams::system().net, namenode, node, known).await?;
            let all = Arc::clone(&all);
            drop(spawn_detached("datanode", async move {
                if let Err(cause) = all.run(node, link).await {
                    all.state.lock().failure.get_or_insert(format!("datanode {node}: {cause}"));
                }
            }));
        }
        Ok(all)
    }

    /// Ends the datanodes of one rack, and deletes their replicas.
    pub(super) fn lose_rack(&self) {
        let mut state = self.state.lock();
        for node in 1..=RACK_DATANODES {
            state.disk(node).is_lost = true;
            for block in state.disk(node).buckets.clone().into_iter().flatten() {
                state.set(node, block, false);
            }
            self.wake(node);
        }
    }

    /// Returns the number of blocks with one replica, and with two.
    pub(super) fn short(&self) -> [u64; 2] {
        let [_, one, two] = self.state.lock().short;
        [one, two]
    }

    pub(super) fn copies(&self) -> u64 {
        self.state.lock().copies
    }

    /// Returns what went wrong, if a datanode has failed or a block has lost its last replica.
    pub(super) fn failure(&self) -> Option<String> {
        let state = self.state.lock();
        let lost = (state.short[0] > 0).then(|| format!("{} blocks are lost", state.short[0]));
        state.failure.clone().or(lost)
    }

    fn wake(&self, node: u32) {
        self.wakers[node as usize - 1].notify_one();
    }

    async fn run(&self, node: u32, mut link: Link) -> Outcome<()> {
        let mut beat = tokio::time::interval(link.heartbeat);
        for sequence in 1.. {
            tokio::select! {
                _ = beat.tick() => {}
                () = self.wakers[node as usize - 1].notified() => {}
                message = link.inbound.message() => {
                    let message = message?.ok_or("the namenode ended a heartbeat stream")?;
                    message.orders.into_iter().try_for_each(|order| self.obey(node, order))?;
                }
            }
            let Some(message) = self.message(node) else { break };
            link.outbound.send(DatanodeMessage { epoch: link.epoch, sequence, ..message }).await?;
        }
        Ok(())
    }

    /// Returns the datanode's next message, or `None` if it is lost.
    fn message(&self, node: u32) -> Option<DatanodeMessage> {
        let mut state = self.state.lock();
        let disk = state.disk(node);
        let message = DatanodeMessage {
            node_id: node,
            volumes: vec![status(disk.count)],
            fingerprint: disk.sum.to_bytes().to_vec().into(),
            replica_count: disk.count,
            ..std::mem::take(&mut disk.pending)
        };
        (!disk.is_lost).then_some(message)
    }

    fn obey(&self, node: u32, order: Order) -> Outcome<()> {
        let mut state = self.state.lock();
        let event = |kind: EventKind, block_id| ReplicaEvent {
            kind: kind.into(),
            block_id,
            generation: GENERATION,
            length: BLOCK_LENGTH,
            ..ReplicaEvent::default()
        };
        let done = match order.kind {
            Some(Kind::Copy(copy)) => {
                let target = copy.targets.first().ok_or("a copy has no target")?.node_id;
                let is_possible = state.has(node, copy.block_id) && !state.disk(target).is_lost;
                if is_possible {
                    state.set(target, copy.block_id, true);
                    state.copies += 1;
                    let stored = event(EventKind::Stored, copy.block_id);
                    let stored = ReplicaEvent { chaining_value: copy.chaining_value, ..stored };
                    state.disk(target).pending.events.push(stored);
                    self.wake(target);
                }
                is_possible
            }
            Some(Kind::Drop(drop)) => {
                if !drop.only_bad && state.has(node, drop.block_id) {
                    state.set(node, drop.block_id, false);
                    state.disk(node).pending.events.push(event(EventKind::Dropped, drop.block_id));
                }
                true
            }
            Some(Kind::Verify(verify)) => state.has(node, verify.block_id),
            Some(Kind::Cancel(_)) => true,
            Some(Kind::ReportBuckets(_)) => {
                state.disk(node).report_buckets();
                return Ok(());
            }
            Some(Kind::ListBuckets(list)) => {
                state.disk(node).list_buckets(&list.buckets);
                return Ok(());
            }
            other => return Err(format!("an unexpected command: {other:?}").into()),
        };
        let result = OrderResult { order_id: order.order_id, done, error: String::new() };
        state.disk(node).pending.results.push(result);
        Ok(())
    }
}

impl Disk {
    fn report_buckets(&mut self) {
        let sums = (0..).zip(&self.sums).filter(|(_, sum)| !sum.is_empty());
        self.pending.buckets = sums
            .map(|(bucket, sum)| BucketHash { bucket, hash: sum.to_bytes().to_vec().into() })
            .collect();
        self.pending.buckets_answered = true;
    }

    fn list_buckets(&mut self, buckets: &[u32]) {
        let entry = |block: &u64| ReplicaEntry {
            block_id: *block,
            generation: GENERATION,
            length: BLOCK_LENGTH,
        };
        for bucket in buckets.iter().copied() {
            let replicas = self.buckets[bucket as usize].iter().map(entry).collect();
            self.pending.listings.push(BucketListing { bucket, replicas });
        }
    }
}
