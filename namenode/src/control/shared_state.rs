//! State shared by the services and the control loop: the cluster view, reservations, leases and links.
//!
//! Every lock is held only briefly. The lock order is store, cluster, then the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::{BlockId, ClusterId, Epoch, InodeId, NodeId};
use doldam_runtime::clock::{Clock, Uptime};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, oneshot};

use super::access_times::AccessTimes;
use super::leases::Leases;
use super::links::Links;
use super::repair_queries::{RepairQueries, RepairQuery, RepairView};
use crate::engine::cluster::admission::{Claim, Conflict, Refusal};
use crate::engine::cluster::capacity::{Reservations, Reserved};
use crate::engine::cluster::{
    Cluster, Load, Mode, NodeIdentity, NotRegistered, Session, Transition,
};
use crate::engine::lease_recovery::{RecoveredReplica, RecoveryStats};
use crate::engine::repair::policy::pause::{self, PauseLimits};
use crate::engine::repair::{Event, RepairStats};

/// A datanode's message, checked, on its way to the control loop.
#[derive(Debug)]
pub(crate) struct NodeMessage {
    /// Who sent it.
    pub(crate) node: NodeId,
    /// By which stream.
    pub(crate) session: Session,
    /// The set hash and number of its replicas.
    pub(crate) sum: (Fingerprint, u64),
    /// What happened to its replicas and orders.
    pub(crate) events: Vec<Event>,
    /// The hashes of its buckets, if it was asked for them.
    pub(crate) buckets: Option<BTreeMap<u32, Fingerprint>>,
    /// The contents of buckets it was asked for.
    pub(crate) listings: Vec<(u32, Vec<ReplicaId>)>,
    /// What it has of blocks whose writers are gone.
    pub(crate) recovered: Vec<RecoveredReplica>,
}

/// Most blocks kept that were committed with a holder that is not live.
const DOUBTFUL_MAX: usize = 100_000;

/// See the module.
pub(crate) struct ClusterState {
    clock: Arc<dyn Clock>,
    cluster: RwLock<Cluster>,
    transitions: Mutex<Vec<Transition>>,
    has_transitions: Notify,
    /// Wakes the writes that wait for datanodes.
    changed: Notify,
    reservations: Mutex<Reservations>,
    leases: Mutex<Leases>,
    doubtful: Mutex<Vec<BlockId>>,
    repair: Mutex<(RepairStats, RecoveryStats)>,
    maintenance_left: Mutex<BTreeMap<NodeId, u64>>,
    has_abandoned: AtomicBool,
    unknown_replicas: AtomicU64,
    messages: mpsc::Sender<NodeMessage>,
    questions: RepairQueries,
    /// The datanodes' streams.
    pub(crate) links: Links,
    /// Files whose access times are to be noted.
    pub(crate) reads: AccessTimes,
}

impl ClusterState {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        cluster: Cluster,
        leases: Leases,
        epoch: Epoch,
        (messages, questions): (mpsc::Sender<NodeMessage>, RepairQueries),
        reads: AccessTimes,
    ) -> Self {
        Self {
            clock,
            cluster: RwLock::new(cluster),
            transitions: Mutex::default(),
            has_transitions: Notify::new(),
            changed: Notify::new(),
            reservations: Mutex::default(),
            leases: Mutex::new(leases),
            doubtful: Mutex::default(),
            repair: Mutex::default(),
            maintenance_left: Mutex::default(),
            has_abandoned: AtomicBool::new(false),
            unknown_replicas: AtomicU64::new(0),
            messages,
            questions,
            links: Links::new(epoch),
            reads,
        }
    }

    pub(crate) fn now(&self) -> Uptime {
        self.clock.now()
    }

    /// The cluster right now; to be given back at once.
    pub(crate) fn cluster(&self) -> RwLockReadGuard<'_, Cluster> {
        self.cluster.read()
    }

    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock()
    }

    /// A datanode registered; the command that says so is durable.
    pub(crate) fn register(&self, identity: NodeIdentity, incarnation: u64, version: String) {
        let (id, uuid, address) = (identity.id, identity.uuid, identity.address.clone());
        let mut cluster = self.cluster.write();
        let mut transitions = cluster.register(self.now(), identity, version);
        transitions.extend(cluster.assign(id, &Claim { address, uuid, incarnation }));
        self.note(transitions);
    }

    /// See [`Cluster::set_external_address`].
    pub(crate) fn set_external_address(&self, node: NodeId, address: String) {
        self.cluster.write().set_external_address(node, address);
    }

    /// See [`Cluster::admit`].
    pub(crate) fn admit(&self, claim: &Claim) -> Result<(), Refusal> {
        self.cluster.write().admit(self.now(), claim)
    }

    /// Records the attempt of a datanode that belongs to `cluster`, which is not ours.
    pub(crate) fn refuse_foreign(&self, claim: &Claim, cluster: ClusterId) -> Refusal {
        self.cluster.write().refuse(self.now(), claim, Conflict::ForeignCluster(cluster))
    }

    /// Forgets a datanode; the command that says so is durable.
    pub(crate) fn forget(&self, node: NodeId) {
        let mut cluster = self.cluster.write();
        let transitions = cluster.forget(self.now(), node);
        self.note(transitions);
    }

    /// Ends the repair pause, if there is one, and returns the datanodes that caused it.
    pub(crate) fn end_pause(&self, limits: &PauseLimits) -> Vec<NodeId> {
        let mut cluster = self.cluster.write();
        let now = self.now();
        if !pause::is_paused(&cluster, limits, now) {
            return Vec::new();
        }
        let missing: Vec<NodeId> =
            pause::vanished(&cluster, limits, now).map(|node| node.identity.id).collect();
        for node in &missing {
            cluster.write_off(*node);
        }
        missing
    }

    /// Resolves at the next change of any datanode's state after this call.
    pub(crate) fn next_change(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The first message of a heartbeat stream came.
    pub(crate) fn open_stream(&self, node: NodeId) -> Result<Session, NotRegistered> {
        self.cluster.write().open_stream(node)
    }

    /// A heartbeat came.
    pub(crate) fn heartbeat(
        &self,
        node: NodeId,
        session: Session,
        load: Load,
    ) -> Result<(), NotRegistered> {
        let mut cluster = self.cluster.write();
        let transition = cluster.heartbeat(self.now(), node, session, load)?;
        self.note(transition.into_iter().collect());
        Ok(())
    }

    /// A heartbeat stream ended, however it did.
    pub(crate) fn stream_closed(&self, node: NodeId, session: Session) {
        self.links.close(node, session);
        let mut cluster = self.cluster.write();
        let transition = cluster.stream_closed(self.now(), node, session);
        self.note(transition.into_iter().collect());
    }

    /// What the node held in this session is known; whether that is news. It says nothing of a node that has
    /// registered anew since.
    pub(crate) fn confirm(&self, node: NodeId, session: Session) -> bool {
        let mut cluster = self.cluster.write();
        let is_current = cluster.node(node).is_some_and(|node| node.session() == session);
        is_current && cluster.confirm(node)
    }

    /// Lets time pass.
    pub(crate) fn tick(&self, now: Uptime) {
        let mut cluster = self.cluster.write();
        let transitions = cluster.tick(now);
        self.note(transitions);
        drop(cluster);
        self.reservations.lock().expire(now);
    }

    /// Called with the cluster locked, so that the order of transitions is the order of events.
    fn note(&self, transitions: Vec<Transition>) {
        if transitions.is_empty() {
            return;
        }
        for transition in &transitions {
            if let Transition::CloseStream(node, session) = transition {
                self.links.close(*node, *session);
            }
        }
        self.transitions.lock().extend(transitions);
        self.has_transitions.notify_one();
        self.changed.notify_waiters();
    }

    /// Waits until there may be transitions. Cancel-safe.
    pub(crate) async fn has_transitions(&self) {
        self.has_transitions.notified().await;
    }

    pub(crate) fn take_transitions(&self) -> Vec<Transition> {
        std::mem::take(&mut *self.transitions.lock())
    }

    /// Hands a datanode's message to the control loop; waits while that has too much to do. False if it has ended.
    pub(crate) async fn deliver(&self, message: NodeMessage) -> bool {
        self.messages.send(message).await.is_ok()
    }

    /// What is reserved on each node.
    pub(crate) fn reserved(&self) -> Reserved {
        self.reservations.lock().sums().clone()
    }

    /// A look at what is reserved, without a copy.
    pub(crate) fn with_reserved<T>(&self, look: impl FnOnce(&Reserved) -> T) -> T {
        look(self.reservations.lock().sums())
    }

    /// A block is about to be written.
    pub(crate) fn reserve(&self, inode: InodeId, block: BlockId, nodes: &[NodeId], bytes: u64) {
        self.reservations.lock().reserve(self.now(), (inode, block), nodes, bytes);
    }

    /// These blocks of a write were committed or replaced.
    pub(crate) fn release_blocks(&self, inode: InodeId, blocks: impl IntoIterator<Item = BlockId>) {
        let mut reservations = self.reservations.lock();
        blocks.into_iter().for_each(|block| reservations.release_block(inode, block));
    }

    /// A write ended.
    pub(crate) fn release_write(&self, inode: InodeId) {
        self.reservations.lock().release_write(inode);
    }

    /// A block was committed with a holder that is not live: whether it is to be repaired is to be looked at, for
    /// the scan of that holder's blocks may have passed before.
    pub(crate) fn note_doubtful(&self, block: BlockId) {
        let mut doubtful = self.doubtful.lock();
        if doubtful.len() < DOUBTFUL_MAX {
            doubtful.push(block);
        }
    }

    pub(crate) fn take_doubtful(&self) -> Vec<BlockId> {
        std::mem::take(&mut *self.doubtful.lock())
    }

    /// A visible file was taken from its writer, and may have to be recovered.
    pub(crate) fn note_abandoned(&self) {
        self.has_abandoned.store(true, Ordering::Relaxed);
    }

    /// Whether there may be files to recover since the last time.
    pub(crate) fn take_abandoned(&self) -> bool {
        self.has_abandoned.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_repair(&self, stats: RepairStats, recovery: RecoveryStats) {
        *self.repair.lock() = (stats, recovery);
    }

    /// The latest figures of the recovery of abandoned files.
    pub(crate) fn recovery(&self) -> RecoveryStats {
        self.repair.lock().1
    }

    /// The latest figures of repair.
    pub(crate) fn repair(&self) -> RepairStats {
        self.repair.lock().0
    }

    pub(crate) fn set_unknown_replicas(&self, count: u64) {
        self.unknown_replicas.store(count, Ordering::Relaxed);
    }

    /// Replicas that are kept although the state does not know their blocks, as far as they were found.
    pub(crate) fn unknown_replicas(&self) -> u64 {
        self.unknown_replicas.load(Ordering::Relaxed)
    }

    /// An administrator's decision about a node is durable.
    pub(crate) fn set_mode(&self, node: NodeId, mode: Mode) {
        let mut cluster = self.cluster.write();
        let transition = cluster.set_mode(node, mode);
        self.note(transition.into_iter().collect());
    }

    pub(crate) fn set_maintenance_left(&self, left: BTreeMap<NodeId, u64>) {
        *self.maintenance_left.lock() = left;
    }

    /// Blocks of a node in maintenance that have too few live replicas elsewhere; `None` if that is not known yet.
    pub(crate) fn maintenance_left(&self, node: NodeId) -> Option<u64> {
        self.maintenance_left.lock().get(&node).copied()
    }

    /// Repair at this moment, or if any are named what it has to do with these blocks; `None` if too many ask, or the
    /// control loop has ended.
    pub(crate) async fn ask_repair(
        &self,
        blocks_max: usize,
        copies_max: usize,
        about: Vec<BlockId>,
    ) -> Option<RepairView> {
        let (answer, answered) = oneshot::channel();
        self.questions.try_send(RepairQuery { blocks_max, copies_max, about, answer }).ok()?;
        answered.await.ok()
    }

    /// The control loop is told of an event that did not come with a datanode's message.
    pub(crate) async fn tell(&self, event: Event) -> bool {
        let message = NodeMessage::of_nobody(event);
        self.deliver(message).await
    }
}

impl NodeMessage {
    /// An event that no datanode reported.
    fn of_nobody(event: Event) -> Self {
        Self {
            node: NodeId(0),
            session: Session(0),
            sum: (Fingerprint::default(), 0),
            events: vec![event],
            buckets: None,
            listings: Vec::new(),
            recovered: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doldam_proto::id::NodeUuid;
    use doldam_runtime::clock::ManualClock;

    use super::*;
    use crate::config::NamenodeConfig;

    const NODE: NodeId = NodeId(1);

    #[test]
    fn what_a_node_held_before_it_registered_anew_confirms_nothing() {
        let cluster = Cluster::new(NamenodeConfig::default().liveness(), [], Duration::ZERO);
        let leases = Leases::new(Duration::ZERO, Duration::ZERO);
        let ways_in = (mpsc::channel(1).0, mpsc::channel(1).0);
        let (clock, reads) = (Arc::new(ManualClock::default()), AccessTimes::new(Duration::ZERO));
        let cluster_state = ClusterState::new(clock, cluster, leases, Epoch(1), ways_in, reads);
        let register = || {
            let (uuid, address, rack) = (NodeUuid([1; 16]), "h1:1".to_owned(), "/r".to_owned());
            cluster_state.register(
                NodeIdentity { id: NODE, uuid, address, rack },
                0,
                String::new(),
            );
            cluster_state.open_stream(NODE).unwrap()
        };
        let (older, newer) = (register(), register());
        assert!(!cluster_state.confirm(NODE, older));
        assert!(cluster_state.confirm(NODE, newer));
    }
}
