//! Simulated datanodes that obey the namenode's commands. They keep sets of block ids instead of data.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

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
use tokio::time::{Instant, sleep, sleep_until};

use crate::Outcome;
use crate::datanode::{Link, status};
use crate::fill::registration;
use crate::tree::{BLOCK_LENGTH, GENERATION};

/// The pause before a datanode tries the next namenode.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The usual time of a copy. It is so short that the namenode limits the repair.
pub(crate) const FAST_COPY: Duration = Duration::from_millis(100);

/// The number of racks, and of datanodes in each.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Racks {
    pub(crate) count: u32,
    pub(crate) size: u32,
}

impl FromStr for Racks {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('x').map(|(count, size)| (count.parse(), size.parse())) {
            Some((Ok(count @ 2..), Ok(size @ 2..))) => Ok(Self { count, size }),
            _ => Err("expected RACKSxDATANODES, with at least 2 of each"),
        }
    }
}

impl Racks {
    pub(crate) fn datanodes(self) -> u32 {
        self.count * self.size
    }

    pub(crate) fn members(self, rack: u32) -> RangeInclusive<u32> {
        rack * self.size + 1..=(rack + 1) * self.size
    }

    pub(crate) fn rack_of(self, node: u32) -> String {
        format!("/rack-{}", (node - 1) / self.size)
    }

    /// Returns the datanodes that hold `block` at first: one in one rack, and two in another.
    pub(crate) fn nodes_of(self, block: u64) -> Vec<u32> {
        let hash = blake3::hash(&block.to_be_bytes());
        let pick = |at: usize, count: u32| {
            u32::from(u16::from_be_bytes([hash.as_bytes()[2 * at], hash.as_bytes()[2 * at + 1]]))
                % count
        };
        let first_rack = pick(0, self.count);
        let second_rack = (first_rack + 1 + pick(1, self.count - 1)) % self.count;
        let second = pick(2, self.size);
        let third = (second + 1 + pick(3, self.size - 1)) % self.size;
        [(first_rack, pick(4, self.size)), (second_rack, second), (second_rack, third)]
            .map(|(rack, member)| rack * self.size + member + 1)
            .to_vec()
    }
}

/// All datanodes of the cluster, and those of one empty rack that can be added.
pub(crate) struct Datanodes {
    pub(crate) racks: Racks,
    /// With several namenodes, a datanode whose stream ends looks for the leader.
    pub(crate) namenodes: Mutex<Vec<String>>,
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
    copy_time: Duration,
    /// The bytes that each datanode has space for; `None` for plenty.
    capacity: Option<u64>,
    failure: Option<String>,
}

struct Disk {
    buckets: Vec<BTreeSet<u64>>,
    sums: Vec<Fingerprint>,
    sum: Fingerprint,
    count: u64,
    /// What the next message reports.
    pending: DatanodeMessage,
    /// The copies that the datanode is sending, each with the time at which it ends.
    copying: VecDeque<(Instant, Order)>,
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
            let mut one = Fingerprint::default();
            one.add(&replica);
            disk.sums[bucket].merge(&one);
            disk.sum.merge(&one);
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
    /// Creates the datanodes, with the initial replicas of the blocks 1 to `blocks`. None is started yet.
    pub(crate) fn new(racks: Racks, blocks: u64) -> Arc<Self> {
        let count = racks.datanodes() + racks.size;
        let disk = |_| Disk {
            buckets: vec![BTreeSet::new(); REPORT_BUCKETS as usize],
            sums: vec![Fingerprint::default(); REPORT_BUCKETS as usize],
            sum: Fingerprint::default(),
            count: 0,
            pending: DatanodeMessage::default(),
            copying: VecDeque::new(),
            is_lost: false,
        };
        let mut state = State {
            disks: (0..count).map(disk).collect(),
            replicas: vec![0; blocks as usize],
            short: [blocks, 0, 0],
            copies: 0,
            copy_time: FAST_COPY,
            capacity: None,
            failure: None,
        };
        // Filling one bucket at a time stays within the processor's caches.
        for first in 1..=u64::from(REPORT_BUCKETS) {
            for block in (first..=blocks).step_by(REPORT_BUCKETS as usize) {
                for node in racks.nodes_of(block) {
                    state.set(node, block, true);
                }
            }
        }
        let wakers = (0..count).map(|_| Notify::new()).collect();
        Arc::new(Self { racks, namenodes: Mutex::default(), state: Mutex::new(state), wakers })
    }

    pub(crate) fn set_copy_time(&self, time: Duration) {
        self.state.lock().copy_time = time;
    }

    pub(crate) async fn start_rack(self: &Arc<Self>, rack: u32, leader: &str) -> Outcome<()> {
        for node in self.racks.members(rack) {
            let link = self.connect(node, leader).await?;
            let all = Arc::clone(self);
            drop(spawn_detached("datanode", async move {
                if let Err(cause) = all.follow_leaders(node, link).await {
                    all.state.lock().failure.get_or_insert(format!("datanode {node}: {cause}"));
                }
            }));
        }
        Ok(())
    }

    async fn connect(&self, node: u32, namenode: &str) -> Outcome<Link> {
        let known = RegisterNodeCommand { rack: self.racks.rack_of(node), ..registration(node) };
        Link::open(Seams::system().net, namenode, node, known).await
    }

    async fn follow_leaders(&self, node: u32, link: Link) -> Outcome<()> {
        let mut ended = self.run(node, link).await;
        for attempt in 0_usize.. {
            let namenodes = self.namenodes.lock().clone();
            if ended.is_ok() || namenodes.len() < 2 {
                break;
            }
            sleep(RETRY_AFTER).await;
            if let Ok(link) = self.connect(node, &namenodes[attempt % namenodes.len()]).await {
                self.state.lock().disk(node).pending = DatanodeMessage::default();
                ended = self.run(node, link).await;
            }
        }
        ended
    }

    /// Stores a block that a client writes.
    pub(crate) fn write(&self, block: u64, nodes: &[u32]) {
        let mut state = self.state.lock();
        let known = state.replicas.len().max(block as usize);
        state.replicas.resize(known, 0);
        state.short[0] += 1;
        for node in nodes {
            state.set(*node, block, true);
        }
    }

    /// Returns the number of replicas on each datanode that is not lost.
    pub(crate) fn usage(&self) -> Vec<u64> {
        self.state.lock().disks.iter().filter(|it| !it.is_lost).map(|it| it.count).collect()
    }

    /// Gives each datanode space for this many replicas.
    pub(crate) fn set_capacity(&self, replicas: u64) {
        self.state.lock().capacity = Some(replicas * BLOCK_LENGTH);
    }

    pub(super) fn is_lost(&self, node: u32) -> bool {
        self.state.lock().disk(node).is_lost
    }

    pub(super) fn copies_running(&self) -> usize {
        self.state.lock().disks.iter().map(|it| it.copying.len()).sum()
    }

    /// Ends the datanodes of one rack, and deletes their replicas.
    pub(super) fn lose_rack(&self, rack: u32) {
        for node in self.racks.members(rack) {
            let mut state = self.state.lock();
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

    pub(crate) fn copies(&self) -> u64 {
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
        self.state.lock().disk(node).copying.clear();
        for sequence in 1.. {
            let copied_at = self.state.lock().disk(node).copying.front().map(|it| it.0);
            let mut orders = Vec::new();
            tokio::select! {
                _ = beat.tick() => {}
                () = self.wakers[node as usize - 1].notified() => {}
                message = link.inbound.message() => {
                    let message = message?.ok_or("the namenode ended a heartbeat stream")?;
                    orders = message.orders;
                }
                () = sleep_until(copied_at.unwrap_or_else(Instant::now)), if copied_at.is_some() => {}
            }
            if let Err(cause) = self.work(node, orders) {
                self.state.lock().failure.get_or_insert(cause.to_string());
            }
            let Some(message) = self.message(node) else { break };
            link.outbound.send(DatanodeMessage { epoch: link.epoch, sequence, ..message }).await?;
        }
        Ok(())
    }

    /// Obeys `orders`, and ends the copies whose time is over.
    fn work(&self, node: u32, orders: Vec<Order>) -> Outcome<()> {
        let now = Instant::now();
        for order in orders {
            if matches!(order.kind, Some(Kind::Copy(_))) {
                let mut state = self.state.lock();
                let end = now + state.copy_time;
                state.disk(node).copying.push_back((end, order));
            } else {
                self.obey(node, order)?;
            }
        }
        let next = || self.state.lock().disk(node).copying.pop_front_if(|it| it.0 <= now);
        std::iter::from_fn(next).try_for_each(|(_, order)| self.obey(node, order))
    }

    /// Returns the datanode's next message, or `None` if it is lost.
    fn message(&self, node: u32) -> Option<DatanodeMessage> {
        let mut state = self.state.lock();
        let mut volume = status(state.disk(node).count);
        if let Some(capacity) = state.capacity {
            volume.capacity = capacity;
            volume.available = capacity.saturating_sub(volume.used);
        }
        let disk = state.disk(node);
        let message = DatanodeMessage {
            node_id: node,
            volumes: vec![volume],
            fingerprint: disk.sum.to_bytes().to_vec().into(),
            replica_count: disk.count,
            can_measure: true,
            can_derive: true,
            can_split: true,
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
        let result = OrderResult { order_id: order.order_id, done, ..OrderResult::default() };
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
